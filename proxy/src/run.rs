//! Start and shutdown of the data plane. Its parts are wired in the order in which data flows.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use ca::tls::IdentityWatch;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::access_log::writer::Writers;
use crate::admin::Admin;
use crate::admin::serve::{Port, Socket, serve};
use crate::config::Config;
use crate::drain::Drain;
use crate::headers::NodeNames;
use crate::metrics::Snapshot;
use crate::overload::Overload;
use crate::sockets::InheritedSockets;
use crate::struct_json::json;
use crate::supervisor::ProxyHandle;
use crate::tables::{TableStore, TableWriter};
use crate::telemetry::{LogLevel, Scrape, ServerState, TrafficMetrics};
use crate::tls::identity::Identity;
use crate::worker::{self, WorkerQueries};
use crate::xds::decode::{Address, Rejected};
use crate::xds_client::Client;
use crate::xds_client::files;
use crate::xds_client::transport::{StreamStatus, Transport};

/// Interval between attempts to return freed memory to the system.
const RELEASE_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);
/// Number of attempts to return freed memory to the system.
const RELEASE_ATTEMPTS: u32 = 4;
/// Size of an allocation that is large enough for the allocator to map and unmap it separately.
const RELEASE_ALLOCATION: usize = 4 << 20;

/// Reason why a proxy does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Static resources are inconsistent, or their addresses cannot be bound.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Resources(Vec<Rejected>),
    #[error("cannot bind the {port} port {address}")]
    Port {
        port: &'static str,
        address: Address,
        #[source]
        source: std::io::Error,
    },
    #[error("invalid workload certificate")]
    Identity(#[source] crate::tls::TlsError),
    #[error("failed to start a worker thread")]
    Worker(#[source] std::io::Error),
}

/// Addresses of the proxy's own ports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BoundPorts {
    pub admin: Option<SocketAddr>,
    pub stats: Option<SocketAddr>,
    pub ready: Option<SocketAddr>,
}

/// Running proxy.
#[derive(Debug)]
pub struct Proxy {
    bound: BoundPorts,
    tables: Arc<TableStore>,
    state: watch::Receiver<ServerState>,
    xds: watch::Receiver<StreamStatus>,
    drain: Drain,
    overload: Arc<Overload>,
    grace: std::time::Duration,
    quit: CancellationToken,
    /// Ends the control tasks after the workers have ended.
    control: CancellationToken,
    tasks: TaskTracker,
    workers: Vec<worker::WorkerHandle>,
    inherited: InheritedSockets,
    /// Sockets of the proxy's own ports, and the token that ends their service.
    own_ports: (Arc<[OwnedFd]>, CancellationToken),
}

/// Runs a proxy until `stop` is cancelled, and then drains it.
///
/// # Errors
///
/// Returns the errors of [`Proxy::start`].
pub async fn run(config: Config, stop: CancellationToken) -> Result<(), StartError> {
    Proxy::start(config, None).await?.run(stop).await;
    Ok(())
}

