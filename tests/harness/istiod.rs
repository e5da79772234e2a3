//! Control plane as a single process.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};

use crate::program::{self, Program};
use crate::workload::{free_block, own_address};
use crate::{TIMEOUT, eventually, http, text};

/// Running `istiod` with its data folder.
#[derive(Debug)]
pub struct Istiod {
    /// Address of the admin API.
    pub admin: SocketAddr,
    /// Address for xDS and certificates.
    pub xds: SocketAddr,
    pub metrics: SocketAddr,
    folder: PathBuf,
    extra: Vec<String>,
    program: Program,
}

impl Istiod {
    /// Starts `istiod dev` on a loopback address of its own, with data and log in `folder`, and waits until
    /// it is ready.
    pub async fn start(folder: &Path, extra: &[&str]) -> anyhow::Result<Self> {
        let own = own_address(free_block()?);
        let [admin, xds, metrics] = [15080, 15012, 15014].map(|port| SocketAddr::from((own, port)));
        let extra: Vec<String> = extra.iter().map(|a| (*a).to_owned()).collect();
        let program = Self::launch(folder, [admin, xds, metrics], &extra)?;
        let mut istiod = Self { admin, xds, metrics, folder: folder.to_owned(), extra, program };
        istiod.ready().await?;
        Ok(istiod)
    }

    fn launch(
        folder: &Path,
        [admin, xds, metrics]: [SocketAddr; 3],
        extra: &[String],
    ) -> anyhow::Result<Program> {
        let data = folder.join("istiod-data").display().to_string();
        let mut args = vec!["dev".to_owned(), "--data-dir".to_owned(), data];
        for (flag, address) in [("--admin", admin), ("--xds", xds), ("--metrics", metrics)] {
            args.extend([flag.to_owned(), address.to_string()]);
        }
        args.extend_from_slice(extra);
        Program::start(&program::program_path("istiod")?, folder, "istiod", &args)
    }

    async fn ready(&mut self) -> anyhow::Result<()> {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        loop {
            self.program.check()?;
            match http::get(self.admin, "istiod", "/ready", &[]).await {
                Ok(answer) if answer.status == 200 => return Ok(()),
                other if tokio::time::Instant::now() > deadline => bail!("istiod is not ready: {other:?}"),
                _ => tokio::time::sleep(std::time::Duration::from_millis(5)).await, // eventually
            }
        }
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.program.pid()
    }

    /// Describes the processor time and the memory that the process has used.
    pub fn usage(&self) -> anyhow::Result<String> {
        let (resident, peak) = (self.program.resident()? / 1024, self.program.peak_resident()? / 1024);
        Ok(format!("{:.1?} of processor time, {resident} MiB, peak {peak} MiB", self.program.cpu_time()?))
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.program.kill()
    }

    /// Starts the process again with the same data and addresses.
    pub async fn restart(&mut self) -> anyhow::Result<()> {
        self.program = Self::launch(&self.folder, [self.admin, self.xds, self.metrics], &self.extra)?;
        self.ready().await
    }

    #[must_use]
    pub fn log(&self) -> String {
        self.program.output()
    }

