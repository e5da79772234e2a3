//! Metrics with a value for each Kubernetes cluster, on the leader.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::kubernetes::report::Report;

/// Name, help text and value of a gauge.
type Definition = (&'static str, &'static str, fn(&Report) -> usize);

const GAUGES: [Definition; 6] = [
    ("synced", "1 once the services of the cluster were read completely", |r| r.services.synced.into()),
    ("services", "Services of the cluster", |r| r.services.services),
    ("endpoints", "Endpoints of the cluster's services", |r| r.services.endpoints),
    ("held_services", "Services that vanished together with many others and are kept", |r| r.services.held),
    ("failures", "Watches and other requests to the API server that currently fail", |r| r.failures.len()),
    ("problems", "Objects that cannot be used as they are", |r| r.problems.values().map(Vec::len).sum()),
];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    cluster: String,
}

/// Metrics of all clusters.
#[derive(Debug, Clone, Default)]
pub(crate) struct Metrics([Family<Labels, Gauge>; GAUGES.len()]);

impl Metrics {
    /// Creates the metrics in `registry`. Their names begin with `istiod_kubernetes_`.
    pub(crate) fn registered(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let prefixed = registry.sub_registry_with_prefix("istiod_kubernetes");
        for ((name, help, _), family) in GAUGES.into_iter().zip(&metrics.0) {
            prefixed.register(name, help, family.clone());
        }
        metrics
    }

    pub(crate) fn show(&self, cluster: &str, report: &Report) {
        let labels = Labels { cluster: cluster.to_owned() };
        for ((.., value), family) in GAUGES.into_iter().zip(&self.0) {
            family.get_or_create(&labels).set(i64::try_from(value(report)).unwrap_or(i64::MAX));
        }
    }

    pub(super) fn remove(&self, cluster: &str) {
        for family in &self.0 {
            family.remove(&Labels { cluster: cluster.to_owned() });
        }
    }
}
