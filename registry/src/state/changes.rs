//! Effects of a log entry.

use std::collections::BTreeSet;

use super::command::{NodeKey, ObjectKey, Revision, WorkloadKey};
use super::store_key::StoreKey;
use crate::model::service::Hostname;

/// Differences between the state before and after a log entry. If empty, no snapshot is built and nothing is
/// pushed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    /// Hosts whose service or endpoints may have changed.
    pub hosts: BTreeSet<Hostname>,
    /// Created, replaced and deleted objects.
    pub objects: BTreeSet<ObjectKey>,
    /// Workloads that were registered or removed, or whose health changed.
    pub workloads: BTreeSet<WorkloadKey>,
    /// Kubernetes nodes whose locality changed.
    pub nodes: BTreeSet<NodeKey>,
    /// True if the mesh-wide settings have changed.
    pub mesh: bool,
    /// Keys to write to the store.
    pub(super) dirty_keys: BTreeSet<StoreKey>,
}

impl Changes {
    /// Returns true if nothing visible to readers has changed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty()
            && self.objects.is_empty()
            && self.workloads.is_empty()
            && self.nodes.is_empty()
            && !self.mesh
    }

    /// Adds the changes of a later entry.
    pub fn merge(&mut self, later: Self) {
        self.hosts.extend(later.hosts);
        self.objects.extend(later.objects);
        self.workloads.extend(later.workloads);
        self.nodes.extend(later.nodes);
        self.mesh |= later.mesh;
        self.dirty_keys.extend(later.dirty_keys);
    }

    /// Moves the keys to write to the store into a separate value.
    #[must_use]
    pub fn take_store_changes(&mut self) -> Self {
        Self { dirty_keys: std::mem::take(&mut self.dirty_keys), ..Self::default() }
    }
}

/// Results of the commands of a batch, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outcome {
    pub commands: Vec<CommandOutcome>,
}

impl Outcome {
    /// Results for all objects, over all commands.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectOutcome> {
        self.commands.iter().flat_map(|command| match command {
            CommandOutcome::Objects(objects) => objects.as_slice(),
            CommandOutcome::Applied { .. } | CommandOutcome::Fenced => &[],
        })
    }

    /// Returns the first object whose revision differed from the expected one.
    #[must_use]
    pub fn conflict(&self) -> Option<&ObjectOutcome> {
        self.objects().find(|object| matches!(object.result, ObjectResult::Conflict { .. }))
    }
}

/// Result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandOutcome {
    /// Result of a change of objects: puts first, then deletes, in their order.
    Objects(Vec<ObjectOutcome>),
    /// Any other command that was applied.
    Applied {
        /// False if the state already had this value.
        changed: bool,
    },
    /// Ignored, because it comes from another session or service account than that of the registered
    /// workload.
    Fenced,
}

/// Result for an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectOutcome {
    pub key: ObjectKey,
    pub result: ObjectResult,
}

/// Effect of a change on an object. `istioctl apply` and `istioctl delete` print the same words.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectResult {
    Created,
    /// Replaced by a new value.
    Configured,
    /// Already had this value, since the given revision.
    Unchanged(Revision),
    Deleted,
    NotFound,
    /// Not at the expected revision. Nothing of its change was applied.
    Conflict {
        /// Expected revision; 0 if the object must not exist.
        expected: Revision,
        /// Actual revision; 0 if the object does not exist.
        found: Revision,
    },
    /// Not applied, because another object of the change had a conflict or a later part of the change
    /// replaces it.
    NotApplied,
}