    /// Returns the URL of the admin API, for `ISTIOCTL_SERVER`.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.admin)
    }

    /// Runs `istioctl` against this `istiod`. Returns its exit code, standard output and standard error.
    pub async fn istioctl(&self, args: &[&str]) -> anyhow::Result<(i32, String, String)> {
        let url = self.url();
        let args: Vec<String> = args.iter().map(|a| (*a).to_owned()).collect();
        let ran = tokio::task::spawn_blocking(move || {
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            program::run("istioctl", &[("ISTIOCTL_SERVER", &url)], &args)
        });
        ran.await?
    }

    /// Runs `istioctl` and returns its standard output. Fails if the exit code is not 0.
    pub async fn istioctl_ok(&self, args: &[&str]) -> anyhow::Result<String> {
        let (code, out, err) = self.istioctl(args).await?;
        ensure!(code == 0, "istioctl {args:?}: exit code {code}: {err}{out}");
        Ok(out)
    }

    /// Applies YAML and returns the revision.
    pub async fn apply(&self, yaml: &str) -> anyhow::Result<u64> {
        let body = json!({ "files": [{ "name": "test.yaml", "text": yaml }], "namespace": "default" });
        let answer = http::post(self.admin, "/api/v1/apply", &body).await?;
        ensure!(answer.status == 200, "{}: {}", answer.status, answer.text());
        answer.json::<Value>()?.get("revision").and_then(Value::as_u64).context("no revision")
    }

    /// Applies YAML and waits until every connected proxy has the change.
    pub async fn apply_and_wait(&self, yaml: &str) -> anyhow::Result<u64> {
        let revision = self.apply(yaml).await?;
        let path = format!("/wait/{revision}?timeoutMilliseconds={}", TIMEOUT.as_millis());
        let report: Value = self.api(&path).await?;
        let pending = report.get("pending").and_then(Value::as_array).context("no report")?;
        ensure!(pending.is_empty(), "proxies without revision {revision}: {pending:?}");
        Ok(revision)
    }

    /// Sends a `GET` request for a path below `/api/v1`, and parses the response as JSON.
    pub async fn api<T: serde::de::DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        let answer = http::get(self.admin, &self.admin.to_string(), &format!("/api/v1{path}"), &[]).await?;
        ensure!(answer.status == 200, "{path}: {}: {}", answer.status, answer.text());
        answer.json()
    }

    /// Returns all items of a list below `/api/v1`.
    pub async fn rows(&self, path: &str) -> anyhow::Result<Vec<Value>> {
        let list: Value = self.api(path).await?;
        list.get("items").and_then(Value::as_array).cloned().with_context(|| format!("{path}: no items"))
    }

    /// Creates a join token for one workload.
    pub async fn token(&self, namespace: &str, service_account: &str) -> anyhow::Result<String> {
        let body = json!({ "namespace": namespace, "serviceAccount": service_account, "ttlSeconds": 600, "uses": 1 });
        let answer = http::post(self.admin, "/api/v1/tokens", &body).await?;
        ensure!(answer.status == 200 || answer.status == 201, "{}: {}", answer.status, answer.text());
        let token = text(&answer.json::<Value>()?, "/token").to_owned();
        ensure!(!token.is_empty(), "no token in {}", answer.text());
        Ok(token)
    }

    /// Returns the status of a proxy (`name.namespace`), as shown by `istioctl proxy-status`.
    pub async fn proxy_status(&self, name: &str) -> anyhow::Result<Value> {
        let rows = self.rows("/proxies").await?;
        rows.iter()
            .find(|r| text(r, "/name") == name)
            .cloned()
            .with_context(|| format!("proxy {name} is not connected: {rows:?}"))
    }

    /// Waits until a proxy (`name.namespace`) is connected and has acknowledged all of its resources.
    pub async fn wait_until_synced(&self, name: &str) -> anyhow::Result<()> {
        eventually(TIMEOUT, "a proxy is synced", || async {
            let row = self.proxy_status(name).await?;
            let types = row.get("types").and_then(Value::as_object).context("no types")?;
            let sync_state = |name: &str| types.get(name).and_then(Value::as_str).unwrap_or_default();
            // Proxies without routes or endpoints do not subscribe to these types.
            let synced = ["CDS", "LDS"].iter().all(|name| sync_state(name) == "SYNCED");
            ensure!(synced && !types.values().any(|s| s == "STALE" || s == "NACKED"), "{row}");
            Ok(())
        })
        .await
    }

    /// Waits until a service has this number of healthy endpoints.
    pub async fn wait_until_healthy(&self, service: &str, endpoints: u64) -> anyhow::Result<()> {
        eventually(TIMEOUT, "endpoints are healthy", || async {
            let row = self.service(service).await?;
            let healthy = row.get("healthy").and_then(Value::as_u64).unwrap_or_default();
            ensure!(healthy == endpoints, "{healthy} of {endpoints}: {row}");
            Ok(())
        })
        .await
    }

    /// Returns the entry of a service, by its host or the first label of the host.
    pub async fn service(&self, name: &str) -> anyhow::Result<Value> {
        let services = self.rows("/services").await?;
        let is_named =
            |s: &&Value| text(s, "/hostname") == name || text(s, "/hostname").split('.').next() == Some(name);
        services.iter().find(is_named).cloned().with_context(|| format!("no service {name} in {services:?}"))
    }

    /// Returns the index of a service's address in the loopback blocks of proxies.
    pub async fn vip_index(&self, service: &str) -> anyhow::Result<u32> {
        let row = self.service(service).await?;
        Ok(u32::try_from(row.get("vipIndex").and_then(Value::as_u64).context("no index")?)?)
    }

    /// Returns the address at which an application reaches a service, if its proxy has this loopback block.
    pub async fn address(
        &self,
        block: std::net::Ipv4Addr,
        service: &str,
        port: u16,
    ) -> anyhow::Result<SocketAddr> {
        let index = self.vip_index(service).await?;
        let address =
            xds::translate::names::block_address(block, 20, index).context("the block is too small")?;
        Ok(SocketAddr::from((address, port)))
    }

    /// Returns the sum of a metric's samples whose labels contain `with`.
    pub async fn metric(&self, name: &str, with: &str) -> anyhow::Result<f64> {
        let answer = http::get(self.metrics, "istiod", "/metrics", &[]).await?;
        ensure!(answer.status == 200, "{}: {}", answer.status, answer.text());
        Ok(sum_metric(&answer.text(), name, with))
    }
}

/// Returns the sum of a metric's samples whose labels contain `with`, from text in Prometheus' format.
#[must_use]
pub fn sum_metric(metrics: &str, name: &str, with: &str) -> f64 {
    let samples = metrics.lines().filter_map(|line| line.rsplit_once(' '));
    let matching = samples.filter(|(series, _)| {
        let (metric, labels) = series.split_once('{').unwrap_or((series, ""));
        metric == name && labels.contains(with)
    });
    matching.filter_map(|(_, value)| value.parse::<f64>().ok()).fold(0.0, |total, value| total + value)
}
