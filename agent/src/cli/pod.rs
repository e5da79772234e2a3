//! Commands for Kubernetes. Their names and flags are those of Istio's agent.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand, ValueEnum};
use hyper::{Method, Uri};
use proxy::telemetry::LogLevel;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::cni;
use crate::pod::config::{LABELS_FILE, PodConfig};
use crate::pod::termination::Orders;
use crate::pod::{self, http, iptables, validation};

#[derive(Debug, Clone, Subcommand)]
pub(super) enum Command {
    /// Run the proxy of a Kubernetes pod, with the settings that the injector writes
    Proxy(Proxy),
    /// Redirect the traffic of a pod to its proxy; needs `NET_ADMIN`
    IstioIptables(iptables::Flags),
    /// Wait until the proxy of this pod is ready
    Wait(Wait),
    /// Send a request to the admin port or the status port of this pod, and print the response
    Request(Request),
    /// Install the CNI plugin on a Kubernetes node, and capture the traffic of its pods
    InstallCni(cni::Settings),
    /// Act as the CNI plugin; the container runtime calls it
    #[command(hide = true)]
    CniPlugin,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Role {
    Sidecar,
}

/// Log level with Envoy's names.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Level {
    Trace,
    Debug,
    Info,
    #[value(alias = "warn")]
    Warning,
    Error,
    Critical,
    Off,
}

#[derive(Debug, Clone, Args)]
pub(super) struct Proxy {
    /// Role of the proxy
    #[arg(value_name = "ROLE")]
    _role: Role,
    /// DNS domain of the pod. The agent takes it from /etc/resolv.conf
    #[arg(long = "domain", value_name = "DOMAIN", hide = true)]
    _domain: Option<String>,
    /// Log level of the proxy; the agent's own messages have at least `info`
    #[arg(long = "proxyLogLevel", value_name = "LEVEL")]
    level: Option<Level>,
    /// Write the log as JSON
    #[arg(long = "log_as_json")]
    log_as_json: bool,
}

#[derive(Debug, Clone, Args)]
pub(super) struct Wait {
    /// Seconds after which the command fails
    #[arg(long = "timeoutSeconds", value_name = "SECONDS", default_value_t = 60)]
    timeout: u64,
    /// Milliseconds between attempts
    #[arg(long = "periodMillis", value_name = "MILLISECONDS", default_value_t = 100)]
    period: u64,
    /// URL at localhost that answers with 200 when the proxy is ready
    #[arg(long, default_value = "http://localhost:15021/healthz/ready")]
    url: Uri,
}

#[derive(Debug, Clone, Args)]
pub(super) struct Request {
    /// Port at localhost
    #[arg(long, value_name = "PORT", default_value_t = 15000)]
    debug_port: u16,
    /// Method, for example `GET`
    method: Method,
    /// Path, for example `config_dump`
    path: String,
}

impl Command {
    /// Returns the log level, if the command has its own, and whether the log is JSON.
    pub(super) fn log_settings(&self) -> (Option<&'static str>, bool) {
        match self {
            Self::Proxy(proxy) => (proxy.level.map(Level::directives), proxy.log_as_json),
            Self::IstioIptables(flags) => (None, flags.log_as_json),
            Self::Wait(_) | Self::Request(_) | Self::InstallCni(_) | Self::CniPlugin => (None, false),
        }
    }

    pub(super) fn run(self, log: Option<LogLevel>) -> anyhow::Result<()> {
        match self {
            Self::Proxy(_) => {
                let labels = std::fs::read_to_string(LABELS_FILE);
                let labels = labels.with_context(|| format!("cannot read {LABELS_FILE}"))?;
                let config = PodConfig::new(environment(), &labels)?;
                with_signals(|terminate| pod::run(config, log, Orders { terminate, ..Orders::default() }))
            }
            Self::IstioIptables(flags) => {
                let validates = flags.run_validation;
                if !flags.skip_rule_apply {
                    flags.rules().apply()?;
                }
                if !validates {
                    return Ok(());
                }
                with_signals(|stop| until_stopped(stop, async { Ok(validation::wait_for_rules().await?) }))
            }
            Self::Wait(wait) => with_signals(|stop| until_stopped(stop, wait.run())),
            Self::Request(request) => with_signals(|stop| until_stopped(stop, request.run())),
            Self::InstallCni(settings) => with_signals(|stop| cni::run(settings, stop)),
            Self::CniPlugin => cni::plugin::run(&environment(), std::io::stdin(), std::io::stdout()),
        }
    }
}

impl Level {
    fn directives(self) -> &'static str {
        match self {
            Self::Trace => "info,agent=trace,ca=trace,proxy=trace",
            Self::Debug => "info,agent=debug,ca=debug,proxy=debug",
            Self::Info => "info",
            Self::Warning => "info,proxy=warn,proxy::xds_client=info",
            Self::Error | Self::Critical => "info,proxy=error",
            Self::Off => "info,proxy=off",
        }
    }
}

impl Wait {
    async fn run(self) -> anyhow::Result<()> {
        let is_local = self.url.scheme_str() == Some("http")
            && matches!(self.url.host(), Some("localhost" | "127.0.0.1"));
        ensure!(is_local, "--url must begin with http://localhost");
        let mut last = "no response".to_owned();
        let attempts = async {
            loop {
                last = match http::local(self.url.port_u16().unwrap_or(80), Method::GET, self.url.path())
                    .await
                {
                    Ok((status, _)) if status.is_success() => return,
                    Ok((status, _)) => format!("status {status}"),
                    Err(error) => error.to_string(),
                };
                tokio::time::sleep(Duration::from_millis(self.period)).await;
            }
        };
        if tokio::time::timeout(Duration::from_secs(self.timeout), attempts).await.is_err() {
            bail!("the proxy is not ready after {} s: {last}", self.timeout);
        }
        Ok(())
    }
}

impl Request {
    async fn run(self) -> anyhow::Result<()> {
        let path = format!("/{}", self.path.trim_start_matches('/'));
        let (status, body) = http::local(self.debug_port, self.method, &path).await?;
        std::io::stdout().write_all(&body)?;
        ensure!(status.is_success(), "{path}: status {status}");
        Ok(())
    }
}

/// Returns the environment variables that are valid text.
fn environment() -> pod::config::Environment {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .collect()
}

async fn until_stopped(
    stop: CancellationToken,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    stop.run_until_cancelled(work).await.context("stopped by a signal")?
}

/// Runs `work` with a token that SIGTERM and SIGINT cancel. The first process of a container ignores signals
/// that it does not handle.
fn with_signals<Work: Future<Output = anyhow::Result<()>>>(
    work: impl FnOnce(CancellationToken) -> Work,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    runtime.block_on(async {
        let (mut terminate, mut interrupt) =
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let stop = CancellationToken::new();
        let mut work = Box::pin(work(stop.clone()));
        loop {
            tokio::select! {
                result = &mut work => return result,
                _ = terminate.recv() => stop.cancel(),
                _ = interrupt.recv() => stop.cancel(),
            }
        }
    })
}
