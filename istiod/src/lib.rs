//! Control plane member: wires all parts together.
//!
//! [`run`] starts them in the order in which data flows: the certificate authority, the replicated state
//! of the mesh ([`replica`]) on its Raft log ([`raft`]), snapshots of the state ([`publish`]), pushes to
//! proxies ([`push`]), and the ports. xDS and certificates share one port, the operator [`api`] has another,
//! metrics a third.

pub mod access;
pub mod api;
pub mod audit;
pub mod authority;
mod background;
pub mod backup;
pub mod cli;
mod clock;
pub mod cluster;
pub mod config;
mod expiry;
mod exposition;
mod join;
mod kubernetes;
mod leadership;
mod liveness;
mod mesh_dns;
mod metrics;
mod node_records;
pub mod ownership;
pub mod ports;
pub mod preview;
pub mod publish;
pub mod push;
pub mod raft;
pub mod readiness;
mod reload;
pub mod replica;
pub mod reports;
mod revoked;
mod services;
mod sources;
mod supervisor;

pub use kubernetes::resources;

use std::path::Path;
use std::sync::OnceLock;

use anyhow::Context;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ca::renewal::Clock;
use ca::seal::SealingKey;
use ca::tls::IdentityWatch;
use prometheus_client::registry::Registry;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use xds::balance::{Fleet, StreamBalancer};
use xds::server::{Ads, Authentication, ConnectedProxy, NEW_PROXY_QUEUE};
use xds::status::Status;

use api::events::Events;
use api::gate::Gate;
use authority::IssuingAuthority;
use backup::schedule;
use clock::system_clock;
use cluster::boot::{self, Running};
use cluster::enrol::LocalClients;
use cluster::members::Peers;
use cluster::{fleet, reconcile};
use config::Config;
use kubernetes::stateful_set;
use kubernetes::stateful_set::leader::Leader;
use kubernetes::stateful_set::shutdown::Shutdown;
use liveness::Liveness;
use metrics::Metrics;
use ports::{Readiness, listen};
use push::Push;
use raft::peers::links::ConnectedPeers;
use replica::{Raft, RaftThread, Started};
use services::Handles;

/// Runs one member until `stop`.
///
/// # Errors
///
/// Returns an error if the member cannot start, or if it must stop by itself: the disk cannot be written, the
/// log is damaged, or it was written by a newer version.
pub async fn run(mut config: Config, stop: CancellationToken) -> anyhow::Result<()> {
    let clock = system_clock();
    let tasks = TaskTracker::new();
    // Cancelled on every way out, so that no task outlives this function.
    let shutdown = Shutdown::new(config.pod.as_ref(), &stop, &tasks);
    let stopped = shutdown.stopped.clone();
    let _ends_all = stopped.clone().drop_guard();
    tracing::info!(settings = %config, "settings in force");
    create_data_dir(&config.data_dir)?;

    let mut registry = Registry::default();
    let metrics = Metrics::registered(&mut registry);
    let status = Status::new(metrics.xds.clone());

    // The metrics port opens first, so that `/ready` answers while the member starts.
    let (ready, readiness) = watch::channel(Readiness::NotReady("the log is being read"));
    let metrics_listener = listen(&config, "metrics", config.metrics).await?;
    tracing::info!(address = %metrics_listener.local_addr()?, "metrics server listening");
    ports::serve_metrics(metrics_listener, registry, readiness, &tasks, &stopped);

    let prepared = stateful_set::start::prepare(&mut config, &clock, &ready);
    let Some(()) = stopped.run_until_cancelled(prepared).await.transpose()? else { return Ok(()) };
    let clusters = kubernetes::connect(&config.kubernetes, &tasks, &stopped);
    let running = boot::start(&mut config, &metrics.raft, &clock, &tasks, &stopped).await?;
    let raft = running.started.raft.clone();
    let member = Member {
        config: &config,
        clusters: &clusters,
        clock: &clock,
        tasks: &tasks,
        stop: &stopped,
        ready: &ready,
    };
    let thread = member.serve(running, status, &metrics).await?;
    shutdown.serving(&raft);

    let fatal_error = tokio::select! {
        () = stopped.cancelled() => None,
        error = raft.wait_for_failure() => error,
    };
    ready.send_replace(Readiness::NotReady("stopping"));
    stopped.cancel();
    tasks.close();
    tasks.wait().await;
    match thread.join().await.err().or(fatal_error) {
        // A pod that the StatefulSet no longer has waits for its removal.
        Some(error) if stop.is_cancelled() && matches!(*error, raft::node::Fatal::Removed(_)) => Ok(()),
        Some(error) => Err(error.into()),
        None => Ok(()),
    }
}

