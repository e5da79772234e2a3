//! Command line of the agent.

mod installed;
mod pod;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use ca::authn::JoinToken;
use clap::{Args, Parser, Subcommand};
use nix::unistd::User;
use proxy::supervisor;
use proxy::telemetry::LogLevel;
use tokio::signal::unix::{SignalKind, signal};

use crate::ShutdownSignals;
use crate::capture::{AddressBlock, CaptureRules, INBOUND_PORT, MACHINE_PORTS};
use crate::config::{Config, DataPlane, ProxySettings, loopback_block};
use crate::dns::Dns;
use crate::dns::upstreams::Domains;
use crate::join;
use crate::probe::{ApplicationAddress, Checks, ProbeSetting};
use crate::register::Workload;
use crate::resolved::{self, Domain};
use crate::sealed_store;
use crate::session;
use crate::ssh;

/// Node agent of the service mesh, with a built-in proxy
#[derive(Debug, Clone, Parser)]
#[command(name = "istio-agent", version, about = "Node agent of the service mesh, with a built-in proxy")]
pub struct Cli {
    /// Log level, or levels by module: `info,proxy::xds=debug`
    #[arg(long, global = true, env = "ISTIO_LOG_LEVEL", default_value = "info")]
    log_level: String,
    /// Command to run
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Clone, Subcommand)]
enum Command {
    /// Join this machine to the mesh with a join token
    Join(installed::Join),
    /// Run the proxy of this machine with the settings in /etc/istio; the machine must have joined
    Serve(installed::Serve),
    /// Join the mesh and run the proxy of one workload, configured by flags
    Run(Run),
    /// Join the mesh and provide the certificate of one workload to a stock Envoy
    Secrets(Secrets),
    /// Redirect the traffic of this machine to the proxy; needs root, nftables and Linux 5.2
    #[command(subcommand)]
    Capture(Capture),
    /// Let systemd-resolved resolve names of the mesh with this agent; needs root
    #[command(subcommand)]
    Resolved(Resolved),
    #[command(flatten)]
    Pod(pod::Command),
}

#[derive(Debug, Clone, Subcommand)]
enum Resolved {
    /// Configure systemd-resolved, replacing earlier settings of this command
    On(Names),
    /// Remove the agent from systemd-resolved
    Off,
}

/// Domains, and the DNS server for them
#[derive(Debug, Clone, Args)]
struct Names {
    /// Address at which the agent answers DNS queries
    #[arg(long, default_value = "127.0.0.1:15053")]
    server: SocketAddr,
    /// Domain whose names the agent resolves; may be repeated
    #[arg(long = "domain", default_values = ["svc.cluster.local", "service.consul"])]
    domains: Vec<Domain>,
}

#[derive(Debug, Clone, Subcommand)]
enum Capture {
    /// Install the redirection rules, atomically replacing earlier ones
    On(Rules),
    /// Remove all redirection rules atomically
    Off,
    /// Print the rules that `on` would install
    Show(Rules),
}

/// Traffic to redirect
#[derive(Debug, Clone, Args)]
struct Rules {
    /// User of the proxy, by name or number; its own traffic is not redirected
    #[arg(long, default_value = "istio-agent", value_parser = user)]
    user: u32,
    /// Port at which the proxy accepts outbound traffic of applications
    #[arg(long, default_value_t = 15001)]
    outbound_port: u16,
    /// Port at which the proxy accepts inbound traffic
    #[arg(long, default_value_t = 15006)]
    inbound_port: u16,
    /// Local port that is not redirected; may be repeated. The ports of the SSH server and of the agent never
    /// are
    #[arg(long)]
    exclude_inbound: Vec<u16>,
    /// Remote port that is not redirected; may be repeated
    #[arg(long)]
    exclude_outbound: Vec<u16>,
    /// Redirect DNS queries (UDP and TCP) to the agent at this port
    #[arg(long)]
    dns: Option<u16>,
    /// Only redirect traffic to these addresses, for example `10.0.0.0/8`; may be repeated [default: all]
    #[arg(long)]
    include: Vec<AddressBlock>,
    /// Do not redirect traffic to these addresses, for example `10.0.5.0/24`; may be repeated
    #[arg(long)]
    exclude: Vec<AddressBlock>,
    /// Install rules for the time between boot and start of the agent, which spare DNS, network time and
    /// cloud metadata. Existing rules are kept
    #[arg(long)]
    boot: bool,
}

