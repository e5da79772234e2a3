//! Settings of a member, with defaults and units. The file is read once. All mistakes are reported together,
//! with their locations.
//!
//! ```yaml
//! dataDir: /var/lib/istiod        # required
//! memberId: 1                     # of the member that founds the cluster; others are assigned one
//! name: mesh-a                    # for people
//! trustDomain: cluster.local
//! xds: {address: 0.0.0.0:15012, advertise: istiod.example.com:15012}
//! peers: {address: 0.0.0.0:15019, advertise: mesh-a.example.com:15019}
//! admin: {address: 127.0.0.1:15080, tls: true, names: [mesh.example.com], callsPerSecond: 1000, callBurst: 2000,
//!         guessesPerSecond: 5, guessBurst: 50}
//! metrics: {address: 0.0.0.0:15014}
//! ca: {directory: /etc/istio/cacerts, leafLifetime: 24h, maxLeafLifetime: 2160h, dormancy: 7d}
//! push: {debounceQuiet: 10ms, debounceLongest: 1s, workers: 2}
//! raft: {electionTimeout: 800ms, heartbeat: 200ms, snapshotEntries: 50000, snapshotBytes: 67108864, answerWithin: 5s,
//!        slowSync: 1s, slowSyncFor: 10s, leastFreeBytes: 67108864}
//! workloads: {lease: 30s, removeAfter: 10m, massLossShare: 20, massLossWindow: 60s, massLossLeast: 3, massLossHold: 24h}
//! sources: {files: [/etc/istio/mesh]}
//! jwks: {refresh: 10s, caFile: /etc/istio/issuers.pem, proxy: http://proxy.example.com:3128}
//! backup: {directory: /var/backups/istiod, keyFile: /etc/istio/backup.key, interval: 24h, keep: 7, authority: true}
//! log: {level: info, format: text}
//! ```

pub mod backup;
pub mod consul;
mod duration;
pub mod jwks;
pub mod kubernetes;
mod leases;
pub mod pod;
mod reader;
mod reference;
pub mod webhooks;

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ca::authority::Lifetimes;
use ca::expired_renewal::{DEFAULT_RENEWAL_WINDOW, MAX_RENEWAL_WINDOW};
use ca::identity::TrustDomain;
use registry::lease::LeasePolicy;
use xds::debounce::Limits;

use self::duration::{DisplayDuration, parse_duration};
use self::reader::{Reader, parse_address, parse_bool, parse_host_port, parse_integer, parse_name};
pub use self::reference::{SETTINGS, Setting};
use crate::api::limits::{Rate, Rates};
use crate::{authority, push, raft};

/// Settings of a member.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// Folder for the log, the state and the keys of this member.
    pub data_dir: PathBuf,
    /// Raft number of this member, from 1. It holds for the member that founds the cluster; a member that
    /// joins is assigned a number.
    pub member_id: u64,
    /// Name of this member for people; the advertised peer address when `None`.
    pub name: Option<String>,
    /// Listen address for other members.
    pub peer: SocketAddr,
    /// Address at which other members reach this one, `HOST:PORT`. Without it, this member runs alone and
    /// does not open the port.
    pub peer_advertise: Option<String>,
    /// Ticket with which a new member joins a cluster, from the command line.
    pub join: Option<crate::cluster::ticket::Ticket>,
    /// Place in a StatefulSet, from the command line.
    pub pod: Option<pod::Pod>,
    pub trust_domain: TrustDomain,
    /// Listen address for xDS and certificates.
    pub xds: SocketAddr,
    /// Address at which agents reach this member, `HOST:PORT`; the listen address when `None`.
    pub advertise: Option<String>,
    /// Listen address of the admin API.
    pub admin: SocketAddr,
    /// True if the admin API uses TLS.
    pub admin_tls: bool,
    /// Host names and addresses of the admin API, besides those of [`advertise`](Self::advertise).
    pub admin_names: Vec<String>,
    /// Rate limits of the admin API.
    pub rates: Rates,
    /// True if the admin API has no authentication; only in `istiod dev`.
    pub open_admin: bool,
    /// Listen address of `/metrics`.
    pub metrics: SocketAddr,
    /// Folder with a plugged-in authority (`ca-cert.pem`, `ca-key.pem`, `cert-chain.pem`, `root-cert.pem`).
    pub ca_directory: Option<PathBuf>,
    /// Lifetimes of leaf certificates.
    pub lifetimes: Lifetimes,
    /// Time after the expiry of its certificate in which a machine can still renew it; zero disables this.
    pub dormancy: Duration,
    /// Debouncing of pushes.
    pub debounce: Limits,
    /// Number of concurrent translations; 0 means one per core.
    pub push_workers: usize,
    pub consensus: Consensus,
    /// Treatment of workloads without contact to their agents.
    pub leases: LeasePolicy,
    /// Folders with Istio objects that are watched.
    pub folders: Vec<PathBuf>,
    /// Consul cluster as a source of services.
    pub consul: Option<consul::Consul>,
    /// Kubernetes clusters of the mesh.
    pub kubernetes: Vec<kubernetes::Cluster>,
    pub webhooks: webhooks::Webhooks,
    /// Fetching of the keys of token issuers.
    pub jwks: jwks::Jwks,
    pub backups: Option<backup::Backups>,
    /// Level `error`, `warn`, `info`, `debug` or `trace`, or a filter of `tracing`.
    pub log_level: String,
    /// True if logs are JSON.
    pub log_json: bool,
}