/// Context that all parts of a running member share.
#[derive(Clone, Copy)]
struct Member<'a> {
    config: &'a Config,
    clusters: &'a kubernetes::Clusters,
    clock: &'a Clock,
    tasks: &'a TaskTracker,
    stop: &'a CancellationToken,
    /// State that `/ready` reports.
    ready: &'a watch::Sender<Readiness>,
}

impl Member<'_> {
    /// Opens the ports once the log is replayed and the member can sign. Returns the log's thread, to be
    /// joined at the end. If the member is stopped earlier, no port is opened.
    async fn serve(
        self,
        Running { started, peering }: Running,
        status: Status,
        metrics: &Metrics,
    ) -> anyhow::Result<RaftThread> {
        let Self { config, clusters, clock, tasks, stop, ready } = self;
        let clients = peering.as_ref().map(|peering| peering.clients.clone()).unwrap_or_default();
        let key = peering.as_ref().map(|peering| peering.secrets.key.clone());
        let peers = peering.map(|peering| peering.start(&started, config, clock, tasks, stop)).transpose()?;
        // Proxies must not get configuration older than what they have, so everything acknowledged earlier is
        // applied before any proxy is served.
        ready.send_replace(Readiness::NotReady("entries committed before the start are not applied yet"));
        if !self.replayed(&started.raft).await? {
            return Ok(started.thread);
        }
        ready.send_replace(Readiness::NotReady("the certificate authority is not open yet"));
        let Some((issuing, identity)) = self.identity(key.as_ref(), &started.raft).await? else {
            return Ok(started.thread);
        };
        if let Some((pod, peers)) = config.pod.as_ref().zip(peers.as_ref()) {
            ready.send_replace(Readiness::NotReady("the pod's earlier member is not replaced yet"));
            if !Leader::new(pod, &started, peers.ca, &issuing, clock)?.start(tasks, stop).await {
                return Ok(started.thread);
            }
        }
        self.start_maintenance(&started.raft, &issuing, &identity, metrics);
        tasks.spawn(kubernetes::root_config_map::run(clusters, &started, &issuing, stop));
        let connected = peers.as_ref().map(|peers| peers.connected.clone());
        let liveness = Liveness::new(config.leases, metrics.liveness.clone());
        let lease_task = liveness.clone().run(started.raft.clone(), connected, clock.clone(), stop.clone());
        tasks.spawn(lease_task);
        background::start(config, &started, &metrics.sources, clock, tasks, stop);
        let import = kubernetes::services::Import::new(clusters, &started, clock, &metrics.kubernetes);
        tasks.spawn(import.run(stop.clone()));
        self.open_webhooks(&started, &identity, metrics).await?;

        // Pushes to proxies.
        let Started { raft, updates, snapshots, access, revoked, thread, .. } = started;
        let (joins, joined) = mpsc::channel(NEW_PROXY_QUEUE);
        let push = Push::new(config.push(), updates, joined, status.clone(), tasks.clone());
        tasks.spawn(push.run(stop.clone()));

        let sources = metrics
            .sources
            .consul
            .reports
            .clone()
            .with_folders(&config.folders)
            .with_clusters(clusters.clone());
        let clock = clock.clone();
        let handles = Handles { raft, snapshots, access, revoked, status, issuing, liveness, sources, clock };
        self.open_ports(&handles, identity, joins, peers, &clients).await?;
        Ok(thread)
    }

    /// Opens the ports for agents, proxies and operators, and reports that the member is ready.
    async fn open_ports(
        self,
        handles: &Handles,
        identity: IdentityWatch,
        joins: mpsc::Sender<ConnectedProxy>,
        peers: Option<Peers>,
        clients: &OnceLock<LocalClients>,
    ) -> anyhow::Result<()> {
        let Self { config, clock, tasks, stop, ready, .. } = self;
        let xds = listen(config, "xds", config.xds).await?;
        let admin = listen(config, "admin", config.admin).await?;
        let advertised =
            config.advertise.clone().map_or_else(|| xds.local_addr().map(|a| a.to_string()), Ok)?;
        let raft = &handles.raft;
        let connected = peers.as_ref().map(|peers| peers.connected.clone());
        let fleet = self.fleet(raft, connected, &advertised);
        let ads = ads_service(joins, &handles.status, fleet.clone(), tasks, stop);
        if clients.set(handles.local_clients(ads.balancer.streams())).is_err() {
            tracing::warn!("clients of this member are already registered");
        }
        let agents = handles.agent_service(fleet.clone(), config.dormancy, self.clusters, stop.clone());
        let api = handles.api(advertised, fleet, self.events(handles), peers);
        tasks.spawn(resources::run(self.clusters.clone(), api.clone(), stop.clone()));
        let callers = (handles.access.clone(), handles.revoked.clone());
        let gate = Gate::new(ports::operator_access(config)?, callers, clock.clone(), config.rates);
        tasks.spawn(background::record_token_use(gate.clone(), raft.clone(), clock.clone(), stop.clone()));
        tracing::info!(xds = %xds.local_addr()?, admin = %admin.local_addr()?, "member ready");
        ports::serve_agents(xds, identity.clone(), ads, agents, tasks, stop)?;
        ports::serve_operators(admin, config.admin_tls.then_some(identity), api, &gate, tasks, stop)?;
        tasks.spawn(supervisor::run(raft.clone(), stop.clone()));
        ready.send_replace(Readiness::Ready);
        Ok(())
    }

    /// Opens the port for the admission webhooks of Kubernetes, if it is configured.
    async fn open_webhooks(
        self,
        started: &Started,
        identity: &IdentityWatch,
        metrics: &Metrics,
    ) -> anyhow::Result<()> {
        let Self { config, clusters, tasks, stop, .. } = self;
        let (Some(address), Some(first)) = (config.webhooks.address, config.kubernetes.first()) else {
            return Ok(());
        };
        let listener = listen(config, "webhooks", address).await?;
        tracing::info!(address = %listener.local_addr()?, "webhook server listening");
        let webhooks = kubernetes::webhook::Webhooks {
            clusters: clusters.clone(),
            default_cluster: first.name.clone(),
            injection: kubernetes::injection::Injection::new(metrics.injection.clone()),
            snapshots: started.snapshots.clone(),
        };
        tasks.spawn(webhooks.clone().run(started.raft.status(), identity.clone(), stop.clone()));
        ports::serve_tls(
            listener,
            identity.clone(),
            ca::tls::ClientAuth::None,
            webhooks.router(),
            tasks,
            stop,
        )
    }

    /// Starts to record the events of this member.
    fn events(self, handles: &Handles) -> Events {
        let events = Events::default();
        let (snapshots, status) = (handles.snapshots.clone(), handles.status.clone());
        let (role, clock, stop) = (handles.raft.status(), self.clock.clone(), self.stop.clone());
        self.tasks.spawn(api::events::observe(events.clone(), snapshots, status, role, clock, stop));
        events
    }

    /// Starts the metrics of certificate expiry, and scheduled backups if they are configured.
    fn start_maintenance(
        self,
        raft: &Raft,
        issuing: &IssuingAuthority,
        identity: &IdentityWatch,
        metrics: &Metrics,
    ) {
        let Self { config, clock, tasks, stop, .. } = self;
        tasks.spawn(metrics.expiry.clone().run(issuing.clone(), identity.clone(), stop.clone()));
        if let Some(backups) = config.backups.clone() {
            let (raft, metrics) = (raft.clone(), metrics.backups.clone());
            tasks.spawn(schedule::run(config.clone(), backups, raft, metrics, clock.clone(), stop.clone()));
        }
    }

    /// Waits until everything that was acknowledged earlier is applied. Returns false if the member stops
    /// before.
    async fn replayed(self, raft: &Raft) -> anyhow::Result<bool> {
        let ready = async {
            tokio::select! {
                ready = raft.wait_until_ready() => Some(ready),
                // The log has ended, so it never becomes ready.
                _ = raft.wait_for_failure() => None,
            }
        };
        let Some(Some(revision)) = self.stop.run_until_cancelled(ready).await else { return Ok(false) };
        tracing::info!(revision = revision.context("the log did not become ready")?.0, "log replayed");
        Ok(true)
    }

    /// Opens the certificate authority and issues this member's own certificate. Returns `None` if the member
    /// is stopped before it can sign. `key` is the cluster key; with it, this member also registers itself in
    /// the cluster.
    async fn identity(
        self,
        key: Option<&SealingKey>,
        raft: &Raft,
    ) -> anyhow::Result<Option<(IssuingAuthority, IdentityWatch)>> {
        let Self { config, clock, tasks, stop, .. } = self;
        if let Some(key) = key
            && !ensure_root_key(config, key, raft, stop).await?
        {
            return Ok(None);
        }
        let issuing = authority::open(&config.authority(), clock())?;
        tasks.spawn(authority::renew_intermediate(
            config.clone(),
            issuing.clone(),
            clock.clone(),
            stop.clone(),
        ));
        let identity =
            authority::own_identity(issuing.clone(), config.names(), clock.clone(), tasks, stop.clone());
        let identity = identity.await?;
        if let Some(key) = key {
            let description = boot::describe_member(config);
            let sealed = sealed_root_key(config, key)?;
            tasks.spawn(boot::register_member(
                raft.clone(),
                config.member_id,
                description,
                sealed,
                stop.clone(),
            ));
            tasks.spawn(reconcile::run(raft.clone(), stop.clone()));
        }
        Ok(Some((issuing, identity)))
    }

    /// Returns the members that serve proxies, as they change. A member without peers stays alone.
    fn fleet(
        self,
        raft: &Raft,
        connected: Option<ConnectedPeers>,
        advertised: &str,
    ) -> watch::Receiver<Fleet> {
        let (fleet, receiver) = watch::channel(Fleet::alone(advertised));
        match connected {
            Some(connected) => {
                self.tasks.spawn(fleet::run(raft.clone(), connected, fleet, self.stop.clone()));
            }
            None => {
                let stop = self.stop.clone();
                self.tasks.spawn(async move {
                    stop.cancelled().await;
                    drop(fleet);
                });
            }
        }
        receiver
    }
}

