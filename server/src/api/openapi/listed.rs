//! The description in the form of the lists that each release stores, which later versions are compared with.

use super::description::{OPERATIONS, whole};
use serde_json::{Value, json};

/// The description with answers and operations in place instead of by name, and with parameters as text, as they are in
/// an address. So names and types for generated clients can be added without a difference to the lists.
pub fn describe() -> Value {
    let mut document = whole();
    let types = document["components"]["schemas"].clone();
    put_in_place(&mut document, &types);
    let paths = document["paths"].as_object_mut().into_iter().flatten();
    let paths = paths.filter_map(|(path, methods)| Some((path, methods.as_object_mut()?)));
    for (path, operation) in paths.flat_map(|(path, methods)| methods.values_mut().map(move |it| (path, it))) {
        for parameter in operation["parameters"].as_array_mut().into_iter().flatten() {
            parameter["schema"] = json!({ "type": "string" });
        }
        let content = &mut operation["responses"]["200"]["content"];
        if content["text/event-stream"].is_object() {
            // The data of each event.
            let event = if path.ends_with("/events") { "OverviewAnswer" } else { "ClusterChange" };
            *content = json!({ "application/json": { "schema": types[event] } });
        }
    }
    document
}

/// Replaces references to types that only generated clients need by name.
fn put_in_place(value: &mut Value, types: &Value) {
    let name = value["$ref"].as_str().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    let is_kind = name.ends_with("Operation") && !OPERATIONS.contains(&name);
    if is_kind || name.ends_with("Answer") || ["Changes", "History", "PrimaryChanges"].contains(&name) {
        *value = types[name].clone();
    }
    match value {
        Value::Object(fields) => fields.values_mut().for_each(|field| put_in_place(field, types)),
        Value::Array(items) => items.iter_mut().for_each(|item| put_in_place(item, types)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
