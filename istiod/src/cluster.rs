//! Membership of the control plane as the replicated state has it, and the tasks that change it.
//!
//! [`ClusterState`] has the members, the wanted voters, and the open tickets. Raft's own configuration
//! follows it: on the leader, [`reconcile`] asks [`plan`] for the next step and carries it out, one safe step
//! at a time. The number of voters is 1, 3 or 5. Joint consensus changes it in one step (1 to 3, 3 to 5), so
//! an even number is never in force, and a member that waits for a second one is a learner.
//!
//! - [`boot`] starts a member from its data directory.
//! - [`ticket`] is the invitation for a new member, and [`enrol`] accepts it.
//! - [`secrets`] stores what a member keeps about its cluster.
//! - [`recover`] creates the cluster again after a majority is lost.
//! - [`stateful_set`] decides how the pods of a StatefulSet form the cluster.
//! - [`Members`](self::members::Members) is the interface for operators.

pub mod boot;
pub mod enrol;
pub(crate) mod fleet;
pub mod members;
pub mod plan;
pub mod reconcile;
pub mod recover;
pub mod secrets;
pub mod stateful_set;
pub mod ticket;

use std::collections::{BTreeMap, BTreeSet};

use ca::authn::Hash;
use serde::{Deserialize, Serialize};

use crate::raft::peers::PeerDirectory;
use crate::replica::part::{PartError, StatePart};

/// Valid numbers of voters.
pub const VOTERS: [usize; 3] = [1, 3, 5];

/// Name of the mesh's root key among the sealed secrets.
pub const ROOT_KEY: &str = "root";

const MEMBER_KEYS: &[u8] = b"m/";
const TICKET_KEYS: &[u8] = b"t/";
const SEALED_KEYS: &[u8] = b"s/";
const CLUSTER_KEY: &[u8] = b"c";

/// Description that a member gives of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// Display name.
    pub name: String,
    /// `HOST:PORT` of the peer port.
    pub peer: String,
    /// `HOST:PORT` of xDS and certificates.
    pub xds: String,
    /// `HOST:PORT` of the admin API.
    pub admin: String,
    /// Version of the program.
    pub program: String,
    /// Latest version of commands that the member reads.
    pub reads: u32,
}

/// Member of the control plane.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub description: Description,
    /// Becomes a voter automatically once it has caught up and a second one is there.
    #[serde(default)]
    pub wants_vote: bool,
    /// Member that it replaces once it has caught up.
    #[serde(default)]
    pub replaces: Option<u64>,
    /// Identifies the machine, so that it can repeat its request.
    #[serde(default)]
    pub instance: Option<Hash>,
}

/// Ticket with which a new member can join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketRecord {
    /// Hash of the secret.
    pub secret: Hash,
    /// Expiry in seconds since the Unix epoch.
    pub expires_at: u64,
    /// The new member becomes a voter automatically.
    pub wants_vote: bool,
    /// Member that the new one replaces.
    #[serde(default)]
    pub replaces: Option<u64>,
    /// Member that joined with the ticket, and its machine.
    #[serde(default)]
    pub redeemed: Option<(u64, Hash)>,
}

/// Values that are stored together under one key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Common {
    voters: BTreeSet<u64>,
    retired: BTreeSet<u64>,
    last: u64,
}

/// Members, wanted voters, tickets and sealed secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterState {
    members: BTreeMap<u64, Member>,
    tickets: BTreeMap<String, TicketRecord>,
    sealed: BTreeMap<String, String>,
    common: Common,
    /// Keys that changed and are not stored yet.
    unwritten: BTreeSet<Vec<u8>>,
}

/// Command that changes the members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterCommand {
    /// Creates the cluster with its first member.
    Found { id: u64, description: Description },
    /// Updates the description of a member.
    Describe { id: u64, description: Description },
    AddTicket {
        /// Public part of the ticket.
        id: String,
        ticket: TicketRecord,
    },
    RevokeTicket {
        /// Public part of the ticket.
        id: String,
    },
    /// Removes expired tickets.
    Prune {
        /// Removes tickets that expired before this time, in seconds since the Unix epoch.
        before: u64,
    },
    /// Adds a new member that presents a ticket.
    Enrol {
        /// Public part of the ticket.
        ticket: String,
        /// Hash of the presented secret.
        secret: Hash,
        /// Identifies the machine.
        instance: Hash,
        description: Description,
        /// Current time in seconds since the Unix epoch.
        now: u64,
    },
    /// Gives a member that lost its data a new number. The new member replaces the old one.
    Reenrol {
        old: u64,
        /// Identifies the machine.
        instance: Hash,
        description: Description,
    },
    /// Sets the voters and removes members.
    Change {
        /// Voters that the caller has seen.
        expected: BTreeSet<u64>,
        /// Wanted voters.
        voters: BTreeSet<u64>,
        /// Members to remove. Their numbers are never used again.
        remove: BTreeSet<u64>,
    },
    /// Stores a secret of the cluster, sealed under the cluster key. An existing one is kept.
    Seal {
        name: String,
        /// Sealed bytes in base64.
        sealed: String,
    },
}

