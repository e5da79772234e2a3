//! Commands and flags, with their help texts.

mod duration;
pub(crate) mod install;
mod kube_inject;
mod operate;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

use self::duration::duration;
pub(crate) use self::install::Kubeconfig;
pub(crate) use self::kube_inject::KubeInject;
pub(crate) use self::operate::{
    Audit, Backup, Diff, DryRun, History, HistoryCommand, Members, Nodes, Restore, Rollback, Sealing, Stale,
};
use crate::output::Output;

/// Admin API of a control plane on this machine.
pub(crate) const DEFAULT_SERVER: &str = "http://127.0.0.1:15080";

/// Command line of the service mesh
#[derive(Debug, Parser)]
#[command(name = "istioctl", version, about = "Command line of the service mesh", max_term_width = 100)]
#[command(after_help = "Exit codes: 0 success; 1 error, or a condition is not met; 2 invalid arguments.")]
pub(crate) struct Cli {
    /// Address and credentials of the admin API
    #[command(flatten)]
    pub(crate) server: Server,
    /// Output format
    #[arg(long, short, global = true, value_enum, default_value = "table")]
    pub(crate) output: Output,
    /// Command to run
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Address and credentials of the admin API
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Server {
    /// URL of the admin API of the control plane, or `kubernetes[://NAMESPACE[/REVISION]]` for one in a
    /// cluster, which --kubeconfig and --context imply
    #[arg(long, global = true, env = "ISTIOCTL_SERVER", default_value = DEFAULT_SERVER)]
    pub(crate) server: String,
    /// Bearer token for the admin API
    #[arg(long, global = true, env = "ISTIOCTL_TOKEN", hide_env_values = true)]
    pub(crate) token: Option<String>,
    /// File with the bearer token
    #[arg(long, global = true, env = "ISTIOCTL_TOKEN_FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// PEM file with the CA certificate of the admin API, required for https
    #[arg(long, global = true, env = "ISTIOCTL_CA")]
    pub(crate) ca: Option<PathBuf>,
    /// Access to a Kubernetes cluster
    #[command(flatten)]
    pub(crate) kubeconfig: Kubeconfig,
}

/// Command to run
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a demo of the whole mesh on this machine
    Demo(Demo),
    /// Apply Istio objects from files, all or none
    Apply(Apply),
    /// Show objects
    Get(Get),
    /// Delete objects
    Delete(Delete),
    /// Validate files without a control plane, by the same rules
    Validate(Files),
    /// Show the history of configuration changes, or set how much of it is kept
    History(History),
    /// Show the differences between two revisions
    Diff(Diff),
    /// Restore the configuration of an earlier revision, in one commit
    Rollback(Rollback),
    /// Show, export and verify the audit trail of all changes
    #[command(subcommand)]
    Audit(Audit),
    /// Write an encrypted backup of the control plane to a file
    Backup(Backup),
    /// Create the first member of a new cluster from a backup, on this machine
    Restore(Restore),
    /// Show connected proxies and which configuration they have acknowledged
    #[command(visible_alias = "ps")]
    ProxyStatus,
    /// Show the configuration that the control plane sent to a proxy
    #[command(visible_alias = "pc", subcommand)]
    ProxyConfig(ProxyConfig),
    /// Show the services of the mesh
    Services(Stale),
    /// Show the sources of services, their state and the age of their data
    Sources,
    /// Show the workloads of the mesh and the state of their agents
    Workloads(Workloads),
    /// Create, list and revoke join tokens for workloads
    #[command(subcommand)]
    Token(Token),
    /// List and revoke machines that have joined the mesh
    #[command(subcommand)]
    Nodes(Nodes),
    /// Manage access to the admin API
    #[command(subcommand)]
    Auth(Auth),
    /// Manage the members of the control plane
    #[command(subcommand)]
    Members(Members),
    /// Installation on Kubernetes
    #[command(flatten)]
    Installation(install::Installation),
    /// Add the sidecar to the workloads in Kubernetes manifests, and print them
    KubeInject(KubeInject),
    /// Show the versions of istioctl and of the control plane
    Version,
    /// Print a shell completion script
    Completion {
        /// Shell for which the script is
        shell: clap_complete::Shell,
    },
}

