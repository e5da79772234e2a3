//! Start of a member from its data directory: founding a cluster, joining one with a ticket, and rebuilding
//! lost data.
//!
//! A member whose log or identity is damaged may have forgotten its votes, so it must not vote again under
//! its number. It moves its data aside, asks its peers for a new number with its certificate, receives the
//! state like any new member, and takes its old place in one joint change. That needs a quorum without it,
//! because its enrolment is an entry of the log. A member without peers cannot be rebuilt. It stops with an
//! error.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use ca::renewal::Clock;
use ca::tls::IdentityWatch;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::enrol::{self, LocalClients, PeerHost};
use super::members::Peers;
use super::secrets::{Membership, MembershipStore, Secrets};
use super::ticket::Ticket;
use super::{ClusterCommand, Description};
use crate::config::Config;
use crate::ports::listen;
use crate::raft;
use crate::raft::log::LogError;
use crate::raft::member::MemberError;
use crate::raft::metrics::Metrics;
use crate::raft::node::files::Bootstrap;
use crate::raft::node::thread::NoPeers;
use crate::raft::node::{Fatal, Status, Transport};
use crate::raft::peers::links::{self, PeerLinks};
use crate::raft::peers::service::{PeerService, serve};
use crate::raft::peers::{PeerDirectory, tls};
use crate::raft::snapshots::SnapshotError;
use crate::replica::{self, Command, DataLocation, RAFT_DIR, Raft, StartError, StartOptions, Started};

/// Delay before a failed proposal is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns the description of this member for the cluster.
#[must_use]
pub fn describe_member(config: &Config) -> Description {
    let advertised = config.peer_advertise.clone().unwrap_or_default();
    let xds = config.advertise.clone().unwrap_or_else(|| config.xds.to_string());
    let host = xds.rsplit_once(':').map_or("", |(host, _)| host);
    let admin = if config.admin.ip().is_unspecified() {
        format!("{host}:{}", config.admin.port())
    } else {
        config.admin.to_string()
    };
    let name = config.name.clone().unwrap_or_else(|| advertised.clone());
    Description {
        name,
        peer: advertised,
        xds,
        admin,
        program: env!("CARGO_PKG_VERSION").to_owned(),
        reads: replica::command::VERSION,
    }
}

/// Member with a running log.
pub(crate) struct Running {
    pub(crate) started: Started,
    /// State of the peer port. `None` without peers.
    pub(crate) peering: Option<Peering>,
}

/// Prepared connections to the other members.
pub(crate) struct Peering {
    store: MembershipStore,
    membership: Membership,
    /// Secrets that all members share.
    pub(crate) secrets: Secrets,
    identity: IdentityWatch,
    links: PeerLinks,
    listener: TcpListener,
    /// Clients of this member, set once it serves.
    pub(crate) clients: Arc<OnceLock<LocalClients>>,
}

/// Results of an enrolment. They change when a member is rebuilt.
struct Enrolment {
    membership: Membership,
    secrets: Secrets,
}

