//! Effect of a change of the mesh on the proxies.
//!
//! [`Impact::of`] examines a change once. [`Impact::for_proxy`] runs for every proxy and must stay cheap.
//! Both are pure. They may overestimate the effect: the translation then finds no difference, and nothing is
//! sent. They never underestimate it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use registry::config::{Kind, Object, Spec};
use registry::model::service::{Endpoint, Hostname, Resolution, Service};
use registry::model::traffic::TrafficPolicy;
use registry::snapshot::{Candidate, Snapshot};
use registry::state::{Changes, NodeKey, ObjectKey};

use crate::proxy::Proxy;

/// Part of a proxy's resources that must be translated again. Each variant includes the ones before it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Affected {
    #[default]
    Nothing,
    /// Only the endpoints of these hosts.
    Endpoints(BTreeSet<Hostname>),
    Full,
}

impl Affected {
    /// Combines two effects.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        match (self, other) {
            (Self::Full, _) | (_, Self::Full) => Self::Full,
            (Self::Nothing, other) => other,
            (this, Self::Nothing) => this,
            (Self::Endpoints(mut hosts), Self::Endpoints(more)) => {
                hosts.extend(more);
                Self::Endpoints(hosts)
            }
        }
    }
}

/// A set of namespaces.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Scope {
    everywhere: bool,
    namespaces: BTreeSet<String>,
}

impl Scope {
    fn has(&self, namespace: &str) -> bool {
        self.everywhere || self.namespaces.contains(namespace)
    }

    /// Adds the namespaces to which an object in `namespace` is exported. An empty list is the default: all.
    fn export(&mut self, namespace: &str, export_to: &[String]) {
        self.everywhere |= export_to.is_empty();
        for to in export_to {
            match to.as_str() {
                "*" => self.everywhere = true,
                "." => _ = self.namespaces.insert(namespace.to_owned()),
                "~" => {}
                name => _ = self.namespaces.insert(name.to_owned()),
            }
        }
    }
}

/// Change of a host.
#[derive(Debug, Clone, Default)]
struct HostImpact {
    /// The clusters of the host are unchanged, so its endpoints can be pushed alone.
    endpoints_only: bool,
    /// Namespaces that see the host or saw it before.
    visible_in: Scope,
    /// Addresses of the endpoints, before and after, whose proxies are affected because the host is their
    /// inbound service.
    addresses: BTreeSet<String>,
}

/// Effect of a change on the proxies.
#[derive(Debug, Clone, Default)]
pub struct Impact {
    full: Scope,
    hosts: BTreeMap<Hostname, HostImpact>,
    nodes: BTreeSet<NodeKey>,
}

impl Impact {
    /// Returns the effect of `changes`, which led from `old` to `new`.
    #[must_use]
    pub fn of(changes: &Changes, old: &Snapshot, new: &Snapshot) -> Self {
        let mut impact = Self { nodes: changes.nodes.clone(), ..Self::default() };
        impact.full.everywhere = changes.mesh;
        for key in &changes.objects {
            let versions = [old, new].map(|snapshot| snapshot.object(key));
            impact.add_object(key, versions, new.root_namespace());
        }
        let is_zone_aware = !changes.hosts.is_empty() && has_zone_aware_routing(new);
        for host in &changes.hosts {
            impact.hosts.insert(host.clone(), HostImpact::of(host, old, new, is_zone_aware));
        }
        impact
    }

    /// Returns the part of a proxy's resources that must be translated again. `hosts` are the hosts of whose
    /// endpoints it has some.
    #[must_use]
    pub fn for_proxy(&self, proxy: &Proxy, hosts: &BTreeSet<Hostname>) -> Affected {
        let has_moved =
            !self.nodes.is_empty() && proxy.kubernetes_node().is_some_and(|node| self.nodes.contains(&node));
        if has_moved || self.full.has(&proxy.namespace) {
            return Affected::Full;
        }
        let own: Vec<String> = match self.hosts.is_empty() {
            true => Vec::new(),
            false => proxy.addresses.iter().map(ToString::to_string).collect(),
        };
        let mut endpoints = BTreeSet::new();
        for (host, impact) in &self.hosts {
            let inbound = own.iter().any(|address| impact.addresses.contains(address));
            if inbound || (!impact.endpoints_only && impact.visible_in.has(&proxy.namespace)) {
                return Affected::Full;
            }
            if impact.endpoints_only && hosts.contains(host) {
                endpoints.insert(host.clone());
            }
        }
        if endpoints.is_empty() { Affected::Nothing } else { Affected::Endpoints(endpoints) }
    }

    fn add_object(&mut self, key: &ObjectKey, versions: [Option<&Arc<Object>>; 2], root: &str) {
        match key.kind {
            // The hosts that they declare are in `Changes::hosts`. Groups are templates.
            Kind::ServiceEntry | Kind::WorkloadEntry | Kind::WorkloadGroup => {}
            // These kinds have no effect.
            Kind::Gateway
            | Kind::EnvoyFilter
            | Kind::ProxyConfig
            | Kind::WasmPlugin
            | Kind::TrafficExtension => {}
            // Clients follow the mTLS mode of servers in every namespace.
            Kind::PeerAuthentication | Kind::MeshConfig => self.full.everywhere = true,
            Kind::VirtualService | Kind::DestinationRule => {
                for object in versions.into_iter().flatten() {
                    self.full.export(&key.namespace, exported_to(object));
                }
            }
            Kind::Sidecar | Kind::RequestAuthentication | Kind::AuthorizationPolicy | Kind::Telemetry => {
                self.full.everywhere |= key.namespace == root;
                self.full.namespaces.insert(key.namespace.clone());
            }
        }
    }
}

