//! The description of the API for programs, in the format OpenAPI 3.1.

use super::{BYTES, Kind, Parameter, ROUTES, Route, schemas};
use serde_json::{Value, json};

/// The types with one kind for each operation.
pub(super) const OPERATIONS: [&str; 3] = ["Operation", "PlacementOperation", "ZoneOperation"];

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// The whole description.
pub(super) fn whole() -> Value {
    let mut document = schemas();
    let types = &mut document["components"]["schemas"];
    OPERATIONS.iter().for_each(|of| name_operations(of, types));
    for (name, of) in [("Changes", "Change"), ("PrimaryChanges", "PrimaryChange")] {
        types[name] = json!({ "type": "array", "items": reference(of) });
    }
    // One repository's changes have another form.
    types["History"] = json!({ "anyOf": [reference("Changes"), reference("PrimaryChanges")] });
    // The events of changes are not wrapped.
    for route in ROUTES.iter().filter(|route| route.answer.name != route.answer.data) {
        types[route.answer.name] = answer(route);
    }
    document["components"]["securitySchemes"] = json!({
        "token": { "type": "http", "scheme": "bearer", "description": "A token of `quorate token create`" },
        "password": { "type": "http", "scheme": "basic", "description": "Any name, and the token as the password" },
        "certificate": { "type": "mutualTLS", "description": "A client certificate that the configuration allows" },
    });
    // The socket needs none.
    document["security"] = json!([{}, { "token": [] }, { "password": [] }, { "certificate": [] }]);
    let mut paths = serde_json::Map::new();
    for route in ROUTES {
        let methods = paths.entry(route.path).or_insert_with(|| json!({}));
        methods[route.method] = operation(route);
    }
    document["paths"] = Value::Object(paths);
    document
}

/// Gives each kind of operation a schema of its own, as in `DrainOperation`. `of`: the type of all kinds.
fn name_operations(of: &str, types: &mut Value) {
    let mut kinds = types[of]["oneOf"].take();
    let (mut references, mut mapping) = (Vec::new(), serde_json::Map::new());
    for kind in kinds.as_array_mut().into_iter().flatten() {
        let what = kind["properties"]["do"]["enum"][0].as_str().unwrap_or_default().to_owned();
        let words = what.split('-').filter_map(|word| word.split_at_checked(1));
        let words: String = words.map(|(first, rest)| first.to_uppercase() + rest).collect();
        let name = format!("{words}{of}");
        // Clients then need not set it.
        kind["properties"]["do"]["default"] = json!(what);
        kind["additionalProperties"] = json!(false);
        references.push(reference(&name));
        mapping.insert(what, json!(format!("#/components/schemas/{name}")));
        types[name] = kind.take();
    }
    types[of]["oneOf"] = json!(references);
    types[of]["discriminator"] = json!({ "propertyName": "do", "mapping": mapping });
}

/// The schema of a whole response.
fn answer(route: &Route) -> Value {
    let data = match (route.answer.name, route.answer.is_list) {
        ("HistoryAnswer", _) => reference("History"),
        (_, true) => json!({ "type": "array", "items": reference(route.answer.data) }),
        (_, false) => reference(route.answer.data),
    };
    json!({
        "description": format!("A response with `{}`, and its origin.", route.answer.data),
        "type": "object", "required": ["v", "from", "source", "age_ms", "data"],
        "properties": {
            "v": { "type": "integer", "format": "int32", "description": "The version of the format, 1." },
            "from": { "type": "string", "description": "The supervisor that responded." },
            "source": reference("Source"),
            "age_ms": { "type": "integer", "format": "int64", "minimum": 0, "description": "Age of the votes in the response. Counts of repositories have an age of their own." },
            "data": data,
        },
    })
}

fn body_of(name: &str) -> Value {
    match name {
        BYTES => json!({ BYTES: { "schema": { "type": "string", "format": "binary" } } }),
        _ => json!({ "application/json": { "schema": reference(name) } }),
    }
}

fn operation(route: &Route) -> Value {
    let content = if route.operation.starts_with("stream") {
        let does = format!("Events whose `data` is the JSON of `{}`. The stream does not end", route.answer.name);
        json!({ "text/event-stream": { "schema": { "type": "string", "description": does } } })
    } else {
        body_of(route.answer.name)
    };
    let mut responses = json!({ "200": { "description": "The response", "content": content } });
    for status in route.errors {
        responses[status.to_string()] = failure(*status);
    }
    responses["default"] = failure(0);
    let mut operation = json!({
        "operationId": route.operation,
        "summary": route.does,
        "parameters": route.parameters.iter().map(|of| parameter(route, of)).collect::<Vec<_>>(),
        "responses": responses,
    });
    if let Some(body) = route.body {
        operation["requestBody"] = json!({ "required": true, "content": body_of(body) });
    }
    operation
}

fn parameter(route: &Route, of: &Parameter) -> Value {
    let schema = match of.kind {
        Kind::Text => json!({ "type": "string" }),
        Kind::RepositoryId => json!({ "type": "integer", "format": "int64" }),
        Kind::Limit => json!({ "type": "integer", "format": "int32", "minimum": 1, "maximum": 1_000, "default": 100 }),
        Kind::Age => json!({ "type": "integer", "format": "int64", "minimum": 0 }),
        Kind::RepositoryState => reference("RepositoryState"),
        Kind::RepositoryAccess => reference("RepositoryAccess"),
        Kind::Boolean => json!({ "type": "boolean" }),
        Kind::IdempotencyKey => json!({ "type": "string", "minLength": 1, "maxLength": 200 }),
    };
    let place = match of.kind {
        Kind::IdempotencyKey => "header",
        _ if route.path.contains(&format!("{{{}}}", of.name)) => "path",
        _ => "query",
    };
    json!({ "name": of.name, "in": place, "required": place != "query", "description": of.does, "schema": schema })
}

/// What a status code means. 0: any other.
fn failure(status: u16) -> Value {
    let means = match status {
        400 => "The request is wrong",
        401 => "A valid token is missing",
        403 => "The role does not suffice",
        404 => "Not found",
        409 => "A rule refuses it, and nothing was changed",
        429 => "Too many requests: try again after `Retry-After`",
        408 => "The body did not arrive in time",
        413 => "The body is too long",
        503 => "Not now: try again after `Retry-After`",
        504 => "The outcome is unknown",
        _ => "An error",
    };
    let mut failure =
        json!({ "description": means, "content": { "application/json": { "schema": reference("Failure") } } });
    if [429, 503].contains(&status) {
        let schema = json!({ "type": "integer", "minimum": 0 });
        failure["headers"] = json!({ "Retry-After": { "description": "Seconds to wait", "schema": schema } });
    }
    failure
}