/// Joins a cluster if the settings ask for it, and starts the log in the data directory. Sets
/// `config.member_id` to the number of the member.
///
/// # Errors
///
/// Returns an error if the member cannot start.
pub(crate) async fn start(
    config: &mut Config,
    metrics: &Metrics,
    clock: &Clock,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> anyhow::Result<Running> {
    if config.peer_advertise.is_none() {
        let started = start_log(config, true, Box::new(NoPeers), metrics, stop).await?;
        return Ok(Running { started, peering: None });
    }
    let listener = listen(config, "peers", config.peer).await?;
    let store = MembershipStore::open(&config.data_dir)?;
    let membership = membership(config, &store, clock).await?;
    let mut enrolment = Enrolment { membership, secrets: store.secrets()? };
    let mut rebuilt = false;
    loop {
        let lost = enrolment.membership.started && !has_log(&config.data_dir);
        let id = enrolment.membership.id;
        config.member_id = id;
        let root = enrolment.secrets.root(clock())?;
        let identity = tls::identity(root, id, clock.clone(), tasks, stop.clone()).await?;
        let (transport, links) = PeerLinks::new(metrics.clone());
        let founded = enrolment.membership.founded;
        let result = if lost {
            let path = raft::member::path(&config.data_dir.join(RAFT_DIR));
            Err(StartError::Fatal(Fatal::Member(MemberError::Missing { path })))
        } else {
            start_log(config, founded, Box::new(transport), metrics, stop).await
        };
        match result {
            Ok(started) => {
                let Enrolment { mut membership, secrets } = enrolment;
                membership.started = true;
                store.save_membership(&membership)?;
                let serving = Arc::default();
                let seat =
                    Peering { store, membership, secrets, identity, links, listener, clients: serving };
                return Ok(Running { started, peering: Some(seat) });
            }
            // The log belongs to the previous number; its move was interrupted.
            Err(StartError::Fatal(Fatal::Member(MemberError::OtherMember { .. })))
                if !founded && !enrolment.membership.started =>
            {
                move_aside(&config.data_dir)?;
            }
            Err(error) if !rebuilt && is_data_loss(&error) => {
                rebuilt = true;
                let reason = format!("{:#}", anyhow::Error::from(error));
                enrolment = rebuild(config, &store, &enrolment.membership, identity, reason, clock).await?;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns the membership of this machine: a stored one, or a new one after it joined a cluster or became a
/// founder.
async fn membership(config: &Config, store: &MembershipStore, clock: &Clock) -> anyhow::Result<Membership> {
    if let Some(membership) = store.membership()? {
        if config.join.is_some() {
            tracing::info!(member = membership.id, "machine is already a member, ticket ignored");
        }
        return Ok(membership);
    }
    let stored_ticket = store.ticket()?;
    if let Some(ticket) = config.join.as_ref().or(stored_ticket.as_ref()) {
        return join(config, store, ticket, clock).await;
    }
    // A member that ran without peers until now becomes the founder of a cluster.
    anyhow::ensure!(
        has_log(&config.data_dir),
        "{} has no member yet: create a cluster with `istiod init`, or join one with `istiod init --join \
         TICKET`",
        config.data_dir.display()
    );
    store.create_cluster(config.member_id, clock())?;
    store.membership()?.context("the membership of the new cluster is missing")
}

/// Joins a cluster with a ticket, and stores the membership.
///
/// # Errors
///
/// Returns an error if the cluster refuses this machine or has another trust domain.
pub(crate) async fn join(
    config: &Config,
    store: &MembershipStore,
    ticket: &Ticket,
    clock: &Clock,
) -> anyhow::Result<Membership> {
    let description = describe_member(config);
    let instance = store.instance_id(&ticket.id)?;
    tracing::info!(members = ?ticket.peers, "joining cluster");
    let reply = enrol::join(ticket, &instance, &description).await?;
    anyhow::ensure!(
        reply.trust_domain == config.trust_domain.as_str(),
        "the cluster has trust domain {}, but the settings have {}",
        reply.trust_domain,
        config.trust_domain.as_str()
    );
    let membership = store.save_enrolment(reply, clock())?;
    tracing::info!(member = membership.id, "joined cluster");
    Ok(membership)
}

async fn start_log(
    config: &Config,
    founded: bool,
    transport: Box<dyn Transport>,
    metrics: &Metrics,
    stop: &CancellationToken,
) -> Result<Started, StartError> {
    let mut random = fastrand::Rng::new();
    let (config, metrics, stop) = (config.clone(), metrics.clone(), stop.clone());
    let mut settings = config.raft(random.u64(..));
    settings.inline_snapshots = config.peer_advertise.is_none();
    let now = tokio::time::Instant::now().into_std();
    let start = move || {
        let place = DataLocation { data_dir: &config.data_dir, trust_domain: &config.trust_domain };
        let voters = [settings.id];
        let beginning = if founded { Bootstrap::NewCluster(&voters) } else { Bootstrap::Join };
        let starting = StartOptions { location: place, settings, bootstrap: beginning, transport, metrics };
        Raft::start_with_peers(starting, &mut random, now, stop)
    };
    match tokio::task::spawn_blocking(start).await {
        Ok(started) => started,
        Err(error) => Err(Fatal::Panicked(error.to_string()).into()),
    }
}

/// Returns whether the data is lost, so that only peers can restore it.
fn is_data_loss(error: &StartError) -> bool {
    match error {
        StartError::Fatal(fatal) => matches!(
            fatal,
            Fatal::Log(LogError::Corrupt { .. } | LogError::Foreign { .. })
                | Fatal::Member(MemberError::Corrupt { .. } | MemberError::Missing { .. })
                | Fatal::Snapshot(SnapshotError::Corrupt { .. } | SnapshotError::None { .. })
                | Fatal::Contradiction(_)
        ),
        StartError::InUse { .. } | StartError::Io { .. } => false,
    }
}

async fn rebuild(
    config: &Config,
    store: &MembershipStore,
    old: &Membership,
    identity: IdentityWatch,
    reason: String,
    clock: &Clock,
) -> anyhow::Result<Enrolment> {
    let peers: Vec<(u64, String)> = old.peers.clone().into_iter().filter(|(id, _)| *id != old.id).collect();
    anyhow::ensure!(
        !peers.is_empty(),
        "{reason}; this member has no peers that could rebuild it: restore a backup"
    );
    tracing::error!(
        member = old.id,
        error = reason,
        "member data is damaged, asking peers to rebuild it under a new number"
    );
    let instance = store.instance_id(&format!("instead of {}", old.id))?;
    let reply = enrol::rejoin(&peers, identity, &instance, &describe_member(config)).await?;
    // The new number is stored first, because the machine must not start again under the old one.
    let membership = store.save_enrolment(reply, clock())?;
    let moved_to = move_aside(&config.data_dir)?;
    tracing::warn!(
        member = membership.id,
        old = old.id,
        moved_to = %moved_to.display(),
        "damaged data moved aside, peers rebuild this member"
    );
    Ok(Enrolment { membership, secrets: store.secrets()? })
}

/// Returns whether the data directory has a log.
fn has_log(data_dir: &Path) -> bool {
    raft::member::path(&data_dir.join(RAFT_DIR)).exists()
}

/// Renames the folder of the log to an unused name.
fn move_aside(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let from = data_dir.join(RAFT_DIR);
    let mut names = (1_u32..).map(|number| data_dir.join(format!("{}.damaged-{number}", RAFT_DIR)));
    let to = names.find(|path| !path.exists()).context("no unused name for the damaged data")?;
    if !from.exists() {
        return Ok(to);
    }
    std::fs::rename(&from, &to)
        .and_then(|()| std::fs::File::open(data_dir)?.sync_all())
        .with_context(|| format!("cannot move {} to {}", from.display(), to.display()))?;
    Ok(to)
}

impl Peering {
    /// Opens the peer port and connects to the peers, on `tasks` until `stop`.
    ///
    /// All connections run on one thread. A Raft message is little work, and on a runtime with several
    /// threads each message would wake a second one, on every member that it reaches.
    ///
    /// # Errors
    ///
    /// Returns an error if TLS cannot be set up or no thread can be started.
    pub(crate) fn start(
        self,
        started: &Started,
        config: &Config,
        clock: &Clock,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> anyhow::Result<Peers> {
        let Self { store, membership, secrets, identity, links, listener, clients: serving } = self;
        let (id, ca) = (membership.id, secrets.fingerprint()?);
        let initial = PeerDirectory { addresses: membership.peers.clone(), retired: [].into() };
        let (sender, directory) = watch::channel(Arc::new(initial));
        tasks.spawn(update_directory(started.raft.clone(), sender, (store, membership), stop.clone()));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let entered = runtime.enter();
        let connected = links.connected();
        let settings = links::Settings {
            id,
            tls: tls::client_config(identity.clone())?,
            directory: directory.clone(),
            snapshots: started.files.clone(),
        };
        links.start(started.raft.node(), settings, tasks, stop);
        let host = PeerHost {
            raft: started.raft.clone(),
            secrets,
            trust_domain: config.trust_domain.clone(),
            clock: clock.clone(),
            clients: serving,
        };
        let service = PeerService {
            id,
            node: started.raft.node().clone(),
            directory,
            snapshots: started.files.clone(),
            backend: Arc::new(host),
            tasks: tasks.clone(),
            stop: stop.clone(),
        };
        serve(listener, tls::server_config(identity)?, service);
        drop(entered);
        let ended = tasks.clone();
        let thread = std::thread::Builder::new().name("peers".to_owned());
        thread.spawn(move || runtime.block_on(async move { ended.wait().await }))?;
        Ok(Peers { connected, ca })
    }
}

/// Keeps the directory of peers equal to the members in the log, and stores their addresses on disk, until
/// `stop`.
async fn update_directory(
    raft: Raft,
    directory: watch::Sender<Arc<PeerDirectory>>,
    (store, mut membership): (MembershipStore, Membership),
    stop: CancellationToken,
) {
    let (mut cluster, mut status) = (raft.cluster(), raft.status());
    loop {
        let mut current = cluster.borrow_and_update().directory();
        let awaits_raft = keep_voters(&mut current, &membership.peers, &status.borrow_and_update());
        // Until it has the log, a member knows only the addresses from its enrolment.
        if !current.addresses.is_empty() {
            if membership.peers != current.addresses {
                membership.peers.clone_from(&current.addresses);
                let (store, membership) = (store.clone(), membership.clone());
                let saved = tokio::task::spawn_blocking(move || store.save_membership(&membership)).await;
                if let Ok(Err(error)) = saved {
                    tracing::warn!(%error, "failed to store addresses of peers");
                }
            }
            directory.send_if_modified(|previous| {
                let changed = **previous != current;
                *previous = Arc::new(current);
                changed
            });
        }
        let changed = tokio::select! {
            changed = cluster.changed() => changed,
            changed = status.changed(), if awaits_raft => changed,
            () = stop.cancelled() => return,
        };
        if changed.is_err() {
            return stop.cancelled().await;
        }
    }
}

/// Keeps removed members in the directory while they vote in Raft: the change that takes their vote may need it.
/// Returns whether there are any. `known` has their addresses.
fn keep_voters(directory: &mut PeerDirectory, known: &BTreeMap<u64, String>, status: &Status) -> bool {
    let mut kept = false;
    for id in status.voters.iter().chain(&status.outgoing_voters) {
        if directory.retired.remove(id) {
            directory.addresses.extend(known.get(id).map(|address| (*id, address.clone())));
            kept = true;
        }
    }
    kept
}

/// Adds this member to the log or updates its description there, and stores the sealed root key if the log
/// has none. Repeats failed proposals until `stop`.
pub(crate) async fn register_member(
    raft: Raft,
    id: u64,
    description: Description,
    sealed: Option<String>,
    stop: CancellationToken,
) {
    let mut commands = Vec::new();
    let cluster = raft.cluster().borrow().clone();
    match cluster.member(id) {
        None if cluster.members().is_empty() => {
            commands.push(ClusterCommand::Found { id, description });
        }
        Some(member) if member.description != description => {
            commands.push(ClusterCommand::Describe { id, description });
        }
        None | Some(_) => {}
    }
    if let Some(sealed) = sealed.filter(|_| cluster.sealed(super::ROOT_KEY).is_none()) {
        commands.push(ClusterCommand::Seal { name: super::ROOT_KEY.to_owned(), sealed });
    }
    for command in commands {
        loop {
            let result = stop.run_until_cancelled(raft.propose(&Command::Cluster(command.clone()))).await;
            match result {
                None => return,
                Some(Ok(_)) => break,
                Some(Err(error)) => tracing::info!(%error, "failed to register member in the log, retrying"),
            }
            if stop.run_until_cancelled(tokio::time::sleep(RETRY_DELAY)).await.is_none() {
                return;
            }
        }
    }
}
