//! Node agent for Kubernetes, which captures the traffic of pods that have no privileges.
//!
//! The container runtime calls [`plugin`] for every new pod, and the plugin asks this agent over a Unix socket.
//! If the agent does not answer, the plugin lets the pod pass, so that pods outside the mesh never depend on
//! it. A pod of the mesh then waits in its validation container until the agent finds it.
//!
//! - `install`, `network_config`: the plugin's files on the node, and its entry in the network configuration
//! - `pod`: the rules that a pod asks for
//! - `netns`: work inside the network namespace of a pod

mod install;
mod netns;
mod network_config;
pub mod plugin;
mod pod;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt as _;
use hyper::StatusCode;
use kube::Api;
use kube::runtime::{WatchStreamExt as _, watcher};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use self::plugin::{Reply, Sandbox};
use self::pod::{Pod, Waiting};

/// Interval in which the installation is checked and waiting pods are repaired.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for reading a pod from the API server, and a request from the plugin.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of pods that are set up at a time. Further calls wait, and pass when their time is over.
const MAX_CALLS: usize = 32;
/// Maximum size of a request of the plugin in bytes.
const MAX_REQUEST_LEN: u64 = 8192;

/// Settings of the node agent
#[derive(Debug, Clone, clap::Args)]
pub struct Settings {
    /// Folder with the CNI plugins of the node
    #[arg(long, default_value = "/host/opt/cni/bin")]
    bin_dir: PathBuf,
    /// Folder with the network configuration of the node
    #[arg(long, default_value = "/host/etc/cni/net.d")]
    conf_dir: PathBuf,
    /// Folder with the network namespaces of the node's pods
    #[arg(long, default_value = "/host/var/run/netns")]
    netns_dir: PathBuf,
    /// Socket for the plugin, at the same path as on the node
    #[arg(long, default_value = "/var/run/istio-cni/node-agent.sock")]
    socket: PathBuf,
    /// Port of `/readyz`
    #[arg(long, default_value_t = 8000)]
    ready_port: u16,
    /// Name of the node
    #[arg(long, env = "NODE_NAME")]
    node: String,
}

/// Runs the node agent until `stop`, and then takes the plugin out of the network configuration.
///
/// # Errors
///
/// There are no credentials for the API server, or the folders of the node cannot be written.
pub async fn run(settings: Settings, stop: CancellationToken) -> anyhow::Result<()> {
    let client = kube::Client::try_default().await.context("cannot create a client of the API server")?;
    let listener = listen(&settings.socket);
    let listener = listener.with_context(|| format!("cannot listen at {}", settings.socket.display()))?;
    let ready_port = match TcpListener::bind(("::", settings.ready_port)).await {
        Ok(listener) => listener,
        Err(_) => {
            TcpListener::bind(("0.0.0.0", settings.ready_port)).await.context("cannot bind --ready-port")?
        }
    };
    let installed = install::install(&settings.bin_dir);
    installed.with_context(|| format!("cannot install the plugin in {}", settings.bin_dir.display()))?;

    let ready = Arc::new(AtomicBool::new(false));
    tokio::select! {
        () = stop.cancelled() => {}
        () = serve_plugin(listener, &client, &settings.netns_dir) => {}
        () = keep_configured(&settings, &ready) => {}
        () = repair(&client, &settings) => {}
        result = serve_readiness(ready_port, Arc::clone(&ready)) => result?,
    }
    // The program stays: the container runtime may call it until it has read the configuration again.
    network_config::update(&settings.conf_dir, None)?;
    Ok(())
}

/// Opens the socket for root alone, in place of that of an earlier agent.
fn listen(socket: &Path) -> std::io::Result<UnixListener> {
    let next = socket.with_extension("next");
    if next.exists() {
        std::fs::remove_file(&next)?;
    }
    let listener = UnixListener::bind(&next)?;
    std::fs::set_permissions(&next, std::fs::Permissions::from_mode(0o600))?;
    std::fs::rename(next, socket)?;
    Ok(listener)
}

async fn serve_readiness(listener: TcpListener, ready: Arc<AtomicBool>) -> std::io::Result<()> {
    let answer = move || {
        let is_ready = ready.load(Ordering::Relaxed);
        std::future::ready(if is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE })
    };
    axum::serve(listener, axum::Router::new().route("/readyz", axum::routing::get(answer))).await
}

