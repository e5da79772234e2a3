//! Admin API: a service layer that is called by [`rest`] and, through the same routes, by [`grpc`].
//!
//! All methods take the [`Caller`]. Reads use the newest snapshot of this member, by default after a Raft
//! read index, so that they are linearizable. Writes are proposed to the log and answered after this member
//! has applied them. All checks are made before a command is proposed, because a command in the log cannot
//! fail. [`gate`] decides who may call what, from the table of [`rest`].

mod access;

pub mod audit;
mod backup;
mod blocking;
pub mod caller;
pub(crate) mod change;
mod copies;
pub mod diff;
pub mod events;
pub mod gate;
pub mod grpc;
pub mod history;
pub mod limits;
pub mod local_proxies;
mod members;
mod mesh;
mod nodes;
mod objects;
pub mod openapi;
pub mod page;
pub mod preview;
mod problem;
mod prune;
pub mod rest;
pub mod route;
pub mod select;
mod trust;
pub mod types;
mod view;
pub mod watch;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use ca::authority::Authority;
use ca::renewal::Clock;
use registry::snapshot::Snapshot;
use registry::state::Revision;
use tokio::sync::Semaphore;
use tokio::sync::watch::Receiver;
use tokio::time::Instant;
use xds::balance::Fleet;
use xds::status::Status;

use self::local_proxies::LocalProxies;
use self::page::PageSnapshots;
use self::types::Consistency;
use crate::access::AccessState;
use crate::clock::unix_ms;
use crate::cluster::members::Members;
use crate::replica::{Command, Origin, Outcome, Raft, StateView};
use crate::reports::SourceReports;

pub use self::caller::{Caller, Source};
pub use self::problem::ApiError;
pub(crate) use self::view::wait_reply;

/// Maximum time for which a caller can wait for a revision.
pub const MAX_WAIT: Duration = Duration::from_secs(300);

/// Admin API of one member.
#[derive(Clone)]
pub struct Api {
    pub raft: Raft,
    pub snapshots: Receiver<Arc<Snapshot>>,
    /// API tokens and role bindings.
    pub access: Receiver<Arc<AccessState>>,
    /// Acknowledgements of the connected proxies.
    pub status: Status,
    /// Certificate authority of this member.
    pub issuing: Arc<ArcSwap<Authority>>,
    pub clock: Clock,
    /// Address at which agents reach the xDS port, `host:port`.
    pub xds: String,
    /// Members that serve agents, including this one.
    pub fleet: Receiver<Fleet>,
    pub events: events::Events,
    /// Permits for concurrent watches.
    pub watches: Arc<Semaphore>,
    pub members: Members,
    /// Snapshots of lists that are read in pages.
    pub page_snapshots: Arc<Mutex<PageSnapshots>>,
    /// State of the service sources that this member follows.
    pub sources: SourceReports,
}

impl Api {
    /// Returns the addresses of all members for xDS and certificates.
    fn addresses(&self) -> Vec<String> {
        self.fleet.borrow().addresses().map(str::to_owned).collect()
    }

    fn local_proxies(&self) -> LocalProxies {
        let (raft, snapshots) = (self.raft.clone(), self.snapshots.clone());
        LocalProxies { raft, snapshots, status: self.status.clone(), sources: self.sources.clone() }
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshots.borrow().clone()
    }

    /// Returns the newest snapshot, after a Raft read index if the read must be linearizable.
    async fn read(&self, consistency: Consistency) -> Result<Arc<Snapshot>, ApiError> {
        if consistency == Consistency::Linearizable {
            self.raft.read_index().await?;
        }
        Ok(self.snapshot())
    }

    /// Returns the snapshot in which a list continues, or the newest one for a new list.
    async fn read_page(
        &self,
        after: Option<&page::ContinueToken>,
        consistency: Consistency,
    ) -> Result<Arc<Snapshot>, ApiError> {
        let now = Instant::now().into_std();
        let Some(after) = after else { return self.read(consistency).await };
        let newest = self.snapshot();
        if newest.revision().0 == after.revision {
            return Ok(newest);
        }
        let snapshot =
            self.page_snapshots.lock().unwrap_or_else(PoisonError::into_inner).get(after.revision, now);
        snapshot.ok_or_else(|| {
            ApiError::Gone(format!(
                "revision {} is no longer available on this member; list again from the beginning",
                after.revision
            ))
        })
    }

    /// Keeps the snapshot of an incomplete list for its next page.
    fn keep_page_snapshot(&self, snapshot: &Arc<Snapshot>) {
        let now = Instant::now().into_std();
        self.page_snapshots.lock().unwrap_or_else(PoisonError::into_inner).put(snapshot, now);
    }

    fn time_ms(&self) -> i64 {
        unix_ms((self.clock)())
    }

    fn seconds(&self) -> u64 {
        ca::state::unix_seconds((self.clock)())
    }

    /// Proposes a command for a caller and waits until it is applied. `action` describes the call in the
    /// audit trail.
    async fn propose(
        &self,
        caller: &Caller,
        action: &str,
        command: &Command,
    ) -> Result<(Revision, Outcome), ApiError> {
        let origin = self.origin(caller, action);
        Ok(self.raft.propose_as(command, &origin).await?)
    }

    fn origin(&self, caller: &Caller, action: &str) -> Origin {
        Origin {
            who: caller.name.clone(),
            from: caller.from.to_string(),
            at_ms: self.time_ms(),
            action: action.to_owned(),
        }
    }

    async fn view(&self) -> Result<StateView, ApiError> {
        Ok(self.raft.view().await?)
    }
}
