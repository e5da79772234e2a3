//! Table of the functions that templates can call.

use gtmpl_ng::Func;
use serde_json::Value as Json;

use crate::collection::{self, concat, dict, dig, merge, omit_nil, select, sorted, strings, uniq};
use crate::text::{self, indent, quote, regex};
use crate::value::{Outcome, call_with_json, integer, is_empty, kind, list, map, string};

/// Maximum length of the list that `until` makes.
const MAX_COUNT: i64 = 10_000;

/// Makes the table from rows of name, pattern of the arguments, and result.
macro_rules! functions {
    ($($name:literal [$($arguments:tt)*] => $result:expr,)*) => {
        &[("index", collection::index as Func), $(($name, |args| {
            call_with_json($name, args, |args| {
                #[allow(irrefutable_let_patterns, clippy::redundant_at_rest_pattern, reason = "some functions take any number of arguments")]
                let [$($arguments)*] = args else {
                    return Err(format!("expected the arguments ({})", stringify!($($arguments)*)));
                };
                Ok(Json::from($result))
            })
        }),)*]
    };
}

pub(crate) const FUNCTIONS: &[(&str, Func)] = functions! {
    // Defaults and conditions
    "default" [default, given @ ..] => given.first().filter(|v| !is_empty(v)).unwrap_or(default).clone(),
    "empty" [value] => is_empty(value),
    "coalesce" [values @ ..] => values.iter().find(|value| !is_empty(value)).cloned(),
    "ternary" [yes, no, condition] => if is_empty(condition) { no.clone() } else { yes.clone() },
    "required" [message, value] => required(message, value)?,
    "fail" [message] => required(message, &Json::Null)?,
    "kindOf" [value] => kind(value),
    "kindIs" [name, value] => name == kind(value),
    "deepEqual" [left, right] => left == right,
    "deepCopy" [value] => value.clone(),
    // Strings
    "toString" [value] => string(value),
    "quote" [values @ ..] => quote(values, |text| Json::from(text).to_string()),
    "squote" [values @ ..] => quote(values, |text| format!("'{text}'")),
    "cat" [values @ ..] => quote(values, |text| text),
    "upper" [text] => string(text).to_uppercase(),
    "lower" [text] => string(text).to_lowercase(),
    "trim" [text] => string(text).trim(),
    "trimAll" [characters, text] => string(text).trim_matches(|c| string(characters).contains(c)),
    "trimPrefix" [prefix, text] => string(text).strip_prefix(&string(prefix)).unwrap_or(&string(text)),
    "trimSuffix" [suffix, text] => string(text).strip_suffix(&string(suffix)).unwrap_or(&string(text)),
    "nospace" [text] => string(text).replace(char::is_whitespace, ""),
    "trunc" [count, text] => text::trunc(integer(count), &string(text)),
    "substr" [start, end, text] => text::substr(integer(start), integer(end), &string(text)),
    "contains" [part, text] => string(text).contains(&string(part)),
    "hasPrefix" [prefix, text] => string(text).starts_with(&string(prefix)),
    "hasSuffix" [suffix, text] => string(text).ends_with(&string(suffix)),
    "replace" [old, new, text] => text::replace(&string(old), &string(new), &string(text))?,
    "repeat" [count, text] => text::repeat(count, &string(text))?,
    "indent" [width, text] => indent(width, text)?,
    "nindent" [width, text] => format!("\n{}", indent(width, text)?),
    "splitList" [separator, text] => string(text).split(&string(separator)).collect::<Json>(),
    "split" [separator, text] => split(&string(separator), &string(text)),
    "join" [separator, items] => join(&string(separator), &strings(items))?,
    "regexMatch" [pattern, text] => regex(pattern)?.is_match(&string(text)),
    "regexFind" [pattern, text] => regex(pattern)?.find(&string(text)).map_or("", |found| found.as_str()),
    "regexReplaceAll" [pattern, text, new] => text::regex_replace(pattern, &string(text), &string(new))?,
    "base" [path] => string(path).trim_end_matches('/').rsplit('/').next(),
    "dir" [path] => directory(&string(path)),
    // Encodings
    "b64enc" [text] => text::encode_base64(&string(text)),
    "b64dec" [text] => text::decode_base64(&string(text))?,
    "sha256sum" [text] => text::sha256(&string(text)),
    "toJson" [value] => text::to_json(value),
    "toRawJson" [value] => value.to_string(),
    "toPrettyJson" [value] => format!("{value:#}"),
    "fromJson" [text] => from_json(text)?,
    "toYaml" [value] => text::to_yaml(value)?,
    "fromYaml" [text] => serde_saphyr::from_str::<Json>(&string(text)).map_err(|error| error.to_string())?,
    // Integers
    "int" [value] => integer(value),
    "int64" [value] => integer(value),
    "atoi" [value] => integer(value),
    "add" [values @ ..] => values.iter().map(integer).fold(0, i64::wrapping_add),
    "add1" [value] => integer(value).wrapping_add(1),
    "sub" [left, right] => integer(left).wrapping_sub(integer(right)),
    "mul" [values @ ..] => values.iter().map(integer).fold(1, i64::wrapping_mul),
    "div" [left, right] => integer(left).checked_div(integer(right)).ok_or("division by zero")?,
    "mod" [left, right] => integer(left).checked_rem(integer(right)).ok_or("division by zero")?,
    "max" [values @ ..] => values.iter().map(integer).max(),
    "min" [values @ ..] => values.iter().map(integer).min(),
    "until" [count] => until(integer(count))?,
    // Lists
    "list" [items @ ..] => items,
    "first" [items] => list(items)?.first().cloned(),
    "last" [items] => list(items)?.pop(),
    "rest" [items] => list(items)?.into_iter().skip(1).collect::<Json>(),
    "append" [items, item] => [list(items)?, vec![item.clone()]].concat(),
    "prepend" [items, item] => [vec![item.clone()], list(items)?].concat(),
    "concat" [lists @ ..] => concat(lists)?,
    "has" [item, items] => list(items)?.contains(item),
    "without" [items, omitted @ ..] => list(items)?.into_iter().filter(|i| !omitted.contains(i)).collect::<Json>(),
    "compact" [items] => list(items)?.into_iter().filter(|item| !is_empty(item)).collect::<Json>(),
    "uniq" [items] => uniq(list(items)?),
    "sortAlpha" [items] => sorted(strings(items)),
    "toStrings" [items] => strings(items),
    // Maps
    "dict" [pairs @ ..] => dict(pairs),
    "get" [entries, key] => entries.get(string(key)).cloned().unwrap_or("".into()),
    "hasKey" [entries, key] => entries.get(string(key)).is_some(),
    "keys" [entries] => map(entries)?.keys().cloned().collect::<Json>(),
    "values" [entries] => map(entries)?.values().cloned().collect::<Json>(),
    "pick" [entries, keys @ ..] => select(entries, keys, true)?,
    "omit" [entries, keys @ ..] => select(entries, keys, false)?,
    "dig" [keys @ .., default, entries] => dig(keys, default, entries),
    "merge" [maps @ ..] => merge(maps, false)?,
    "mergeOverwrite" [maps @ ..] => merge(maps, true)?,
    "mustMergeOverwrite" [maps @ ..] => merge(maps, true)?,
    // Istio's injection templates
    "isset" [entries, key] => entries.get(string(key)).is_some(),
    "annotation" [metadata, name, default] => annotation(metadata, &string(name), default),
    "valueOrDefault" [value, default] => required(&Json::Null, value).unwrap_or_else(|_| default.clone()),
    "toJSON" [value] => if value.is_null() { "{}".to_owned() } else { text::to_json(value) },
    "structToJSON" [value] => if value.is_null() { "{}".to_owned() } else { text::to_json(value) },
    "protoToJSON" [value] => if value.is_null() { "{}".to_owned() } else { text::to_json(value) },
    "fromJSON" [text] => from_json(text)?,
    "toLower" [text] => string(text).to_lowercase(),
    "directory" [path] => directory(&string(path)),
    "strdict" [pairs @ ..] => dict(pairs),
    "mergeMaps" [maps @ ..] => merge(maps, true)?,
    "omitNil" [value] => omit_nil(value),
};

