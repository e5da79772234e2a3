//! DNS names and addresses of the services that a workload sees. Its agent answers DNS queries with them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use registry::merge::accessors::Labels;
use registry::model::service::{Endpoint, Health, Resolution, Service};
use registry::snapshot::Snapshot;
use wire::mesh::{Name, Names};
use xds::translate::names::{block_address, domains, service_addresses};

/// Workload for which DNS names are computed.
#[derive(Debug, Clone)]
pub(crate) struct DnsScope {
    pub(crate) namespace: String,
    pub(crate) labels: Labels,
    /// Loopback block of its proxy. Set only without traffic capture.
    pub(crate) loopback_block: Option<Ipv4Net>,
    /// Kubernetes cluster of a pod, whose DNS resolves the services of that cluster.
    pub(crate) cluster: Option<String>,
}

/// Services from which the names are computed. Equal values give equal names.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct VisibleServices(Vec<VisibleService>);

#[derive(Debug, Clone)]
struct VisibleService {
    /// Service that has the name.
    named: Arc<Service>,
    /// Service that has the addresses: another one if `named` is of type `ExternalName`.
    target: Arc<Service>,
    /// Endpoints of a headless target, whose addresses it resolves to.
    endpoints: Option<Arc<[Endpoint]>>,
}

impl PartialEq for VisibleService {
    fn eq(&self, other: &Self) -> bool {
        let endpoints = |service: &Self| service.endpoints.as_ref().map(|endpoints| endpoints.as_ptr());
        Arc::ptr_eq(&self.named, &other.named)
            && Arc::ptr_eq(&self.target, &other.target)
            && endpoints(self) == endpoints(other)
    }
}

impl DnsScope {
    /// Returns the services that the workload sees, without those that the DNS of its cluster resolves.
    pub(crate) fn visible_services(&self, snapshot: &Snapshot) -> VisibleServices {
        let visible = |named: Arc<Service>| {
            let target = match named.external_name() {
                Some(host) => {
                    snapshot.service(snapshot.resolve_alias(host, &self.namespace), Some(&self.namespace))?
                }
                None => &named,
            };
            if self.is_resolved_by_cluster(&named) && self.is_resolved_by_cluster(target) {
                return None;
            }
            let endpoints = self.is_headless(target).then(|| Arc::clone(snapshot.endpoints_of(target)));
            Some(VisibleService { target: Arc::clone(target), endpoints, named })
        };
        VisibleServices(
            snapshot.services_for(&self.namespace, &self.labels).into_iter().filter_map(visible).collect(),
        )
    }

    /// Returns all names with their addresses. If several services have the same name, the first one wins.
    pub(crate) fn names(&self, services: &VisibleServices, domain: &str) -> Names {
        let mut names: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
        for VisibleService { named, target, endpoints } in &services.0 {
            let endpoints = endpoints.as_deref().unwrap_or_default();
            let addresses = self.addresses(target, endpoints);
            if addresses.is_empty() {
                continue;
            }
            let aliases = named.kubernetes.iter().flat_map(|kubernetes| kubernetes.aliases.iter().cloned());
            for host in domains(&named.hostname, &self.namespace, domain).into_iter().chain(aliases) {
                for (label, address) in pod_names(endpoints) {
                    names.entry(format!("{label}.{host}")).or_default().push(address);
                }
                names.entry(host.to_ascii_lowercase()).or_insert_with(|| addresses.clone());
            }
        }
        let name = |(host, addresses): (String, Vec<IpAddr>)| Name {
            host,
            addresses: addresses.iter().map(ToString::to_string).collect(),
        };
        let domain = if self.cluster.is_some() { String::new() } else { domain.to_owned() };
        Names { names: names.into_iter().map(name).collect(), domain }
    }

    /// Returns whether the DNS of the pod's cluster has the complete answer for a service.
    fn is_resolved_by_cluster(&self, service: &Service) -> bool {
        let (Some(cluster), Some(kubernetes)) = (&self.cluster, &service.kubernetes) else { return false };
        kubernetes.clusters.contains_key(cluster)
            && (kubernetes.clusters.len() == 1 || !self.is_headless(service))
    }

    fn addresses(&self, service: &Service, endpoints: &[Endpoint]) -> Vec<IpAddr> {
        if let Some(block) = self.loopback_block {
            let address = block_address(block.network(), block.prefix_len(), service.vip_index);
            return address.map(IpAddr::from).into_iter().collect();
        }
        if self.is_headless(service) {
            // Kubernetes only publishes pods that are ready.
            let published =
                endpoints.iter().filter(|e| service.kubernetes.is_none() || e.health == Health::Healthy);
            let mut addresses: Vec<IpAddr> =
                published.filter_map(|endpoint| endpoint.address.parse().ok()).collect();
            addresses.sort();
            addresses.dedup();
            return addresses;
        }
        // Only single addresses can be DNS answers.
        let single = service_addresses(service, self.cluster.as_deref().unwrap_or_default())
            .into_iter()
            .filter(|net| net.prefix_len() == net.max_prefix_len());
        single.map(|net| net.addr()).collect()
    }

