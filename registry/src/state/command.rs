//! Commands that change the replicated state.
//!
//! Each command contains complete new values, so that applying it twice has no further effect.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::config::{Kind, Object};
use crate::model::service::{Endpoint, Hostname, Locality, Service, SourceId};

/// Version of the mesh configuration: the index of the log entry that produced it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identity of a configuration object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey {
    /// Kind, independent of the API version.
    pub kind: Kind,
    pub namespace: String,
    /// Name, unique for the kind in its namespace.
    pub name: String,
}

impl ObjectKey {
    #[must_use]
    pub fn of(object: &Object) -> Self {
        Self { kind: object.kind, namespace: object.namespace.clone(), name: object.name.clone() }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.kind.as_str(), self.namespace, self.name)
    }
}

/// Identity of a workload.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkloadKey {
    pub namespace: String,
    /// Name of the workload's entry.
    pub name: String,
}

impl fmt::Display for WorkloadKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// Identity of a Kubernetes node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeKey {
    pub cluster: String,
    pub name: String,
}

/// An object to create or replace.
#[derive(Debug, Clone, PartialEq)]
pub struct Put {
    /// Complete new object. Creation time, revision and generation are set by
    /// [`State::apply`](super::State::apply).
    pub object: Arc<Object>,
    /// Required current revision; `Revision(0)` requires that the object does not exist.
    pub expected: Option<Revision>,
}

/// An object to delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delete {
    pub key: ObjectKey,
    /// Required current revision.
    pub expected: Option<Revision>,
}

/// Liveness of a workload's agent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Presence {
    /// The agent sends heartbeats or has just registered.
    #[default]
    Heard,
    /// The agent's lease has expired. The workload gets no traffic and is removed later.
    Silent,
    /// The agent was lost together with many others, which indicates a network failure. The workload stays as
    /// it was.
    Unknown,
    /// The workload was `Unknown` and is not expected to return. It is treated like `Silent` from now on.
    Released,
}

/// A workload registered by its agent: the fields of a `WorkloadEntry`, and the session that may update it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    pub namespace: String,
    pub name: String,
    /// IP address, DNS name, or `unix:///path`.
    pub address: String,
    /// Workload port by service port name.
    pub ports: BTreeMap<String, u16>,
    /// Labels that selectors match.
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    /// Network; empty for the default network.
    pub network: String,
    pub locality: Locality,
    /// Load balancing weight; 0 stands for 1.
    pub weight: u32,
    /// Service account, which determines the workload's identity.
    pub service_account: String,
    /// Cluster ID reported by the agent.
    pub cluster: String,
    /// `WorkloadGroup` of the same namespace that the workload joined; empty if none.
    pub group: String,
    /// Stable ID of the instance, kept when the agent restarts.
    pub instance: String,
    /// Session of the agent. Updates from other sessions are ignored.
    pub session: String,
    /// Time in milliseconds for which the registration remains valid without a heartbeat.
    pub lease_ms: u64,
    /// Result of the agent's health checks.
    pub healthy: bool,
    /// Liveness of the agent; set by [`State::apply`](super::State::apply).
    pub presence: Presence,
    /// Time at which the agent was lost or the workload was released, in milliseconds since 1970; 0 while the
    /// agent is heard.
    pub lost_ms: i64,
    /// Reason for the failed health check, if the agent reported one.
    pub reason: String,
}

impl Registration {
    /// Returns true if the workload may receive traffic: it is healthy and not considered lost.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.healthy && matches!(self.presence, Presence::Heard | Presence::Unknown)
    }

    #[must_use]
    pub fn key(&self) -> WorkloadKey {
        WorkloadKey { namespace: self.namespace.clone(), name: self.name.clone() }
    }
}