/// Flags to join the mesh and to register a workload
#[derive(Debug, Clone, Args)]
struct Member {
    /// Name of the workload
    #[arg(long)]
    name: String,
    /// Folder for private key, certificate and membership
    #[arg(long, default_value = "/var/lib/istio-agent")]
    data_dir: PathBuf,
    /// Join token from `istioctl token create`; only needed for the first start
    #[arg(long, env = "ISTIO_JOIN_TOKEN", hide_env_values = true, conflicts_with = "token_file")]
    token: Option<String>,
    /// File with the join token
    #[arg(long)]
    token_file: Option<PathBuf>,
    /// Address of the control plane, HOST:PORT, instead of those in the token; may be repeated
    #[arg(long = "xds")]
    endpoints: Vec<String>,
    /// Address of the workload; may be repeated. Other proxies connect to the first one
    #[arg(long = "address", default_value = "127.0.0.1")]
    addresses: Vec<IpAddr>,
    /// Labels of the workload, for example `app=reviews,version=v1`
    #[arg(long, value_delimiter = ',', value_parser = key_value)]
    labels: Vec<(String, String)>,
    /// Port of the workload for a service port, if they differ, for example `http=8080`; may be repeated
    #[arg(long = "port", value_parser = key_value)]
    ports: Vec<(String, String)>,
    /// Locality of the workload, `region/zone/subzone`
    #[arg(long, default_value = "")]
    locality: String,
    /// Network of the workload
    #[arg(long, default_value = "")]
    network: String,
    /// Address of the application for a port of the workload, for example `9080=127.0.0.1:8080`; may be
    /// repeated
    #[arg(long, value_parser = key_value)]
    forward: Vec<(String, String)>,
    /// Allow probes from the control plane to run commands on this machine, with the rights of the agent
    #[arg(long)]
    exec_probes: bool,
    /// Treat the application as healthy without checks, whatever the control plane configures
    #[arg(long)]
    no_probe: bool,
    /// Lifetime of certificates in seconds [default: that of the control plane]
    #[arg(long)]
    certificate_lifetime: Option<u64>,
    /// Address at which the agent answers DNS queries, for example `127.0.0.1:15053`; may be repeated
    #[arg(long)]
    dns: Vec<SocketAddr>,
    /// DNS server for names outside the mesh; may be repeated [default: those in /etc/resolv.conf]
    #[arg(long)]
    dns_upstream: Vec<SocketAddr>,
    /// DNS server for one domain, `DOMAIN=ADDRESS:PORT`, used before the others for names that are not in the
    /// mesh; may be repeated
    #[arg(long, value_parser = domain, default_value = "consul=127.0.0.1:8600")]
    dns_domain: Vec<(String, SocketAddr)>,
    /// Do not register an endpoint, because there is no application
    #[arg(long)]
    no_register: bool,
}

#[derive(Debug, Clone, Args)]
struct Run {
    #[command(flatten)]
    member: Member,
    /// Loopback addresses for listeners when traffic is not redirected, for example `127.240.16.0/20`
    #[arg(long, value_parser = loopback_block)]
    loopback_block: Option<(Ipv4Addr, u8)>,
    /// Address of the proxy's admin port
    #[arg(long, default_value = "127.0.0.1:15000")]
    admin: SocketAddr,
    /// Address of `/stats/prometheus`
    #[arg(long, default_value = "0.0.0.0:15090")]
    stats: SocketAddr,
    /// Address of `/healthz/ready`
    #[arg(long, default_value = "0.0.0.0:15021")]
    readiness: SocketAddr,
    /// Number of worker threads [default: one per core]
    #[arg(long)]
    workers: Option<usize>,
    /// Seconds that open requests may take to finish when the agent stops
    #[arg(long, default_value_t = 5)]
    drain: u64,
}

#[derive(Debug, Clone, Args)]
struct Secrets {
    #[command(flatten)]
    member: Member,
    /// Path of the Unix socket for Envoy's secret discovery service
    #[arg(long)]
    socket: PathBuf,
}

