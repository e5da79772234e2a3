//! Custom resource, or the `ConfigMap` with the mesh configuration, as the API server has it.

use std::sync::Arc;

use registry::config::{Kind, Object, parse_value};
use registry::state::ObjectKey;
use serde_json::{Value, json};

use super::mirror::Settings;
use crate::api::change::check_trust_domains;

/// Label that limits an object to one revision of the control plane.
const REVISION_LABEL: &str = "istio.io/rev";
/// Annotation in which kubectl keeps a second copy of the object.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Resource of a cluster.
#[derive(Debug)]
pub struct Resource {
    pub key: ObjectKey,
    pub uid: String,
    pub resource_version: String,
    pub generation: i64,
    /// Group and version under which the API server serves the resource.
    pub api_version: String,
    /// Field `status`; null if there is none.
    pub status: Value,
    pub content: Content,
}

/// Meaning of a resource for this control plane.
#[derive(Debug)]
pub enum Content {
    /// Object for the mesh, and the warnings about it.
    Valid(Arc<Object>, Vec<String>),
    /// Errors of an object that `istioctl apply` would refuse.
    Invalid(Vec<String>),
    /// Object whose label names another revision.
    OtherRevision,
}

impl Resource {
    /// Parses a resource of a kind. That of `MeshConfig` is a `ConfigMap`.
    #[must_use]
    pub fn parse(kind: Kind, value: &Value, settings: &Settings) -> Self {
        // The revision of the ConfigMap is in its name.
        let content = if kind != Kind::MeshConfig && is_for_other_revision(value, &settings.revision) {
            Content::OtherRevision
        } else {
            content(kind, value, settings)
        };
        Self {
            key: key(kind, value),
            uid: text(value, "/metadata/uid").to_owned(),
            resource_version: text(value, "/metadata/resourceVersion").to_owned(),
            generation: value.pointer("/metadata/generation").and_then(Value::as_i64).unwrap_or_default(),
            api_version: text(value, "/apiVersion").to_owned(),
            status: value.get("status").cloned().unwrap_or_default(),
            content,
        }
    }
}

fn content(kind: Kind, value: &Value, settings: &Settings) -> Content {
    let (mut object, warnings) = match parse_object(kind, value) {
        Ok(parsed) => parsed,
        Err(errors) => return Content::Invalid(errors),
    };
    let errors = check_trust_domains(&[&object], &settings.trust_domain);
    if !errors.is_empty() {
        return Content::Invalid(errors.iter().map(|error| finding(&error.field, &error.detail)).collect());
    }
    object.created = text(value, "/metadata/creationTimestamp").parse().map_or(0, jiff::Timestamp::as_second);
    object.annotations.remove(LAST_APPLIED);
    object.set_kubernetes_cluster(&settings.cluster);
    Content::Valid(Arc::new(object), warnings)
}

/// Parses and validates a resource by itself. Returns the object with its warnings, or its errors.
pub(super) fn parse_object(kind: Kind, value: &Value) -> Result<(Object, Vec<String>), Vec<String>> {
    let part = |name: &str| value.get(name).cloned().unwrap_or_else(|| json!({}));
    let document = if kind == Kind::MeshConfig {
        let data =
            json!({"mesh": text(value, "/data/mesh"), "meshNetworks": text(value, "/data/meshNetworks")});
        let ObjectKey { namespace, name, .. } = key(kind, value);
        json!({"kind": "ConfigMap", "metadata": {"namespace": namespace, "name": name}, "data": data})
    } else {
        // All versions have the same schema, and another served version is no change of the object.
        let (api_version, kind) = (kind.api_version(), kind.as_str());
        json!({"apiVersion": api_version, "kind": kind, "metadata": part("metadata"), "spec": part("spec")})
    };
    let (objects, warnings) = parse_value("default", "", &document)
        .map_err(|errors| errors.iter().map(|e| finding(&e.path, &e.message)).collect::<Vec<_>>())?;
    let object = objects.into_iter().next().ok_or_else(|| vec![format!("is not a {kind}")])?;
    Ok((object, warnings.iter().map(|warning| finding(&warning.path, &warning.message)).collect()))
}

/// Returns whether the label `istio.io/rev` of a resource names another revision.
pub(super) fn is_for_other_revision(value: &Value, revision: &str) -> bool {
    let label = value.pointer("/metadata/labels").and_then(|labels| labels.get(REVISION_LABEL)?.as_str());
    label.is_some_and(|label| !label.is_empty() && label != revision)
}

pub(super) fn key(kind: Kind, value: &Value) -> ObjectKey {
    let (namespace, name) = (text(value, "/metadata/namespace"), text(value, "/metadata/name"));
    ObjectKey { kind, namespace: namespace.to_owned(), name: name.to_owned() }
}

/// Formats an error or a warning about the field at `path`.
pub(super) fn finding(path: &str, message: &str) -> String {
    if path.is_empty() { message.to_owned() } else { format!("{path}: {message}") }
}

/// Returns the string at a JSON pointer; empty if there is none.
pub(super) fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}