/// Settings of the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Consensus {
    /// Time without a message from the leader after which a follower starts an election; up to twice as long,
    /// at random.
    pub election_timeout: Duration,
    /// Interval of the leader's heartbeats.
    pub heartbeat: Duration,
    /// Number of entries after which a snapshot is taken.
    pub snapshot_entries: u64,
    /// Size of entries in bytes after which a snapshot is taken.
    pub snapshot_bytes: u64,
    /// Timeout of a request.
    pub answer_within: Duration,
    /// Duration of a sync from which a disk counts as slow.
    pub slow_sync: Duration,
    /// Time after which a leader transfers leadership because all its syncs were slow.
    pub slow_sync_for: Duration,
    /// Free disk space in bytes below which a leader refuses writes.
    pub least_free_bytes: u64,
}

impl Default for Consensus {
    fn default() -> Self {
        Self {
            election_timeout: Duration::from_millis(800),
            heartbeat: Duration::from_millis(200),
            snapshot_entries: 50_000,
            snapshot_bytes: 64 << 20,
            answer_within: Duration::from_secs(5),
            slow_sync: Duration::from_secs(1),
            slow_sync_for: Duration::from_secs(10),
            least_free_bytes: 64 << 20,
        }
    }
}

/// Options of `istiod dev`.
#[derive(Debug, Clone)]
pub struct DevOptions {
    /// Folder for the log, the state and the keys of this member.
    pub data_dir: PathBuf,
    /// Listen address of the admin API.
    pub admin: SocketAddr,
    /// Listen address for xDS and certificates.
    pub xds: SocketAddr,
    /// Listen address of `/metrics`.
    pub metrics: SocketAddr,
    /// Lifetime of leaf certificates.
    pub leaf_lifetime: Duration,
    /// Time after the expiry of its certificate in which a machine can still renew it.
    pub dormancy: Duration,
    /// Time without contact to its agent after which a workload receives no traffic.
    pub lease: Duration,
    /// File with the settings of sources.
    pub sources: Option<PathBuf>,
}

impl Config {
    /// Creates the settings of `istiod dev`.
    ///
    /// # Errors
    ///
    /// Every address that is not loopback, because the admin API has no authentication; every option out of
    /// range.
    pub fn dev(dev: DevOptions) -> Result<Self, Vec<String>> {
        let ports = [("--admin", dev.admin), ("--xds", dev.xds), ("--metrics", dev.metrics)];
        let not_loopback: Vec<_> = ports.iter().filter(|(_, address)| !address.ip().is_loopback()).collect();
        if !not_loopback.is_empty() {
            let message = |(flag, address): &&(&str, SocketAddr)| {
                format!(
                    "{flag}: {address} is not a loopback address, but `istiod dev` has no authentication; use `istiod run`"
                )
            };
            return Err(not_loopback.iter().map(message).collect());
        }
        let mut config = Self::defaults(dev.data_dir);
        config.admin = dev.admin;
        config.xds = dev.xds;
        config.metrics = dev.metrics;
        config.open_admin = true;
        config.admin_tls = false;
        config.lifetimes.default = dev.leaf_lifetime;
        if dev.leaf_lifetime.is_zero() || dev.leaf_lifetime > config.lifetimes.max {
            return Err(vec!["--leaf-lifetime: must be from 1 s to 90 days".to_owned()]);
        }
        if dev.dormancy > MAX_RENEWAL_WINDOW {
            return Err(vec!["--dormancy: must be at most 30 days".to_owned()]);
        }
        config.dormancy = dev.dormancy;
        if dev.lease.is_zero() {
            return Err(vec!["--lease: must be at least 1 s".to_owned()]);
        }
        config.leases.lease = dev.lease;
        config.jwks = jwks::Jwks::with_loopback();
        if let Some(file) = &dev.sources {
            config.take_sources(file)?;
        }
        Ok(config)
    }