/// Waits until this member has a root key: its own, or the one that the log holds sealed under the cluster
/// key. Returns false if it is stopped before.
async fn ensure_root_key(
    config: &Config,
    key: &SealingKey,
    raft: &Raft,
    stop: &CancellationToken,
) -> anyhow::Result<bool> {
    let mut members = raft.cluster();
    let founder = members.borrow().members().keys().all(|id| *id == config.member_id);
    if founder || authority::has_root_key(&config.authority())? {
        return Ok(true);
    }
    let stored =
        stop.run_until_cancelled(members.wait_for(|members| members.sealed(cluster::ROOT_KEY).is_some()));
    let Some(Ok(members)) = stored.await else { return Ok(false) };
    let sealed = STANDARD.decode(members.sealed(cluster::ROOT_KEY).unwrap_or_default())?;
    drop(members);
    let exported =
        key.open(cluster::ROOT_KEY, &sealed).context("cannot unseal the root key of the mesh in the log")?;
    authority::import_root(&config.data_dir, &exported)?;
    Ok(true)
}

/// Returns this member's root key, sealed for the other members. `None` with a plugged-in authority, whose
/// files are on every member.
fn sealed_root_key(config: &Config, key: &SealingKey) -> anyhow::Result<Option<String>> {
    if config.ca_directory.is_some() {
        return Ok(None);
    }
    let exported = authority::export_root(&config.data_dir)?;
    let sealed = exported.map(|exported| key.seal(cluster::ROOT_KEY, &exported)).transpose()?;
    Ok(sealed.map(|sealed| STANDARD.encode(sealed)))
}

/// Builds the xDS service. It limits itself to this member's share of all streams.
fn ads_service(
    joins: mpsc::Sender<ConnectedProxy>,
    status: &Status,
    fleet: watch::Receiver<Fleet>,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> Ads {
    let spread = StreamBalancer::new(fleet);
    tasks.spawn(spread.clone().run(stop.clone()));
    Ads {
        new_proxies: joins,
        status: status.clone(),
        balancer: spread,
        authentication: Authentication::Required,
        tasks: tasks.clone(),
        stop: stop.clone(),
    }
}

/// Creates the data directory. Its entry in the parent directory is synced too, or a power failure could lose
/// the whole directory.
fn create_data_dir(path: &Path) -> anyhow::Result<()> {
    let missing: Vec<_> = path.ancestors().take_while(|p| !p.as_os_str().is_empty() && !p.exists()).collect();
    let created = std::fs::create_dir_all(path).and_then(|()| {
        let parents = missing.iter().filter_map(|dir| dir.parent());
        let parents = parents.map(|dir| if dir.as_os_str().is_empty() { Path::new(".") } else { dir });
        parents.into_iter().try_for_each(|dir| std::fs::File::open(dir)?.sync_all())
    });
    created.with_context(|| format!("cannot create {}", path.display()))
}
