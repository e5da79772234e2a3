//! Mesh of the demo: one istiod, six services with a proxy each, and the ingress proxy. Each program is a
//! separate process, and all addresses are on loopback.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use istiod::api::types::{
    ApplyReport, ApplyRequest, ProxyRow, ServiceRow, SourceFile, TokenCreated, TokenRequest, Version,
    WaitReport, WorkloadRow,
};
use tokio::time::Instant;

use super::process::Process;
use crate::cli::Server;
use crate::client::Client;

/// Maximum time to wait for a condition.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Time between checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Port of all services.
const PORT: u16 = 9080;

/// Number of loopback addresses of a proxy: a /20 in 127.240.0.0/12.
const BLOCK_SIZE: u32 = 4096;

/// Workloads as `(service, version, services to call)`. The one without a version has no application, because
/// it is the ingress.
const WORKLOADS: [(&str, &str, &[&str]); 7] = [
    ("ingress", "", &[]),
    ("productpage", "v1", &["details", "reviews"]),
    ("details", "v1", &[]),
    ("ratings", "v1", &[]),
    ("reviews", "v1", &[]),
    ("reviews", "v2", &["ratings"]),
    ("reviews", "v3", &["ratings"]),
];

/// Running mesh.
pub(crate) struct Mesh {
    pub(crate) client: Client,
    /// URL of the admin API.
    pub(crate) url: String,
    /// Time from the start of the first process to the first response over mTLS.
    pub(crate) time_to_first_response: Duration,
    started: Instant,
    blocks: BTreeMap<String, Ipv4Addr>,
    indexes: BTreeMap<String, u32>,
    istiod: Process,
    processes: Vec<Process>,
}

impl Mesh {
    /// Starts istiod.
    pub(crate) fn new(folder: &Path, keep_ports: bool) -> anyhow::Result<Self> {
        let started = Instant::now();
        let admin = port(keep_ports, 15080)?;
        let xds = port(keep_ports, 15012)?;
        let metrics = port(keep_ports, 15014)?;
        let data = folder.join("istiod").display().to_string();
        let args = strings(&[
            "istiod",
            "dev",
            "--data-dir",
            &data,
            "--admin",
            &admin.to_string(),
            "--xds",
            &xds.to_string(),
            "--metrics",
            &metrics.to_string(),
        ]);
        let istiod = Process::start(folder, "istiod", &args)?;
        let url = format!("http://{admin}");
        let server = Server { server: url.clone(), ..Server::default() };
        Ok(Self {
            client: Client::new(&server)?,
            url,
            time_to_first_response: Duration::ZERO,
            started,
            blocks: blocks()?,
            indexes: BTreeMap::new(),
            istiod,
            processes: Vec::new(),
        })
    }

    /// Starts all other programs, and waits for the first successful request through the mesh.
    ///
    /// # Errors
    ///
    /// A program did not start. The error contains the end of its log.
    pub(crate) async fn start(&mut self, folder: &Path) -> anyhow::Result<()> {
        self.wait_until_ready().await?;
        self.apply("1-services.yaml", include_str!("mesh/1-services.yaml")).await?;
        self.apply("2-strict.yaml", include_str!("mesh/2-strict.yaml")).await?;
        let services: Vec<ServiceRow> = self.client.rows("/services").await?;
        self.indexes = services.into_iter().map(|s| (short(&s.hostname), s.vip_index)).collect();
        for (service, version, calls) in WORKLOADS {
            self.start_workload(folder, service, version, calls).await?;
        }
        self.wait_for_first_response().await?;
        self.wait_until_settled().await
    }

    /// Applies a file, and waits until all proxies use it. Returns the revision and the time that this took.
    ///
    /// # Errors
    ///
    /// The file is refused, or a proxy does not use it in time.
    pub(crate) async fn apply(&mut self, name: &str, text: &str) -> anyhow::Result<(u64, Duration)> {
        let files = vec![SourceFile { name: name.to_owned(), text: text.to_owned() }];
        let namespace = "default".to_owned();
        let request = ApplyRequest { files, namespace, dry_run: false, force: false, prune: None };
        let started = Instant::now();
        let report: ApplyReport = self.client.post("/apply", &request).await?;
        self.wait_for_revision(name, report.revision).await?;
        Ok((report.revision, started.elapsed()))
    }

    /// Returns the address at which a service is available behind the proxy of `workload`.
    pub(crate) fn address(&self, workload: &str, service: &str) -> anyhow::Result<SocketAddr> {
        let block = self.blocks.get(workload).with_context(|| format!("no workload {workload}"))?;
        let index = self.indexes.get(service).with_context(|| format!("no service {service}"))?;
        let address =
            xds::translate::names::block_address(*block, 20, *index).context("the block is too small")?;
        Ok(SocketAddr::V4(SocketAddrV4::new(address, PORT)))
    }

    /// Returns the address at which the proxy of `workload` accepts traffic from other proxies.
    pub(crate) fn inbound(&self, workload: &str) -> anyhow::Result<SocketAddr> {
        let block = self.blocks.get(workload).with_context(|| format!("no workload {workload}"))?;
        Ok(SocketAddr::V4(SocketAddrV4::new(own_address(*block), PORT)))
    }

    /// Gets the connected proxies from the control plane.
    pub(crate) async fn proxies(&self) -> anyhow::Result<Vec<ProxyRow>> {
        self.client.rows("/proxies").await
    }

    /// Stops all processes.
    pub(crate) async fn stop(self) {
        futures::future::join_all(self.processes.into_iter().map(Process::stop)).await;
        self.istiod.stop().await;
    }

