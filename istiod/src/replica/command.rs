//! Commands in the log, and their outcomes.

use ca::state::{CaCommand, CaOutcome};
use prost::Message as _;
use registry::state::{Batch, Command as Change, Outcome as RegistryOutcome, StoredCommand};
use serde::de::DeserializeOwned;

use crate::access::{AccessCommand, AccessOutcome};
use crate::audit::{AuditCommand, AuditOutcome, Origin};
use crate::cluster::{ClusterCommand, ClusterOutcome};
use crate::raft::machine::Halt;
use crate::raft::wire::mesh_command::Part;
use crate::raft::wire::{self, JoinCommand, MeshCommand};

/// Newest version of commands and states that this version of istiod reads. It reads all earlier ones as
/// well.
///
/// - Version 2 added members, access, the audit trail, origins, and the retention of history.
/// - Version 3 added revoked nodes, and the presence of agents.
/// - Version 4 added the reason why a workload is not healthy, and address ranges of join tokens.
/// - Version 5 added the nodes that hold certificates, and the fetched keys of token issuers.
/// - Version 6 added Kubernetes services and nodes, and creation times from sources.
pub const VERSION: u32 = 6;

/// First version with the reason why a workload is not healthy.
pub(crate) const HEALTH_REASONS_VERSION: u32 = 4;
/// First version with the nodes that hold certificates.
pub(crate) const NODE_RECORDS_VERSION: u32 = 5;

/// First version with JSON Web Key Sets.
pub(crate) const KEY_SETS_VERSION: u32 = 5;
/// First version with Kubernetes services and nodes.
pub(crate) const KUBERNETES_VERSION: u32 = 6;

/// Command of a log entry.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    Registry(Batch),
    Ca(CaCommand),
    /// Joins a workload: redeems the token and, only if that succeeds, registers the workload.
    Join {
        redeem: CaCommand,
        register: Batch,
    },
    /// Changes the members of the control plane.
    Cluster(ClusterCommand),
    /// Changes the access rules of the admin API.
    Access(AccessCommand),
    /// Changes the retention of the audit trail.
    Audit(AuditCommand),
}

/// Outcome of the [`Command`] variant with the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Registry(RegistryOutcome),
    Ca(CaOutcome),
    Join {
        redeemed: CaOutcome,
        /// `None` if the token was rejected.
        registered: Option<RegistryOutcome>,
    },
    Cluster(ClusterOutcome),
    Access(AccessOutcome),
    Audit(AuditOutcome),
}

impl Command {
    /// Encodes a command that no operator caused, for the log.
    ///
    /// # Errors
    ///
    /// If a value cannot be encoded, which is a bug.
    pub fn encode(&self) -> Result<Vec<u8>, serde_json::Error> {
        self.encode_with(None)
    }

    /// Encodes a command of the operator `origin`, for the log. See [`Command::encode`].
    pub fn encode_as(&self, origin: &Origin) -> Result<Vec<u8>, serde_json::Error> {
        self.encode_with(Some(origin))
    }

    /// Returns the first version that can read this command. With an origin, it is at least 2.
    #[must_use]
    pub fn version(&self) -> u32 {
        match self {
            Self::Registry(batch) | Self::Join { register: batch, .. } => {
                let version = |change: &Change| match change {
                    Change::SetCreationTime { .. } | Change::SetNodeLocality { .. } => KUBERNETES_VERSION,
                    Change::PutService { service } if service.kubernetes.is_some() => KUBERNETES_VERSION,
                    Change::PutJwks { .. } | Change::RemoveJwks { .. } => KEY_SETS_VERSION,
                    Change::WorkloadHealth { reason, .. } if !reason.is_empty() => HEALTH_REASONS_VERSION,
                    Change::RegisterWorkload { registration } if !registration.reason.is_empty() => {
                        HEALTH_REASONS_VERSION
                    }
                    Change::WorkloadPresence { .. } => 3,
                    Change::SetHistoryRetention { .. } => 2,
                    Change::Change { .. }
                    | Change::PutService { .. }
                    | Change::RemoveService { .. }
                    | Change::ReplaceEndpoints { .. }
                    | Change::RegisterWorkload { .. }
                    | Change::WorkloadHealth { .. }
                    | Change::RemoveWorkload { .. }
                    | Change::PutMesh { .. }
                    | Change::SetHistoryLimit { .. } => 1,
                };
                batch.commands.iter().map(version).max().unwrap_or(1)
            }
            Self::Ca(CaCommand::AddJoinToken(record)) if !record.cidrs.is_empty() => 4,
            Self::Ca(CaCommand::RevokeNode(_)) => 3,
            Self::Ca(CaCommand::RecordNode(_)) => NODE_RECORDS_VERSION,
            Self::Ca(_) => 1,
            Self::Cluster(_) | Self::Access(_) | Self::Audit(_) => 2,
        }
    }

