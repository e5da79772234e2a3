//! Keys under which the parts of the state are stored.

use super::command::{NodeKey, ObjectKey, Revision, WorkloadKey};
use crate::model::service::{Hostname, SourceId};

/// Key of a value in the store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StoreKey {
    Meta,
    Mesh,
    Jwks(String),
    Object(ObjectKey),
    Service(Hostname, SourceId),
    Endpoints(Hostname, SourceId),
    Workload(WorkloadKey),
    Node(NodeKey),
    Vip(Hostname),
    History(Revision),
}

impl StoreKey {
    /// Returns the stored form of the key.
    pub(super) fn bytes(&self) -> Vec<u8> {
        let text = match self {
            Self::Meta => "meta".to_owned(),
            Self::Mesh => "mesh".to_owned(),
            Self::Jwks(url) => format!("jwks/{url}"),
            Self::Object(key) => format!("object/{key}"),
            Self::Service(host, source) => format!("service/{host}/{}", source_text(source)),
            Self::Endpoints(host, source) => format!("endpoints/{host}/{}", source_text(source)),
            Self::Workload(key) => format!("workload/{key}"),
            Self::Node(NodeKey { cluster, name }) => format!("node/{cluster}/{name}"),
            Self::Vip(host) => format!("vip/{host}"),
            // Padded to 16 digits, so that keys are ordered by revision.
            Self::History(revision) => format!("history/{:016x}", revision.0),
        };
        text.into_bytes()
    }
}

/// Returns the part of a store key that identifies a source.
fn source_text(source: &SourceId) -> String {
    match source {
        SourceId::Config => "config".to_owned(),
        SourceId::Workload => "workload".to_owned(),
        SourceId::Kubernetes(id) => format!("kubernetes/{id}"),
        SourceId::Consul(id) => format!("consul/{id}"),
        SourceId::File(id) => format!("file/{id}"),
    }
}
