//! Validation of values, with the keywords of JSON Schema that `values.schema.json` uses.

use regex::Regex;
use serde_json::Value;

use crate::kubernetes::text;

/// Returns the schema of the value under a key of an object, or `None` if the key is not allowed.
pub(super) fn property<'a>(schema: &'a Value, key: &str) -> Option<&'a Value> {
    let named = schema.get("properties").and_then(|properties| properties.get(key));
    named
        .or(schema.get("additionalProperties"))
        .map_or(Some(&Value::Null), |found| (*found != false).then_some(found))
}

/// Returns one message for each value that does not match its schema.
pub(super) fn errors(schema: &Value, value: &Value, path: &str) -> Vec<String> {
    if let Some(expected) = unmet(schema, value) {
        return vec![format!("{path}: expected {expected}, found {value}")];
    }
    let mut found = Vec::new();
    for (key, value) in value.as_object().into_iter().flatten() {
        let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
        match property(schema, key) {
            Some(schema) => found.extend(errors(schema, value, &path)),
            None => {
                let known = schema.get("properties").and_then(Value::as_object).into_iter().flatten();
                let known: Vec<&str> = known.map(|(key, _)| key.as_str()).collect();
                found.push(format!("{path}: unknown value; known here: {}", known.join(", ")));
            }
        }
    }
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        found.extend(errors(schema.get("items").unwrap_or(&Value::Null), item, &format!("{path}[{index}]")));
    }
    found
}

/// Describes what the schema expects of the value itself, if the value is otherwise.
fn unmet(schema: &Value, value: &Value) -> Option<String> {
    if let Some(allowed) = schema.get("enum").and_then(Value::as_array) {
        let names: Vec<String> = allowed.iter().map(Value::to_string).collect();
        return (!allowed.contains(value)).then(|| format!("one of {}", names.join(", ")));
    }
    let pattern = text(schema, "/pattern");
    let expected = match text(schema, "/type") {
        "object" if !value.is_object() => "a map",
        "array" if !value.is_array() => "a list",
        "boolean" if !value.is_boolean() => "true or false",
        "integer" if !value.is_u64() => "a whole number from 0",
        "string" if !value.is_string() => "a string",
        "string" if !Regex::new(pattern).is_ok_and(|pattern| pattern.is_match(text(value, ""))) => {
            return Some(format!("a string that matches {pattern}"));
        }
        _ => return None,
    };
    Some(expected.to_owned())
}
