//! Whole replicated state at one revision, and its form in snapshots and backups.

use std::sync::Arc;

use ca::state::CaState;
use prost::Message as _;
use registry::state::{Batch, Presence, Revision, State};

use super::command::{KEY_SETS_VERSION, KUBERNETES_VERSION, NODE_RECORDS_VERSION, VERSION, newer_version};
use super::part::{PartError, from_wire, to_wire};
use crate::access::AccessState;
use crate::audit::AuditState;
use crate::cluster::ClusterState;
use crate::raft::machine::Halt;
use crate::raft::wire::MeshState;

/// Immutable view of the whole replicated state at one revision.
#[derive(Debug, Clone)]
pub struct StateView {
    /// Last applied index.
    pub revision: Revision,
    /// Configuration, services and workloads.
    pub registry: Arc<State>,
    /// State of the certificate authority.
    pub ca: Arc<CaState>,
    /// Members of the control plane.
    pub cluster: Arc<ClusterState>,
    /// Access rules of the admin API.
    pub access: Arc<AccessState>,
    /// Audit trail.
    pub audit: Arc<AuditState>,
}

impl StateView {
    /// Encodes the state for a snapshot. Equal states give equal bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (cluster, access, audit) =
            (to_wire(&*self.cluster), to_wire(&*self.access), to_wire(&*self.audit));
        // The version is the lowest that can represent the state, so that older members can read it.
        let all_heard = self.registry.workloads().all(|(_, workload)| workload.presence == Presence::Heard);
        let has_reasons = self.registry.workloads().any(|(_, workload)| !workload.reason.is_empty());
        let needs_version_3 = !self.ca.revoked().is_empty() || !all_heard;
        let fits_version_1 = cluster.is_none() && access.is_none() && audit.is_none();
        let has_bound_tokens = self.ca.tokens().any(|token| !token.cidrs.is_empty());
        let has_kubernetes = !self.registry.nodes().is_empty()
            || self.registry.services().any(|(.., service)| service.kubernetes.is_some());
        let version = match (has_reasons || has_bound_tokens, needs_version_3, fits_version_1) {
            _ if has_kubernetes => KUBERNETES_VERSION,
            _ if !self.registry.jwks().is_empty() => KEY_SETS_VERSION,
            _ if !self.ca.nodes().is_empty() => NODE_RECORDS_VERSION,
            (true, _, _) => 4,
            (false, true, _) => 3,
            (false, false, false) => 2,
            (false, false, true) => 1,
        };
        let (registry, ca) = (self.registry.encode().into(), self.ca.encode().into());
        MeshState { version, registry, ca, cluster, access, audit }.encode_to_vec()
    }

    /// Returns the same state as of a later revision, which changed nothing.
    #[must_use]
    pub fn advanced_to(mut self, index: u64) -> Self {
        let nothing = Batch { time_ms: 0, author: String::new(), commands: Vec::new() };
        self.revision = Revision(index);
        Arc::make_mut(&mut self.registry).apply(self.revision, &nothing);
        self
    }

    /// Decodes a state that [`StateView::encode`] wrote at `index`.
    ///
    /// # Errors
    ///
    /// [`Halt`] if a newer version wrote it, or the bytes are invalid.
    pub fn decode(index: u64, bytes: &[u8]) -> Result<Self, Halt> {
        let halt = |reason: String| Halt { index, reason };
        let stored = MeshState::decode(bytes).map_err(|error| halt(format!("invalid state: {error}")))?;
        if stored.version > VERSION {
            return Err(halt(newer_version("the snapshot", stored.version)));
        }
        let part = |error: PartError| halt(error.to_string());
        Ok(Self {
            revision: Revision(index),
            registry: Arc::new(State::decode(&stored.registry).map_err(|error| halt(error.to_string()))?),
            ca: Arc::new(CaState::decode(&stored.ca).map_err(|error| halt(error.to_string()))?),
            cluster: Arc::new(from_wire(stored.cluster).map_err(part)?),
            access: Arc::new(from_wire(stored.access).map_err(part)?),
            audit: Arc::new(from_wire(stored.audit).map_err(part)?),
        })
    }
}