impl Proxy {
    /// Starts a proxy. When this returns, its ports are bound and static listeners accept connections. With
    /// `log`, the admin port can change the log level.
    ///
    /// # Errors
    ///
    /// Returns an error if the configuration is invalid or an address cannot be bound.
    pub async fn start(config: Config, log: Option<LogLevel>) -> Result<Self, StartError> {
        let config = Arc::new(config);
        let (tasks, control) = (TaskTracker::new(), CancellationToken::new());
        let (drain, quit) = (Drain::new(), CancellationToken::new());

        // 1. Tables, with the static resources.
        let workers = worker_count(config.workers);
        let (tables, mut writer) = TableStore::new(workers);
        writer.inherit(config.inherited.clone());
        let rejected = writer.apply(&config.static_resources);
        if !rejected.is_empty() {
            return Err(StartError::Resources(rejected));
        }

        // 2. Workload certificate.
        let identity = Arc::new(Identity::default());
        if let Some(source) = &config.identity {
            publish(&identity, source).map_err(StartError::Identity)?;
            tasks.spawn(renew(Arc::clone(&identity), source.clone(), control.clone()));
        }

        // 3. The proxy's own ports. An address that is in use prevents the start.
        let (ports, sockets, bound) = bind_ports(&config, &drain).await?;
        let own_ports = (sockets.into(), control.child_token());

        // 4. Workers.
        let overload = Arc::new(Overload::new(config.overload.clone(), raise_open_file_limit()));
        let mut options = worker::Options::new(Arc::clone(&tables), identity, drain.clone());
        options.overload = Arc::clone(&overload);
        let writers = options.writers.clone();
        let handles = start_workers(&config, workers, options)?;
        tasks.spawn(Arc::clone(&overload).watch(control.clone()));

        // 5. Stream to the control plane, which owns the table writer from now on.
        let xds = start_xds(&config, writer, &tasks, &control).await;
        let state = watch_state(config.xds.is_some(), &xds, &drain, &tasks, &control);

        tasks.spawn(release_memory(control.clone()));

        // 6. Admin API and signals.
        reopen_logs(writers.clone(), &tasks, &control);
        let admin = Admin {
            tables: Arc::clone(&tables),
            xds: xds.clone(),
            state: state.clone(),
            scrape: scrape(handles.iter().map(worker::WorkerHandle::queries).collect()),
            drain: drain.clone(),
            quit: quit.clone(),
            log,
            writers,
            started: Instant::now(),
            workers,
            config: Arc::clone(&config),
        };
        for (socket, port) in ports {
            let (inherited, admin, stop) = (config.inherited.clone(), admin.clone(), own_ports.1.clone());
            tasks.spawn(async move {
                // Requests to these ports are answered by the previous process until it has ended.
                stop.run_until_cancelled(inherited.predecessor_ended()).await;
                serve(socket, port, admin, stop).await;
            });
        }
        let (grace, inherited) = (config.drain, config.inherited.clone());
        let workers = handles;
        Ok(Self {
            bound,
            tables,
            state,
            xds,
            drain,
            overload,
            grace,
            quit,
            control,
            tasks,
            workers,
            inherited,
            own_ports,
        })
    }

    /// Returns the addresses of the proxy's own ports.
    #[must_use]
    pub fn bound(&self) -> BoundPorts {
        self.bound
    }

    #[must_use]
    pub fn tables(&self) -> &Arc<TableStore> {
        &self.tables
    }

    #[must_use]
    pub fn state(&self) -> watch::Receiver<ServerState> {
        self.state.clone()
    }

    /// Returns the status of the stream to the control plane.
    #[must_use]
    pub fn xds(&self) -> watch::Receiver<StreamStatus> {
        self.xds.clone()
    }

    /// Returns a handle for the service manager of this process.
    #[must_use]
    pub fn handle(&self) -> ProxyHandle {
        ProxyHandle {
            state: self.state.clone(),
            workers: self.workers.iter().map(worker::WorkerHandle::queries).collect(),
            inherited: self.inherited.clone(),
            tables: Arc::clone(&self.tables),
            drain: self.drain.clone(),
            overload: Arc::clone(&self.overload),
            ports: self.own_ports.clone(),
        }
    }

