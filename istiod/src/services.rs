//! Services of a member for agents, operators and other members, built from the handles that they share.

use std::sync::Arc;
use std::time::Duration;

use ca::renewal::Clock;
use registry::snapshot::Snapshot;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use xds::balance::Fleet;
use xds::status::Status;

use crate::access::AccessState;
use crate::api::events::Events;
use crate::api::local_proxies::LocalProxies;
use crate::api::{self, Api};
use crate::authority::IssuingAuthority;
use crate::cluster::enrol::LocalClients;
use crate::cluster::members::{Members, Peers};
use crate::join::AgentService;
use crate::kubernetes::Clusters;
use crate::kubernetes::token_review::TokenReviews;
use crate::liveness::Liveness;
use crate::replica::Raft;
use crate::reports::SourceReports;
use crate::revoked::RevokedNodes;

/// Handles of a member that can sign and has applied its log.
pub(crate) struct Handles {
    pub(crate) raft: Raft,
    /// Latest configuration snapshot.
    pub(crate) snapshots: watch::Receiver<Arc<Snapshot>>,
    /// API tokens and role bindings.
    pub(crate) access: watch::Receiver<Arc<AccessState>>,
    pub(crate) revoked: RevokedNodes,
    /// Acknowledgements of the connected proxies.
    pub(crate) status: Status,
    pub(crate) issuing: IssuingAuthority,
    pub(crate) liveness: Liveness,
    /// State of the service sources that this member follows.
    pub(crate) sources: SourceReports,
    pub(crate) clock: Clock,
}

impl Handles {
    pub(crate) fn local_proxies(&self) -> LocalProxies {
        LocalProxies {
            raft: self.raft.clone(),
            snapshots: self.snapshots.clone(),
            status: self.status.clone(),
            sources: self.sources.clone(),
        }
    }

    /// Returns the clients of this member, for questions of its peers. `streams` has the number of xDS
    /// streams.
    pub(crate) fn local_clients(&self, streams: watch::Receiver<u64>) -> LocalClients {
        let liveness = self.liveness.clone();
        let heard = Box::new(move |within| liveness.heard_within(within));
        LocalClients { streams, served: self.local_proxies(), heard }
    }

    /// Returns the services for agents. Their streams end at `stop`.
    pub(crate) fn agent_service(
        &self,
        fleet: watch::Receiver<Fleet>,
        dormancy: Duration,
        clusters: &Clusters,
        stop: CancellationToken,
    ) -> AgentService {
        AgentService {
            raft: self.raft.clone(),
            snapshots: self.snapshots.clone(),
            status: self.status.clone(),
            issuing: self.issuing.clone(),
            liveness: self.liveness.clone(),
            clock: self.clock.clone(),
            fleet,
            revoked: self.revoked.clone(),
            dormancy,
            reviews: TokenReviews::new(clusters.clone()),
            stop,
        }
    }

    /// Returns the admin API of a member that agents reach at the address `xds`.
    pub(crate) fn api(
        &self,
        xds: String,
        fleet: watch::Receiver<Fleet>,
        events: Events,
        peers: Option<Peers>,
    ) -> Api {
        Api {
            raft: self.raft.clone(),
            snapshots: self.snapshots.clone(),
            access: self.access.clone(),
            status: self.status.clone(),
            issuing: self.issuing.clone(),
            clock: self.clock.clone(),
            xds,
            fleet,
            events,
            watches: Arc::new(Semaphore::new(api::watch::MAX_WATCHES)),
            members: Members::new(self.raft.clone(), peers, self.clock.clone()),
            page_snapshots: Arc::default(),
            sources: self.sources.clone(),
        }
    }
}