/// Result of a [`ClusterCommand`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterOutcome {
    /// Applied, or without effect.
    Done,
    /// The member has this number.
    Enrolled(u64),
    /// Refused. Nothing changed.
    Refused(ClusterRefusal),
}

/// Reason for which a change of the members is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClusterRefusal {
    #[error("the cluster exists already")]
    Founded,
    /// Number, and whether it belonged to a removed member.
    #[error("there is no member {}{}", .0, removal_note(*.1))]
    NoMember(u64, bool),
    /// Unknown ticket or wrong secret.
    #[error("unknown ticket; create one with `istioctl members add`")]
    NoTicket,
    #[error("the ticket has expired; create another one with `istioctl members add`")]
    Expired,
    #[error("the ticket was used by another machine; create another one with `istioctl members add`")]
    Used,
    /// Invalid set of voters, with the reason.
    #[error("{0}")]
    Voters(String),
    /// The voters changed since the caller read them.
    #[error("the voters have changed meanwhile and are now {0}; check the members and try again")]
    Conflict(String),
}

fn removal_note(retired: bool) -> &'static str {
    if retired { "; it was removed, and its number is never used again" } else { "" }
}

/// Formats member numbers for messages.
#[must_use]
pub fn format_ids(ids: &BTreeSet<u64>) -> String {
    let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
    if ids.is_empty() { "nobody".to_owned() } else { ids.join(", ") }
}

impl ClusterState {
    /// Returns the members by number.
    #[must_use]
    pub fn members(&self) -> &BTreeMap<u64, Member> {
        &self.members
    }

