//! Commands and flags for installation on Kubernetes.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::duration::duration;

/// Access to a Kubernetes cluster
#[derive(Debug, Clone, Default, Args)]
#[group(skip)]
pub(crate) struct Kubeconfig {
    /// File with credentials for Kubernetes [default: KUBECONFIG, or ~/.kube/config]
    #[arg(long, global = true)]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Context in the kubeconfig [default: its current context]
    #[arg(long, global = true)]
    pub(crate) context: Option<String>,
}

/// Command for installation on Kubernetes
#[derive(Debug, Subcommand)]
pub(crate) enum Installation {
    /// Install or upgrade the mesh in a Kubernetes cluster, and wait until it is ready
    #[command(visible_alias = "upgrade")]
    Install(Install),
    /// Remove the mesh from a Kubernetes cluster
    Uninstall(Uninstall),
    /// Show the Kubernetes objects of an installation
    #[command(subcommand)]
    Manifest(Manifest),
    /// Check whether the mesh can be installed in a Kubernetes cluster
    Precheck(Values),
    /// Print a Secret that gives a control plane access to a Kubernetes cluster
    CreateRemoteSecret(RemoteSecret),
    /// Run a command under the name that it has in Istio
    #[command(subcommand, alias = "x", hide = true)]
    Experimental(Experimental),
}

/// Commands that are experimental in Istio
#[derive(Debug, Subcommand)]
pub(crate) enum Experimental {
    /// Check whether the mesh can be installed in a Kubernetes cluster
    Precheck(Values),
}

/// Actions on manifests
#[derive(Debug, Subcommand)]
pub(crate) enum Manifest {
    /// Print the objects that `install` applies, without a cluster
    Generate(Values),
    /// Print all values of the chart, with the given ones merged in
    Values(Values),
}

/// Selection of an installation
#[derive(Debug, Args)]
pub(crate) struct Target {
    /// Namespace of the installation [default: istio-system]
    #[arg(long, short = 'i', alias = "istioNamespace")]
    pub(crate) istio_namespace: Option<String>,
    /// Name of the installation among several in one cluster [default: default]
    #[arg(long, short)]
    pub(crate) revision: Option<String>,
}

/// Values of the chart
#[derive(Debug, Args)]
pub(crate) struct Values {
    /// Installation to describe
    #[command(flatten)]
    pub(crate) target: Target,
    /// File with values of the chart or with an `IstioOperator`, or `-` for standard input; may be repeated
    #[arg(long = "filename", short = 'f')]
    pub(crate) files: Vec<PathBuf>,
    /// Value that overrides the files, for example `global.hub=registry.example.com/mesh`; may be repeated
    #[arg(long, short, value_name = "PATH=VALUE")]
    pub(crate) set: Vec<String>,
}

/// Flags of commands that change a cluster
#[derive(Debug, Args)]
pub(crate) struct Confirmation {
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    pub(crate) skip_confirmation: bool,
    /// Show what would change, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// Flags of `install`
#[derive(Debug, Args)]
pub(crate) struct Install {
    /// Values of the chart
    #[command(flatten)]
    pub(crate) values: Values,
    /// Confirmation of the change
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,
    /// Install even if `precheck` finds errors
    #[arg(long)]
    pub(crate) force: bool,
    /// Maximum time to wait until the installation is ready; `0s` does not wait
    #[arg(long, visible_alias = "readiness-timeout", default_value = "5m", value_parser = duration)]
    pub(crate) timeout: Duration,
}

/// Flags of `uninstall`
#[derive(Debug, Args)]
pub(crate) struct Uninstall {
    /// Installation to remove
    #[command(flatten)]
    pub(crate) target: Target,
    /// Confirmation of the change
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,
    /// Also delete the volumes and, if no other control plane is left, the CRDs with all Istio objects;
    /// without --revision, remove all revisions in the namespace
    #[arg(long)]
    pub(crate) purge: bool,
}

/// Flags of `create-remote-secret`
#[derive(Debug, Args)]
pub(crate) struct RemoteSecret {
    /// Installation in the cluster to which the Secret gives access
    #[command(flatten)]
    pub(crate) target: Target,
    /// Name of the cluster in the mesh [default: global.multiCluster.clusterName of the installation]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Namespace of the control plane that gets the Secret [default: that of the installation]
    #[arg(long, short)]
    pub(crate) namespace: Option<String>,
    /// URL at which the control plane reaches the API server [default: that in the kubeconfig]
    #[arg(long)]
    pub(crate) api_server: Option<String>,
    /// Service account whose token the Secret has [default: the one that the installation made for this]
    #[arg(long)]
    pub(crate) service_account: Option<String>,
}
