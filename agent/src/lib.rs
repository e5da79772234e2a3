//! Node agent, which connects an application on a machine to the mesh. The proxy (crate `proxy`) runs in the
//! same process.
//!
//! - [`cli`], [`settings`], [`config`]: command line, settings files, and the resulting configuration
//! - [`join`], [`sealed_store`]: the identity of the machine, and the encrypted folder in which it is kept
//! - [`members`], [`control_plane`]: the members of the control plane, and connections to them
//! - [`register`], [`session`], [`probe`]: registration of the workload, and readiness checks
//! - [`dns`], [`resolved`]: DNS server for names of the mesh, and its registration with systemd-resolved
//! - [`capture`]: redirection of the machine's traffic to the proxy
//! - [`secrets`]: certificates for a stock Envoy
//! - [`pod`], [`cni`]: the sidecar of a Kubernetes pod, and the node agent that captures the traffic of pods
//! - [`external_command`]: programs of the system that the agent runs

pub mod capture;
pub mod cli;
pub mod cni;
pub mod config;
pub mod control_plane;
pub mod dns;
mod expiry;
pub mod external_command;
pub mod join;
pub mod members;
pub mod pod;
pub mod probe;
pub mod register;
pub mod resolved;
pub mod sealed_store;
pub mod secrets;
pub mod session;
pub mod settings;
mod shutdown;
mod ssh;

use anyhow::Context;
use ca::keystore::KeyStore;
use proxy::Proxy;
use proxy::sockets::InheritedSockets;
use proxy::supervisor::ProxyHandle;
use proxy::telemetry::LogLevel;
use proxy::xds_client::last_good::LastGood;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use config::{Config, DataPlane};
pub use shutdown::ShutdownSignals;

/// Runs the agent until it is told to exit: first the identity, then the data plane and the registration, and
/// in reverse order at the end. With `log`, the proxy's admin port can change the log level.
///
/// # Errors
///
/// The agent cannot get an identity, or the data plane cannot start. Later failures are retried.
pub async fn run(config: Config, log: Option<LogLevel>, orders: ShutdownSignals) -> anyhow::Result<()> {
    let tasks = TaskTracker::new();
    // The identity is renewed until the data plane has drained.
    let drained = CancellationToken::new();
    let joined = join::identity(&config, &tasks, drained.clone()).await?;
    let members = joined.members.list();
    let control_plane = control_plane::ControlPlane::new(members.clone(), joined.identity.clone());
    tasks.spawn(joined.members.follow(control_plane.clone(), drained.clone()));
    let (identity, until) = (joined.identity.clone(), drained.clone());
    tasks.spawn(async move { until.run_until_cancelled(expiry::follow(identity, join::clock())).await });
    let dns_control_plane = control_plane.clone();
    let registration = config.workload.clone().map(|mut workload| {
        workload.session = session::take(&joined.store).unwrap_or(workload.session);
        register::Registration::new(workload, control_plane)
    });

    if !config.dns.listen.is_empty() {
        let names = dns::names::WatchedNames::load(config.names(), joined.store.clone());
        let inherited = match &config.data_plane {
            DataPlane::Proxy(proxy) => proxy.inherited.clone(),
            DataPlane::Envoy { .. } => InheritedSockets::default(),
        };
        let server = dns::server::Server::bind(&config.dns, names.table(), &inherited);
        let server = server.await.context("cannot start the DNS server")?;
        server.start(&tasks, &drained);
        tasks.spawn(names.follow(dns_control_plane, drained.clone()));
    }

    let mut shutdown = Shutdown { orders, registration, store: joined.store, proxy: None };
    let data_plane = CancellationToken::new();
    let drain = data_plane.clone().drop_guard();
    let outcome = match config.data_plane {
        DataPlane::Proxy(proxy) => {
            let mut config = proxy.config(members, joined.identity)?;
            let until = shutdown.orders.leave.clone();
            config.last_good = Some(LastGood { store: shutdown.store.clone(), left_mesh: until });
            match Proxy::start(config, log).await {
                Ok(proxy) => {
                    let supervised = proxy.handle();
                    tasks.spawn(supervised.clone().notify_manager(data_plane.clone()));
                    shutdown.proxy = Some(supervised);
                    tasks.spawn(shutdown.run(drain));
                    proxy.run(data_plane.clone()).await;
                    // The service manager is notified, whatever the reason for the end was.
                    data_plane.cancel();
                    Ok(())
                }
                Err(error) => Err(error.into()),
            }
        }
        DataPlane::Envoy { socket } => {
            tasks.spawn(shutdown.run(drain));
            secrets::serve(&socket, joined.identity, data_plane).await
        }
    };
    drained.cancel();
    tasks.close();
    if outcome.is_ok() {
        tasks.wait().await;
    }
    outcome
}

/// Steps between the signal to exit and the draining of the data plane.
struct Shutdown {
    orders: ShutdownSignals,
    registration: Option<register::Registration>,
    store: KeyStore,
    proxy: Option<ProxyHandle>,
}

impl Shutdown {
    /// Keeps the workload registered until the agent is told to exit. Then leaves the mesh or hands over to
    /// the next process, and drops `drain`.
    async fn run(self, drain: DropGuard) {
        let session = self.registration.as_ref().map(|registration| registration.session().to_owned());
        match self.registration {
            Some(registration) => registration.run(&self.orders).await,
            None => self.orders.any().await,
        }
        if self.orders.hand_over.is_cancelled() && !self.orders.leave.is_cancelled() {
            if let Some(Err(error)) = session.map(|session| session::save(&self.store, &session)) {
                tracing::warn!(%error, "failed to save session, the next process will register again");
            }
            match self.proxy.map_or(Ok(0), |proxy| proxy.hand_over()) {
                Ok(sockets) => tracing::info!(sockets, "handing over to the next process"),
                Err(error) => tracing::warn!(%error, "failed to hand over listening sockets"),
            }
        }
        drop(drain);
    }
}
