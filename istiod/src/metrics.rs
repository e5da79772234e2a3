//! Metrics of a member.

use prometheus_client::registry::Registry;

use crate::backup::schedule;
use crate::expiry::CertificateExpiry;
use crate::{kubernetes, liveness, raft, sources};

/// Metrics of all parts of a member.
pub(crate) struct Metrics {
    pub(crate) raft: raft::metrics::Metrics,
    pub(crate) xds: xds::status::Metrics,
    pub(crate) sources: sources::Metrics,
    pub(crate) kubernetes: kubernetes::services::Metrics,
    pub(crate) injection: kubernetes::injection::Metrics,
    pub(crate) liveness: liveness::Metrics,
    pub(crate) expiry: CertificateExpiry,
    pub(crate) backups: schedule::Metrics,
}

impl Metrics {
    /// Creates the metrics in `registry`.
    pub(crate) fn registered(registry: &mut Registry) -> Self {
        Self {
            raft: raft::metrics::Metrics::registered(registry),
            xds: xds::status::Metrics::register(registry),
            sources: sources::Metrics::registered(registry),
            kubernetes: kubernetes::services::Metrics::registered(registry),
            injection: kubernetes::injection::Metrics::registered(registry),
            liveness: liveness::Metrics::registered(registry),
            expiry: CertificateExpiry::registered(registry),
            backups: schedule::Metrics::registered(registry),
        }
    }
}

#[cfg(test)]
mod tests;
