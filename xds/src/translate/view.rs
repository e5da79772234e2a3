//! The part of the mesh that a proxy sees, from which its resources are built.

mod policy;
mod reachability;
mod routing;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use registry::config::Kind;
use registry::model::mesh::MeshConfig;
use registry::model::security::MutualTlsMode;
use registry::model::service::{Endpoint, Hostname, Service, TlsMode};
use registry::model::traffic::Destination;
use registry::snapshot::{MergedDestinationRule, Snapshot};

pub(super) use self::policy::Policy;
pub(super) use self::reachability::Reachability;
pub(super) use self::routing::{RoutingRule, RoutingRules};
use super::names;
use crate::proxy::Proxy;

/// The part of the mesh that a proxy sees, whatever its role.
pub(super) struct ProxyView<'a> {
    pub(super) snapshot: &'a Snapshot,
    pub(super) proxy: &'a Proxy,
    pub(super) mesh: &'a MeshConfig,
    /// Services, oldest first.
    pub(super) services: Vec<Arc<Service>>,
    /// Index in `services` by host.
    by_host: BTreeMap<Hostname, usize>,
    /// Hosts of `ExternalName` services, by the host that they stand for.
    aliases: BTreeMap<Hostname, Vec<Hostname>>,
    pub(super) routing: RoutingRules,
    destination_rules: BTreeMap<Hostname, Arc<MergedDestinationRule>>,
    /// There are policies that may disable mTLS.
    has_peer_policies: bool,
    /// See [`Self::callers`].
    callers: OnceCell<Arc<[Endpoint]>>,
}

impl<'a> ProxyView<'a> {
    /// Creates a complete view.
    pub(super) fn new(snapshot: &'a Snapshot, proxy: &'a Proxy) -> Self {
        let services = snapshot.services_for(&proxy.namespace, &proxy.labels);
        let rules = snapshot
            .virtual_services_in_scope(&proxy.namespace, &proxy.labels)
            .into_iter()
            .map(|(object, spec)| RoutingRule {
                namespace: object.namespace.clone(),
                spec,
                path: config_path("virtual-service", &object.namespace, &object.name),
            })
            .collect();
        let mut view = Self::with_services(snapshot, proxy, services);
        view.routing =
            RoutingRules::new(rules, &view.services, |rule, service| view.may_route(rule, service));
        view
    }

    /// Creates a view of only these hosts, without routing. It is sufficient for their endpoints.
    pub(super) fn for_hosts(snapshot: &'a Snapshot, proxy: &'a Proxy, hosts: &BTreeSet<Hostname>) -> Self {
        if snapshot.sidecar_for(&proxy.namespace, &proxy.labels).is_some() {
            // With a `Sidecar`, a host may belong to the service of another namespace than without it.
            let mut services = snapshot.services_for(&proxy.namespace, &proxy.labels);
            services.retain(|service| hosts.contains(&service.hostname));
            return Self::with_services(snapshot, proxy, services);
        }
        let of = |host: &Hostname| snapshot.service(host, Some(&proxy.namespace)).cloned();
        Self::with_services(snapshot, proxy, hosts.iter().filter_map(of).collect())
    }

    fn with_services(snapshot: &'a Snapshot, proxy: &'a Proxy, services: Vec<Arc<Service>>) -> Self {
        let destination_rules = services
            .iter()
            .filter_map(|service| {
                let host = &service.hostname;
                let rule = snapshot.destination_rule(&proxy.namespace, &proxy.labels, host)?;
                Some((host.clone(), rule))
            })
            .collect();
        let by_host = services.iter().enumerate().map(|(index, s)| (s.hostname.clone(), index)).collect();
        let mut aliases: BTreeMap<Hostname, Vec<Hostname>> = BTreeMap::new();
        for alias in services.iter().filter(|service| service.external_name().is_some()) {
            let target = snapshot.resolve_alias(&alias.hostname, &proxy.namespace);
            aliases.entry(target.to_owned()).or_default().push(alias.hostname.clone());
        }
        Self {
            aliases,
            snapshot,
            proxy,
            mesh: snapshot.mesh(),
            services,
            by_host,
            routing: RoutingRules::default(),
            destination_rules,
            has_peer_policies: snapshot.objects_of(Kind::PeerAuthentication).next().is_some(),
            callers: OnceCell::new(),
        }
    }

    pub(super) fn service(&self, host: &str) -> Option<&Arc<Service>> {
        self.services.get(*self.by_host.get(host)?)
    }