    /// Reads the settings of `istiod run` from a YAML file.
    ///
    /// # Errors
    ///
    /// Every mistake in the file.
    pub fn read(file: &Path) -> Result<Self, Vec<String>> {
        let name = file.display().to_string();
        let text = std::fs::read_to_string(file).map_err(|e| vec![format!("cannot read {name}: {e}")])?;
        Self::parse(&name, &text)
    }

    /// Parses the settings of `istiod run` from the text of a file.
    ///
    /// # Errors
    ///
    /// Every mistake in the text, with its location and setting.
    pub fn parse(file: &str, text: &str) -> Result<Self, Vec<String>> {
        let mut reader = Reader::new(text);
        let config = read_settings(&mut reader);
        check(&mut reader, &config);
        let mistakes = reader.mistakes(file);
        if mistakes.is_empty() { Ok(config) } else { Err(mistakes) }
    }

    /// Reads the settings of sources from a file, which must not have other settings.
    fn take_sources(&mut self, file: &Path) -> Result<(), Vec<String>> {
        let name = file.display().to_string();
        let text = std::fs::read_to_string(file).map_err(|e| vec![format!("cannot read {name}: {e}")])?;
        let mut reader = Reader::new(&text);
        for setting in SETTINGS.iter().filter(|setting| !setting.name.starts_with("sources.")) {
            if reader.has(setting.name) {
                reader.report(setting.name, "this file can only have the section `sources`".to_owned());
            }
        }
        self.folders = reader.take_list("sources.files", |text| Ok(text.into()));
        self.consul = consul::read(&mut reader);
        self.kubernetes = kubernetes::read(&mut reader);
        let mistakes = reader.mistakes(&name);
        if mistakes.is_empty() { Ok(()) } else { Err(mistakes) }
    }

    fn defaults(data_dir: PathBuf) -> Self {
        let address = |ip: [u8; 4], port| SocketAddr::from((ip, port));
        Self {
            data_dir,
            member_id: 1,
            name: None,
            peer: address([0, 0, 0, 0], 15019),
            peer_advertise: None,
            join: None,
            pod: None,
            trust_domain: TrustDomain::default(),
            xds: address([0, 0, 0, 0], 15012),
            advertise: None,
            admin: address([127, 0, 0, 1], 15080),
            admin_tls: true,
            admin_names: Vec::new(),
            rates: Rates::default(),
            open_admin: false,
            metrics: address([0, 0, 0, 0], 15014),
            ca_directory: None,
            lifetimes: Lifetimes::default(),
            dormancy: DEFAULT_RENEWAL_WINDOW,
            debounce: Limits::default(),
            push_workers: 0,
            consensus: Consensus::default(),
            leases: leases::DEFAULT,
            folders: Vec::new(),
            consul: None,
            kubernetes: Vec::new(),
            webhooks: webhooks::Webhooks::default(),
            jwks: jwks::Jwks::default(),
            backups: None,
            log_level: "info".to_owned(),
            log_json: false,
        }
    }

    /// Returns the host names and addresses for the certificate of the control plane, at which agents and
    /// operators reach it.
    pub(crate) fn names(&self) -> Vec<String> {
        let advertised = self.advertise.as_deref().and_then(|text| text.rsplit_once(':'));
        let host = advertised.map(|(host, _)| host.trim_matches(['[', ']']).to_owned());
        let bound = [self.xds.ip(), self.admin.ip()].into_iter().filter(|ip| !ip.is_unspecified());
        let mut names: Vec<String> = self.admin_names.iter().cloned().chain(host).collect();
        names.extend(bound.map(|ip| ip.to_string()));
        names.extend(self.webhooks.names(&self.kubernetes));
        names.sort_unstable();
        names.dedup();
        names
    }