/// Runs the program, and returns its exit code: 64 for an invalid configuration, 1 for other errors.
#[must_use]
pub fn main(cli: Cli) -> ExitCode {
    let (level, json) =
        if let Command::Pod(command) = &cli.command { command.log_settings() } else { (None, false) };
    // In tests, the log of the process may exist already.
    let log = proxy::telemetry::init(level.unwrap_or(&cli.log_level), json).ok();
    let config = match cli.command {
        Command::Pod(command) => return done(command.run(log), "command failed"),
        Command::Join(join) => return done(join.join(), "failed to join the mesh"),
        Command::Serve(serve) => serve.config(),
        Command::Run(run) => run.config(),
        Command::Secrets(secrets) => secrets.config(),
        Command::Capture(command) => return capture(command),
        Command::Resolved(Resolved::On(Names { server, domains })) => {
            let result = resolved::ResolvedSettings { server, domains }.apply();
            return done(result.map_err(anyhow::Error::from), "failed to configure systemd-resolved");
        }
        Command::Resolved(Resolved::Off) => {
            let result = resolved::ResolvedSettings::remove();
            return done(
                result.map_err(anyhow::Error::from),
                "failed to remove the agent from systemd-resolved",
            );
        }
    };
    let config = match config {
        Ok(config) => config,
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "invalid configuration");
            return ExitCode::from(64);
        }
    };
    done(run_until_signal(config, log), "agent failed")
}

fn done(result: anyhow::Result<()>, failure: &'static str) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "{failure}");
            ExitCode::FAILURE
        }
    }
}

fn capture(command: Capture) -> ExitCode {
    let outcome = match command {
        Capture::On(rules) => rules.plan().apply().map_err(anyhow::Error::from),
        Capture::Off => CaptureRules::remove().map_err(anyhow::Error::from),
        Capture::Show(rules) => {
            std::io::stdout().write_all(rules.plan().text().as_bytes()).map_err(anyhow::Error::from)
        }
    };
    done(outcome, "failed to change traffic redirection")
}

impl Rules {
    fn plan(self) -> CaptureRules {
        let spared = ssh::ports(Path::new("/")).into_iter().chain(MACHINE_PORTS);
        CaptureRules {
            user: self.user,
            outbound_port: self.outbound_port,
            inbound_port: self.inbound_port,
            dns: self.dns,
            include_inbound: None,
            exclude_inbound: self.exclude_inbound.into_iter().chain(spared).collect(),
            exclude_outbound: self.exclude_outbound.into_iter().collect(),
            include_outbound: BTreeSet::new(),
            include: Some(self.include).filter(|blocks| !blocks.is_empty()),
            exclude: self.exclude,
            exclude_interfaces: Vec::new(),
            validation: false,
            booting: self.boot,
        }
    }
}

fn run_until_signal(config: Config, log: Option<LogLevel>) -> anyhow::Result<()> {
    // The data plane has its own threads. This runtime joins, registers and renews.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    runtime.block_on(async {
        let signals = ShutdownSignals::default();
        let (mut terminate, mut interrupt) =
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let mut hang_up = signal(SignalKind::hangup())?;
        // The proxy reopens its access logs on this signal. It must not end an agent whose proxy does not
        // run.
        let _reopen = signal(SignalKind::user_defined1())?;
        let mut agent = std::pin::pin!(crate::run(config, log, signals.clone()));
        loop {
            tokio::select! {
                result = &mut agent => return result,
                _ = terminate.recv() => signals.leave.cancel(),
                _ = interrupt.recv() => signals.leave.cancel(),
                _ = hang_up.recv() => signals.hand_over.cancel(),
            }
        }
    })
}

impl Member {
    fn config(&self, seat: DataPlane) -> anyhow::Result<Config> {
        let text = match &self.token_file {
            Some(file) => match std::fs::read_to_string(file) {
                Ok(text) => Some(text),
                // A machine that has joined needs no token, so the file may have been removed.
                Err(error) if error.kind() == ErrorKind::NotFound && join::is_member(&self.data_dir) => None,
                Err(error) => return Err(error).with_context(|| format!("cannot read {}", file.display())),
            },
            None => self.token.clone(),
        };
        let token = text.map(|text| JoinToken::parse(&text)).transpose()?;
        Ok(Config {
            data_dir: self.data_dir.clone(),
            key: sealed_store::credential_key()?,
            token,
            endpoints: self.endpoints.clone(),
            node: format!("{}@{}", self.name, self.address()?),
            certificate_lifetime: self.certificate_lifetime.map(Duration::from_secs),
            dns: self.dns(),
            workload: if self.no_register { None } else { Some(self.workload(seat.is_captured())?) },
            data_plane: seat,
        })
    }

