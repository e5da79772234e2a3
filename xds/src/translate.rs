//! Translation of a snapshot of the mesh to the resources of a proxy. Pure and deterministic.
//!
//! [`translate`] is the complete translation, [`endpoints`] the part that changes most often. The role of the
//! proxy is the first choice: it determines which resources there are. A sidecar gets some for each direction
//! of its application's traffic, `outbound` and `inbound`. They are built from a `ProxyView`, the part of the
//! mesh that the proxy sees, with the parts that all roles and directions share: clusters, routes, listeners,
//! TLS, authorization.

// What a proxy gets, by direction of the traffic.
mod inbound;
mod outbound;

// The parts from which it is built.
mod access_log;
mod alpn;
mod authz;
mod cluster;
mod endpoint;
mod http;
mod jwt;
mod listener;
pub mod names;
mod pb;
mod route;
mod tls;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::{Message, Name};
use registry::model::service::Hostname;
use registry::snapshot::Snapshot;
use xxhash_rust::xxh3::xxh3_64;

use self::inbound::InboundView;
use self::outbound::OutboundView;
pub use self::tls::{CERTIFICATE_SECRET, ROOT_SECRET, SDS_CLUSTER};
use self::view::ProxyView;
use crate::proxy::{Proxy, Role, SidecarSettings};
use crate::resources::{Resource, ResourceType, Resources};

/// Returns the resources that `proxy` should have at this snapshot.
#[must_use]
pub fn translate(snapshot: &Snapshot, proxy: &Proxy) -> Resources {
    let proxy = &proxy.with_pod_details(snapshot);
    let view = ProxyView::new(snapshot, proxy);
    match &proxy.role {
        Role::Sidecar(settings) => sidecar(&view, settings),
    }
}

/// Returns the endpoints of these hosts for their clusters, as far as `proxy` sees the hosts.
#[must_use]
pub fn endpoints(snapshot: &Snapshot, proxy: &Proxy, hosts: &BTreeSet<Hostname>) -> Vec<Arc<Resource>> {
    let proxy = &proxy.with_pod_details(snapshot);
    load_assignments(&ProxyView::for_hosts(snapshot, proxy, hosts)).collect()
}

/// Returns the hosts of which `proxy` has clusters. Changes of other hosts do not affect it.
#[must_use]
pub fn visible_hosts(snapshot: &Snapshot, proxy: &Proxy) -> BTreeSet<Hostname> {
    let services = snapshot.services_for(&proxy.namespace, &proxy.with_pod_details(snapshot).labels);
    services.iter().map(|service| service.hostname.clone()).collect()
}

/// Returns the resources of a sidecar, for the calls of its application and for those to it.
fn sidecar(view: &ProxyView<'_>, settings: &SidecarSettings) -> Resources {
    let (outbound, inbound) = (OutboundView::new(view, settings), InboundView::new(view, settings));
    let clusters = outbound::clusters(&outbound).chain(inbound::clusters(&inbound));
    let (mut listeners, routes) = outbound::listeners(&outbound, &inbound.reserved_listeners());
    listeners.extend(inbound::listeners(&inbound));
    Resources {
        by_type: BTreeMap::from([
            (ResourceType::Cluster, by_name(clusters.map(|c| (c.name.clone(), c)))),
            (ResourceType::Endpoint, collect(load_assignments(view))),
            (ResourceType::Listener, by_name(listeners.into_iter().map(|l| (l.name.clone(), l)))),
            (ResourceType::Route, by_name(routes.into_iter().map(|r| (r.name.clone(), r)))),
        ]),
    }
}

fn load_assignments(view: &ProxyView<'_>) -> impl Iterator<Item = Arc<Resource>> {
    cluster::load_assignments(view).map(|assignment| resource(assignment.cluster_name.clone(), &assignment))
}

fn by_name<M: Message + Name>(
    messages: impl IntoIterator<Item = (String, M)>,
) -> BTreeMap<String, Arc<Resource>> {
    collect(messages.into_iter().map(|(name, message)| resource(name, &message)))
}

fn collect(resources: impl IntoIterator<Item = Arc<Resource>>) -> BTreeMap<String, Arc<Resource>> {
    resources.into_iter().map(|resource| (resource.name.clone(), resource)).collect()
}

/// Encodes a message. Its version is a hash of the bytes, which is equal on every member.
fn resource<M: Message + Name>(name: String, message: &M) -> Arc<Resource> {
    let body = wire::canonical::any(message);
    Arc::new(Resource { name, version: xxh3_64(&body.value), body })
}
