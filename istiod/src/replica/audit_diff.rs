//! Changes of a command for the audit trail: compares the objects that it names before and after.

use std::collections::BTreeMap;
use std::sync::Arc;

use ca::authn::Hash;
use ca::node::NodeId;
use ca::state::CaCommand;
use registry::config::Object;
use registry::state::{Batch, Command as Change, ObjectKey, Registration, WorkloadKey};
use serde_json::Value;

use super::command::Command;
use super::part::StatePart;
use super::state_view::StateView;
use crate::audit::AuditObject;

/// Object that a command may change.
pub(super) enum AuditTarget {
    Object(ObjectKey),
    Mesh,
    Token(String),
    Node(NodeId),
    Bundle,
    History,
    Members,
    Access,
    Retention,
    /// Presence of the workload's agent.
    Workload(WorkloadKey),
}

/// Captured values by name.
pub(super) type CapturedValues = BTreeMap<String, ObjectValue>;

/// Value of an object at one moment.
pub(super) enum ObjectValue {
    Object(Arc<Object>),
    Json(Value),
    Bytes(Vec<u8>),
}

impl ObjectValue {
    /// Returns the SHA-256 hash of the value as compact JSON. Istio objects are hashed in their Kubernetes
    /// form.
    fn digest(&self) -> Hash {
        match self {
            Self::Object(object) => object.json_info().digest,
            Self::Json(json) => Hash::of(json.to_string().as_bytes()),
            Self::Bytes(bytes) => Hash::of(bytes),
        }
    }

    fn is_same_object(&self, other: &Self) -> bool {
        matches!((self, other), (Self::Object(a), Self::Object(b)) if Arc::ptr_eq(a, b))
    }
}

/// Returns the objects that a command may change, without those that only sources and agents change.
pub(super) fn audit_targets(command: &Command) -> Vec<AuditTarget> {
    match command {
        Command::Registry(batch) => batch_targets(batch),
        Command::Ca(command) => ca_targets(command),
        Command::Join { redeem, register } => {
            let mut targets = ca_targets(redeem);
            targets.extend(batch_targets(register));
            targets
        }
        Command::Cluster(_) => vec![AuditTarget::Members],
        Command::Access(_) => vec![AuditTarget::Access],
        Command::Audit(_) => vec![AuditTarget::Retention],
    }
}

fn batch_targets(batch: &Batch) -> Vec<AuditTarget> {
    let mut targets = Vec::new();
    for change in &batch.commands {
        match change {
            Change::Change { puts, deletes } => {
                let puts = puts.iter().map(|put| ObjectKey::of(&put.object));
                targets.extend(
                    puts.chain(deletes.iter().map(|delete| delete.key.clone())).map(AuditTarget::Object),
                );
            }
            Change::PutMesh { .. } => targets.push(AuditTarget::Mesh),
            Change::SetHistoryLimit { .. } | Change::SetHistoryRetention { .. } => {
                targets.push(AuditTarget::History)
            }
            Change::PutService { .. }
            | Change::SetCreationTime { .. }
            | Change::SetNodeLocality { .. }
            | Change::RemoveService { .. }
            | Change::ReplaceEndpoints { .. }
            | Change::RegisterWorkload { .. }
            | Change::WorkloadHealth { .. }
            | Change::PutJwks { .. }
            | Change::RemoveJwks { .. }
            | Change::RemoveWorkload { .. } => {}
            Change::WorkloadPresence { key, .. } => targets.push(AuditTarget::Workload(key.clone())),
        }
    }
    targets
}

fn ca_targets(command: &CaCommand) -> Vec<AuditTarget> {
    match command {
        CaCommand::AddJoinToken(record) => vec![AuditTarget::Token(record.id.clone())],
        CaCommand::RevokeJoinToken { id } | CaCommand::Redeem { id, .. } => {
            vec![AuditTarget::Token(id.clone())]
        }
        CaCommand::RevokeNode(revocation) => vec![AuditTarget::Node(revocation.node)],
        CaCommand::SetBundle(_) => vec![AuditTarget::Bundle],
        CaCommand::RecordNode(_) | CaCommand::Prune { .. } => Vec::new(),
    }
}

/// Captures the values of the targets in `view`.
pub(super) fn capture(view: &StateView, targets: &[AuditTarget]) -> CapturedValues {
    let mut values = CapturedValues::new();
    for target in targets {
        match target {
            AuditTarget::Object(key) => {
                let object = view.registry.object(key).cloned();
                values.extend(object.map(|object| (key.to_string(), ObjectValue::Object(object))));
            }
            AuditTarget::Mesh => {
                let mesh = view.registry.mesh();
                values.extend(
                    mesh.map(|mesh| ("MeshConfig".to_owned(), ObjectValue::Json(Value::clone(mesh)))),
                );
            }
            AuditTarget::Token(id) => {
                let token = view.ca.token(id).and_then(|token| serde_json::to_value(token).ok());
                values.extend(token.map(|token| (format!("JoinToken/{id}"), ObjectValue::Json(token))));
            }
            AuditTarget::Node(node) => {
                let revoked = view.ca.revoked().get(node).and_then(|node| serde_json::to_value(node).ok());
                values.extend(
                    revoked.map(|revoked| (format!("RevokedNode/{node}"), ObjectValue::Json(revoked))),
                );
            }
            AuditTarget::Workload(key) => {
                let workload = view.registry.workload(key);
                let presence = |workload: &Arc<Registration>| Value::from(format!("{:?}", workload.presence));
                values.extend(workload.map(|w| (format!("Workload/{key}"), ObjectValue::Json(presence(w)))));
            }
            AuditTarget::Bundle => {
                let bundle = serde_json::to_value(view.ca.bundle()).ok();
                values.extend(bundle.map(|bundle| ("Bundle".to_owned(), ObjectValue::Json(bundle))));
            }
            AuditTarget::History => {
                let history = view.registry.history();
                let limit = serde_json::json!([history.limit(), history.age_ms()]);
                values.insert("History/retention".to_owned(), ObjectValue::Json(limit));
            }
            AuditTarget::Members => values.extend(pairs("Member", &*view.cluster)),
            AuditTarget::Access => values.extend(pairs("Access", &*view.access)),
            AuditTarget::Retention => {
                let retention = serde_json::to_value(view.audit.retention()).unwrap_or_default();
                values.insert("Audit/retention".to_owned(), ObjectValue::Json(retention));
            }
        }
    }
    values
}

fn pairs(of: &str, part: &impl StatePart) -> CapturedValues {
    let pairs = part.pairs().into_iter();
    pairs
        .map(|(key, value)| (format!("{of}/{}", String::from_utf8_lossy(&key)), ObjectValue::Bytes(value)))
        .collect()
}

/// Returns the differences by name. Objects that are shared between both states are equal, and are not
/// hashed.
pub(super) fn diff(before: CapturedValues, mut after: CapturedValues) -> Vec<AuditObject> {
    let mut objects = BTreeMap::new();
    for (what, old) in before {
        let new = after.remove(&what);
        if new.as_ref().is_some_and(|new| old.is_same_object(new)) {
            continue;
        }
        let before = Some(old.digest());
        let after = new.map(|new| new.digest());
        if before != after {
            objects.insert(what, (before, after));
        }
    }
    for (what, new) in after {
        let after = Some(new.digest());
        objects.insert(what, (None, after));
    }
    objects.into_iter().map(|(what, (before, after))| AuditObject { what, before, after }).collect()
}
