//! Access to JSON values that treats missing fields as empty.

use serde_json::{Map, Value};

/// Returns the value at a JSON pointer, or null.
pub(crate) fn at<'a>(value: &'a Value, pointer: &str) -> &'a Value {
    value.pointer(pointer).unwrap_or(&Value::Null)
}

/// Returns the string at a JSON pointer, or an empty one.
pub(crate) fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    at(value, pointer).as_str().unwrap_or_default()
}

/// Returns the list at a JSON pointer, or an empty one.
pub(crate) fn items<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    at(value, pointer).as_array().map_or(&[], Vec::as_slice)
}

/// Returns the entries of the object at a JSON pointer.
pub(crate) fn entries<'a>(
    value: &'a Value,
    pointer: &str,
) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
    at(value, pointer).as_object().into_iter().flatten()
}

/// Returns the list at a JSON pointer for changes, if it exists.
pub(crate) fn list_mut<'a>(value: &'a mut Value, pointer: &str) -> Option<&'a mut Vec<Value>> {
    value.pointer_mut(pointer)?.as_array_mut()
}

/// Returns the field `name` of a container, volume or variable.
pub(crate) fn name(value: &Value) -> &str {
    text(value, "/name")
}

/// Returns a label of an object.
pub(crate) fn label<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    at(object, "/metadata/labels").get(name)?.as_str()
}

/// Returns an annotation of an object.
pub(crate) fn annotation<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    at(object, "/metadata/annotations").get(name)?.as_str()
}

/// Returns the init containers and the containers of a pod.
pub(crate) fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    items(pod, "/spec/initContainers").iter().chain(items(pod, "/spec/containers"))
}

/// Returns the init container or container with a name.
pub(crate) fn container<'a>(pod: &'a Value, wanted: &str) -> Option<&'a Value> {
    containers(pod).find(|container| name(container) == wanted)
}

/// Returns a string, number or boolean as text. Helm values can be any of them.
pub(crate) fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Sets a field, and creates the objects above it.
pub(crate) fn set(value: &mut Value, path: &[&str], new: impl Into<Value>) {
    let Some((key, rest)) = path.split_first() else {
        *value = new.into();
        return;
    };
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    if let Value::Object(fields) = value {
        set(fields.entry(*key).or_insert(Value::Null), rest, new);
    }
}

/// Removes a field of the object at a JSON pointer and returns it.
pub(crate) fn remove(value: &mut Value, pointer: &str, key: &str) -> Option<Value> {
    value.pointer_mut(pointer)?.as_object_mut()?.shift_remove(key)
}

/// Removes the entry with a name from the list at a JSON pointer and returns it.
pub(crate) fn take_named(value: &mut Value, pointer: &str, wanted: &str) -> Option<Value> {
    let list = list_mut(value, pointer)?;
    let position = list.iter().position(|entry| name(entry) == wanted)?;
    Some(list.remove(position))
}

/// Removes the init container or container with a name and returns it.
pub(crate) fn take_container(pod: &mut Value, wanted: &str) -> Option<Value> {
    take_named(pod, "/spec/initContainers", wanted).or_else(|| take_named(pod, "/spec/containers", wanted))
}

/// Inserts an entry into a list of a pod's `spec`. A position beyond the end appends.
pub(crate) fn insert(pod: &mut Value, list: &str, position: usize, entry: Value) {
    match list_mut(pod, &format!("/spec/{list}")) {
        Some(entries) => entries.insert(position.min(entries.len()), entry),
        None => set(pod, &["spec", list], vec![entry]),
    }
}
