//! Functions on strings.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use regex::Regex;
use serde_json::Value as Json;

use crate::MAX_OUTPUT_BYTES;
use crate::value::{Outcome, integer, string};

/// Repeats a text, unless the result would exceed the limit of the output.
pub(crate) fn repeat(count: &Json, text: &str) -> Result<String, String> {
    let count = usize::try_from(integer(count)).map_err(|_| "the count is negative")?;
    check_size(count, text.len())?;
    Ok(text.repeat(count))
}

pub(crate) fn check_size(count: usize, bytes: usize) -> Result<(), String> {
    if count.saturating_mul(bytes) > MAX_OUTPUT_BYTES {
        return Err(format!("the result is larger than {MAX_OUTPUT_BYTES} bytes"));
    }
    Ok(())
}

pub(crate) fn replace(old: &str, new: &str, text: &str) -> Result<String, String> {
    check_size(text.matches(old).count(), new.len())?;
    Ok(text.replace(old, new))
}

pub(crate) fn indent(width: &Json, text: &Json) -> Result<String, String> {
    let padding = repeat(width, " ")?;
    Ok(format!("{padding}{}", replace("\n", &format!("\n{padding}"), &string(text))?))
}

/// Quotes each value that is not missing, and joins them with spaces.
pub(crate) fn quote(values: &[Json], quoted: fn(String) -> String) -> String {
    let present = values.iter().filter(|value| !value.is_null());
    present.map(|value| quoted(string(value))).collect::<Vec<_>>().join(" ")
}

/// Keeps the first characters, or the last ones if the count is negative.
pub(crate) fn trunc(count: i64, text: &str) -> String {
    let kept = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let skipped = if count < 0 { text.chars().count().saturating_sub(kept) } else { 0 };
    text.chars().skip(skipped).take(kept).collect()
}

pub(crate) fn substr(start: i64, end: i64, text: &str) -> String {
    let head = text.chars().take(usize::try_from(end).unwrap_or(usize::MAX));
    head.skip(usize::try_from(start).unwrap_or_default()).collect()
}

pub(crate) fn regex(pattern: &Json) -> Result<Regex, String> {
    Regex::new(&string(pattern)).map_err(|error| error.to_string())
}

pub(crate) fn regex_replace(pattern: &Json, text: &str, new: &str) -> Outcome {
    let pattern = regex(pattern)?;
    check_size(pattern.find_iter(text).count(), new.len())?;
    check_size(new.matches('$').count(), text.len())?;
    Ok(pattern.replace_all(text, new).into())
}

pub(crate) fn encode_base64(text: &str) -> String {
    STANDARD.encode(text)
}

pub(crate) fn decode_base64(text: &str) -> Outcome {
    let bytes = STANDARD.decode(text).map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&bytes).into())
}

pub(crate) fn sha256(text: &str) -> String {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, text.as_bytes());
    digest.as_ref().iter().fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").unwrap_or_default();
        hex
    })
}

/// Writes JSON like Go, which escapes the special characters of HTML.
pub(crate) fn to_json(value: &Json) -> String {
    value.to_string().replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026")
}

pub(crate) fn to_yaml(value: &Json) -> Outcome {
    let text = serde_saphyr::to_string(value).map_err(|error| error.to_string())?;
    Ok(text.strip_suffix('\n').unwrap_or(&text).into())
}