    async fn start_workload(
        &mut self,
        folder: &Path,
        service: &str,
        version: &str,
        calls: &[&str],
    ) -> anyhow::Result<()> {
        let name = workload_name(service, version);
        let block = *self.blocks.get(&name).context("every workload has a block")?;
        let own = own_address(block);
        let request = TokenRequest {
            namespace: "default".to_owned(),
            service_account: service.to_owned(),
            ttl_seconds: 600,
            uses: 1,
            cidrs: Vec::new(),
        };
        let token: TokenCreated = self.client.post("/tokens", &request).await?;
        let data = folder.join(&name).display().to_string();
        let mut args =
            strings(&["agent", "run", "--name", &name, "--data-dir", &data, "--token", &token.token]);
        args.extend(strings(&["--address", &own.to_string(), "--loopback-block", &format!("{block}/20")]));
        args.extend(strings(&["--admin", &format!("{own}:15000"), "--stats", &format!("{own}:15090")]));
        args.extend(strings(&["--readiness", &format!("{own}:15021"), "--workers", "1"]));
        if version.is_empty() {
            args.push("--no-register".to_owned());
        } else {
            let app = self.start_application(folder, service, version, &name, calls).await?;
            args.extend(strings(&["--labels", &format!("app={service},version={version}")]));
            args.extend(strings(&["--forward", &format!("{PORT}={app}")]));
        }
        self.processes.push(Process::start(folder, &format!("proxy-{name}"), &args)?);
        Ok(())
    }

    async fn start_application(
        &mut self,
        folder: &Path,
        service: &str,
        version: &str,
        name: &str,
        calls: &[&str],
    ) -> anyhow::Result<SocketAddr> {
        let mut args = strings(&["service", "--name", service, "--version", version]);
        for call in calls {
            args.push("--call".to_owned());
            args.push(format!("{call}={}", self.address(name, call)?));
        }
        let mut process = Process::start(folder, &format!("app-{name}"), &args)?;
        let address = process.address().await?;
        self.processes.push(process);
        Ok(address)
    }

    async fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            self.istiod.check()?;
            match self.client.get::<serde_json::Value>("/version").await {
                Ok(_) => return Ok(()),
                Err(error) if Instant::now() > deadline => return Err(error.context("istiod is not ready")),
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Waits until all workloads are healthy and all proxies have the current configuration.
    async fn wait_until_settled(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        let served = WORKLOADS.iter().filter(|(_, version, _)| !version.is_empty()).count();
        loop {
            self.processes.iter_mut().try_for_each(Process::check)?;
            let workloads: Vec<WorkloadRow> = self.client.rows("/workloads").await?;
            let healthy = workloads.iter().filter(|w| w.health == "Healthy").count();
            let connected = self.proxies().await?.len();
            if healthy == served && connected == WORKLOADS.len() {
                break;
            }
            if Instant::now() > deadline {
                bail!(
                    "{healthy} of {served} workloads are healthy, {connected} of {} proxies connected",
                    WORKLOADS.len()
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let version: Version = self.client.get("/version").await?;
        self.wait_for_revision("the start", version.revision).await
    }

    /// Waits until all proxies use a revision.
    async fn wait_for_revision(&self, what: &str, revision: u64) -> anyhow::Result<()> {
        let path = format!("/wait/{revision}?timeoutMilliseconds={}", TIMEOUT.as_millis());
        let waited: WaitReport = self.client.get_with_timeout(&path, TIMEOUT).await?;
        match waited.pending.first() {
            None => Ok(()),
            Some(pending) => {
                bail!("{what}: {} does not run revision {revision}: {:?}", pending.proxy, pending.rejected)
            }
        }
    }

    async fn wait_for_first_response(&mut self) -> anyhow::Result<()> {
        let address = self.address("ingress", "productpage")?;
        let load =
            super::load::Load { address, host: "productpage", user: None, requests: 1, concurrency: 1 };
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let tally = super::load::send(&load).await;
            if tally.failed == 0
                && tally.callers.values().flatten().all(|caller| caller.starts_with("spiffe://"))
            {
                self.time_to_first_response = self.started.elapsed();
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!("no request succeeded: {}", tally.first_failure.unwrap_or_default());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn strings(args: &[&str]) -> Vec<String> {
    args.iter().map(|a| (*a).to_owned()).collect()
}

fn short(hostname: &str) -> String {
    hostname.split('.').next().unwrap_or_default().to_owned()
}

fn workload_name(service: &str, version: &str) -> String {
    if version.is_empty() { service.to_owned() } else { format!("{service}-{version}") }
}

/// Returns the workload's own address, which is the first in its block.
fn own_address(block: Ipv4Addr) -> Ipv4Addr {
    Ipv4Addr::from_bits(block.to_bits() + 1)
}

/// Returns a loopback address with port `number` if `wanted` and the port is free, otherwise with any free
/// port.
fn port(wanted: bool, number: u16) -> anyhow::Result<SocketAddr> {
    let fixed = SocketAddr::from((Ipv4Addr::LOCALHOST, number));
    if wanted && TcpListener::bind(fixed).is_ok() {
        return Ok(fixed);
    }
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?)
}

/// Returns a free block for each workload. The first one is random, so that several demos can run at the same
/// time.
fn blocks() -> anyhow::Result<BTreeMap<String, Ipv4Addr>> {
    let first = fastrand::u32(..256);
    let candidates = (0..256).map(|i| {
        Ipv4Addr::from_bits(Ipv4Addr::new(127, 240, 0, 0).to_bits() + (first + i) % 256 * BLOCK_SIZE)
    });
    let mut free = candidates.filter(|block| TcpListener::bind((own_address(*block), 15021)).is_ok());
    WORKLOADS
        .iter()
        .map(|(service, version, _)| {
            Ok((workload_name(service, version), free.next().context("no free loopback addresses")?))
        })
        .collect()
}