/// A change to the replicated state. Each variant contains the complete new value.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    /// Creates, replaces and deletes objects atomically. If one `expected` revision does not match, nothing
    /// is changed.
    Change {
        /// Objects to create or replace.
        puts: Vec<Put>,
        /// Objects to delete, after the puts.
        deletes: Vec<Delete>,
    },
    /// Sets the creation time of an object, in seconds since 1970, to the one that its source reports.
    SetCreationTime { key: ObjectKey, created: i64 },
    /// Sets the locality of a Kubernetes node. The default locality removes the node.
    SetNodeLocality { key: NodeKey, locality: Locality },
    /// Sets the declaration of `service.hostname` by `service.source`. The VIP index is assigned by
    /// [`State::apply`](super::State::apply).
    PutService { service: Arc<Service> },
    /// Removes the declaration of `host` by `source`, with its endpoints.
    RemoveService { host: Hostname, source: SourceId },
    /// Replaces the endpoints of `host` from `source`. Endpoints from a Kubernetes cluster that does not
    /// declare the host are the pods that a `ServiceEntry` of the host selects.
    ReplaceEndpoints {
        host: Hostname,
        source: SourceId,
        /// Complete list of endpoints, in any order.
        endpoints: Vec<Endpoint>,
    },
    /// Registers a workload. A new registration replaces that of an earlier session.
    RegisterWorkload { registration: Arc<Registration> },
    /// Updates the health of a workload and marks its agent as heard.
    WorkloadHealth {
        key: WorkloadKey,
        /// Session of the agent. Ignored unless it is the registered one.
        session: String,
        /// Result of the agent's health checks.
        healthy: bool,
        /// Reason for the failed check, for people.
        reason: String,
    },
    /// Updates the liveness of a workload's agent. Proposed by the member that tracks the leases.
    WorkloadPresence {
        key: WorkloadKey,
        /// Session of the agent. Ignored unless it is the registered one.
        session: String,
        presence: Presence,
    },
    /// Removes a workload.
    RemoveWorkload {
        key: WorkloadKey,
        /// Session of the agent. Ignored unless it is the registered one.
        session: String,
    },
    /// Sets the mesh-wide settings (Istio `MeshConfig`), as written by the user. Only in old logs;
    /// an object of kind `MeshConfig` has the same effect.
    PutMesh { config: serde_json::Value },
    /// Stores a JSON Web Key Set that was fetched for `RequestAuthentication` objects.
    PutJwks {
        /// URL as returned by [`JwtRule::key_url`](crate::model::security::JwtRule::key_url).
        url: String,
        /// Key set in JSON format.
        jwks: Arc<str>,
    },
    /// Removes the JSON Web Key Set of a URL.
    RemoveJwks { url: String },
    /// Sets the maximum number of history entries. Only in old logs.
    SetHistoryLimit { entries: u32 },
    /// Sets the maximum number and age of history entries.
    SetHistoryRetention {
        entries: u32,
        /// Maximum age relative to the newest entry, in milliseconds; unlimited if 0.
        age_ms: u64,
    },
}

/// A log entry. Its commands are applied together, at one revision.
#[derive(Debug, Clone, PartialEq)]
pub struct Batch {
    /// Time of the proposal in milliseconds since 1970, by the clock of the proposing member.
    pub time_ms: i64,
    /// User or component that requested the change.
    pub author: String,
    /// Commands in the order of application.
    pub commands: Vec<Command>,
}

impl Batch {
    /// Creates a batch that creates or replaces `objects` in one change.
    #[must_use]
    pub fn put_objects(time_ms: i64, author: &str, objects: impl IntoIterator<Item = Object>) -> Self {
        let puts = objects.into_iter().map(|o| Put { object: Arc::new(o), expected: None }).collect();
        Self {
            time_ms,
            author: author.to_owned(),
            commands: vec![Command::Change { puts, deletes: Vec::new() }],
        }
    }

    /// Creates a batch that deletes objects in one change.
    #[must_use]
    pub fn delete_objects(time_ms: i64, author: &str, keys: impl IntoIterator<Item = ObjectKey>) -> Self {
        let deletes = keys.into_iter().map(|key| Delete { key, expected: None }).collect();
        Self {
            time_ms,
            author: author.to_owned(),
            commands: vec![Command::Change { puts: Vec::new(), deletes }],
        }
    }
}