/// `istioctl internal`: the other programs of the mesh in this binary, for the demo and for packaging.
///
/// Programs of the mesh have a separate command line, so that flags and variables of the admin API, such as `ISTIOCTL_TOKEN`,
/// do not apply to them.
#[derive(Debug, Parser)]
#[command(name = "istioctl internal", version)]
pub(crate) struct Programs {
    /// Program to run
    #[command(subcommand)]
    pub(crate) program: Internal,
}

/// Flags of `demo`
#[derive(Debug, Args)]
pub(crate) struct Demo {
    /// Verify all claims, print one line for each, and exit with 0 or 1
    #[arg(long)]
    pub(crate) check: bool,
    /// Number of requests for each traffic split
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    pub(crate) requests: u32,
}

/// Files with Istio objects
#[derive(Debug, Args)]
pub(crate) struct Files {
    /// File or folder with YAML or JSON, or `-` for standard input; may be repeated
    #[arg(long = "filename", short = 'f', required = true)]
    pub(crate) files: Vec<PathBuf>,
    /// Namespace of objects without one
    #[arg(long, short, default_value = "default")]
    pub(crate) namespace: String,
}

/// Flags of `apply`
#[derive(Debug, Args)]
pub(crate) struct Apply {
    /// Files to apply
    #[command(flatten)]
    pub(crate) files: Files,
    /// Validate the change without a commit, and show which proxies and resources it would affect; `all` only
    /// validates
    #[arg(long, value_enum, num_args = 0..=1, require_equals = true, default_missing_value = "preview")]
    pub(crate) dry_run: Option<DryRun>,
    /// Commit even if the change affects more proxies than maxAffectedProxiesPercent of the mesh allows
    #[arg(long)]
    pub(crate) force: bool,
    /// In the same commit, delete objects that are not in the files any more; needs --applied-set or
    /// --selector
    #[arg(long, requires = "pruned")]
    pub(crate) prune: bool,
    /// Name of the set to which the files belong; its other objects are deleted
    #[arg(long, group = "pruned", requires = "prune")]
    pub(crate) applied_set: Option<String>,
    /// Labels that all objects in the files have, for example `team=shop`; other objects with them are
    /// deleted
    #[arg(long, short = 'l', group = "pruned", requires = "prune")]
    pub(crate) selector: Option<String>,
    /// Wait until all connected proxies use the change, and report those that do not
    #[arg(long)]
    pub(crate) wait: bool,
    /// Maximum time to wait, for example `500ms`, `30s` or `2m`
    #[arg(long, default_value = "30s", value_parser = duration)]
    pub(crate) timeout: Duration,
}

/// Flags of `get`
#[derive(Debug, Args)]
pub(crate) struct Get {
    /// Kind (`virtualservice`, `vs`, ...), `all`, or KIND/NAME
    pub(crate) kind: String,
    /// Name of the object
    pub(crate) name: Option<String>,
    /// Namespace of the objects
    #[arg(long, short, default_value = "default")]
    pub(crate) namespace: String,
    /// Show objects of all namespaces
    #[arg(long, short = 'A')]
    pub(crate) all_namespaces: bool,
    /// Show objects as they were at this revision
    #[arg(long)]
    pub(crate) at: Option<u64>,
    /// Consistency of the read
    #[command(flatten)]
    pub(crate) stale: Stale,
}

/// Flags of `delete`
#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// Kind, or KIND/NAME
    #[arg(required_unless_present = "files")]
    pub(crate) kind: Option<String>,
    /// Name of the object
    pub(crate) name: Option<String>,
    /// File or folder whose objects are deleted, or `-` for standard input; may be repeated
    #[arg(long = "filename", short = 'f', conflicts_with = "kind")]
    pub(crate) files: Vec<PathBuf>,
    /// Namespace of the object, and of objects in files without one
    #[arg(long, short, default_value = "default")]
    pub(crate) namespace: String,
    /// Validate the change without a commit, and show which proxies and resources it would affect; `all` only
    /// validates
    #[arg(long, value_enum, num_args = 0..=1, require_equals = true, default_missing_value = "preview")]
    pub(crate) dry_run: Option<DryRun>,
    /// Delete even if the change affects more proxies than maxAffectedProxiesPercent of the mesh allows
    #[arg(long)]
    pub(crate) force: bool,
    /// Wait until all connected proxies use the change, and report those that do not
    #[arg(long)]
    pub(crate) wait: bool,
    /// Maximum time to wait
    #[arg(long, default_value = "30s", value_parser = duration)]
    pub(crate) timeout: Duration,
}

