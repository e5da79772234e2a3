//! Decisions by which the pods of a StatefulSet form and repair their cluster. Pure functions.
//!
//! The pods meet in a [`Record`], which Kubernetes stores. A pod with an empty volume makes a ticket and writes
//! its hash there. The leader puts that into the log and publishes the [`Roster`], with which the pod joins like
//! any other member. Pod 0 founds a cluster only if there is no roster and all other pods have asked to join, so
//! that no volume can belong to another cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ca::authn::Hash;
use serde::{Deserialize, Serialize};

use super::plan::caught_up;
use super::{ClusterCommand, ClusterState, Member, TicketRecord, VOTERS};
use crate::config::pod::Pod;
use crate::raft::node::Status;

/// Prefix of the identifiers of tickets that pods have made.
pub const TICKET_PREFIX: &str = "pod-";
/// Lifetime of such a ticket in seconds. The leader renews it while the pod waits.
const TICKET_LIFETIME: u64 = 3600;

/// Facts that the pods share outside the log. They contain no secret.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Record {
    /// Description of the cluster, once it exists.
    pub roster: Option<Roster>,
    /// Requests to join, by the name of the pod.
    pub requests: BTreeMap<String, JoinRequest>,
    /// Name of the pod from which an operator wants to recover the cluster.
    pub recover: Option<String>,
}

/// Description of the cluster by its leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// Fingerprint of the peers' root certificate, which identifies the cluster.
    pub ca: Hash,
    /// Addresses of the peer ports.
    pub peers: BTreeSet<String>,
    /// Numbers of removed members.
    pub retired: BTreeSet<u64>,
    /// Tickets of pods that the log has.
    pub tickets: BTreeSet<String>,
}

/// Ticket of a pod with an empty volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// Public part of the ticket.
    pub ticket: String,
    /// Hash of the secret, which only the pod knows.
    pub secret: Hash,
}

/// Content of a pod's volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Volume {
    Empty,
    /// Data of member `id` of the cluster with the fingerprint `ca`.
    Member {
        id: u64,
        ca: Hash,
    },
}

/// Next step of a starting pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// Runs the member in the volume.
    Resume,
    /// Makes the member in the volume the only one of its cluster.
    Recover,
    /// Empties the volume, whose member was removed.
    Discard,
    /// Fails, because the volume belongs to another cluster.
    Foreign,
    Found,
    /// Writes its request into the record.
    Request,
    /// Joins with its ticket.
    Join(Roster),
    /// Waits until these pods have asked to join.
    AwaitPods(Vec<String>),
    /// Waits for pod 0 to found the cluster, or for an existing leader to publish the roster.
    AwaitRoster,
    /// Waits until the leader has accepted its request.
    AwaitLeader,
}

/// Returns the next step of a starting pod, which would join with `request`.
#[must_use]
pub fn start(pod: &Pod, replicas: u32, volume: Volume, record: &Record, request: &JoinRequest) -> Start {
    let name = pod.name();
    match (volume, &record.roster) {
        (Volume::Member { ca, .. }, Some(roster)) if ca != roster.ca => Start::Foreign,
        (Volume::Member { id, .. }, Some(roster)) if roster.retired.contains(&id) => Start::Discard,
        (Volume::Member { .. }, _) if record.recover.as_ref() == Some(&name) => Start::Recover,
        (Volume::Member { .. }, _) => Start::Resume,
        (Volume::Empty, _) if record.requests.get(&name) != Some(request) => Start::Request,
        (Volume::Empty, Some(roster)) if roster.tickets.contains(&request.ticket) => {
            Start::Join(roster.clone())
        }
        (Volume::Empty, Some(_)) => Start::AwaitLeader,
        (Volume::Empty, None) if pod.ordinal > 0 || replicas == 0 => Start::AwaitRoster,
        (Volume::Empty, None) => {
            let others = (1..replicas).map(|ordinal| pod.name_of(ordinal));
            let silent: Vec<String> = others.filter(|other| !record.requests.contains_key(other)).collect();
            if silent.is_empty() { Start::Found } else { Start::AwaitPods(silent) }
        }
    }
}

