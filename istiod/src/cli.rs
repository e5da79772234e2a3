//! Command line of `istiod`.

use std::io::IsTerminal;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::clock::system_clock;
use crate::cluster::recover::Survivor;
use crate::cluster::secrets::MembershipStore;
use crate::cluster::ticket::Ticket;
use crate::config::pod::Pod;
use crate::config::{Config, DevOptions};
use crate::ownership::give_to_owner_of;
use crate::reload::{Reload, SetLevel};

/// Member of the control plane.
#[derive(Debug, Clone, Parser)]
#[command(name = "istiod", version, about = "Member of the mesh's control plane")]
pub struct Cli {
    /// Command to run.
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Clone, Subcommand)]
enum Command {
    /// Run a member with the settings of a file
    Run {
        /// YAML file with the settings
        #[arg(long)]
        config: PathBuf,
        /// Ticket of `istioctl members add`, for the first start of a member that joins a cluster
        #[arg(long)]
        join: Option<String>,
        /// Name of the Kubernetes StatefulSet of this pod; its pods form and repair the cluster themselves
        #[arg(long, value_name = "NAME", conflicts_with = "join")]
        stateful_set: Option<String>,
        /// Name of this pod, for --stateful-set
        #[arg(long, env = "POD_NAME")]
        pod_name: Option<String>,
        /// Namespace of this pod, for --stateful-set
        #[arg(long, env = "POD_NAMESPACE")]
        pod_namespace: Option<String>,
    },
    /// Write the settings file of a member, and create a cluster unless --join is given
    Init(InitArgs),
    /// Make this stopped member the only one of its cluster, after the majority was lost permanently
    Recover {
        /// YAML file with the member's settings
        #[arg(long, default_value = "/etc/istio/istiod.yaml")]
        config: PathBuf,
        /// Recover; without this flag, only the consequences are shown
        #[arg(long)]
        yes: bool,
    },
    /// Run a single member for development: on loopback, without a settings file or authentication
    Dev(DevArgs),
}

#[derive(Debug, Clone, Args)]
struct InitArgs {
    /// Settings file to write
    #[arg(long, default_value = "/etc/istio/istiod.yaml")]
    config: PathBuf,
    /// Folder for the member's data
    #[arg(long, default_value = "/var/lib/istiod")]
    data_dir: PathBuf,
    /// Address at which other members reach this one, HOST:PORT; the usual port is 15019
    #[arg(long)]
    peer: String,
    /// Address at which agents and proxies reach this member, HOST:PORT; the usual port is 15012
    #[arg(long)]
    xds: String,
    /// Trust domain of the mesh
    #[arg(long, default_value = "cluster.local")]
    trust_domain: String,
    /// Name of this member for people
    #[arg(long)]
    name: Option<String>,
    /// Ticket of `istioctl members add`; the member joins that cluster instead of creating one
    #[arg(long)]
    join: Option<String>,
}

#[derive(Debug, Clone, Args)]
struct DevArgs {
    /// Folder for the member's data; by default a temporary folder that is removed at the end
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Listen address of the admin API
    #[arg(long, default_value = "127.0.0.1:15080")]
    admin: SocketAddr,
    /// Listen address for xDS and certificates
    #[arg(long, default_value = "127.0.0.1:15012")]
    xds: SocketAddr,
    /// Listen address of `/metrics`
    #[arg(long, default_value = "127.0.0.1:15014")]
    metrics: SocketAddr,
    /// Lifetime of workload certificates in seconds
    #[arg(long, default_value_t = 24 * 3600)]
    leaf_lifetime: u64,
    /// Seconds after the expiry of its certificate in which a machine can still renew it with its key
    #[arg(long, default_value_t = 7 * 24 * 3600)]
    dormancy: u64,
    /// Seconds without contact to its agent after which a workload receives no traffic
    #[arg(long, default_value_t = 30)]
    lease: u64,
    /// YAML file with the section `sources` of the settings and no others
    #[arg(long)]
    sources: Option<PathBuf>,
}

/// Runs the program. The exit code is 64 for invalid settings, and 1 if the member fails.
#[must_use]
pub fn main(cli: Cli) -> ExitCode {
    let file = match &cli.command {
        Command::Init(args) => return init(args),
        Command::Recover { config, yes } => return recover(config, *yes),
        Command::Run { config, .. } => Some(config.clone()),
        Command::Dev(_) => None,
    };
    let (config, temp_folder) = match load_config(cli.command) {
        Ok(settings) => settings,
        Err(errors) => {
            drop(init_logging("info", false));
            for error in errors {
                tracing::error!(error, "invalid settings");
            }
            return ExitCode::from(64);
        }
    };
    let set_level = init_logging(&config.log_level, config.log_json);
    let reload = file.map(|file| Reload { file, config: config.clone(), set_level });
    let outcome = run_until_signal(config, reload);
    drop(temp_folder);
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "istiod failed");
            ExitCode::FAILURE
        }
    }
}

