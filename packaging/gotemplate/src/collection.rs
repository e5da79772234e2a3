//! Functions on lists and maps.

use gtmpl_ng::{FuncError, Value};
use serde_json::{Map, Value as Json};

use crate::value::{Outcome, is_empty, list, map, string};

/// Go's `index`. JSON does not tell a map of strings, such as labels, from others, so a key that is missing from
/// a map with only strings gives the empty string, as it does in Go.
pub(crate) fn index(args: &[Value]) -> Result<Value, FuncError> {
    let is_string = |value: &Value| matches!(value, Value::String(_));
    match args {
        [Value::NoValue | Value::Nil, Value::String(_)] => Ok(Value::from("")),
        [Value::Map(map), Value::String(key)] if !map.contains_key(key) && map.values().all(is_string) => {
            Ok(Value::from(""))
        }
        _ => gtmpl_ng::funcs::index(args),
    }
}

pub(crate) fn dict(pairs: &[Json]) -> Json {
    let entry = |pair: &[Json]| Some((string(pair.first()?), pair.get(1).cloned().unwrap_or("".into())));
    Json::Object(pairs.chunks(2).filter_map(entry).collect())
}

/// Returns the entries whose keys are, or are not, among `keys`.
pub(crate) fn select(entries: &Json, keys: &[Json], listed: bool) -> Outcome {
    let mut entries = map(entries)?;
    entries.retain(|key, _| keys.iter().any(|other| other == key) == listed);
    Ok(entries.into())
}

/// Merges maps recursively. With `overwrite` later values win, otherwise they fill only empty places.
pub(crate) fn merge(maps: &[Json], overwrite: bool) -> Outcome {
    fn merge_into(target: &mut Map<String, Json>, source: Map<String, Json>, overwrite: bool) {
        for (key, value) in source {
            match (target.entry(key).or_insert(Json::Null), value) {
                (Json::Object(target), Json::Object(source)) => merge_into(target, source, overwrite),
                (place, value) if overwrite || is_empty(place) => *place = value,
                _ => {}
            }
        }
    }
    let mut merged = Map::new();
    for source in maps {
        merge_into(&mut merged, map(source)?, overwrite);
    }
    Ok(merged.into())
}

/// Follows keys through nested maps.
pub(crate) fn dig(keys: &[Json], default: &Json, root: &Json) -> Json {
    keys.iter().try_fold(root, |value, key| value.get(string(key))).unwrap_or(default).clone()
}

/// Removes missing values from nested maps, and the maps that become empty.
pub(crate) fn omit_nil(value: &Json) -> Json {
    let Some(entries) = value.as_object() else { return value.clone() };
    let entries = entries.iter().map(|(key, value)| (key.clone(), omit_nil(value)));
    let kept: Map<_, _> = entries.filter(|(_, value)| !value.is_null()).collect();
    if kept.is_empty() { Json::Null } else { kept.into() }
}

pub(crate) fn concat(lists: &[Json]) -> Outcome {
    Ok(lists.iter().map(list).collect::<Result<Vec<_>, _>>()?.concat().into())
}

pub(crate) fn uniq(items: Vec<Json>) -> Json {
    let mut seen = std::collections::BTreeSet::new();
    items.into_iter().filter(|item| seen.insert(item.to_string())).collect()
}

/// Returns the items as strings. Any other value counts as a list of one.
pub(crate) fn strings(value: &Json) -> Vec<String> {
    list(value).map_or_else(|_| vec![string(value)], |items| items.iter().map(string).collect())
}

pub(crate) fn sorted(mut items: Vec<String>) -> Json {
    items.sort();
    items.into()
}