/// Part of a proxy's configuration
#[derive(Debug, Subcommand)]
pub(crate) enum ProxyConfig {
    /// Show listeners
    #[command(visible_aliases = ["listeners", "l"])]
    Listener(ProxyName),
    /// Show routes
    #[command(visible_aliases = ["routes", "r"])]
    Route(ProxyName),
    /// Show clusters
    #[command(visible_aliases = ["clusters", "c"])]
    Cluster(ProxyName),
    /// Show endpoints
    #[command(visible_aliases = ["endpoints", "ep"])]
    Endpoint(ProxyName),
    /// Show the whole configuration as JSON or YAML
    All(ProxyName),
    /// Print a bootstrap file for a new proxy
    Bootstrap(Bootstrap),
}

/// Proxy to show
#[derive(Debug, Args)]
pub(crate) struct ProxyName {
    /// Name of the proxy: its node id or a unique part of it, `name.namespace`, or a workload in `istioctl
    /// workloads`
    pub(crate) proxy: String,
}

/// Flags of `proxy-config bootstrap`
#[derive(Debug, Args)]
pub(crate) struct Bootstrap {
    /// Create the file for a stock Envoy
    #[arg(long, required = true)]
    pub(crate) envoy: bool,
    /// Name of the workload, `name.namespace`
    pub(crate) workload: String,
    /// Service account of the workload
    #[arg(long, default_value = "default")]
    pub(crate) service_account: String,
    /// Address at which other proxies reach the workload
    #[arg(long, default_value = "127.0.0.1")]
    pub(crate) address: std::net::IpAddr,
    /// Labels of the workload, for example `app=reviews,version=v1`
    #[arg(long, value_delimiter = ',', value_parser = key_value)]
    pub(crate) labels: Vec<(String, String)>,
    /// Loopback addresses for listeners when traffic is not redirected, for example `127.240.16.0/20`
    #[arg(long)]
    pub(crate) loopback_block: Option<String>,
    /// Address of the application for a port of the workload, for example `9080=127.0.0.1:8080`; may be
    /// repeated
    #[arg(long, value_parser = key_value)]
    pub(crate) forward: Vec<(String, String)>,
    /// xDS address of the control plane [default: those of its members]
    #[arg(long)]
    pub(crate) xds: Option<String>,
    /// Trust domain of the mesh [default: that of the control plane]
    #[arg(long, value_parser = ca::identity::TrustDomain::parse)]
    pub(crate) trust_domain: Option<ca::identity::TrustDomain>,
    /// Unix socket at which `istio-agent secrets` provides the certificate
    #[arg(long)]
    pub(crate) secrets: PathBuf,
    /// Use the state-of-the-world protocol instead of delta
    #[arg(long)]
    pub(crate) sotw: bool,
    /// Admin port of Envoy
    #[arg(long, default_value_t = 15000)]
    pub(crate) admin_port: u16,
}

/// Flags of `workloads`
#[derive(Debug, Args)]
pub(crate) struct Workloads {
    /// Consistency of the read
    #[command(flatten)]
    pub(crate) stale: Stale,
    /// Action on workloads, instead of showing them
    #[command(subcommand)]
    pub(crate) command: Option<WorkloadsCommand>,
}

/// Action on workloads
#[derive(Debug, Subcommand)]
pub(crate) enum WorkloadsCommand {
    /// Remove workloads that are kept in state unknown after many agents were lost at the same time
    Release(Release),
}

/// Flags of `workloads release`
#[derive(Debug, Args)]
#[group(id = "which", required = true, multiple = true)]
pub(crate) struct Release {
    /// Name of the workload; needs --namespace
    #[arg(requires = "namespace", conflicts_with = "all")]
    pub(crate) name: Option<String>,
    /// Namespace whose workloads are released
    #[arg(long, short, conflicts_with = "all")]
    pub(crate) namespace: Option<String>,
    /// Release the workloads of all namespaces
    #[arg(long)]
    pub(crate) all: bool,
}

