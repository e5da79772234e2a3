//! Labels for the topology of a workload, which Istio adds to its own labels.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use registry::model::service::{Endpoint, Locality, TrafficDistribution};

use crate::proxy::Proxy;

const REGION: &str = "topology.kubernetes.io/region";
const ZONE: &str = "topology.kubernetes.io/zone";
const SUBZONE: &str = "topology.istio.io/subzone";
const CLUSTER: &str = "topology.istio.io/cluster";
const NETWORK: &str = "topology.istio.io/network";
const HOSTNAME: &str = Endpoint::NODE_LABEL;

static SAME_NODE: LazyLock<[String; 5]> =
    LazyLock::new(|| [NETWORK, REGION, ZONE, SUBZONE, HOSTNAME].map(str::to_owned));

/// Returns the labels by which clients prefer endpoints, most important first, if there is a preference.
pub(in crate::translate) fn preferred_labels(distribution: TrafficDistribution) -> Option<&'static [String]> {
    match distribution {
        TrafficDistribution::Any => None,
        TrafficDistribution::PreferSameZone => SAME_NODE.get(..4),
        TrafficDistribution::PreferSameNode => Some(&*SAME_NODE),
    }
}

/// Labels of a workload, including those for its topology.
#[derive(Debug, Clone, Copy)]
pub(super) struct TopologyLabels<'a> {
    labels: &'a BTreeMap<String, String>,
    locality: &'a Locality,
    cluster: &'a str,
    network: &'a str,
}

impl<'a> TopologyLabels<'a> {
    pub(super) fn endpoint(endpoint: &'a Endpoint) -> Self {
        let Endpoint { labels, locality, cluster, network, .. } = endpoint;
        Self { labels, locality, cluster, network }
    }

    pub(super) fn proxy(proxy: &'a Proxy) -> Self {
        let Proxy { labels, locality, cluster, network, .. } = proxy;
        Self { labels, locality, cluster, network }
    }

    /// Returns the value of a label. The actual topology takes precedence over the workload's own labels,
    /// except for the network.
    pub(super) fn label(&self, key: &str) -> Option<&'a str> {
        let written = self.labels.get(key).map(String::as_str);
        let actual = match key {
            REGION => self.locality.region.as_str(),
            ZONE => self.locality.zone.as_str(),
            SUBZONE => self.locality.subzone.as_str(),
            CLUSTER => self.cluster,
            NETWORK => return written.or(Some(self.network).filter(|network| !network.is_empty())),
            _ => return written,
        };
        if actual.is_empty() { written } else { Some(actual) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_topology_of_a_workload_adds_labels() {
        let labels = [(REGION, "written"), (SUBZONE, "rack"), (NETWORK, "vpn"), ("app", "web")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let topology = TopologyLabels {
            labels: &labels,
            locality: &Locality::parse("eu/eu-1"),
            cluster: "east",
            network: "lan",
        };
        let expected = [
            (REGION, Some("eu")),
            (ZONE, Some("eu-1")),
            (SUBZONE, Some("rack")),
            (CLUSTER, Some("east")),
            (NETWORK, Some("vpn")),
            (HOSTNAME, None),
            ("app", Some("web")),
        ];
        assert_eq!(expected.map(|(key, _)| (key, topology.label(key))), expected);
    }
}
