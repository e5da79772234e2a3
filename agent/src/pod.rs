//! Sidecar of a Kubernetes pod. It gets its identity for a service account token and registers nothing,
//! because the control plane learns of pods from their cluster.
//!
//! - [`config`]: settings from the environment that the injector writes
//! - [`app_probes`], [`status`]: the status port, at which the kubelet probes the application
//! - [`termination`]: the steps between the deletion of the pod and the end of its proxy
//! - [`iptables`], [`validation`]: capture of the pod's traffic, and the check that it is captured
//! - [`http`]: requests to ports of the same pod

pub mod app_probes;
pub mod config;
pub mod http;
pub mod iptables;
pub mod status;
pub mod termination;
pub mod validation;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use anyhow::Context;
use ca::client::{CertificateSource, SourceError};
use ca::keystore::KeyStore;
use proxy::Proxy;
use proxy::sockets::InheritedSockets;
use proxy::telemetry::LogLevel;
use proxy::xds_client::last_good::LastGood;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::config::PodConfig;
use self::termination::Orders;
use crate::control_plane::ControlPlane;
use crate::dns::names::{Resolver, WatchedNames};
use crate::dns::server::Server;
use crate::dns::{AGENT_PORT, Dns};
use crate::{expiry, join, sealed_store};

/// Maximum time by which the start of the proxy waits for the names of the mesh.
const NAMES_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the sidecar until `orders` end it. With `log`, the proxy's admin port can change the log level.
///
/// # Errors
///
/// The control plane refuses the pod's token, or a port cannot be opened.
pub async fn run(config: PodConfig, log: Option<LogLevel>, orders: Orders) -> anyhow::Result<()> {
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    let outcome = Box::pin(serve(config, log, &orders, &tasks, &stop)).await;
    stop.cancel();
    tasks.close();
    tasks.wait().await;
    outcome
}

async fn serve(
    config: PodConfig,
    log: Option<LogLevel>,
    orders: &Orders,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    // The status port opens first: probes of the application must not depend on the control plane.
    status::start(&config, orders.clone(), tasks, stop).await?;

    // The store lets a restarted container serve while the control plane is unavailable.
    let store = sealed_store::open(&config.data_dir, None)?;
    let source = CertificateSource {
        issuer: config.issuer.clone(),
        clock: join::clock(),
        store: Some(store.clone()),
        lifetime: config.certificate_lifetime,
        expected: Some(config.identity.clone()),
        rng: fastrand::Rng::new(),
    };
    let identity = tokio::select! {
        identity = source.start(tasks, stop.clone()) => identity,
        () = orders.ending() => Err(SourceError::Stopped),
    };
    let identity = match identity {
        Err(SourceError::Stopped) => return Ok(()),
        identity => identity.context("cannot get a certificate")?,
    };
    tasks.spawn(stop.clone().run_until_cancelled_owned(expiry::follow(identity.clone(), join::clock())));

    // Only the configured address is used. Those of the members may not be reachable from this network.
    let (_, address) = watch::channel(vec![config.issuer.endpoint.clone()]);
    if config.proxy.dns_captured {
        let control_plane = ControlPlane::new(address.clone(), identity.clone());
        start_dns(&config, control_plane, store.clone(), tasks, stop).await?;
    }

    let mut settings = config.proxy_config(address, identity)?;
    settings.last_good = Some(LastGood { store, left_mesh: CancellationToken::new() });
    let proxy = Proxy::start(settings, log).await?;
    let (handle, drain) = (proxy.handle(), CancellationToken::new());
    let mut running = std::pin::pin!(proxy.run(drain.clone()));
    tokio::select! {
        () = &mut running => return Ok(()),
        () = config.termination.run(orders, || handle.announce_leaving(), || handle.open_connections()) => {}
    }
    drain.cancel();
    running.await;
    Ok(())
}

/// Starts the DNS server and waits for the names of the mesh, so that they resolve once the pod is ready.
async fn start_dns(
    config: &PodConfig,
    control_plane: ControlPlane,
    store: KeyStore,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let resolv_conf = tokio::fs::read_to_string("/etc/resolv.conf").await.unwrap_or_default();
    let names = WatchedNames::load(config.names(), store).with_resolver(Resolver::of_pod(&resolv_conf));
    let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)];
    let dns = Dns { listen: loopback.map(|address| (address, AGENT_PORT).into()).to_vec(), ..Dns::default() };
    let mut table = names.table();
    let server = Server::bind(&dns, table.clone(), &InheritedSockets::default()).await;
    server.context("cannot start the DNS server")?.start(tasks, stop);
    tasks.spawn(names.follow(control_plane, stop.clone()));
    if tokio::time::timeout(NAMES_TIMEOUT, table.wait_for(|table| table.is_loaded())).await.is_err() {
        tracing::warn!("names of the mesh have not arrived, starting without them");
    }
    Ok(())
}
