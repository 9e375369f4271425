//! The reference for people: a table of all routes, and one of each object.

use super::{ROUTES, schemas};
use serde_json::Value;
use std::fmt::Write as _;

pub(super) fn reference() -> String {
    let mut page = String::from("| request | response's `data` | |\n|---|---|---|\n");
    for route in ROUTES {
        let (name, is_list) = (route.answer.data, route.answer.is_list);
        let data = if is_list { format!("list of `{name}`") } else { format!("`{name}`") };
        let parameters = route.parameters.iter().map(|of| format!("`{}`: {}", of.name, of.does));
        let parameters: Vec<String> = parameters.collect();
        let parameters =
            if parameters.is_empty() { String::new() } else { format!(". Parameters: {}", parameters.join("; ")) };
        let body = route.body.map(|body| format!(". Body: `{body}`")).unwrap_or_default();
        let method = route.method.to_uppercase();
        let _ = writeln!(page, "| `{method} {}` | {data} | {}{parameters}{body} |", route.path, route.does);
    }
    let document = schemas();
    let schemas = document["components"]["schemas"].as_object().cloned().unwrap_or_default();
    for (name, schema) in schemas {
        let text = |of: &Value| of["description"].as_str().unwrap_or_default().replace('\n', " ");
        let _ = writeln!(page, "\n### {name}\n\n{}\n", text(&schema));
        for variant in schema["oneOf"].as_array().into_iter().flatten() {
            let name = variant["properties"]["do"]["enum"][0].as_str().unwrap_or_default();
            let fields = variant["properties"].as_object().into_iter().flatten().filter(|(field, _)| *field != "do");
            let fields: Vec<String> = fields.map(|(field, of)| format!("`{field}`: {}", kind(of))).collect();
            let _ = writeln!(page, "- `\"do\": \"{name}\"`: {} {}", text(variant), fields.join(", "));
        }
        if schema["oneOf"].is_array() {
            continue;
        }
        let Some(properties) = schema["properties"].as_object() else {
            let words = schema["enum"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let words: Vec<String> = words.map(|word| format!("`{word}`")).collect();
            let _ = writeln!(page, "One of {}.", words.join(", "));
            continue;
        };
        page.push_str("| field | type | |\n|---|---|---|\n");
        for (field, of) in properties {
            let _ = writeln!(page, "| `{field}` | {} | {} |", kind(of), text(of));
        }
    }
    page
}

/// The type of a field, as in `list of Node` or `string or null`.
fn kind(of: &Value) -> String {
    if let Some(name) = of["$ref"].as_str().and_then(|path| path.rsplit('/').next()) {
        return name.to_owned();
    }
    if let Some(either) = of["oneOf"].as_array().or_else(|| of["anyOf"].as_array()) {
        return either.iter().map(kind).collect::<Vec<_>>().join(" or ");
    }
    match &of["type"] {
        Value::String(one) if one == "array" => format!("list of {}", kind(&of["items"])),
        Value::String(one) => one.clone(),
        Value::Array(several) => several.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" or "),
        _ => "object".to_owned(),
    }
}