fn required(message: &Json, value: &Json) -> Outcome {
    if value.is_null() || value == "" { Err(string(message)) } else { Ok(value.clone()) }
}

fn from_json(text: &Json) -> Outcome {
    serde_json::from_str(&string(text)).map_err(|error| error.to_string())
}

/// Splits a text into a map with the keys `_0`, `_1` and so on.
fn split(separator: &str, text: &str) -> Json {
    text.split(separator).enumerate().map(|(index, part)| (format!("_{index}"), part)).collect()
}

fn join(separator: &str, items: &[String]) -> Result<String, String> {
    text::check_size(items.len(), separator.len())?;
    Ok(items.join(separator))
}

fn directory(path: &str) -> String {
    path.rsplit_once('/').map_or(".", |(parent, _)| if parent.is_empty() { "/" } else { parent }).to_owned()
}

fn until(count: i64) -> Outcome {
    if count > MAX_COUNT { Err(format!("the count is above {MAX_COUNT}")) } else { Ok((0..count).collect()) }
}

/// Returns an annotation from the metadata of an object, or the default as a string.
fn annotation(metadata: &Json, name: &str, default: &Json) -> String {
    let annotations = metadata.get("Annotations").or_else(|| metadata.get("annotations"));
    string(annotations.and_then(|annotations| annotations.get(name)).unwrap_or(default))
}
