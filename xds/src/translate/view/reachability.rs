//! Restriction of a service's endpoints to the cluster, the node and the address family of a client.

use std::net::IpAddr;

use registry::host;
use registry::model::service::{Endpoint, Service};
use registry::snapshot::Snapshot;

use crate::proxy::Proxy;

/// Conditions on the endpoints of a service that a proxy may call.
#[derive(Debug, Clone, Copy)]
pub(in crate::translate) struct Reachability<'a> {
    cluster: Option<&'a str>,
    node: Option<&'a String>,
    /// Address whose family is used for pods that have both.
    family_of: Option<&'a IpAddr>,
}

impl<'a> Reachability<'a> {
    pub(in crate::translate) fn new(snapshot: &Snapshot, proxy: &'a Proxy, service: &Service) -> Self {
        let kubernetes = service.kubernetes.as_deref();
        let is_node_local = kubernetes.is_some_and(|kubernetes| kubernetes.node_local);
        let node = proxy.labels.get(Endpoint::NODE_LABEL).filter(|_| is_node_local);
        let is_local = node.is_some() || is_cluster_local(snapshot, proxy, service);
        Self {
            cluster: is_local.then_some(proxy.cluster.as_str()),
            node,
            family_of: proxy.addresses.first().filter(|_| kubernetes.is_some_and(|k| k.dual_stack)),
        }
    }

    pub(in crate::translate) fn includes(&self, endpoint: &Endpoint) -> bool {
        let has_family = |own: &IpAddr| {
            !endpoint.labels.contains_key(Endpoint::POD_LABEL)
                || endpoint.address.contains(':') == own.is_ipv6()
        };
        self.cluster.is_none_or(|cluster| endpoint.cluster == cluster)
            && self.node.is_none_or(|node| endpoint.labels.get(Endpoint::NODE_LABEL) == Some(node))
            && self.family_of.is_none_or(has_family)
    }
}

/// Returns whether clients only call endpoints in their own cluster. The most specific host in the mesh's
/// `serviceSettings` decides. Without one, this holds for the services of Kubernetes and of the control plane.
fn is_cluster_local(snapshot: &Snapshot, proxy: &Proxy, service: &Service) -> bool {
    let declared = snapshot.mesh().service_settings.iter().flat_map(|entry| {
        let is_local = entry.settings.as_ref().is_some_and(|settings| settings.cluster_local);
        entry.hosts.iter().map(move |pattern| (pattern, is_local))
    });
    let best = declared
        .filter(|(pattern, _)| host::covers(pattern, &service.hostname))
        .max_by_key(|(pattern, _)| (!pattern.starts_with('*'), pattern.len()));
    if let Some((_, is_local)) = best {
        return is_local;
    }
    let (namespace, name) = (service.namespace.as_str(), service.name.as_str());
    let is_infrastructure = namespace == "kube-system"
        || (namespace, name) == ("default", "kubernetes")
        || namespace == snapshot.root_namespace() && name.split('-').next() == Some("istiod");
    is_infrastructure && service.cluster_addresses(&proxy.cluster).is_some()
}