    /// Returns whether clients connect to the endpoints of the service directly.
    fn is_headless(&self, service: &Service) -> bool {
        self.loopback_block.is_none()
            && service.resolution == Resolution::None
            && service.addresses.is_empty()
    }
}

/// Returns the DNS labels of the ready pods of a headless service, with their addresses.
fn pod_names(endpoints: &[Endpoint]) -> impl Iterator<Item = (&String, IpAddr)> {
    let ready = endpoints.iter().filter(|endpoint| endpoint.health == Health::Healthy);
    ready.filter_map(|endpoint| {
        Some((endpoint.labels.get(Endpoint::HOSTNAME_LABEL)?, endpoint.address.parse().ok()?))
    })
}

#[cfg(test)]
mod tests {
    use registry::state::{Batch, Revision, State};

    use super::*;

    /// Applies YAML to the state.
    fn applied(state: &mut State, yaml: &str) -> Snapshot {
        let (objects, _) = registry::config::parse("test.yaml", yaml).unwrap();
        let revision = Revision(state.revision().0 + 1);
        state.apply(revision, &Batch::put_objects(1, "test", objects));
        Snapshot::build(state)
    }

    fn entry(name: &str, spec: &str) -> String {
        format!(
            "apiVersion: networking.istio.io/v1\nkind: ServiceEntry\nmetadata: {{name: {name}, namespace: shop}}\n\
             spec: {{{spec}, ports: [{{number: 80, name: http, protocol: HTTP}}]}}\n---\n"
        )
    }

    fn scope(namespace: &str, block: Option<&str>) -> DnsScope {
        let block = block.map(|block| block.parse().unwrap());
        DnsScope {
            namespace: namespace.to_owned(),
            labels: Labels::default(),
            loopback_block: block,
            cluster: None,
        }
    }

    fn lines(scope: &DnsScope, snapshot: &Snapshot) -> Vec<String> {
        let answer = scope.names(&scope.visible_services(snapshot), snapshot.domain_suffix());
        assert_eq!(answer.domain, "cluster.local");
        answer.names.iter().map(|name| format!("{} {}", name.host, name.addresses.join(","))).collect()
    }

    fn mesh() -> (State, Snapshot) {
        let yaml = [
            entry(
                "pay",
                "hosts: [pay.shop.svc.cluster.local], addresses: [10.9.0.1, 'fd09::1'], resolution: STATIC, endpoints: [{address: 10.1.1.1}]",
            ),
            entry(
                "own",
                "hosts: [own.shop.svc.cluster.local], exportTo: ['.'], resolution: STATIC, endpoints: [{address: 10.1.1.1}]",
            ),
            entry("each", "hosts: [each.example.com], resolution: NONE, endpoints: []"),
            entry("all", "hosts: ['*.Example.org'], addresses: [10.9.0.9], resolution: NONE"),
            entry("net", "hosts: [net.example.com], addresses: [10.8.0.0/16], resolution: NONE"),
        ];
        let mut state = State::default();
        let snapshot = applied(&mut state, &yaml.concat());
        (state, snapshot)
    }

    #[test]
    fn captured_workloads_get_service_addresses_and_short_names_of_their_namespace() {
        let (_, snapshot) = mesh();
        let names = lines(&scope("shop", None), &snapshot);
        for expected in [
            "pay 10.9.0.1,fd09::1",
            "pay.shop 10.9.0.1,fd09::1",
            "pay.shop.svc.cluster.local 10.9.0.1,fd09::1",
            "*.example.org 10.9.0.9",
        ] {
            assert!(names.iter().any(|line| line == expected), "{expected}: {names:#?}");
        }
        let own = names.iter().find(|line| line.starts_with("own ")).unwrap();
        assert!(own.contains("240.240.0.") && own.contains("2001:2::"), "automatic addresses: {own}");
        assert!(
            !names.iter().any(|line| line.contains(".example.com")),
            "services without addresses have no names: {names:#?}"
        );
        let elsewhere = lines(&scope("bank", None), &snapshot);
        assert!(elsewhere.iter().any(|line| line.starts_with("pay.shop ")), "{elsewhere:#?}");
        assert!(
            !elsewhere.iter().any(|line| line.starts_with("pay ") || line.starts_with("own")),
            "{elsewhere:#?}"
        );
    }

    #[test]
    fn workloads_without_capture_get_addresses_of_their_loopback_block() {
        let (_, snapshot) = mesh();
        let names = lines(&scope("shop", Some("127.240.16.0/20")), &snapshot);
        assert!(names.iter().all(|line| line.contains(" 127.240.")), "{names:#?}");
        assert!(names.iter().any(|line| line.starts_with("pay ")), "{names:#?}");
    }

    #[test]
    fn names_are_computed_again_only_after_a_service_changed() {
        let (mut state, before) = mesh();
        let scope = scope("shop", None);
        let services = scope.visible_services(&before);
        assert!(services == scope.visible_services(&before));
        let after = applied(
            &mut state,
            &entry("more", "hosts: [more.example.com], resolution: STATIC, endpoints: [{address: 10.1.1.1}]"),
        );
        assert!(services != scope.visible_services(&after));
    }
}