/// Actions on join tokens
#[derive(Debug, Subcommand)]
pub(crate) enum Token {
    /// Create a join token and print it; it cannot be shown again
    Create {
        /// Namespace of the workload
        #[arg(long, short, default_value = "default")]
        namespace: String,
        /// Service account of the workload
        #[arg(long, default_value = "default")]
        service_account: String,
        /// Lifetime of the token, for example `15m` or `1d`
        #[arg(long, default_value = "15m", value_parser = duration)]
        ttl: Duration,
        /// Number of workloads that can join with the token
        #[arg(long, default_value_t = 1)]
        uses: u32,
        /// Source addresses from which the token can be used, for example `10.0.0.0/8`; may be repeated
        /// [default: all]
        #[arg(long = "cidr")]
        cidrs: Vec<String>,
    },
    /// List join tokens, without their secrets
    List,
    /// Revoke a join token; workloads that have joined with it are not affected
    Revoke {
        /// Id of the token, as shown by `list`
        id: String,
    },
}

/// Access to the admin API
#[derive(Debug, Subcommand)]
pub(crate) enum Auth {
    /// Show the identity and the role of the caller
    Whoami,
    /// Create, list and revoke API tokens of operators and programs
    #[command(subcommand)]
    Token(AuthToken),
    /// Manage the roles of client certificates
    #[command(subcommand)]
    Role(AuthRole),
}

/// Actions on API tokens
#[derive(Debug, Subcommand)]
pub(crate) enum AuthToken {
    /// Create an API token and print it; it cannot be shown again
    Create {
        /// Name that describes the use of the token
        #[arg(long, default_value = "")]
        name: String,
        /// Role of the token
        #[arg(long, value_enum)]
        role: RoleName,
        /// Limit the role to this namespace; may be repeated [default: all]
        #[arg(long = "namespace", short, value_delimiter = ',')]
        namespaces: Vec<String>,
        /// Lifetime of the token
        #[arg(long, default_value = "720h", value_parser = duration)]
        ttl: Duration,
    },
    /// List API tokens, without their secrets
    List,
    /// Revoke an API token
    Revoke {
        /// Id of the token, as shown by `list`
        id: String,
    },
}

/// Actions on the roles of client certificates
#[derive(Debug, Subcommand)]
pub(crate) enum AuthRole {
    /// Assign a role to client certificates with a SPIFFE id
    Bind {
        /// SPIFFE id in the certificate
        identity: String,
        /// Role of the identity
        #[arg(long, value_enum)]
        role: RoleName,
        /// Limit the role to this namespace; may be repeated [default: all]
        #[arg(long = "namespace", short, value_delimiter = ',')]
        namespaces: Vec<String>,
    },
    /// List the identities with a role
    List,
    /// Remove the role of an identity
    Unbind {
        /// SPIFFE id in the certificate
        identity: String,
    },
}

/// Role of a caller of the admin API
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleName {
    /// Read only
    Viewer,
    /// Read, and change configuration
    Editor,
    /// Full access
    Admin,
}

impl From<RoleName> for istiod::access::Role {
    fn from(name: RoleName) -> Self {
        match name {
            RoleName::Viewer => Self::Viewer,
            RoleName::Editor => Self::Editor,
            RoleName::Admin => Self::Admin,
        }
    }
}

/// Other programs of the mesh
#[derive(Debug, Subcommand)]
pub(crate) enum Internal {
    /// Run the control plane (istiod)
    Istiod(istiod::cli::Cli),
    /// Run the node agent (istio-agent)
    Agent(Box<agent::cli::Cli>),
    /// Write manual pages and completion scripts of all programs to a folder
    Documents {
        /// Folder for the files
        folder: PathBuf,
    },
    /// Run a service of the demo
    Service(crate::demo::app::Service),
}

fn key_value(text: &str) -> Result<(String, String), String> {
    text.split_once('=')
        .map(|(k, v)| (k.trim().to_owned(), v.trim().to_owned()))
        .ok_or_else(|| format!("`{text}`: write `key=value`"))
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
