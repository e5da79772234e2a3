//! YAML of Kubernetes objects.

use serde_json::Value;

/// Parses the documents of a text as kubectl does: `0644` is octal and `yes` is true. Empty documents are left
/// out.
///
/// # Errors
///
/// Returns the first syntax error, with its line and column.
pub fn parse_yaml(text: &str) -> Result<Vec<Value>, String> {
    let options = serde_saphyr::options! { legacy_octal_numbers: true, with_snippet: false };
    let mut documents: Vec<Value> =
        serde_saphyr::from_str_multiple_with_options(text, options).map_err(|error| error.to_string())?;
    documents.retain(|document| !document.is_null());
    Ok(documents)
}