/// Cluster as the member in `pod` sees it, and the wanted number of pods.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    pub pod: &'a Pod,
    pub replicas: u32,
    pub cluster: &'a ClusterState,
    pub status: &'a Status,
}

impl View<'_> {
    /// Returns the commands with which the leader admits pods that ask, withdraws tickets that nobody asks for,
    /// and removes members without a pod. `now` is in seconds since the Unix epoch.
    #[must_use]
    pub fn commands(&self, record: &Record, now: u64) -> Vec<ClusterCommand> {
        let requests = self.open_requests(record);
        // A ticket outlives its request, which would otherwise look like a new one.
        let is_wanted = |id: &String| record.requests.values().any(|request| request.ticket == *id);
        let unwanted = self.tickets().filter(|id| !is_wanted(id));
        let mut commands: Vec<_> =
            unwanted.map(|id| ClusterCommand::RevokeTicket { id: id.clone() }).collect();
        commands.extend(requests.iter().filter_map(|(name, request)| self.admission(name, request, now)));
        commands.extend(self.removal());
        commands
    }

    /// Returns the record as the leader publishes it. `ca` is the fingerprint of its cluster.
    #[must_use]
    pub fn published(&self, record: &Record, ca: Hash) -> Record {
        let roster = Roster {
            ca,
            peers: self.cluster.directory().addresses.into_values().collect(),
            retired: self.cluster.retired().clone(),
            tickets: self.tickets().cloned().collect(),
        };
        // A cluster with a leader needs no recovery. A request that stayed would take effect at a later start.
        Record { roster: Some(roster), requests: self.open_requests(record), recover: None }
    }

    /// Returns whether the StatefulSet no longer has the pod with this name. With zero replicas all members stay,
    /// so that they can be started again.
    #[must_use]
    pub fn is_leaving(&self, name: &str) -> bool {
        self.replicas > 0 && self.pod.ordinal_of(name).is_some_and(|ordinal| ordinal >= self.replicas)
    }

    /// Returns whether this member can stop without an election and without interrupting a change of voters.
    #[must_use]
    pub fn may_stop(&self) -> bool {
        if self.is_leaving(&self.pod.name()) {
            return !self.status.leading && !votes(self.status, self.status.id);
        }
        self.is_settled() && !(self.status.leading && self.status.voters.len() > 1)
    }

    /// Returns the member to which a stopping leader transfers leadership. A rolling update begins with the
    /// highest ordinal, so that pod is preferred: it does not stop again.
    #[must_use]
    pub fn successor(&self) -> Option<u64> {
        let stays = |(id, member): &(&u64, &Member)| {
            **id != self.status.id
                && self.status.voters.contains(*id)
                && self.has_caught_up(**id)
                && !self.is_leaving(&member.description.name)
        };
        let candidates = self.cluster.members().iter().filter(stays);
        let best = candidates.max_by_key(|(_, member)| self.pod.ordinal_of(&member.description.name));
        best.map(|(id, _)| *id).filter(|_| self.status.leading)
    }

    fn tickets(&self) -> impl Iterator<Item = &String> {
        self.cluster.tickets().keys().filter(|id| id.starts_with(TICKET_PREFIX))
    }

    /// Returns the requests of pods that the StatefulSet has, and that do not replicate the log yet.
    fn open_requests(&self, record: &Record) -> BTreeMap<String, JoinRequest> {
        let is_open = |(name, request): &(String, JoinRequest)| {
            let redeemed = self.cluster.tickets().get(&request.ticket).and_then(|ticket| ticket.redeemed);
            let replicates =
                |id: u64| self.status.progress.get(&id).is_some_and(|progress| progress.matched > 0);
            // The leader's own request is left from before it founded or joined the cluster.
            *name != self.pod.name()
                && self.pod.ordinal_of(name).is_some_and(|ordinal| ordinal < self.replicas)
                && request.ticket.starts_with(TICKET_PREFIX)
                && !redeemed.is_some_and(|(id, _)| replicates(id))
        };
        record.requests.clone().into_iter().filter(is_open).collect()
    }

    /// Returns the ticket for a request, unless the log has it. The new member replaces the pod's earlier one.
    fn admission(&self, name: &str, request: &JoinRequest, now: u64) -> Option<ClusterCommand> {
        let known = self.cluster.tickets().get(&request.ticket);
        if known
            .is_some_and(|ticket| ticket.redeemed.is_some() || ticket.expires_at > now + TICKET_LIFETIME / 2)
        {
            return None;
        }
        let earlier = self.cluster.members().iter().filter(|(_, member)| member.description.name == name);
        let replaces = earlier.map(|(id, _)| *id).max_by_key(|id| (self.cluster.voters().contains(id), *id));
        let expires_at = now + TICKET_LIFETIME;
        let ticket =
            TicketRecord { secret: request.secret, expires_at, wants_vote: true, replaces, redeemed: None };
        Some(ClusterCommand::AddTicket { id: request.ticket.clone(), ticket })
    }

    /// Removes members whose pod is gone, and those without a vote whose pod has joined again.
    fn removal(&self) -> Option<ClusterCommand> {
        let (members, expected) = (self.cluster.members(), self.cluster.voters().clone());
        let is_obsolete = |(id, member): &(&u64, &Member)| {
            let name = &member.description.name;
            let joined_again =
                members.iter().any(|(other, next)| other > *id && next.description.name == *name);
            let superseded = joined_again && !expected.contains(*id) && self.pod.ordinal_of(name).is_some();
            superseded || self.is_leaving(name)
        };
        let remove: BTreeSet<u64> = members.iter().filter(is_obsolete).map(|(id, _)| *id).collect();
        if remove.is_empty() || !self.is_settled() {
            return None;
        }
        let voters =
            if remove.is_disjoint(&expected) { expected.clone() } else { self.voters_without(&remove)? };
        Some(ClusterCommand::Change { expected, voters, remove })
    }

    /// Returns as many voters as possible among the other members, or `None` while no majority of them is
    /// reachable.
    fn voters_without(&self, remove: &BTreeSet<u64>) -> Option<BTreeSet<u64>> {
        let is_voter = |id: &u64| self.cluster.voters().contains(id);
        let can_vote = |(id, member): &(&u64, &Member)| {
            let waits = member.replaces.is_some_and(|old| self.cluster.member(old).is_some());
            !remove.contains(*id) && (is_voter(id) || member.wants_vote && !waits && self.has_caught_up(**id))
        };
        let mut candidates: Vec<u64> =
            self.cluster.members().iter().filter(can_vote).map(|(id, _)| *id).collect();
        candidates.sort_by_key(|id| Reverse((self.has_caught_up(*id), *id == self.status.id, is_voter(id))));
        let count = VOTERS.into_iter().rfind(|count| *count <= candidates.len())?;
        candidates.truncate(count);
        let reachable = candidates.iter().filter(|id| self.has_caught_up(**id)).count();
        (reachable * 2 > count).then(|| candidates.into_iter().collect())
    }

    fn has_caught_up(&self, id: u64) -> bool {
        let progress = self.status.progress.get(&id);
        id == self.status.id || progress.is_some_and(|progress| caught_up(*progress, self.status.last_index))
    }

    /// Returns whether Raft has the wanted voters.
    fn is_settled(&self) -> bool {
        let voters: BTreeSet<u64> = self.status.voters.iter().copied().collect();
        self.status.outgoing_voters.is_empty() && voters == *self.cluster.voters()
    }
}

/// Returns whether this member has taken the place of the one that it replaces. Until then its pod is not ready,
/// so that a rolling update does not stop a second voter.
#[must_use]
pub fn has_taken_over(cluster: &ClusterState, status: &Status) -> bool {
    let replaced = cluster.member(status.id).and_then(|member| member.replaces);
    replaced.is_none_or(|old| cluster.member(old).is_none() && !votes(status, old))
}

fn votes(status: &Status, id: u64) -> bool {
    status.voters.contains(&id) || status.outgoing_voters.contains(&id)
}

#[cfg(test)]
mod tests;
