//! Kubernetes objects of an installation, and their paths in the API.

use std::fmt;

use anyhow::Context;
use serde_json::Value;

use crate::kubernetes::{items, label, text};

/// Label with the namespace of the installation, which only objects of the charts have.
pub(super) const NAMESPACE_LABEL: &str = "mesh.istio.io/namespace";

/// Label with the revision of the installation.
pub(super) const REVISION_LABEL: &str = "istio.io/rev";

/// Label that Helm adds to the objects of a release.
const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";

/// Kind of objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Kind {
    pub(super) name: &'static str,
    /// API group; empty for the core group. The version is always `v1`.
    pub(super) group: &'static str,
    pub(super) namespaced: bool,
}

const RBAC: &str = "rbac.authorization.k8s.io";
const ADMISSION: &str = "admissionregistration.k8s.io";

pub(super) const DEFINITION: Kind = Kind::in_cluster("CustomResourceDefinition", "apiextensions.k8s.io");
pub(super) const CLAIM: Kind = Kind::in_namespace("PersistentVolumeClaim", "");
pub(super) const STATEFUL_SET: Kind = Kind::in_namespace("StatefulSet", "apps");
pub(super) const DAEMON_SET: Kind = Kind::in_namespace("DaemonSet", "apps");
pub(super) const INJECTOR: Kind = Kind::in_cluster("MutatingWebhookConfiguration", ADMISSION);
pub(super) const VALIDATOR: Kind = Kind::in_cluster("ValidatingWebhookConfiguration", ADMISSION);

/// Kinds in the charts, in the order in which they are applied. They are deleted in the reverse order.
pub(super) const KINDS: [Kind; 14] = [
    DEFINITION,
    Kind::in_namespace("ServiceAccount", ""),
    Kind::in_cluster("ClusterRole", RBAC),
    Kind::in_cluster("ClusterRoleBinding", RBAC),
    Kind::in_namespace("Role", RBAC),
    Kind::in_namespace("RoleBinding", RBAC),
    Kind::in_namespace("ConfigMap", ""),
    Kind::in_namespace("Service", ""),
    Kind::in_namespace("EndpointSlice", "discovery.k8s.io"),
    Kind::in_namespace("PodDisruptionBudget", "policy"),
    STATEFUL_SET,
    DAEMON_SET,
    VALIDATOR,
    INJECTOR,
];

impl Kind {
    const fn in_cluster(name: &'static str, group: &'static str) -> Self {
        Self { name, group, namespaced: false }
    }

    const fn in_namespace(name: &'static str, group: &'static str) -> Self {
        Self { name, group, namespaced: true }
    }

    /// Returns the name of the kind in paths and in RBAC rules.
    pub(super) fn resource(self) -> String {
        format!("{}s", self.name.to_lowercase())
    }

    /// Returns the path of the collection. Kinds without namespaces ignore the argument.
    pub(super) fn collection(self, namespace: &str) -> String {
        let api =
            if self.group.is_empty() { "/api/v1".to_owned() } else { format!("/apis/{}/v1", self.group) };
        let scope = if self.namespaced { format!("/namespaces/{namespace}") } else { String::new() };
        format!("{api}{scope}/{}", self.resource())
    }
}

/// Object in a manifest or in a cluster.
#[derive(Debug, Clone)]
pub(super) struct Object {
    pub(super) kind: Kind,
    pub(super) json: Value,
}

impl Object {
    /// Finds the kind of a document from a chart.
    pub(super) fn new(json: Value) -> anyhow::Result<Self> {
        let kind = KINDS.into_iter().find(|kind| kind.name == text(&json, "/kind"));
        let kind =
            kind.with_context(|| format!("the chart has the unknown kind `{}`", text(&json, "/kind")))?;
        Ok(Self { kind, json })
    }

    pub(super) fn name(&self) -> &str {
        text(&self.json, "/metadata/name")
    }

    pub(super) fn namespace(&self) -> &str {
        text(&self.json, "/metadata/namespace")
    }

    pub(super) fn path(&self) -> String {
        format!("{}/{}", self.kind.collection(self.namespace()), self.name())
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.name, self.name())
    }
}

/// Returns whether a CRD is from the charts, and not from Istio.
pub(super) fn is_own_definition(definition: &Value) -> bool {
    definition.pointer("/metadata/annotations/mesh.istio.io~1generated").is_some()
}

/// Returns whether an object belongs to a Helm release.
pub(super) fn is_from_helm(object: &Value) -> bool {
    label(object, MANAGED_BY_LABEL) == "Helm"
}

/// Returns whether a controller made the object, and copied the labels of another to it.
pub(super) fn has_owner(object: &Value) -> bool {
    !items(object, "/metadata/ownerReferences").is_empty()
}