    /// Serves until `stop` is cancelled or the admin port shuts the proxy down. Then drains: no new
    /// connections are accepted, and open requests have the configured time to end. Nothing is left open when
    /// this returns.
    pub async fn run(self, stop: CancellationToken) {
        // The sockets of a failed worker stay open, so clients that connect to them would wait forever.
        let worker_ended = async {
            futures::future::select_all(self.workers.iter().map(|worker| Box::pin(worker.closed()))).await;
            if self.drain.is_draining() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.quit.cancelled() => {}
            () = worker_ended => tracing::error!("worker ended unexpectedly, shutting down"),
        }
        tracing::info!(grace_ms = self.grace.as_millis(), "draining");
        // A successor that has received the sockets keeps using them, even if it has not confirmed yet that
        // it serves.
        if self.tables.is_frozen() {
            self.drain.leave_sockets_open();
        }
        let workers = self.workers;
        let all_ended = async move {
            for worker in workers {
                worker.ended().await;
            }
        };
        self.drain.shut_down(self.grace, all_ended).await;
        self.control.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

/// Returns freed memory to the system after the start. Reading the configuration takes far more memory than
/// keeping it. The allocator returns pages some time after they were freed, but only when it is used, and an
/// idle proxy does not use it.
async fn release_memory(control: CancellationToken) {
    for _ in 0..RELEASE_ATTEMPTS {
        tokio::select! {
            () = tokio::time::sleep(RELEASE_INTERVAL) => {}
            () = control.cancelled() => return,
        }
        drop(std::hint::black_box(Vec::<u8>::with_capacity(RELEASE_ALLOCATION)));
    }
}

/// Reopens access logs on SIGUSR1, as Envoy does. Log rotation sends this signal.
fn reopen_logs(writers: Writers, tasks: &TaskTracker, control: &CancellationToken) {
    let mut signals = match signal(SignalKind::user_defined1()) {
        Ok(signals) => signals,
        Err(error) => {
            tracing::warn!(%error, "failed to handle SIGUSR1, only the admin port can reopen access logs");
            return;
        }
    };
    let control = control.clone();
    tasks.spawn(async move {
        while control.run_until_cancelled(signals.recv()).await.flatten().is_some() {
            writers.reopen();
        }
    });
}

/// Raises the limit on open files as far as possible, and returns it.
fn raise_open_file_limit() -> u64 {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return u64::MAX };
    match setrlimit(Resource::RLIMIT_NOFILE, hard, hard) {
        Ok(()) => hard,
        Err(error) => {
            tracing::debug!(%error, soft, hard, "failed to raise the limit on open files");
            soft
        }
    }
}

fn worker_count(configured: usize) -> usize {
    match configured {
        0 => std::thread::available_parallelism().map_or(1, usize::from),
        n => n,
    }
}

fn publish(identity: &Identity, source: &IdentityWatch) -> Result<(), crate::tls::TlsError> {
    let (chain, key, roots) = {
        let current = source.borrow();
        (current.chain.clone(), current.key.to_der(), current.roots.clone())
    };
    identity.publish(chain, key, &roots)
}

/// Publishes each renewed certificate to the workers.
async fn renew(identity: Arc<Identity>, mut source: IdentityWatch, stop: CancellationToken) {
    source.mark_unchanged();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            changed = source.changed() => if changed.is_err() {
                return; // the source has ended; the last certificate stays in use
            },
        }
        match publish(&identity, &source) {
            Ok(()) => tracing::info!("certificate renewed"),
            Err(error) => {
                tracing::error!(%error, "invalid renewed certificate, keeping the old one")
            }
        }
    }
}

/// Binds the proxy's own ports. Returns them, duplicates of their sockets, and their addresses.
async fn bind_ports(
    config: &Config,
    drain: &Drain,
) -> Result<(Vec<(Socket, Port)>, Vec<OwnedFd>, BoundPorts), StartError> {
    let (mut ports, mut sockets) = (Vec::new(), Vec::new());
    let mut bound = BoundPorts::default();
    let ports_to_bind = [
        ("admin", Port::Admin, config.admin.clone(), &mut bound.admin),
        ("statistics", Port::Stats, config.stats.map(Address::Socket), &mut bound.stats),
        ("readiness", Port::Ready, config.ready.map(Address::Socket), &mut bound.ready),
    ];
    for (name, port, address, local) in ports_to_bind {
        let Some(address) = address else { continue };
        if port == Port::Admin && address.socket().is_some_and(|a| !a.ip().is_loopback()) {
            tracing::warn!(%address, "admin port is open to other machines, without authentication");
        }
        let failed = |source| StartError::Port { port: name, address: address.clone(), source };
        let socket = Socket::bind(&address, &config.inherited, drain).await.map_err(failed)?;
        sockets.push(socket.try_clone().map_err(failed)?);
        *local = socket.local();
        ports.push((socket, port));
    }
    Ok((ports, sockets, bound))
}