    fn workload(&self, captured: bool) -> anyhow::Result<Workload> {
        let ports = self.ports.iter().map(|(name, port)| {
            Ok((name.clone(), port.parse().with_context(|| format!("`{port}` is not a port"))?))
        });
        let place = ApplicationAddress { address: self.address()?, captured, forward: self.forward()? };
        Ok(Workload {
            name: self.name.clone(),
            address: place.address,
            labels: self.labels.iter().cloned().collect(),
            ports: ports.collect::<anyhow::Result<_>>()?,
            locality: self.locality.clone(),
            network: self.network.clone(),
            awaited_ports: match captured {
                true => vec![INBOUND_PORT],
                false => place.forward.keys().copied().collect(),
            },
            checks: Checks {
                own: if self.no_probe { ProbeSetting::Disabled } else { ProbeSetting::Unset },
                exec: self.exec_probes,
                place,
            },
            session: session::random(),
        })
    }

    fn dns(&self) -> Dns {
        let mut domains = Domains::new();
        for (domain, server) in &self.dns_domain {
            domains.entry(domain.clone()).or_default().push(*server);
        }
        Dns { listen: self.dns.clone(), upstreams: self.dns_upstream.clone(), domains }
    }

    /// Returns the address at which other proxies reach the workload.
    fn address(&self) -> anyhow::Result<IpAddr> {
        self.addresses.first().copied().context("--address needs at least one value")
    }

    fn forward(&self) -> anyhow::Result<BTreeMap<u16, SocketAddr>> {
        let parse = |(port, address): &(String, String)| {
            let port: u16 = port.parse().with_context(|| format!("`{port}` is not a port"))?;
            ensure!(port > 0, "0 is not a port");
            Ok((port, address.parse().with_context(|| format!("`{address}` is not ADDRESS:PORT"))?))
        };
        self.forward.iter().map(parse).collect()
    }
}

impl Run {
    fn config(&self) -> anyhow::Result<Config> {
        let workers =
            self.workers.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
        ensure!(workers > 0, "--workers must be at least 1");
        self.member.config(DataPlane::Proxy(Box::new(ProxySettings {
            name: self.member.name.clone(),
            addresses: self.member.addresses.clone(),
            labels: self.member.labels.iter().cloned().collect(),
            loopback_block: self.loopback_block,
            // Without this flag, no DNS query is answered.
            dns_captured: !self.member.dns.is_empty(),
            forward: self.member.forward()?,
            admin: self.admin,
            stats: self.stats,
            readiness: self.readiness,
            workers,
            drain: Duration::from_secs(self.drain),
            inherited: supervisor::inherited_sockets(),
        })))
    }
}

impl Secrets {
    fn config(&self) -> anyhow::Result<Config> {
        self.member.config(DataPlane::Envoy { socket: self.socket.clone() })
    }
}

/// Parses a user name or number.
fn user(text: &str) -> Result<u32, String> {
    if let Ok(number) = text.parse() {
        return Ok(number);
    }
    match User::from_name(text) {
        Ok(Some(user)) => Ok(user.uid.as_raw()),
        Ok(None) => Err("this machine has no user of that name".to_owned()),
        Err(error) => Err(format!("cannot read the users of this machine: {error}")),
    }
}

fn key_value(text: &str) -> Result<(String, String), String> {
    text.split_once('=')
        .map(|(k, v)| (k.trim().to_owned(), v.trim().to_owned()))
        .ok_or_else(|| format!("`{text}`: write `key=value`"))
}

fn domain(text: &str) -> Result<(String, SocketAddr), String> {
    let (domain, server) = key_value(text)?;
    let server = server.parse().map_err(|_| format!("`{server}` is not ADDRESS:PORT"))?;
    Ok((domain, server))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_user_is_a_name_or_a_number() {
        assert_eq!((user("1337"), user("root")), (Ok(1337), Ok(0)));
        assert!(user("no such user").unwrap_err().contains("no user of that name"));
    }

    #[test]
    fn a_forward_is_a_port_and_an_address() {
        let parse = |forward: &str| {
            let cli = Cli::parse_from([
                "istio-agent",
                "run",
                "--name",
                "a",
                "--data-dir",
                "/x",
                "--forward",
                forward,
            ]);
            let Command::Run(run) = cli.command else { panic!("not run") };
            run.config()
        };
        assert!(parse("9080=127.0.0.1:8080").is_ok());
        assert!(parse("0=127.0.0.1:8080").is_err());
        assert!(parse("9080=localhost").is_err());
    }
}