/// Makes the last remaining member of a cluster the only member of the recovered cluster.
fn recover(file: &std::path::Path, confirmed: bool) -> ExitCode {
    drop(init_logging("warn", false));
    let recovered = || -> anyhow::Result<String> {
        let config = Config::read(file).map_err(|mistakes| anyhow::anyhow!(mistakes.join("\n")))?;
        let survivor = Survivor::read(&config)?;
        let consequences = survivor.consequences();
        if !confirmed {
            return Ok(format!("{consequences}Nothing was changed. Repeat with --yes to recover.\n"));
        }
        let old_data = survivor.recover(&config)?;
        Ok(format!(
            "{consequences}\nRecovered. The earlier data is in {}. Start istiod, then add new members with `istioctl \
             members add`.\n",
            old_data.display()
        ))
    };
    let (text, code) = match recovered() {
        Ok(text) => (text, if confirmed { ExitCode::SUCCESS } else { ExitCode::FAILURE }),
        Err(error) => (format!("recovery failed: {error:#}\n"), ExitCode::FAILURE),
    };
    // If standard error is closed, there is nowhere to report it.
    std::io::stderr().lock().write_all(text.as_bytes()).unwrap_or_default();
    code
}

/// Writes the settings of a member, and creates a cluster unless the member joins one.
fn init(args: &InitArgs) -> ExitCode {
    drop(init_logging("info", false));
    match initialize(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(errors) => {
            for error in errors {
                tracing::error!(error, "initialization failed");
            }
            ExitCode::from(64)
        }
    }
}

fn initialize(args: &InitArgs) -> Result<(), Vec<String>> {
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let port = |text: &str| text.rsplit_once(':').map_or("0", |(_, port)| port).to_owned();
    let data_dir = quoted(&args.data_dir.display().to_string());
    let mut text = format!("dataDir: {data_dir}\ntrustDomain: {}\n", quoted(&args.trust_domain));
    if let Some(name) = &args.name {
        text.push_str(&format!("name: {}\n", quoted(name)));
    }
    for (section, advertised) in [("peers", &args.peer), ("xds", &args.xds)] {
        let address = quoted(&format!("0.0.0.0:{}", port(advertised)));
        text.push_str(&format!("{section}:\n  address: {address}\n  advertise: {}\n", quoted(advertised)));
    }
    let name = args.config.display().to_string();
    let config = Config::parse(&name, &text)?;
    if let Some(ticket) = &args.join {
        Ticket::parse(ticket).map_err(|error| vec![format!("--join: {error}")])?;
        if args.config.exists() {
            return renew_ticket(args, &config, ticket);
        }
    }
    let io = |error: std::io::Error| vec![format!("cannot write {name}: {error}")];
    if let Some(folder) = args.config.parent() {
        std::fs::create_dir_all(folder).map_err(io)?;
    }
    let mut file = std::fs::File::create_new(&args.config).map_err(|error| {
        if error.kind() != std::io::ErrorKind::AlreadyExists {
            return io(error);
        }
        vec![format!(
            "{name} already exists: this machine is initialized. Start the member with `istiod run --config {name}`, or remove the \
             file and the data folder to start over"
        )]
    })?;
    std::io::Write::write_all(&mut file, text.as_bytes()).and_then(|()| file.sync_all()).map_err(io)?;
    write_secrets(args, &config)
        .map_err(|error| vec![format!("cannot write the secrets of the member: {error:#}")])?;
    tracing::info!(config = name, next = format!("istiod run --config {name}"), "initialized");
    Ok(())
}

/// Replaces the ticket of a machine that is initialized but has not joined yet. Its settings must be the
/// same.
fn renew_ticket(args: &InitArgs, wanted: &Config, ticket: &str) -> Result<(), Vec<String>> {
    let name = args.config.display().to_string();
    let config = Config::read(&args.config)?;
    let identity =
        |config: &Config| (config.data_dir.clone(), config.peer_advertise.clone(), config.advertise.clone());
    if identity(&config) != identity(wanted) {
        return Err(vec![format!(
            "{name} already exists with other settings than the given flags: change the file or remove it"
        )]);
    }
    let failed = |error: String| vec![format!("cannot store the ticket: {error}")];
    let kept = MembershipStore::open(&config.data_dir).map_err(|error| failed(error.to_string()))?;
    if let Some(member) = kept.membership().map_err(|error| failed(error.to_string()))? {
        return Err(vec![format!(
            "this machine is already member {} of a cluster; to join another one, remove {}",
            member.id,
            config.data_dir.display()
        )]);
    }
    kept.save_ticket(ticket).map_err(|error| failed(error.to_string()))?;
    give_to_owner_of(&config.data_dir, kept.folder()).map_err(|error| failed(error.to_string()))?;
    tracing::info!(config = name, next = format!("istiod run --config {name}"), "ticket replaced");
    Ok(())
}