    #[must_use]
    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.get(&id)
    }

    /// Returns the wanted voters.
    #[must_use]
    pub fn voters(&self) -> &BTreeSet<u64> {
        &self.common.voters
    }

    /// Returns the numbers of removed members, which are never used again.
    #[must_use]
    pub fn retired(&self) -> &BTreeSet<u64> {
        &self.common.retired
    }

    /// Returns the tickets by their public part.
    #[must_use]
    pub fn tickets(&self) -> &BTreeMap<String, TicketRecord> {
        &self.tickets
    }

    /// Returns a sealed secret of the cluster in base64.
    #[must_use]
    pub fn sealed(&self, name: &str) -> Option<&str> {
        self.sealed.get(name).map(String::as_str)
    }

    /// Returns the latest version of commands that all members read, or `None` if there are no members.
    #[must_use]
    pub fn command_version(&self) -> Option<u32> {
        self.members.values().map(|member| member.description.reads).min()
    }

    /// Returns the addresses of the members' peer ports.
    #[must_use]
    pub fn directory(&self) -> PeerDirectory {
        let address = |(id, member): (&u64, &Member)| (*id, member.description.peer.clone());
        PeerDirectory {
            addresses: self.members.iter().map(address).collect(),
            retired: self.common.retired.clone(),
        }
    }

    /// Checks whether `voters` can become the voters when the members in `remove` are removed.
    ///
    /// # Errors
    ///
    /// [`ClusterRefusal::NoMember`] or [`ClusterRefusal::Voters`].
    pub fn check_change(&self, voters: &BTreeSet<u64>, remove: &BTreeSet<u64>) -> Result<(), ClusterRefusal> {
        for id in voters.iter().chain(remove) {
            if !self.members.contains_key(id) {
                return Err(ClusterRefusal::NoMember(*id, self.common.retired.contains(id)));
            }
        }
        if let Some(id) = voters.intersection(remove).next() {
            return Err(ClusterRefusal::Voters(format!(
                "member {id} cannot be removed and vote at the same time"
            )));
        }
        let leaving = self.common.voters.difference(voters).map(u64::to_string).collect::<Vec<_>>().join(" ");
        match voters.len() {
            0 => Err(ClusterRefusal::Voters(
                "the last voter cannot be removed; replace it with another member (`istioctl members replace`)"
                    .to_owned(),
            )),
            count if VOTERS.contains(&count) => Ok(()),
            count if count > 5 => Err(ClusterRefusal::Voters(format!("at most 5 members can vote, not {count}"))),
            count => Err(ClusterRefusal::Voters(format!(
                "1, 3 or 5 members vote, this would leave {count}: replace the member instead (`istioctl members \
                 replace {leaving}`), or change two voters at once"
            ))),
        }
    }

    /// Returns the state with `id` as the only member, for recovery from a lost majority. The numbers of the
    /// other members are never used again, and all tickets become invalid.
    ///
    /// # Errors
    ///
    /// [`ClusterRefusal::NoMember`] if `id` is not a member.
    pub fn reduced_to(&self, id: u64) -> Result<Self, ClusterRefusal> {
        let member =
            self.member(id).ok_or(ClusterRefusal::NoMember(id, self.common.retired.contains(&id)))?;
        let lost = self.members.keys().copied().filter(|other| *other != id);
        let common = Common {
            voters: [id].into(),
            retired: self.common.retired.iter().copied().chain(lost).collect(),
            last: self.common.last,
        };
        let member = Member { wants_vote: true, replaces: None, ..member.clone() };
        Ok(Self { members: [(id, member)].into(), sealed: self.sealed.clone(), common, ..Self::default() })
    }

    fn found(&mut self, id: u64, description: Description) -> Result<ClusterOutcome, ClusterRefusal> {
        if !self.members.is_empty() {
            return Err(ClusterRefusal::Founded);
        }
        self.put(id, Member { description, wants_vote: true, replaces: None, instance: None });
        self.change(|common| {
            common.voters = [id].into();
            common.last = common.last.max(id);
        });
        Ok(ClusterOutcome::Done)
    }

    fn describe(&mut self, id: u64, description: Description) -> Result<ClusterOutcome, ClusterRefusal> {
        let retired = self.common.retired.contains(&id);
        let mut member = self.members.get(&id).cloned().ok_or(ClusterRefusal::NoMember(id, retired))?;
        member.description = description;
        self.put(id, member);
        Ok(ClusterOutcome::Done)
    }

    fn enrol(
        &mut self,
        id: String,
        (secret, instance): (Hash, Hash),
        description: Description,
        now: u64,
    ) -> Result<ClusterOutcome, ClusterRefusal> {
        let ticket = self.tickets.get(&id).filter(|ticket| ticket.secret.matches(&secret));
        let mut ticket = ticket.cloned().ok_or(ClusterRefusal::NoTicket)?;
        if let Some((member, by)) = &ticket.redeemed {
            let repeated = *by == instance && self.members.contains_key(member);
            return if repeated { Ok(ClusterOutcome::Enrolled(*member)) } else { Err(ClusterRefusal::Used) };
        }
        if ticket.expires_at < now {
            return Err(ClusterRefusal::Expired);
        }
        let number = self.add(description, ticket.wants_vote, ticket.replaces, instance);
        ticket.redeemed = Some((number, instance));
        self.put_ticket(id, Some(ticket));
        Ok(ClusterOutcome::Enrolled(number))
    }

    fn reenrol(
        &mut self,
        old: u64,
        instance: Hash,
        description: Description,
    ) -> Result<ClusterOutcome, ClusterRefusal> {
        let same = self.members.iter().find(|(_, member)| member.instance == Some(instance));
        if let Some((id, _)) = same {
            return Ok(ClusterOutcome::Enrolled(*id));
        }
        let retired = self.common.retired.contains(&old);
        let wants_vote = self.members.get(&old).ok_or(ClusterRefusal::NoMember(old, retired))?.wants_vote;
        Ok(ClusterOutcome::Enrolled(self.add(description, wants_vote, Some(old), instance)))
    }

    fn add(
        &mut self,
        description: Description,
        wants_vote: bool,
        replaces: Option<u64>,
        instance: Hash,
    ) -> u64 {
        let id = self.common.last + 1;
        self.change(|common| common.last = id);
        self.put(id, Member { description, wants_vote, replaces, instance: Some(instance) });
        id
    }

    fn change_members(
        &mut self,
        expected: &BTreeSet<u64>,
        voters: BTreeSet<u64>,
        remove: &BTreeSet<u64>,
    ) -> Result<ClusterOutcome, ClusterRefusal> {
        if *expected != self.common.voters {
            return Err(ClusterRefusal::Conflict(format_ids(&self.common.voters)));
        }
        self.check_change(&voters, remove)?;
        for id in remove {
            self.members.remove(id);
            self.unwritten.insert(key(MEMBER_KEYS, id));
        }
        self.change(|common| {
            common.voters = voters;
            common.retired.extend(remove);
        });
        Ok(ClusterOutcome::Done)
    }

    fn put(&mut self, id: u64, member: Member) {
        self.unwritten.insert(key(MEMBER_KEYS, &id));
        self.members.insert(id, member);
    }

    fn put_ticket(&mut self, id: String, ticket: Option<TicketRecord>) {
        self.unwritten.insert([TICKET_KEYS, id.as_bytes()].concat());
        match ticket {
            Some(ticket) => self.tickets.insert(id, ticket),
            None => self.tickets.remove(&id),
        };
    }

    fn change(&mut self, change: impl FnOnce(&mut Common)) {
        change(&mut self.common);
        self.unwritten.insert(CLUSTER_KEY.to_vec());
    }
}