/// Keeps the plugin in the network configuration, which the cluster's own network plugin may write again at
/// any time.
async fn keep_configured(settings: &Settings, ready: &AtomicBool) {
    let mut last_error = String::new();
    loop {
        let result = network_config::update(&settings.conf_dir, Some(&settings.socket));
        ready.store(result.is_ok(), Ordering::Relaxed);
        let error = result.err().map(|error| format!("{error:#}")).unwrap_or_default();
        if !error.is_empty() && error != last_error {
            tracing::warn!(error, "failed to add the plugin to the network configuration, retrying");
        }
        last_error = error;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn serve_plugin(listener: UnixListener, client: &kube::Client, netns_dir: &Path) {
    let calls = tokio_stream::wrappers::UnixListenerStream::new(listener);
    let calls = calls.for_each_concurrent(MAX_CALLS, async |stream| {
        if let Err(error) = async { answer(stream?, client, netns_dir).await }.await {
            tracing::warn!(error = format!("{error:#}"), "failed to answer the plugin");
            // The cause may last, such as too many open files.
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    });
    calls.await;
}

/// Answers one call of the plugin. After an error there is no reply, and the pod passes.
async fn answer(mut stream: UnixStream, client: &kube::Client, netns_dir: &Path) -> anyhow::Result<()> {
    let lookup = async {
        let mut request = Vec::new();
        (&mut stream).take(MAX_REQUEST_LEN).read_to_end(&mut request).await?;
        let sandbox: Sandbox = serde_json::from_slice(&request)?;
        let pods = Api::<Pod>::namespaced_with(client.clone(), &sandbox.namespace, &pod::resource());
        anyhow::Ok((pods.get_opt(&sandbox.name).await?, sandbox))
    };
    let (pod, sandbox) = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await.context("no pod in time")??;
    let pod = pod.filter(|pod| sandbox.uid.is_none() || pod.metadata.uid == sandbox.uid);
    let mut reply = Reply::default();
    if let Some(rules) = pod.as_ref().and_then(pod::rules) {
        let name = format!("{}/{}", sandbox.namespace, sandbox.name);
        match async { netns::capture(netns_dir, &sandbox.netns, rules?).await }.await {
            Ok(()) => tracing::info!(pod = name, "traffic of pod captured"),
            Err(error) => {
                let error = reply.error.insert(format!("{error:#}"));
                tracing::warn!(pod = name, error, "failed to capture traffic of pod");
            }
        }
    }
    Ok(stream.write_all(&serde_json::to_vec(&reply)?).await?)
}

/// Captures the traffic of pods that wait in their validation container.
async fn repair(client: &kube::Client, settings: &Settings) {
    let pods = Api::<Pod>::all_with(client.clone(), &pod::resource());
    let of_node = watcher::Config::default().fields(&format!("spec.nodeName={}", settings.node));
    let mut events = watcher(pods, of_node).default_backoff().boxed();
    let mut waiting: BTreeMap<String, Waiting> = BTreeMap::new();
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            Some(event) = events.next() => match event {
                Ok(watcher::Event::Init) => waiting.clear(),
                Ok(watcher::Event::InitApply(pod) | watcher::Event::Apply(pod)) => {
                    let name = pod::name(&pod);
                    waiting.remove(&name);
                    waiting.extend(pod::waiting(&pod).map(|found| (name, found)));
                }
                Ok(watcher::Event::Delete(pod)) => drop(waiting.remove(&pod::name(&pod))),
                Ok(watcher::Event::InitDone) => {}
                Err(error) => tracing::warn!(%error, "failed to watch the pods of this node, retrying"),
            },
            _ = ticks.tick() => for (name, pod) in &waiting {
                match netns::repair(&settings.netns_dir, pod.clone()).await {
                    Ok(true) => tracing::info!(pod = name, "traffic of waiting pod captured"),
                    Ok(false) => {}
                    Err(error) => {
                        tracing::warn!(pod = name, error = format!("{error:#}"), "failed to capture traffic of pod");
                    }
                }
            },
        }
    }
}