/// Creates the keys of a new cluster, or stores the ticket for an existing one. If this runs as root, the
/// files get the owner of the data folder.
fn write_secrets(args: &InitArgs, config: &Config) -> anyhow::Result<()> {
    std::fs::create_dir_all(&config.data_dir)?;
    let kept = MembershipStore::open(&config.data_dir)?;
    match &args.join {
        None => kept.create_cluster(config.member_id, system_clock()())?,
        Some(ticket) => kept.save_ticket(ticket)?,
    }
    Ok(give_to_owner_of(&config.data_dir, kept.folder())?)
}

/// Loads the settings. For `istiod dev`, there may also be a temporary folder, which is removed when dropped.
fn load_config(command: Command) -> Result<(Config, Option<TempFolder>), Vec<String>> {
    match command {
        Command::Run { config, join, stateful_set, pod_name, pod_namespace } => {
            let mut config = Config::read(&config)?;
            if let Some(set) = stateful_set {
                if config.name.is_some() || config.peer_advertise.is_some() {
                    return Err(vec![
                        "name, peers.advertise: follow from the pod with --stateful-set; remove them"
                            .to_owned(),
                    ]);
                }
                config.pod =
                    Some(Pod::new(set, pod_name.as_deref(), pod_namespace).map_err(|error| vec![error])?);
            }
            if let Some(text) = join {
                let ticket = Ticket::parse(&text).map_err(|error| vec![format!("--join: {error}")])?;
                if config.peer_advertise.is_none() {
                    return Err(vec!["peers.advertise: is required to join a cluster".to_owned()]);
                }
                config.join = Some(ticket);
            }
            Ok((config, None))
        }
        Command::Init(_) | Command::Recover { .. } => {
            Err(vec!["this command does not run a member".to_owned()])
        }
        Command::Dev(args) => {
            let temp_folder = match &args.data_dir {
                Some(_) => None,
                None => Some(
                    TempFolder::create()
                        .map_err(|e| vec![format!("cannot create a temporary folder: {e}")])?,
                ),
            };
            let data_dir =
                args.data_dir.or_else(|| temp_folder.as_ref().map(|s| s.0.clone())).unwrap_or_default();
            let leaf_lifetime = Duration::from_secs(args.leaf_lifetime);
            let (lease, dormancy) = (Duration::from_secs(args.lease), Duration::from_secs(args.dormancy));
            let DevArgs { admin, xds, metrics, sources, .. } = args;
            let dev = DevOptions { data_dir, admin, xds, metrics, leaf_lifetime, dormancy, lease, sources };
            Ok((Config::dev(dev)?, temp_folder))
        }
    }
}

/// Temporary folder, which is removed when dropped.
struct TempFolder(PathBuf);

impl TempFolder {
    fn create() -> std::io::Result<Self> {
        let path =
            std::env::temp_dir().join(format!("istiod-{}-{:08x}", std::process::id(), fastrand::u32(..)));
        std::fs::create_dir(&path)?;
        Ok(Self(path))
    }
}

impl Drop for TempFolder {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            tracing::warn!(folder = %self.0.display(), %error, "failed to remove the temporary folder");
        }
    }
}

/// Starts logging and returns a function that changes the level.
fn init_logging(level: &str, json: bool) -> SetLevel {
    let filter = tracing_subscriber::EnvFilter::try_new(level)
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("info"));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .with_target(false);
    macro_rules! begin {
        ($builder:expr) => {{
            let builder = $builder.with_filter_reloading();
            let handle = builder.reload_handle();
            // In tests, a process can have a subscriber already.
            builder.try_init().unwrap_or_default();
            Box::new(move |level: &str| {
                let filter =
                    tracing_subscriber::EnvFilter::try_new(level).map_err(|error| error.to_string())?;
                handle.reload(filter).map_err(|error| error.to_string())
            })
        }};
    }
    if json { begin!(builder.json()) } else { begin!(builder) }
}

/// Runs a member until it is told to stop. SIGHUP reloads the settings if they come from a file. Otherwise it
/// stops the member, whose terminal was closed.
fn run_until_signal(config: Config, mut reload: Option<Reload>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let stop = CancellationToken::new();
        let (mut terminate, mut interrupt) =
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let mut hangup = signal(SignalKind::hangup())?;
        let mut member = std::pin::pin!(crate::run(config, stop.clone()));
        let signal_name = loop {
            tokio::select! {
                ended = &mut member => return ended,
                _ = terminate.recv() => break "SIGTERM",
                _ = interrupt.recv() => break "SIGINT",
                _ = hangup.recv() => match &mut reload {
                    Some(reload) => reload.reload(),
                    None => break "SIGHUP",
                },
            }
        };
        tracing::info!(signal = signal_name, "stopping");
        stop.cancel();
        member.await
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }
}
