//! Integration with Kubernetes clusters.
//!
//! Every member is connected to all [`Clusters`]. The leader imports their [`services`] and [`resources`].

mod admission;
pub(crate) mod clusters;
mod connection;
pub(crate) mod injection;
mod remote_secrets;
pub(crate) mod report;
pub mod resources;
pub(crate) mod root_config_map;
pub(crate) mod selector;
pub(crate) mod services;
pub(crate) mod stateful_set;
pub(crate) mod token_review;
pub(crate) mod watch;
pub(crate) mod webhook;
mod webhook_configurations;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) use self::clusters::{Cluster, Clusters};
use self::connection::Credentials;
use crate::config;

/// Connects to the configured clusters and to those of remote secrets, on `tasks` until `stop`.
pub(crate) fn connect(
    configured: &[config::kubernetes::Cluster],
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> Clusters {
    let clusters = Clusters::default();
    for settings in configured {
        let credentials = settings.kubeconfig.clone().map_or(Credentials::InCluster, Credentials::File);
        if let Some(slot) = clusters.add(settings.clone()) {
            tasks.spawn(connection::maintain(slot, credentials, stop.clone()));
        }
    }
    tasks.spawn(remote_secrets::run(clusters.clone(), stop.clone()));
    clusters
}