fn start_workers(
    config: &Config,
    count: usize,
    mut options: worker::Options,
) -> Result<Vec<worker::WorkerHandle>, StartError> {
    options.node = NodeNames::new(&config.node.id, &config.node.cluster);
    options.reports_all = config.reports_all;
    options.metadata = json(config.node.metadata.clone().unwrap_or_default());
    (0..count).map(|index| worker::start(index, options.clone()).map_err(StartError::Worker)).collect()
}

async fn start_xds(
    config: &Config,
    writer: TableWriter,
    tasks: &TaskTracker,
    control: &CancellationToken,
) -> watch::Receiver<StreamStatus> {
    let (status, receiver) = watch::channel(StreamStatus::default());
    if let Some(settings) = config.xds.clone() {
        let client =
            Client::new(config.node.clone(), settings.protocol).without_types(&settings.excluded_types);
        let client = client.with_static_resources(&config.static_resources, Instant::now().into_std());
        let rng = fastrand::Rng::new();
        let store = Arc::clone(writer.store());
        let mut transport = Transport { settings, client, writer, status, rng, clock: jiff::Timestamp::now };
        if let Some(last_good) = config.last_good.clone() {
            let responses = last_good.load().await;
            if !responses.is_empty() {
                transport.resume(responses);
                let revision = receiver.borrow().revision;
                tracing::info!(revision, "using the last good configuration until a control plane responds");
            }
            tasks.spawn(last_good.persist(store, receiver.clone(), control.clone()));
        }
        tasks.spawn(transport.run(control.clone()));
    } else if !config.files.is_empty() {
        tasks.spawn(files::watch(config.files.clone(), writer, jiff::Timestamp::now, control.clone()));
    }
    receiver
}

/// Tracks the lifecycle state of the proxy.
fn watch_state(
    dynamic: bool,
    xds: &watch::Receiver<StreamStatus>,
    drain: &Drain,
    tasks: &TaskTracker,
    control: &CancellationToken,
) -> watch::Receiver<ServerState> {
    let initial = if dynamic { ServerState::Initializing } else { ServerState::Live };
    let (sender, receiver) = watch::channel(initial);
    let (mut xds, drain, control) = (xds.clone(), drain.clone(), control.clone());
    tasks.spawn(async move {
        if dynamic {
            tokio::select! {
                // An error means that the stream's task has ended, and with it the proxy.
                initialized = xds.wait_for(|s| s.initialized) => if initialized.is_err() {
                    return;
                },
                () = drain.draining() => {}
                () = control.cancelled() => return,
            }
            sender.send_replace(ServerState::Live);
            tracing::info!("initial configuration complete");
        }
        tokio::select! {
            () = drain.draining() => { sender.send_replace(ServerState::Draining); }
            () = control.cancelled() => {}
        }
    });
    receiver
}

fn scrape(workers: Vec<WorkerQueries>) -> Scrape {
    Arc::new(move || {
        let workers = workers.clone();
        Box::pin(async move {
            let mut all = Snapshot::default();
            for worker in &workers {
                all.merge(worker.snapshot().await);
            }
            let values = all.values().map(|(name, labels, value)| match labels {
                "" => (name.to_owned(), value),
                labels => (format!("{name}{{{labels}}}"), value),
            });
            TrafficMetrics { values: values.collect(), prometheus: all.prometheus() }
        })
    })
}

#[cfg(test)]
mod tests;
