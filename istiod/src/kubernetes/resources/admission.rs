//! Decision of the validating webhook, with the rules and messages of `istioctl apply`.

use registry::config::Kind;
use registry::snapshot::Snapshot;
use serde_json::Value;

use super::mirror::summary;
use super::resource::{finding, is_for_other_revision, parse_object, text};
use crate::api::change::check_object;

/// Checks a resource that is about to be stored, and returns the warnings about it. `old` is its current
/// version, or null. `revision` is that of the control plane.
///
/// # Errors
///
/// Returns the errors of the resource as one text.
pub fn check(new: &Value, old: &Value, snapshot: &Snapshot, revision: &str) -> Result<Vec<String>, String> {
    let group = text(new, "/apiVersion").split('/').next().unwrap_or_default();
    // Istio may have defined further kinds in the same groups.
    let kind = Kind::ALL.iter().find(|kind| kind.as_str() == text(new, "/kind") && kind.group() == group);
    let Some(kind) = kind.filter(|_| !is_for_other_revision(new, revision)) else { return Ok(Vec::new()) };
    let checked = parse_object(*kind, new).and_then(|(object, mut warnings)| {
        let related = check_object(snapshot, object)
            .map_err(|errors| errors.iter().map(|e| finding(&e.field, &e.detail)).collect::<Vec<_>>())?;
        warnings.extend(related);
        Ok(warnings)
    });
    match checked {
        Ok(warnings) => Ok(warnings),
        // An invalid resource that already exists can still lose its finalizers and be deleted.
        Err(errors) if !old.is_null() && old.get("spec") == new.get("spec") => Ok(errors),
        Err(errors) => Err(summary(&errors)),
    }
}
