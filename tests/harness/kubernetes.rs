//! Kubernetes clusters of `tests/kubernetes/cluster`, which `tests/kubernetes/run` installs.
//!
//! [`Kubernetes`] is a cluster with one node, in which each test has a [`Namespace`] of its own. [`ApiServer`]
//! has no node, and can be killed and restored. Both dereference to [`Admin`], the administrator's client.

mod admin;
mod api_server;
mod installation;
mod namespace;
mod process;

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use nix::sched::{CloneFlags, setns};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::Instant;

pub use self::admin::Admin;
pub use self::api_server::ApiServer;
pub use self::namespace::{Load, LoadReport, Namespace, Pod, Reply, web};
use self::process::Process;
use crate::http::{self, HttpResponse};
use crate::program::program_path;

/// Address of the node. Pods reach programs in the cluster's network at this address.
pub const NODE: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 1);

/// Time limit for everything that tests wait for in a cluster.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Interval between two requests for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Cluster with one node and the images `istiod`, `istio-agent` and `web`, as `localhost/NAME:test`.
#[derive(Clone)]
pub struct Kubernetes {
    admin: Admin,
    /// Credentials of the administrator for programs in the cluster's network.
    pub inner_kubeconfig: PathBuf,
    folder: PathBuf,
    pid: u32,
    /// Process and folder of a private cluster, which end with the last clone.
    owned: Option<Arc<(Process, tempfile::TempDir)>>,
}

impl Deref for Kubernetes {
    type Target = Admin;

    fn deref(&self) -> &Admin {
        &self.admin
    }
}

impl Kubernetes {
    /// Connects to the cluster that all tests share.
    pub async fn shared() -> anyhow::Result<Self> {
        let folder = output_folder()?.join("cluster");
        ensure!(
            folder.join("kubeconfig").exists(),
            "no test cluster runs; use `tests/kubernetes/run`, or start one with `tests/kubernetes/run up`"
        );
        Self::open(folder, "kubeconfig", None).await
    }

    /// Starts a private cluster, for a test that changes the node or objects that affect all namespaces.
    pub async fn start() -> anyhow::Result<Self> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().to_owned();
        let mut args = vec!["node".to_owned(), path.display().to_string()];
        let images = output_folder()?.join("images");
        let archive = |name: &str| images.join(format!("{name}.tar")).display().to_string();
        args.extend(["pause", "web", "istiod", "istio-agent"].map(archive));
        let process = Process::start(&path, &args).await?;
        Self::open(path, "kubeconfig", Some(Arc::new((process, folder)))).await
    }

    async fn open(
        folder: PathBuf,
        kubeconfig: &str,
        owned: Option<Arc<(Process, tempfile::TempDir)>>,
    ) -> anyhow::Result<Self> {
        let pid = std::fs::read_to_string(folder.join("pid"))?.trim().parse()?;
        let admin = Admin::connect(&folder.join(kubeconfig)).await?;
        Ok(Self { admin, inner_kubeconfig: folder.join("kubeconfig-inner"), folder, pid, owned })
    }

    /// Creates a namespace with these labels and a unique name that begins with `prefix`.
    pub async fn namespace(&self, prefix: &str, labels: &[(&str, &str)]) -> anyhow::Result<Namespace> {
        Namespace::create(self.clone(), prefix, labels).await
    }

    /// Returns the process with the API server and the kubelet. Pods run on while it is stopped.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the path at which the test reaches a file of the node, such as `/etc/cni/net.d`.
    #[must_use]
    pub fn node_path(&self, path: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{path}", self.pid))
    }

    /// Runs a closure in the cluster's network. Sockets that it opens and programs that it starts stay there.
    pub fn in_network<T: Send>(
        &self,
        action: impl FnOnce() -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        in_network_of(self.pid, action)
    }

    /// Runs the body of a test in the cluster's network, on a runtime of its own. There it reaches pods and
    /// services directly, and pods reach the programs that it starts at [`NODE`]. The body gets a handle whose
    /// `kubeconfig` is valid in that network. Handles from outside do not work there.
    pub async fn run_in_network<T: Send + 'static>(
        &self,
        body: impl AsyncFnOnce(Self) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let (pid, folder, owned) = (self.pid, self.folder.clone(), self.owned.clone());
        let run = move || {
            // Threads inherit the network of the thread that starts them.
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
            runtime.block_on(async move { body(Self::open(folder, "kubeconfig-inner", owned).await?).await })
        };
        tokio::task::spawn_blocking(move || in_network_of(pid, run)).await?
    }

    /// Returns a port that is free in the cluster's network.
    pub fn free_port(&self) -> anyhow::Result<u16> {
        self.in_network(|| Ok(TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))?.local_addr()?.port()))
    }

    /// Opens a connection from the node to a pod, a service or a program in the cluster's network.
    pub async fn connect(&self, to: SocketAddr) -> anyhow::Result<TcpStream> {
        connect_from(self.pid, to).await
    }

    /// Sends a `GET` request from the node.
    pub async fn http(
        &self,
        to: SocketAddr,
        host: &str,
        path: &str,
        headers: &[(&str, &str)],
    ) -> anyhow::Result<HttpResponse> {
        let exchange = http::send_over(self.connect(to).await?, http::request("GET", host, path, headers)?);
        tokio::time::timeout(TIMEOUT, exchange).await.with_context(|| format!("no answer from {to}"))?
    }
}

/// Calls `probe` until it succeeds, at most for [`TIMEOUT`]. Unlike [`crate::eventually`], it calls rarely
/// enough for requests to the API server.
pub async fn until<T, F>(description: &str, mut probe: impl FnMut() -> F) -> anyhow::Result<T>
where
    F: Future<Output = anyhow::Result<T>>,
{
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match probe().await {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() >= deadline => {
                return Err(error.context(format!("timed out after {TIMEOUT:?}: {description}")));
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await, // eventually
        }
    }
}

/// Returns the folder in which `tests/kubernetes/run` keeps the images and the shared cluster.
fn output_folder() -> anyhow::Result<PathBuf> {
    Ok(program_path("istiod")?.parent().unwrap_or(Path::new(".")).join("kubernetes"))
}

fn in_network_of<T: Send>(pid: u32, action: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
    let namespace = File::open(format!("/proc/{pid}/ns/net")).context("the cluster or pod has ended")?;
    // Only the calling thread changes its namespace, so this thread ends with the closure.
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            setns(&namespace, CloneFlags::CLONE_NEWNET)?;
            action()
        });
        thread.join().map_err(|_| anyhow!("a closure panicked in the cluster's network"))?
    })
}

async fn connect_from(pid: u32, to: SocketAddr) -> anyhow::Result<TcpStream> {
    let socket = in_network_of(pid, || Ok(TcpSocket::new_v4()?))?;
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, socket.connect(to)).await;
    connected.map_err(std::io::Error::from).flatten().with_context(|| format!("connect to {to}"))
}
