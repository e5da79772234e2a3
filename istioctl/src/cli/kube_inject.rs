//! Flags of the command `kube-inject`.

use std::path::PathBuf;

use clap::Args;

use super::Files;

/// Flags of `kube-inject`
#[derive(Debug, Args)]
pub(crate) struct KubeInject {
    /// Manifests to inject
    #[command(flatten)]
    pub(crate) files: Files,
    /// Revision of the control plane whose configuration is read from the cluster
    #[arg(long, short, default_value = "default", conflicts_with = "values_file")]
    pub(crate) revision: String,
    /// Namespace of the control plane
    #[arg(
        long,
        alias = "istioNamespace",
        short,
        default_value = "istio-system",
        conflicts_with = "values_file"
    )]
    pub(crate) istio_namespace: String,
    /// File with the key `values` of the injector's ConfigMap; with it, the cluster is not contacted
    #[arg(long, visible_alias = "valuesFile")]
    pub(crate) values_file: Option<PathBuf>,
    /// File with the key `config` of the injector's ConfigMap
    #[arg(long, visible_alias = "injectConfigFile")]
    pub(crate) inject_config_file: Option<PathBuf>,
    /// File with the mesh configuration, the key `mesh` of the ConfigMap `istio`
    #[arg(long, visible_alias = "meshConfigFile")]
    pub(crate) mesh_config_file: Option<PathBuf>,
}
