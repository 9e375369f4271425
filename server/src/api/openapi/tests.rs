//! What generated clients need from the description, and the reference for people.

use super::{description::whole as describe, reference::reference};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// All operations, each with its method and path.
fn operations(document: &Value) -> Vec<(String, &Value)> {
    let paths = document["paths"].as_object().unwrap().iter();
    let methods = paths.flat_map(|(path, methods)| {
        methods.as_object().unwrap().iter().map(move |(method, operation)| (format!("{method} {path}"), operation))
    });
    methods.collect()
}

#[test]
fn the_reference_is_current() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/http.md");
    let begin = "<!-- generated -->\n";
    let written = std::fs::read_to_string(file).unwrap();
    let (text, generated) = written.split_once(begin).unwrap();
    if std::env::var_os("WRITE_DOCS").is_some() {
        std::fs::write(file, format!("{text}{begin}\n{}", reference())).unwrap();
        return;
    }
    assert_eq!(
        generated.trim(),
        reference().trim(),
        "WRITE_DOCS=1 cargo test -p quorate-server --lib openapi writes it"
    );
}

#[test]
fn every_reference_of_the_description_exists() {
    let document = describe();
    let text = document.to_string();
    for name in text.split("#/components/schemas/").skip(1).filter_map(|rest| rest.split('"').next()) {
        assert!(document["components"]["schemas"].get(name).is_some(), "{name} is missing");
    }
}

/// Programs call these functions of generated clients: add names, and change none.
#[test]
fn each_request_keeps_the_name_of_its_function() {
    let document = describe();
    let names = operations(&document).into_iter().map(|(_, operation)| operation["operationId"].as_str().unwrap());
    let mut names: Vec<&str> = names.collect();
    names.sort_unstable();
    let released = [
        "acknowledgeWrite",
        "backUpRepository",
        "changePlacement",
        "changeZone",
        "explainRepository",
        "getActivity",
        "getHistory",
        "getMoves",
        "getNode",
        "getOverview",
        "getPrimary",
        "getProgramOutput",
        "getStatus",
        "getWhatIf",
        "importRepositories",
        "listLastBackups",
        "listNodes",
        "listOperations",
        "listOutdatedReplicas",
        "listRepositories",
        "listSupervisors",
        "lookupPrimary",
        "lookupReplica",
        "recordBackup",
        "recordCopy",
        "removeReplica",
        "restoreRepository",
        "resyncReplica",
        "searchRepositories",
        "startOperation",
        "streamChanges",
        "streamEvents",
        "tryProgram",
        "verify",
    ];
    assert_eq!(names, released);
}

/// The function of generated clients for Go takes another argument as soon as a request has a parameter.
#[test]
fn requests_without_parameters_get_none() {
    let document = describe();
    let released = ["getOverview", "getStatus", "listNodes", "listOperations", "listSupervisors", "streamEvents"];
    for (place, operation) in operations(&document) {
        if released.contains(&operation["operationId"].as_str().unwrap()) {
            let parameters = operation["parameters"].as_array().map_or(0, Vec::len);
            assert_eq!(parameters, 0, "{place}");
        }
    }
}

#[test]
fn a_change_declares_its_idempotency_key() {
    let document = describe();
    let parameters = document["paths"]["/api/v1/operations"]["post"]["parameters"].as_array().unwrap();
    let key = parameters.iter().find(|parameter| parameter["name"] == "Idempotency-Key").expect("the header");
    assert_eq!((&key["in"], &key["required"]), (&json!("header"), &json!(true)));
}

#[test]
fn every_body_and_answer_is_a_named_type() {
    let document = describe();
    for (place, operation) in operations(&document) {
        let answers = operation["responses"].as_object().unwrap().values();
        for message in answers.chain(operation.get("requestBody")) {
            for (kind, content) in message["content"].as_object().unwrap() {
                let is_named = content["schema"]["$ref"].is_string();
                assert!(is_named || kind == "text/event-stream" || kind == super::BYTES, "{place}: {content}");
            }
        }
    }
    // Objects inside a type would get a number as their name.
    for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
        let parts = schema["properties"].as_object().into_iter().flat_map(|fields| fields.values());
        let either = ["oneOf", "anyOf", "allOf"].iter().filter_map(|key| schema[key].as_array()).flatten();
        for part in parts.chain(either) {
            assert!(!part["properties"].is_object(), "{name} has a type without a name: {part}");
        }
    }
}

#[test]
fn numbers_and_fixed_words_are_no_text() {
    let document = describe();
    let parameters = document["paths"]["/api/v1/repositories"]["get"]["parameters"].as_array().unwrap();
    let schema = |name: &str| parameters.iter().find(|parameter| parameter["name"] == name).unwrap()["schema"].clone();
    assert_eq!((&schema("after")["type"], &schema("limit")["maximum"]), (&json!("integer"), &json!(1_000)));
    assert_eq!(schema("state")["$ref"], "#/components/schemas/RepositoryState");
    for path in ["/api/v1/history", "/api/v1/primary", "/api/v1/explain"] {
        assert_eq!(document["paths"][path]["get"]["parameters"][0]["schema"]["type"], "integer", "{path}");
    }
}

#[test]
fn every_request_says_how_to_authenticate_and_which_errors_it_has() {
    let document = describe();
    let schemes: BTreeSet<&String> = document["components"]["securitySchemes"].as_object().unwrap().keys().collect();
    let allowed = document["security"].as_array().unwrap().iter().flat_map(|one| one.as_object().unwrap().keys());
    assert_eq!(allowed.collect::<BTreeSet<_>>(), schemes);
    for (place, operation) in operations(&document) {
        let answers = operation["responses"].as_object().unwrap();
        for (status, answer) in answers.iter().filter(|(status, _)| *status != "200") {
            let schema = &answer["content"]["application/json"]["schema"]["$ref"];
            assert_eq!(schema, "#/components/schemas/Failure", "{place} {status}");
        }
        assert!(answers.contains_key("401") && answers.contains_key("default"), "{place}");
        let changes = place.starts_with("post ");
        assert!(!changes || answers.contains_key("403") && answers.contains_key("409"), "{place}");
    }
}

#[test]
fn events_are_a_stream_of_text() {
    let document = describe();
    let answer = &document["paths"]["/api/v1/events"]["get"]["responses"]["200"]["content"];
    assert_eq!(answer.as_object().unwrap().keys().collect::<Vec<_>>(), ["text/event-stream"]);
}
