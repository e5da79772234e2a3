//! Changes that make a cluster match a manifest.

use anyhow::Context;
use serde::Serialize;
use serde_json::{Value, json};

use super::chart::Manifest;
use super::object::{
    self, DEFINITION, KINDS, Kind, NAMESPACE_LABEL, Object, REVISION_LABEL, STATEFUL_SET, VALIDATOR,
};
use crate::kubernetes::{Cluster, has_status, items};

/// Effect of a command on one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Action {
    Create,
    Update,
    Unchanged,
    /// The object is a CRD of Istio, which is used as it is.
    Keep,
    Delete,
}

/// Object with what happens to it.
#[derive(Debug, Clone, Serialize)]
#[serde(into = "Value")]
pub(super) struct Change {
    pub(super) object: Object,
    pub(super) action: Action,
}

impl From<Change> for Value {
    fn from(Change { object, action }: Change) -> Self {
        json!({"kind": object.kind.name, "namespace": object.namespace(), "name": object.name(), "action": action})
    }
}

impl Change {
    /// Makes the change in the cluster.
    pub(super) async fn perform(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let object = &self.object;
        match self.action {
            Action::Create | Action::Update => apply(cluster, object, false).await.map(drop),
            Action::Delete => {
                cluster.delete(&object.path()).await.with_context(|| format!("cannot delete {object}"))
            }
            Action::Unchanged | Action::Keep => Ok(()),
        }
    }
}

/// Compares a manifest with the cluster. The API server validates each object, so that a mistake is found before
/// anything has changed. It cannot do that in a namespace that does not exist.
pub(super) async fn changes(
    cluster: &Cluster,
    manifest: &Manifest,
    has_namespace: bool,
) -> anyhow::Result<Vec<Change>> {
    let mut changes = Vec::new();
    for mut object in manifest.objects.iter().cloned() {
        let action = match cluster.get(&object.path()).await? {
            None if object.kind.namespaced && !has_namespace => Action::Create,
            None => apply(cluster, &object, true).await.map(|_| Action::Create)?,
            Some(live) if object.kind == DEFINITION && !object::is_own_definition(&live) => Action::Keep,
            Some(live) => {
                if object.kind == VALIDATOR {
                    keep_failure_policy(&mut object.json, &live);
                }
                let same = content(apply(cluster, &object, true).await?) == content(live);
                if same { Action::Unchanged } else { Action::Update }
            }
        };
        changes.push(Change { object, action });
    }
    let mut obsolete = installed(cluster, &manifest.namespace, Some(&manifest.revision)).await?;
    obsolete.retain(|live| {
        !object::is_from_helm(&live.json)
            && manifest.objects.iter().all(|object| object.path() != live.path())
    });
    changes.extend(obsolete.into_iter().map(|object| Change { object, action: Action::Delete }));
    Ok(changes)
}

/// Lists the objects of one or all revisions in a namespace, without CRDs, in the order in which they are deleted.
pub(super) async fn installed(
    cluster: &Cluster,
    namespace: &str,
    revision: Option<&str>,
) -> anyhow::Result<Vec<Object>> {
    let mut objects = Vec::new();
    for kind in KINDS.into_iter().rev().filter(|kind| *kind != DEFINITION) {
        objects.extend(installed_of_kind(cluster, kind, namespace, revision).await?);
    }
    Ok(objects)
}

/// Same as [`installed`], for one kind.
pub(super) async fn installed_of_kind(
    cluster: &Cluster,
    kind: Kind,
    namespace: &str,
    revision: Option<&str>,
) -> anyhow::Result<Vec<Object>> {
    let revision = revision.map(|revision| format!(",{REVISION_LABEL}={revision}")).unwrap_or_default();
    let listed = cluster
        .list(&kind.collection(namespace), &format!("{NAMESPACE_LABEL}={namespace}{revision}"))
        .await?;
    Ok(listed.into_iter().filter(|json| !object::has_owner(json)).map(|json| Object { kind, json }).collect())
}

async fn apply(cluster: &Cluster, object: &Object, dry_run: bool) -> anyhow::Result<Value> {
    cluster.apply(&object.path(), &object.json, dry_run).await.map_err(|error| {
        // Older versions of Kubernetes list the fields that may change instead.
        let signs = ["volumeClaimTemplates", "updates to statefulset spec"];
        let immutable = has_status(&error, 422) && signs.iter().any(|sign| error.to_string().contains(sign));
        let hint = if object.kind == STATEFUL_SET && immutable {
            "; pilot.persistence cannot change, so repeat the earlier values or install a new revision"
        } else {
            ""
        };
        error.context(format!("the API server refuses {object}{hint}"))
    })
}

/// Takes over the policy that the control plane has set, so that an upgrade does not suspend validation.
fn keep_failure_policy(validator: &mut Value, live: &Value) {
    for webhook in validator.get_mut("webhooks").and_then(Value::as_array_mut).into_iter().flatten() {
        let same = items(live, "/webhooks").iter().find(|other| other.get("name") == webhook.get("name"));
        if let (Some(current), Some(policy)) =
            (same.and_then(|same| same.get("failurePolicy")), webhook.get_mut("failurePolicy"))
        {
            policy.clone_from(current);
        }
    }
}

/// Returns an object without the parts that change by themselves.
fn content(mut object: Value) -> Value {
    for pointer in ["/status", "/metadata/resourceVersion", "/metadata/managedFields"] {
        object.pointer_mut(pointer).map(Value::take);
    }
    object
}