    pub(crate) fn authority(&self) -> authority::Settings<'_> {
        authority::Settings {
            folder: &self.data_dir,
            plugged_in: self.ca_directory.as_deref(),
            domain: self.trust_domain.clone(),
            lifetimes: self.lifetimes,
            member: self.member_id.to_string(),
        }
    }

    /// Returns the settings of Raft. `seed` makes the elections of this member differ from those of others.
    pub(crate) fn raft(&self, seed: u64) -> raft::node::Settings {
        let Consensus {
            election_timeout,
            heartbeat,
            snapshot_entries,
            snapshot_bytes,
            answer_within,
            slow_sync,
            slow_sync_for,
            least_free_bytes,
        } = self.consensus;
        let mut settings = raft::node::Settings::new(self.member_id, seed);
        settings.tick = heartbeat / u32::try_from(settings.heartbeat_ticks).unwrap_or(1);
        let ticks = election_timeout.as_millis() / settings.tick.as_millis().max(1);
        settings.election_ticks =
            usize::try_from(ticks).unwrap_or(usize::MAX).max(settings.heartbeat_ticks + 1);
        raft::node::Settings {
            snapshot_entries,
            snapshot_bytes,
            request_timeout: answer_within,
            slow_sync,
            slow_sync_for,
            min_free_bytes: least_free_bytes,
            ..settings
        }
    }

    pub(crate) fn push(&self) -> push::Settings {
        let defaults = push::Settings::default();
        let workers = if self.push_workers == 0 { defaults.workers } else { self.push_workers };
        push::Settings { debounce: self.debounce, workers }
    }
}

/// Reads all settings, with defaults for missing ones.
fn read_settings(reader: &mut Reader) -> Config {
    let base = Config::defaults(PathBuf::new());
    let second = Duration::from_secs(1);
    if !reader.has("dataDir") {
        reader.report("dataDir", "is required, for example /var/lib/istiod".to_owned());
    }
    Config {
        data_dir: reader.take("dataDir", base.data_dir, |text| Ok(text.into())),
        member_id: reader.take("memberId", base.member_id, |text| parse_integer(text, 1)),
        name: reader.take("name", base.name, |text| parse_name(text).map(Some)),
        peer: reader.take("peers.address", base.peer, parse_address),
        peer_advertise: reader.take("peers.advertise", base.peer_advertise, parse_host_port),
        join: base.join,
        pod: base.pod,
        trust_domain: reader.take("trustDomain", base.trust_domain, |text| {
            TrustDomain::parse(text)
                .map_err(|error| format!("must be a trust domain such as example.org: {error}"))
        }),
        xds: reader.take("xds.address", base.xds, parse_address),
        advertise: reader.take("xds.advertise", base.advertise, parse_host_port),
        admin: reader.take("admin.address", base.admin, parse_address),
        admin_tls: reader.take("admin.tls", base.admin_tls, parse_bool),
        admin_names: reader.take_list("admin.names", parse_name),
        rates: rates(reader, base.rates),
        open_admin: base.open_admin,
        metrics: reader.take("metrics.address", base.metrics, parse_address),
        ca_directory: reader.take("ca.directory", base.ca_directory, |text| Ok(Some(text.into()))),
        lifetimes: Lifetimes {
            default: reader
                .take("ca.leafLifetime", base.lifetimes.default, |text| parse_duration(text, second)),
            max: reader.take("ca.maxLeafLifetime", base.lifetimes.max, |text| parse_duration(text, second)),
        },
        dormancy: reader.take("ca.dormancy", base.dormancy, |text| parse_duration(text, Duration::ZERO)),
        debounce: Limits {
            quiet: reader
                .take("push.debounceQuiet", base.debounce.quiet, |text| parse_duration(text, Duration::ZERO)),
            max_delay: reader.take("push.debounceLongest", base.debounce.max_delay, |text| {
                parse_duration(text, Duration::ZERO)
            }),
        },
        push_workers: reader.take("push.workers", base.push_workers, |text| {
            usize::try_from(parse_integer(text, 0)?).map_err(|error| error.to_string())
        }),
        consensus: consensus(reader, base.consensus),
        leases: leases::read(reader, base.leases),
        folders: reader.take_list("sources.files", |text| Ok(text.into())),
        consul: consul::read(reader),
        kubernetes: kubernetes::read(reader),
        webhooks: webhooks::read(reader),
        jwks: jwks::read(reader),
        backups: backup::read(reader),
        log_level: reader.take("log.level", base.log_level, level),
        log_json: reader.take("log.format", base.log_json, |text| match text {
            "text" => Ok(false),
            "json" => Ok(true),
            other => Err(format!("must be text or json, this is {other:?}")),
        }),
    }
}

