//! Warnings about values that are accepted but have no effect.

use super::decode::Finding;
use super::node::Path;

/// Returns one warning per value or, with `together`, one for the whole specification at `spec`. The messages
/// of `found` are the reasons. Values within another one that has no effect are left out.
pub(super) fn warnings(found: Vec<Finding>, spec: &Path, together: bool) -> Vec<Finding> {
    let mut outer: Vec<Finding> = Vec::new();
    let mut found = found;
    found.sort_by_key(|finding| finding.path.0.len());
    for finding in found {
        if !outer.iter().any(|other| finding.path.starts_with(&other.path)) {
            outer.push(finding);
        }
    }
    outer.sort_by_key(|finding| (finding.at, finding.path.to_string()));
    match outer.as_slice() {
        [first, _, ..] if together => {
            vec![Finding { at: first.at, path: spec.clone(), message: summary(&outer, spec) }]
        }
        _ => outer.into_iter().map(single).collect(),
    }
}

fn single(finding: Finding) -> Finding {
    Finding { message: format!("has no effect in this mesh: {}", finding.message), ..finding }
}

/// Lists the fields, grouped by reason.
fn summary(found: &[Finding], spec: &Path) -> String {
    let mut reasons: Vec<(&str, Vec<String>)> = Vec::new();
    for finding in found {
        let path = Path(finding.path.0.iter().skip(spec.0.len()).cloned().collect());
        let field = format!("{path} (line {})", finding.at.line);
        match reasons.iter_mut().find(|(reason, _)| *reason == finding.message) {
            Some((_, fields)) => fields.push(field),
            None => reasons.push((&finding.message, vec![field])),
        }
    }
    let parts: Vec<String> =
        reasons.iter().map(|(reason, fields)| format!("{}: {reason}", fields.join(", "))).collect();
    format!("{} fields have no effect in this mesh. {}", found.len(), parts.join(". "))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::config::Kind;
    use crate::config::decode::{Decoder, Shape};
    use crate::config::node::{Node, Segment};

    /// Returns values for a field of this type, at least one of which can be decoded.
    fn samples(shape: Shape) -> Vec<Value> {
        match shape {
            Shape::Value(_) => vec![json!("a"), json!(1), json!(true), json!("1s"), json!("YQ==")],
            Shape::OneOf(names) => vec![json!(names.last())],
            Shape::List(inner) => samples(inner()).into_iter().map(|inner| json!([inner])).collect(),
            Shape::Map(inner) => samples(inner()).into_iter().map(|inner| json!({"1": inner})).collect(),
            Shape::Message(..) => vec![json!({})],
        }
    }

    /// Calls `check` with the path and the type of every field that is declared without effect.
    fn walk(shape: Shape, path: &Path, check: &mut dyn FnMut(&Path, Shape)) {
        match shape {
            Shape::List(inner) => walk(inner(), &path.clone().index(0), check),
            Shape::Map(inner) => walk(inner(), &path.clone().key("1"), check),
            Shape::Message(_, fields) => {
                for field in fields() {
                    let path = path.clone().key(field.name);
                    match field.without_effect {
                        Some(_) => check(&path, field.shape),
                        None => walk(field.shape, &path, check),
                    }
                }
            }
            Shape::Value(_) | Shape::OneOf(_) => {}
        }
    }

    #[test]
    fn every_field_that_is_declared_without_effect_is_reported() {
        let mut count = 0;
        for kind in Kind::ALL {
            walk(kind.shape(), &Path::default(), &mut |path, shape| {
                count += 1;
                let reported = samples(shape).into_iter().any(|sample| {
                    let spec = path.0.iter().rev().fold(sample, |inner, segment| match segment {
                        Segment::Key(key) => json!({key: inner}),
                        Segment::Index(_) => json!([inner]),
                    });
                    let mut cx = Decoder::default();
                    kind.decode(&Node::from_json(&spec), &mut cx);
                    cx.errors.is_empty() && cx.without_effect.iter().any(|finding| finding.path == *path)
                });
                assert!(reported, "{kind}: no warning about {path}");
            });
        }
        assert!(count > 50, "only {count} fields");
    }
}