    /// Returns the hosts by which clients call a service, its own first.
    pub(super) fn hosts_of<'s>(&'s self, service: &'s Service) -> impl Iterator<Item = &'s str> {
        let in_clusters = service.kubernetes.iter().flat_map(|kubernetes| &kubernetes.aliases);
        let external_names = self.aliases.get(&service.hostname).into_iter().flatten();
        [&service.hostname].into_iter().chain(in_clusters).chain(external_names).map(String::as_str)
    }

    /// Returns the host of a destination, or the one that it stands for if it is an `ExternalName` service.
    pub(super) fn destination_host<'s>(&'s self, destination: &'s Destination) -> &'s str {
        self.snapshot.resolve_alias(&destination.host, &self.proxy.namespace)
    }

    /// Returns the port of a destination: the configured one, or else the only port of the service, or else
    /// that of the listener.
    pub(super) fn destination_port(&self, destination: &Destination, port: u16) -> u16 {
        if let Some(selector) = destination.port.as_ref().filter(|selector| selector.number != 0) {
            return selector.number;
        }
        match self.service(self.destination_host(destination)).map(|service| service.ports.as_slice()) {
            Some([only]) => only.number,
            Some(_) | None => port,
        }
    }

    /// Returns the name of the cluster of a destination. `port` is that of the listener.
    pub(super) fn cluster_name(&self, destination: &Destination, port: u16) -> String {
        let port = self.destination_port(destination, port);
        names::outbound_cluster(port, &destination.subset, self.destination_host(destination))
    }

    /// Returns whether the namespace of a `VirtualService` may route this proxy's calls to a service.
    pub(super) fn may_route(&self, rule: &RoutingRule, service: &Service) -> bool {
        self.snapshot.may_route(&rule.namespace, &self.proxy.namespace, service)
    }

    /// Returns the `DestinationRule` of a host.
    pub(super) fn destination_rule(&self, host: &str) -> Option<&MergedDestinationRule> {
        self.destination_rules.get(host).map(|rule| &**rule)
    }

    /// Returns the path of the `DestinationRule` of a host.
    pub(super) fn destination_rule_path(&self, host: &str) -> Option<String> {
        let object = self.destination_rule(host)?.from.first()?;
        Some(config_path("destination-rule", &object.namespace, &object.name))
    }

    /// Returns the policy for a port of a subset. An empty subset means the whole host.
    pub(super) fn policy(&self, host: &str, port: u16, subset: &str) -> Policy<'_> {
        Policy::new(self.destination_rule(host).map(|rule| &rule.rule), self.mesh, port, subset)
    }

    pub(super) fn endpoints(&self, service: &Service) -> Arc<[Endpoint]> {
        Arc::clone(self.snapshot.endpoints_of(service))
    }

    /// Returns whether an endpoint accepts mTLS on a port: it has a proxy, and no policy disables mTLS.
    pub(super) fn speaks_mtls(&self, endpoint: &Endpoint, port: u16) -> bool {
        let has_proxy = match endpoint.tls_mode {
            TlsMode::Istio => true,
            TlsMode::Disabled => false,
        };
        has_proxy
            && (!self.has_peer_policies
                || self.snapshot.peer_authentication(&endpoint.namespace, &endpoint.labels).mode_of(port)
                    != MutualTlsMode::Disable)
    }

    /// Returns the endpoints of the largest service to which the proxy's application belongs. When they
    /// change and zone-aware routing is in use, all resources of their proxies are translated again (see `affected`).
    pub(super) fn callers(&self) -> &[Endpoint] {
        self.callers.get_or_init(|| {
            let Proxy { namespace, addresses, labels, .. } = self.proxy;
            let own = self.snapshot.inbound_services(namespace, addresses, labels);
            let endpoints = own.iter().map(|(service, _, _)| self.endpoints(service));
            endpoints.max_by_key(|endpoints| endpoints.len()).unwrap_or_default()
        })
    }

    /// Returns the trust domain of the mesh, followed by its aliases.
    pub(super) fn trust_domains(&self) -> Vec<String> {
        let own = self.snapshot.trust_domain().to_owned();
        let aliases = self.snapshot.settings().trust_domain_aliases.iter().filter(|alias| **alias != own);
        [own.clone()].into_iter().chain(aliases.cloned()).collect()
    }
}

fn config_path(kind: &str, namespace: &str, name: &str) -> String {
    format!("/apis/networking.istio.io/v1/namespaces/{namespace}/{kind}/{name}")
}