fn consensus(reader: &mut Reader, base: Consensus) -> Consensus {
    let least = Duration::from_millis(10);
    Consensus {
        election_timeout: reader
            .take("raft.electionTimeout", base.election_timeout, |text| parse_duration(text, least)),
        heartbeat: reader.take("raft.heartbeat", base.heartbeat, |text| parse_duration(text, least)),
        snapshot_entries: reader
            .take("raft.snapshotEntries", base.snapshot_entries, |text| parse_integer(text, 1)),
        snapshot_bytes: reader
            .take("raft.snapshotBytes", base.snapshot_bytes, |text| parse_integer(text, 1 << 20)),
        answer_within: reader
            .take("raft.answerWithin", base.answer_within, |text| parse_duration(text, least)),
        slow_sync: reader.take("raft.slowSync", base.slow_sync, |text| parse_duration(text, least)),
        slow_sync_for: reader
            .take("raft.slowSyncFor", base.slow_sync_for, |text| parse_duration(text, least)),
        least_free_bytes: reader
            .take("raft.leastFreeBytes", base.least_free_bytes, |text| parse_integer(text, 0)),
    }
}

fn rates(reader: &mut Reader, base: Rates) -> Rates {
    let mut rate = |[per_second, burst]: [&str; 2], base: Rate| Rate {
        per_second: reader.take(per_second, base.per_second, count),
        burst: reader.take(burst, base.burst, count),
    };
    Rates {
        calls: rate(["admin.callsPerSecond", "admin.callBurst"], base.calls),
        guesses: rate(["admin.guessesPerSecond", "admin.guessBurst"], base.guesses),
    }
}

/// Parses a whole number from 1 to `u32::MAX`.
fn count(text: &str) -> Result<u32, String> {
    u32::try_from(parse_integer(text, 1)?).map_err(|_| format!("must be at most {}", u32::MAX))
}

fn level(text: &str) -> Result<String, String> {
    let parsed = tracing_subscriber::EnvFilter::builder().parse(text);
    parsed.map(|_| text.to_owned()).map_err(|error| {
        format!("must be a level such as info, or levels by module such as info,xds=debug: {error}")
    })
}

/// Checks the settings against each other.
fn check(reader: &mut Reader, config: &Config) {
    let Config { lifetimes, debounce, consensus, .. } = config;
    if lifetimes.default > lifetimes.max {
        let (leaf, max) = (DisplayDuration(lifetimes.default), DisplayDuration(lifetimes.max));
        reader.report(
            "ca.leafLifetime",
            format!("must not be longer than ca.maxLeafLifetime: {leaf} is more than {max}"),
        );
    }
    if config.dormancy > MAX_RENEWAL_WINDOW {
        let (dormancy, longest) = (DisplayDuration(config.dormancy), DisplayDuration(MAX_RENEWAL_WINDOW));
        reader.report("ca.dormancy", format!("must be at most {longest}, this is {dormancy}"));
    }
    if debounce.quiet > debounce.max_delay {
        let (quiet, longest) = (DisplayDuration(debounce.quiet), DisplayDuration(debounce.max_delay));
        let message = format!("must not be longer than push.debounceLongest: {quiet} is more than {longest}");
        reader.report("push.debounceQuiet", message);
    }
    if consensus.heartbeat * 3 > consensus.election_timeout {
        let (beat, timeout) =
            (DisplayDuration(consensus.heartbeat), DisplayDuration(consensus.election_timeout));
        let message =
            format!("must be at most a third of raft.electionTimeout: {beat} is too long for {timeout}");
        reader.report("raft.heartbeat", message);
    }
    leases::check(reader, &config.leases);
    if config.xds.ip().is_unspecified() && !reader.has("xds.advertise") {
        let message = format!(
            "is required with xds.address {}, because join tokens contain it; for example istiod.example.com:15012",
            config.xds
        );
        reader.report("xds.advertise", message);
    }
    if !config.admin_tls && !config.admin.ip().is_loopback() {
        reader.report("admin.tls", format!("false is only possible on loopback, not on {}", config.admin));
    }
    let addresses = [
        ("peers.address", config.peer),
        ("xds.address", config.xds),
        ("admin.address", config.admin),
        ("metrics.address", config.metrics),
    ];
    for (position, (name, address)) in addresses.iter().enumerate() {
        let before = addresses.iter().take(position);
        if let Some((other, _)) = before.clone().find(|(_, used)| used == address && address.port() != 0) {
            reader.report(name, format!("must differ from {other}, both are {address}"));
        }
    }
}

