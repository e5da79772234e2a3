//! Pruning: deleting objects that are no longer among the applied files.

use std::collections::BTreeSet;

use registry::config::Object;
use registry::snapshot::Snapshot;
use registry::state::{Delete, ObjectKey, Revision};

use super::change::{authorize_change, invalid_input};
use super::select::Selection;
use super::types::{Listing, Mistake, Prune};
use super::{ApiError, Caller};

/// Label of the objects in an apply set, the same as that of kubectl.
pub(super) const SET_LABEL: &str = "applyset.kubernetes.io/part-of";

/// Maximum length of a label value.
const MAX_LABEL_LENGTH: usize = 63;

/// Returns the deletions for an apply, each for the current revision of its object. Labels `objects` as
/// members of their set. Objects that the caller may not change stay, and so do copies from Kubernetes.
pub(super) fn deletes(
    prune: &Prune,
    objects: &mut [Object],
    snapshot: &Snapshot,
    caller: &Caller,
) -> Result<Vec<Delete>, ApiError> {
    let selection = match prune {
        Prune::Set(name) => {
            check_name(name)?;
            for object in objects.iter_mut() {
                object.labels.insert(SET_LABEL.to_owned(), name.clone());
            }
            parse_selector(&format!("{SET_LABEL}={name}"))?
        }
        Prune::Selector(selector) if selector.trim().is_empty() => {
            return Err(ApiError::invalid_field(
                "prune.selector",
                "must not be empty: it would delete all other objects",
            ));
        }
        Prune::Selector(selector) => {
            let selection = parse_selector(selector)?;
            let others = objects.iter().filter(|object| !selection.matches(object));
            let errors: Vec<_> = others.map(|object| not_selected(object, selector)).collect();
            if !errors.is_empty() {
                return Err(invalid_input(errors));
            }
            selection
        }
    };
    let kept: BTreeSet<ObjectKey> = objects.iter().map(ObjectKey::of).collect();
    let selected = snapshot.objects().filter(|object| selection.matches(object));
    let removed = selected.filter(|object| {
        !kept.contains(&ObjectKey::of(object))
            && object.kubernetes_cluster().is_none()
            && authorize_change(caller, object.kind, &object.namespace).is_ok()
    });
    let delete =
        |object: &Object| Delete { key: ObjectKey::of(object), expected: Some(Revision(object.revision)) };
    Ok(removed.map(|object| delete(object)).collect())
}

fn parse_selector(labels: &str) -> Result<Selection, ApiError> {
    Selection::parse(&Listing { label_selector: Some(labels.to_owned()), ..Listing::default() })
}

fn not_selected(object: &Object, selector: &str) -> Mistake {
    let detail =
        format!("does not have the labels of prune.selector `{selector}`, so it would never be pruned");
    Mistake { object: object.id(), ..Mistake::of_field("metadata.labels", detail) }
}

/// Checks that the name of a set is a valid label value.
fn check_name(name: &str) -> Result<(), ApiError> {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let outer = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    let is_valid = name.len() <= MAX_LABEL_LENGTH
        && name.chars().all(inner)
        && outer(name.chars().next())
        && outer(name.chars().next_back());
    let message =
        "must be up to 63 letters, digits, `-`, `_` and `.`, beginning and ending with a letter or digit";
    if is_valid { Ok(()) } else { Err(ApiError::invalid_field("prune.set", message)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_set_must_be_a_label_value() {
        for good in ["shop", "a", "team-1.prod_x", &"x".repeat(63)] {
            assert!(check_name(good).is_ok(), "{good}");
        }
        for bad in ["", "-a", "a-", "a b", "a,b=c", "ä", &"x".repeat(64)] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }
}