/// Returns the namespaces to which an object is exported. A delegate affects every proxy that sees the route
/// which refers to it.
fn exported_to(object: &Object) -> &[String] {
    #[expect(clippy::wildcard_enum_match_arm, reason = "only these kinds have an export and come here")]
    match object.spec.as_ref() {
        Spec::VirtualService(spec) if !spec.hosts.is_empty() => &spec.export_to,
        Spec::DestinationRule(spec) => &spec.export_to,
        _ => &[],
    }
}

impl HostImpact {
    fn of(host: &str, old: &Snapshot, new: &Snapshot, is_zone_aware: bool) -> Self {
        let is_same_service = new.same_service(old, host);
        let mut impact = Self { endpoints_only: is_same_service, ..Self::default() };
        for (own, other) in [(old, new), (new, old)] {
            for Candidate { service, endpoints, .. } in own.candidates(host) {
                impact.endpoints_only &= uses_eds(service);
                impact.visible_in.export(&service.namespace, &service.export_to);
                // With zone-aware routing, the clusters of a proxy depend on all endpoints of its own service.
                let unaffected: &[Endpoint] =
                    if is_same_service && !is_zone_aware { other.endpoints_of(service) } else { &[] };
                let affected =
                    endpoints.iter().filter(|endpoint| unaffected.binary_search(endpoint).is_err());
                impact.addresses.extend(affected.map(|endpoint| endpoint.address.clone()));
            }
        }
        impact
    }
}

/// Returns whether the mesh or any `DestinationRule` has settings for zone-aware routing.
fn has_zone_aware_routing(snapshot: &Snapshot) -> bool {
    let in_policy = |policy: &TrafficPolicy| {
        let of_ports = policy.port_level_settings.iter().filter_map(|port| port.load_balancer.as_ref());
        policy.load_balancer.iter().chain(of_ports).any(|lb| lb.zone_aware_lb_setting.is_some())
    };
    let in_rule = |object: &Arc<Object>| {
        let Spec::DestinationRule(rule) = &*object.spec else { return false };
        let of_subsets = rule.subsets.iter().filter_map(|subset| subset.traffic_policy.as_ref());
        rule.traffic_policy.iter().chain(of_subsets).any(in_policy)
    };
    snapshot.mesh().zone_aware_lb_setting.is_some() || snapshot.objects_of(Kind::DestinationRule).any(in_rule)
}

/// Returns whether the clusters of a service use EDS. The endpoints of DNS services are part of the cluster.
fn uses_eds(service: &Service) -> bool {
    match service.resolution {
        Resolution::Static => true,
        Resolution::None | Resolution::Dns | Resolution::DnsRoundRobin | Resolution::DynamicDns => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use registry::state::{Batch, Revision, State};

    /// Adds the endpoint 10.0.0.2 to a service, and returns the effect on the proxies at 10.0.0.1, 10.0.0.2 and
    /// outside the service.
    fn effects_of_a_new_endpoint(other_objects: &str) -> [Affected; 3] {
        let mut state = State::default();
        let mut with = |revision, endpoints: &str| {
            let yaml = format!(
                "apiVersion: networking.istio.io/v1\nkind: ServiceEntry\nmetadata: {{name: own, namespace: a}}\n\
                 spec: {{hosts: [own.example.com], resolution: STATIC, endpoints: [{endpoints}], \
                 ports: [{{number: 80, name: http, protocol: HTTP}}]}}\n{other_objects}"
            );
            let (objects, _) = registry::config::parse("test.yaml", &yaml).unwrap();
            let (changes, _) = state.apply(Revision(revision), &Batch::put_objects(1, "test", objects));
            (changes, Snapshot::build(&state))
        };
        let (_, old) = with(1, "{address: 10.0.0.1}");
        let (changes, new) = with(2, "{address: 10.0.0.1}, {address: 10.0.0.2}");
        let impact = Impact::of(&changes, &old, &new);
        ["10.0.0.1", "10.0.0.2", "10.0.0.9"].map(|address| {
            let node = serde_json::json!({"id": format!("sidecar~{address}~app.a~a.svc.cluster.local")});
            let proxy = Proxy::from_node(&wire::json::message_from_json(&node).unwrap(), None).unwrap();
            impact.for_proxy(&proxy, &["own.example.com".to_owned()].into())
        })
    }

    #[test]
    fn a_new_endpoint_affects_all_resources_of_its_peers_only_with_zone_aware_routing() {
        let endpoints = || Affected::Endpoints(["own.example.com".to_owned()].into());
        assert_eq!(effects_of_a_new_endpoint(""), [endpoints(), Affected::Full, endpoints()]);
        let rule = "---\n{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: r}, \
                    spec: {host: b.example.com, trafficPolicy: {loadBalancer: {zoneAwareLbSetting: {enabled: true}}}}}";
        assert_eq!(effects_of_a_new_endpoint(rule), [Affected::Full, Affected::Full, endpoints()]);
    }
}
