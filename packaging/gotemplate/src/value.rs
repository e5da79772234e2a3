//! Conversions between JSON and the values of the engine, and between types as Sprig makes them.

use gtmpl_ng::{FuncError, NumberKind, Value};
use serde_json::{Map, Value as Json};

/// Result of a function, or the reason why it failed.
pub(crate) type Outcome = Result<Json, String>;

/// Calls a function over JSON values with the arguments of a template function. Missing values are `null`.
///
/// # Errors
///
/// The function fails. The message starts with `name`.
pub fn call_with_json(
    name: &str,
    args: &[Value],
    function: impl FnOnce(&[Json]) -> Result<Json, String>,
) -> Result<Value, FuncError> {
    let args: Vec<Json> = args.iter().map(to_json).collect();
    function(&args)
        .map(|json| from_json(&json))
        .map_err(|error| FuncError::Generic(format!("{name}: {error}")))
}

pub(crate) fn from_json(json: &Json) -> Value {
    match json {
        // Fields of a missing value are missing too; those of `Nil` are an error.
        Json::Null => Value::NoValue,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => {
            number.as_i64().map_or_else(|| Value::from(number.as_f64().unwrap_or_default()), Value::from)
        }
        Json::String(text) => Value::String(text.clone()),
        Json::Array(items) => Value::Array(items.iter().map(from_json).collect()),
        Json::Object(map) => {
            Value::Map(map.iter().map(|(key, item)| (key.clone(), from_json(item))).collect())
        }
    }
}

/// Converts a value to JSON with sorted keys, as Go writes them.
fn to_json(value: &Value) -> Json {
    match value {
        Value::NoValue | Value::Nil | Value::Function(_) => Json::Null,
        Value::Bool(value) => Json::Bool(*value),
        Value::Number(number) => match number.kind() {
            NumberKind::Signed(number) => number.into(),
            NumberKind::Unsigned(number) => number.into(),
            NumberKind::Float(number) => number.into(),
        },
        Value::String(text) => Json::String(text.clone()),
        Value::Array(items) => items.iter().map(to_json).collect(),
        Value::Map(map) | Value::Object(map) => {
            let mut map: Map<_, _> = map.iter().map(|(key, item)| (key.clone(), to_json(item))).collect();
            map.sort_keys();
            Json::Object(map)
        }
    }
}

/// Returns whether a value is missing, false, zero or without content.
pub(crate) fn is_empty(value: &Json) -> bool {
    match value {
        Json::Null => true,
        Json::Bool(value) => !value,
        Json::Number(number) => number.as_f64() == Some(0.0),
        Json::String(text) => text.is_empty(),
        Json::Array(items) => items.is_empty(),
        Json::Object(map) => map.is_empty(),
    }
}

/// Returns a value as a template prints it.
pub(crate) fn string(value: &Json) -> String {
    if value.is_null() { String::new() } else { from_json(value).to_string() }
}

/// Returns a value as an integer, or 0 if it is none.
#[expect(clippy::cast_possible_truncation, reason = "Sprig drops the fraction")]
pub(crate) fn integer(value: &Json) -> i64 {
    match value {
        Json::Bool(value) => i64::from(*value),
        Json::Number(number) => number.as_i64().unwrap_or(number.as_f64().unwrap_or_default() as i64),
        Json::String(text) => text.parse().unwrap_or_default(),
        Json::Null | Json::Array(_) | Json::Object(_) => 0,
    }
}

/// Returns the items of a list. A missing value has none.
pub(crate) fn list(value: &Json) -> Result<Vec<Json>, String> {
    let items = value.as_array().cloned().or_else(|| value.is_null().then(Vec::new));
    items.ok_or_else(|| format!("expected a list, found {value}"))
}

/// Returns the entries of a map. A missing value has none.
pub(crate) fn map(value: &Json) -> Result<Map<String, Json>, String> {
    let entries = value.as_object().cloned().or_else(|| value.is_null().then(Map::new));
    entries.ok_or_else(|| format!("expected a map, found {value}"))
}

/// Returns the name of Go's kind for a value.
pub(crate) fn kind(value: &Json) -> &'static str {
    match value {
        Json::Null => "invalid",
        Json::Bool(_) => "bool",
        Json::Number(number) if number.is_f64() => "float64",
        Json::Number(_) => "int64",
        Json::String(_) => "string",
        Json::Array(_) => "slice",
        Json::Object(_) => "map",
    }
}
