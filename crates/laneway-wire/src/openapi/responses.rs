//! Keeps the schemas of responses open, so that a generated client accepts the fields of a later release.

use std::collections::BTreeSet;

use serde_json::{Value, json};

const SCHEMAS: &str = "#/components/schemas/";

/// The broker still refuses unknown fields where such a schema is part of a request.
pub(super) fn allow_new_fields(document: &mut Value) {
    for name in response_schemas(document) {
        let schema = &mut document["components"]["schemas"][name];
        if denies_unknown_fields(schema)
            && let Value::Object(members) = schema
        {
            members.remove("additionalProperties");
        }
    }
}

/// The document writes the schema `false` as an object.
fn denies_unknown_fields(schema: &Value) -> bool {
    schema["additionalProperties"] == json!({"not": {}})
}

/// The names of the schemas that any response can contain.
fn response_schemas(document: &Value) -> BTreeSet<String> {
    let operations = children(&document["paths"]).into_iter().flat_map(children);
    let mut pending: Vec<_> = operations.map(|operation| &operation["responses"]).collect();
    let mut names = BTreeSet::new();
    while let Some(value) = pending.pop() {
        if let Some(name) = referenced_name(value)
            && names.insert(name.to_owned())
        {
            pending.push(&document["components"]["schemas"][name]);
        }
        pending.extend(children(value));
    }
    names
}

fn referenced_name(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.strip_prefix(SCHEMAS)
}

fn children(value: &Value) -> Vec<&Value> {
    match value {
        Value::Object(members) => members.values().collect(),
        Value::Array(items) => items.iter().collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