/// Writes the settings in effect as a file, which contains no secrets.
impl fmt::Display for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = |path: &Path| serde_json::Value::from(path.display().to_string());
        writeln!(f, "dataDir: {}\nmemberId: {}", path(&self.data_dir), self.member_id)?;
        if let Some(name) = &self.name {
            writeln!(f, "name: {}", serde_json::Value::from(name.as_str()))?;
        }
        writeln!(f, "peers:\n  address: \"{}\"", self.peer)?;
        if let Some(advertise) = &self.peer_advertise {
            writeln!(f, "  advertise: \"{advertise}\"")?;
        }
        writeln!(f, "trustDomain: {}\nxds:\n  address: \"{}\"", self.trust_domain.as_str(), self.xds)?;
        if let Some(advertise) = &self.advertise {
            writeln!(f, "  advertise: \"{advertise}\"")?;
        }
        writeln!(f, "admin:\n  address: \"{}\"\n  tls: {}", self.admin, self.admin_tls)?;
        if !self.admin_names.is_empty() {
            writeln!(f, "  names: {}", serde_json::Value::from(self.admin_names.clone()))?;
        }
        let Rates { calls, guesses } = self.rates;
        writeln!(f, "  callsPerSecond: {}\n  callBurst: {}", calls.per_second, calls.burst)?;
        writeln!(f, "  guessesPerSecond: {}\n  guessBurst: {}", guesses.per_second, guesses.burst)?;
        writeln!(f, "metrics:\n  address: \"{}\"\nca:", self.metrics)?;
        if let Some(dir) = &self.ca_directory {
            writeln!(f, "  directory: {}", path(dir))?;
        }
        let (leaf, max) = (DisplayDuration(self.lifetimes.default), DisplayDuration(self.lifetimes.max));
        let dormancy = DisplayDuration(self.dormancy);
        writeln!(f, "  leafLifetime: {leaf}\n  maxLeafLifetime: {max}\n  dormancy: {dormancy}\npush:")?;
        let (quiet, longest) =
            (DisplayDuration(self.debounce.quiet), DisplayDuration(self.debounce.max_delay));
        writeln!(
            f,
            "  debounceQuiet: {quiet}\n  debounceLongest: {longest}\n  workers: {}",
            self.push_workers
        )?;
        let raft = &self.consensus;
        let (election, beat) = (DisplayDuration(raft.election_timeout), DisplayDuration(raft.heartbeat));
        writeln!(f, "raft:\n  electionTimeout: {election}\n  heartbeat: {beat}")?;
        let (entries, bytes) = (raft.snapshot_entries, raft.snapshot_bytes);
        writeln!(f, "  snapshotEntries: {entries}\n  snapshotBytes: {bytes}")?;
        writeln!(f, "  answerWithin: {}", DisplayDuration(raft.answer_within))?;
        writeln!(
            f,
            "  slowSync: {}\n  slowSyncFor: {}",
            DisplayDuration(raft.slow_sync),
            DisplayDuration(raft.slow_sync_for)
        )?;
        writeln!(f, "  leastFreeBytes: {}", raft.least_free_bytes)?;
        leases::write(f, &self.leases)?;
        if !self.folders.is_empty() || self.consul.is_some() || !self.kubernetes.is_empty() {
            let folders: serde_json::Value = self.folders.iter().map(|folder| path(folder)).collect();
            writeln!(f, "sources:\n  files: {folders}")?;
        }
        if let Some(consul) = &self.consul {
            write!(f, "{consul}")?;
        }
        if !self.kubernetes.is_empty() {
            writeln!(f, "  kubernetes:")?;
            self.kubernetes.iter().try_for_each(|cluster| write!(f, "{cluster}"))?;
        }
        write!(f, "{}{}", self.webhooks, self.jwks)?;
        if let Some(backups) = &self.backups {
            write!(f, "{backups}")?;
        }
        let level = serde_json::Value::from(self.log_level.as_str());
        writeln!(f, "log:\n  level: {level}\n  format: {}", if self.log_json { "json" } else { "text" })
    }
}

#[cfg(test)]
#[path = "config/tests.rs"]
mod tests;
