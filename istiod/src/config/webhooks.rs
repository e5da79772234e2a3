//! Section `webhooks` of the settings: the port for the admission webhooks of Kubernetes.

use std::fmt;
use std::net::SocketAddr;

use super::kubernetes::Cluster;
use super::reader::{Reader, parse_address};

/// Settings of the admission webhooks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Webhooks {
    /// Listen address; the port is not opened when `None`.
    pub address: Option<SocketAddr>,
}

impl Webhooks {
    /// Returns the names under which the API servers of `clusters` call the webhooks.
    pub(super) fn names(self, clusters: &[Cluster]) -> Vec<String> {
        let Some(address) = self.address else { return Vec::new() };
        let services = clusters.iter().map(|c| format!("{}.{}.svc", c.object_name("istiod"), c.namespace));
        services.chain((!address.ip().is_unspecified()).then(|| address.ip().to_string())).collect()
    }
}

/// Reads the section.
pub(super) fn read(reader: &mut Reader) -> Webhooks {
    let address = reader.take("webhooks.address", None, |text| parse_address(text).map(Some));
    if address.is_some() && !reader.has("sources.kubernetes") {
        reader.report("webhooks.address", "has no effect without sources.kubernetes".to_owned());
    }
    Webhooks { address }
}

impl fmt::Display for Webhooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.map_or(Ok(()), |address| writeln!(f, "webhooks:\n  address: \"{address}\""))
    }
}