    fn encode_with(&self, origin: Option<&Origin>) -> Result<Vec<u8>, serde_json::Error> {
        let part = match self {
            Self::Registry(batch) => Part::Registry(StoredCommand::encode(batch).into()),
            Self::Ca(command) => Part::Ca(serde_json::to_vec(command)?.into()),
            Self::Join { redeem, register } => Part::Join(JoinCommand {
                redeem: serde_json::to_vec(redeem)?.into(),
                register: StoredCommand::encode(register).into(),
            }),
            Self::Cluster(command) => Part::Cluster(serde_json::to_vec(command)?.into()),
            Self::Access(command) => Part::Access(serde_json::to_vec(command)?.into()),
            Self::Audit(command) => Part::Audit(serde_json::to_vec(command)?.into()),
        };
        let version = self.version().max(if origin.is_some() { 2 } else { 1 });
        let origin = origin.map(|origin| wire::Origin {
            who: origin.who.clone(),
            from: origin.from.clone(),
            at_ms: origin.at_ms,
            action: origin.action.clone(),
        });
        Ok(MeshCommand { version, part: Some(part), origin }.encode_to_vec())
    }

    /// Decodes the command of the log entry at `index`.
    ///
    /// # Errors
    ///
    /// [`Halt`] if a newer version wrote it, or the bytes are invalid.
    pub fn decode(index: u64, bytes: &[u8]) -> Result<Self, Halt> {
        Self::decode_as(index, bytes).map(|(command, _)| command)
    }

    /// Decodes the command of the log entry at `index`, and the operator who caused it. See
    /// [`Command::decode`].
    pub fn decode_as(index: u64, bytes: &[u8]) -> Result<(Self, Option<Origin>), Halt> {
        let halt = |reason: String| Halt { index, reason };
        let stored = MeshCommand::decode(bytes).map_err(|error| halt(format!("invalid command: {error}")))?;
        if stored.version > VERSION {
            return Err(halt(newer_version("the command", stored.version)));
        }
        let registry = |bytes: &[u8]| StoredCommand::decode(bytes).map_err(|error| halt(error.to_string()));
        let command = match stored.part {
            Some(Part::Registry(batch)) => Self::Registry(registry(&batch)?),
            Some(Part::Ca(command)) => Self::Ca(decode_json(index, "the CA", &command)?),
            Some(Part::Join(join)) => Self::Join {
                redeem: decode_json(index, "the CA", &join.redeem)?,
                register: registry(&join.register)?,
            },
            Some(Part::Cluster(command)) => Self::Cluster(decode_json(index, "the cluster", &command)?),
            Some(Part::Access(command)) => Self::Access(decode_json(index, "access", &command)?),
            Some(Part::Audit(command)) => Self::Audit(decode_json(index, "the audit trail", &command)?),
            None => return Err(halt("a command of an unknown kind; upgrade this member".to_owned())),
        };
        let origin = stored.origin.map(|origin| Origin {
            who: origin.who,
            from: origin.from,
            at_ms: origin.at_ms,
            action: origin.action,
        });
        Ok((command, origin))
    }
}

/// Decodes the command of one part.
fn decode_json<C: DeserializeOwned>(index: u64, whose: &str, bytes: &[u8]) -> Result<C, Halt> {
    serde_json::from_slice(bytes).map_err(|error| Halt {
        index,
        reason: format!("an unknown command of {whose}; upgrade this member: {error}"),
    })
}

/// Returns the reason for rejecting data of a newer version.
pub(super) fn newer_version(what: &str, found: u32) -> String {
    format!("{what} has version {found}, but this member reads only up to {VERSION}; upgrade this member")
}