fn key(prefix: &[u8], id: &u64) -> Vec<u8> {
    [prefix, &id.to_be_bytes()].concat()
}

/// Encodes as JSON with the fields in the order of the type, so equal values have equal bytes.
fn encoded(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

impl StatePart for ClusterState {
    type Command = ClusterCommand;
    type Outcome = ClusterOutcome;

    fn apply(&mut self, _index: u64, command: ClusterCommand) -> ClusterOutcome {
        let applied = match command {
            ClusterCommand::Found { id, description } => self.found(id, description),
            ClusterCommand::Describe { id, description } => self.describe(id, description),
            ClusterCommand::AddTicket { id, ticket } => {
                self.put_ticket(id, Some(ticket));
                Ok(ClusterOutcome::Done)
            }
            ClusterCommand::RevokeTicket { id } => {
                let exists = self.tickets.contains_key(&id);
                if exists {
                    self.put_ticket(id, None);
                }
                if exists { Ok(ClusterOutcome::Done) } else { Err(ClusterRefusal::NoTicket) }
            }
            ClusterCommand::Prune { before } => {
                let expired = self.tickets.iter().filter(|(_, ticket)| ticket.expires_at < before);
                for id in expired.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
                    self.put_ticket(id, None);
                }
                Ok(ClusterOutcome::Done)
            }
            ClusterCommand::Enrol { ticket, secret, instance, description, now } => {
                self.enrol(ticket, (secret, instance), description, now)
            }
            ClusterCommand::Reenrol { old, instance, description } => {
                self.reenrol(old, instance, description)
            }
            ClusterCommand::Change { expected, voters, remove } => {
                self.change_members(&expected, voters, &remove)
            }
            ClusterCommand::Seal { name, sealed } => {
                if !self.sealed.contains_key(&name) {
                    self.unwritten.insert([SEALED_KEYS, name.as_bytes()].concat());
                    self.sealed.insert(name, sealed);
                }
                Ok(ClusterOutcome::Done)
            }
        };
        applied.unwrap_or_else(ClusterOutcome::Refused)
    }

    fn take_changed(&mut self) -> BTreeSet<Vec<u8>> {
        std::mem::take(&mut self.unwritten)
    }

    fn value(&self, key: &[u8]) -> Option<Vec<u8>> {
        let text = |bytes| std::str::from_utf8(bytes).ok();
        if let Some(id) = key.strip_prefix(MEMBER_KEYS) {
            return self.members.get(&u64::from_be_bytes(id.try_into().ok()?)).map(encoded);
        }
        if let Some(id) = key.strip_prefix(TICKET_KEYS) {
            return self.tickets.get(text(id)?).map(encoded);
        }
        if let Some(name) = key.strip_prefix(SEALED_KEYS) {
            return self.sealed.get(text(name)?).map(|sealed| sealed.clone().into_bytes());
        }
        (key == CLUSTER_KEY && self.common != Common::default()).then(|| encoded(&self.common))
    }

    fn pairs(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let members = self.members.keys().map(|id| key(MEMBER_KEYS, id));
        let tickets = self.tickets.keys().map(|id| [TICKET_KEYS, id.as_bytes()].concat());
        let sealed = self.sealed.keys().map(|name| [SEALED_KEYS, name.as_bytes()].concat());
        let keys = members.chain(tickets).chain(sealed).chain([CLUSTER_KEY.to_vec()]);
        keys.filter_map(|key| Some((key.clone(), self.value(&key)?))).collect()
    }

    fn from_pairs<'a>(pairs: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Result<Self, PartError> {
        let mut state = Self::default();
        for (key, value) in pairs {
            let invalid = |error: serde_json::Error| PartError::new(key, error);
            let text =
                |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(|error| PartError::new(key, error));
            if let Some(id) = key.strip_prefix(MEMBER_KEYS) {
                let id = id.try_into().map_err(|_| PartError::new(key, "not the number of a member"))?;
                let member = serde_json::from_slice(value).map_err(invalid)?;
                state.members.insert(u64::from_be_bytes(id), member);
            } else if let Some(id) = key.strip_prefix(TICKET_KEYS) {
                state.tickets.insert(text(id)?, serde_json::from_slice(value).map_err(invalid)?);
            } else if let Some(name) = key.strip_prefix(SEALED_KEYS) {
                state.sealed.insert(text(name)?, text(value)?);
            } else if key == CLUSTER_KEY {
                state.common = serde_json::from_slice(value).map_err(invalid)?;
            } else {
                return Err(PartError::new(key, "unknown key"));
            }
        }
        Ok(state)
    }
}

#[cfg(test)]
#[path = "cluster/tests.rs"]
mod tests;
