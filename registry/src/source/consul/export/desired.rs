//! Desired content of the catalog, derived from the services of the mesh.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::{ExportSettings, META_HEALTHY};
use crate::config::validate::grammar;
use crate::model::service::{Endpoint, Health, Location, Service, ServicePort, SourceId};
use crate::snapshot::Snapshot;
use crate::source::consul::convert::{META_NAMESPACE, META_SERVICE_ACCOUNT};
use crate::source::consul::response::NodeService;

/// Label that is copied to the metadata, because Consul's clients also select instances by it.
const VERSION: &str = "version";

/// Desired entries by ID.
pub type Desired = BTreeMap<String, NodeService>;

/// A service with all its endpoints.
type ServiceWithEndpoints = (Arc<Service>, Arc<[Endpoint]>);

/// Detects whether a snapshot differs from the previous one in exported services. Most do not.
#[derive(Debug, Default)]
pub struct ChangeDetector {
    /// Services of the previous snapshot; `None` before the first one.
    services: Option<Vec<ServiceWithEndpoints>>,
}

impl ChangeDetector {
    /// Returns true if the exported entries may differ from those of the previous snapshot, and remembers
    /// this one.
    pub fn has_changed(&mut self, snapshot: &Snapshot, settings: &ExportSettings) -> bool {
        let with_endpoints =
            |service: &Arc<Service>| (Arc::clone(service), Arc::clone(snapshot.endpoints_of(service)));
        let services: Vec<_> = snapshot.services().map(with_endpoints).collect();
        let previous = self.services.replace(services);
        let (Some(previous), Some(services)) = (previous, &self.services) else { return true };
        previous.len() != services.len()
            || previous.iter().zip(services).any(|((service, endpoints), (current, current_endpoints))| {
                let is_same = Arc::ptr_eq(service, current) || service == current;
                let exported = |endpoints| exported_endpoints(current, endpoints, settings);
                !is_same
                    || !Arc::ptr_eq(endpoints, current_endpoints)
                        && !exported(endpoints).eq(exported(current_endpoints))
            })
    }
}

/// Returns the entries for endpoints of all public services, except those that were imported from Consul. The
/// second value lists services that are exported under a different name or not at all, with the reason.
#[must_use]
pub fn desired(snapshot: &Snapshot, settings: &ExportSettings) -> (Desired, Vec<String>) {
    let (mut entries, mut problems) = (Desired::new(), Vec::new());
    // Names in use. Names of Consul's own services have precedence.
    let in_consul =
        snapshot.services().filter_map(|service| Some((consul_name(service, settings)?, service)));
    let mut names: BTreeMap<String, String> =
        in_consul.map(|(name, service)| (name.to_owned(), service.hostname.clone())).collect();
    for service in snapshot.services() {
        let Some(port) = service.ports.first() else { continue };
        let mut endpoints = exported_endpoints(service, snapshot.endpoints_of(service), settings).peekable();
        if endpoints.peek().is_none() {
            continue;
        }
        let name = match consul_name(service, settings) {
            // The endpoints are additional instances of a Consul service.
            Some(name) => name.to_owned(),
            None => match reserve_name(service, settings, &mut names, &mut problems) {
                Some(name) => name,
                None => continue,
            },
        };
        for endpoint in endpoints {
            if let Some(entry) = entry(&name, service, port, endpoint, settings) {
                entries.insert(entry.id.clone(), entry);
            }
        }
    }
    (entries, problems)
}

/// Returns the endpoints of a service that are exported.
fn exported_endpoints<'a>(
    service: &'a Service,
    endpoints: &'a [Endpoint],
    settings: &'a ExportSettings,
) -> impl Iterator<Item = &'a Endpoint> {
    let is_public_service = is_public(service);
    endpoints.iter().filter(move |endpoint| is_public_service && is_exported(endpoint, service, settings))
}

/// Returns true for services inside the mesh that are exported to all namespaces. A catalog has no namespaces
/// that could restrict their visibility.
fn is_public(service: &Service) -> bool {
    let opted_out = service.kubernetes.as_ref().is_some_and(|kubernetes| kubernetes.no_consul_export);
    !opted_out && service.location == Location::Internal && service.export_to.iter().any(|to| to == "*")
}

/// Returns true if the endpoint has an IP address and was not imported from Consul.
fn is_exported(endpoint: &Endpoint, service: &Service, settings: &ExportSettings) -> bool {
    let is_imported = match &service.source {
        SourceId::Consul(datacenter) => datacenter.split('/').next() == Some(endpoint.cluster.as_str()),
        SourceId::Config | SourceId::Workload | SourceId::Kubernetes(_) | SourceId::File(_) => false,
    };
    !is_imported && endpoint.cluster != settings.cluster && endpoint.address.parse::<IpAddr>().is_ok()
}

/// Returns the Consul service name in a host such as `web.service.consul` or `web.service.dc1.consul`, if it
/// is in this datacenter.
fn consul_name<'a>(service: &'a Service, settings: &ExportSettings) -> Option<&'a str> {
    let rest = service.hostname.strip_suffix(settings.domain.as_str())?.strip_suffix('.')?;
    let here = format!(".service.{}", settings.datacenter.to_ascii_lowercase());
    let name = rest.strip_suffix(here.as_str()).or_else(|| rest.strip_suffix(".service"))?;
    (grammar::is_host(name) && !name.contains('.')).then_some(name)
}

/// Reserves a name for a service. The namespace is appended if the name is already in use.
fn reserve_name(
    service: &Service,
    settings: &ExportSettings,
    names: &mut BTreeMap<String, String>,
    problems: &mut Vec<String>,
) -> Option<String> {
    let host = format!("{}/{}", service.namespace, service.hostname);
    let short = format!("{}{}", settings.prefix, service.name.replace(['.', '_'], "-")).to_ascii_lowercase();
    let qualified = format!("{short}-{}", service.namespace);
    let owner = names.get(&short).filter(|other| **other != host);
    if let Some(other) = owner {
        problems.push(format!("{host}: the name {short} is used by {other}; exported as {qualified}"));
    }
    let name = if owner.is_some() { qualified } else { short };
    if !grammar::is_label(&name) {
        problems.push(format!("{host}: not exported, because {name} is not a valid DNS label"));
        return None;
    }
    match names.insert(name.clone(), host.clone()).filter(|other| *other != host) {
        Some(other) => {
            problems.push(format!("{host}: not exported, because the name {name} is used by {other}"));
            names.insert(name, other);
            None
        }
        None => Some(name),
    }
}

fn entry(
    name: &str,
    service: &Service,
    port: &ServicePort,
    endpoint: &Endpoint,
    settings: &ExportSettings,
) -> Option<NodeService> {
    let number = endpoint.port(port)?;
    let healthy = endpoint.health == Health::Healthy;
    let mut meta = BTreeMap::from([(META_HEALTHY.to_owned(), healthy.to_string())]);
    let version = endpoint.labels.get(VERSION).cloned().unwrap_or_default();
    let values = [
        (META_NAMESPACE, &endpoint.namespace),
        (META_SERVICE_ACCOUNT, &endpoint.service_account),
        (VERSION, &version),
    ];
    for (key, value) in values.into_iter().filter(|(_, value)| !value.is_empty()) {
        meta.insert(key.to_owned(), value.clone());
    }
    // An entry has only one port. The others are added as metadata.
    for other in service.ports.iter().skip(1) {
        if let Some(number) = endpoint.port(other) {
            meta.insert(format!("port-{}", other.name), number.to_string());
        }
    }
    Some(NodeService {
        id: format!("{name}-{}-{number}", endpoint.address.replace(':', "-")),
        service: name.to_owned(),
        address: endpoint.address.clone(),
        port: number,
        tags: settings.tags.clone(),
        meta,
        weight: endpoint.weight.max(1),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;
    use crate::state::{Batch, Command, Revision, State};

    /// Returns the desired entries and the reported problems.
    fn check(yaml: &str, consul: &[(&str, &str)], settings: &ExportSettings) -> (Desired, Vec<String>) {
        desired(&mesh(yaml, consul), settings)
    }

    /// Creates a mesh from configuration objects and from instances in a catalog.
    fn mesh(yaml: &str, consul: &[(&str, &str)]) -> Snapshot {
        let (objects, _) = config::parse_in("default", "t", yaml).unwrap();
        let mut state = State::default();
        state.apply(Revision(1), &Batch::put_objects(1_000, "t", objects));
        let source = SourceId::Consul("consul/dc1".to_owned());
        for (n, (name, address)) in consul.iter().enumerate() {
            let mapping = crate::source::consul::convert::Mapping::new("consul", "dc1");
            let body = format!(
                r#"[{{"Node":{{"Node":"n"}},"Service":{{"ID":"i{n}","Service":"{name}","Address":"{address}","Port":80}}}}]"#
            );
            let instances = crate::source::consul::response::instances(body.as_bytes()).unwrap();
            let converted = crate::source::consul::convert::convert(name, &instances, &mapping, None);
            let commands = mapping.hosts(name).unwrap().into_iter().flat_map(|hostname| {
                let service = Arc::new(Service { hostname: hostname.clone(), ..converted.service.clone() });
                let endpoints = converted.endpoints.iter().cloned().collect();
                [
                    Command::PutService { service },
                    Command::ReplaceEndpoints { host: hostname, source: source.clone(), endpoints },
                ]
            });
            let batch = Batch { time_ms: 1_000, author: "t".to_owned(), commands: commands.collect() };
            state.apply(Revision(2 + n as u64), &batch);
        }
        Snapshot::build(&state)
    }

    fn entry(name: &str, host: &str, namespace: &str, address: &str, more: &str) -> String {
        format!(
            "---\n{{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {{name: {name}, namespace: {namespace}}}, \
             spec: {{hosts: [{host}], ports: [{{number: 80, name: http, protocol: HTTP}}, {{number: 9000, name: admin}}], \
             location: MESH_INTERNAL, resolution: STATIC, endpoints: [{{address: {address}, ports: {{http: 8080}}, \
             labels: {{version: v2}}, serviceAccount: pay, weight: 3}}]{more}}}}}\n"
        )
    }

    fn ids(desired: &Desired) -> Vec<&str> {
        desired.keys().map(String::as_str).collect()
    }

    #[test]
    fn an_endpoint_becomes_an_entry_with_port_metadata_and_weight() {
        let settings = ExportSettings {
            prefix: "m-".to_owned(),
            tags: ["mesh".to_owned()].into(),
            ..ExportSettings::new("m1", "dc1", 1)
        };
        let yaml = entry("pay", "pay.shop.svc.cluster.local", "shop", "10.1.1.1", "");
        let (desired, problems) = check(&yaml, &[], &settings);
        assert_eq!((ids(&desired), problems.len()), (vec!["m-pay-10.1.1.1-8080"], 0));
        let entry = desired["m-pay-10.1.1.1-8080"].clone();
        assert_eq!((entry.service.as_str(), entry.address.as_str()), ("m-pay", "10.1.1.1"));
        assert_eq!((entry.port, entry.weight, entry.tags.len()), (8080, 3, 1));
        let meta: Vec<String> = entry.meta.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let expect = [
            "mesh-healthy=true",
            "mesh-namespace=shop",
            "mesh-service-account=pay",
            "port-admin=9000",
            "version=v2",
        ];
        assert_eq!(meta, expect);
    }

    #[test]
    fn only_public_services_with_ip_addresses_are_exported() {
        let settings = ExportSettings::new("m1", "dc1", 1);
        let yaml = [
            entry("own", "own.example.com", "a", "10.1.1.1", ", exportTo: ['.']"),
            entry("out", "out.example.com", "a", "10.1.1.2", "").replace("MESH_INTERNAL", "MESH_EXTERNAL"),
            entry("dns", "dns.example.com", "a", "db.example.com", "").replace("STATIC", "DNS"),
            entry("all", "all.example.com", "a", "2001:db8::1", ""),
        ];
        let (desired, problems) = check(&yaml.concat(), &[], &settings);
        assert_eq!((ids(&desired), problems), (vec!["all-example-com-2001-db8--1-8080"], Vec::new()));
    }

    #[test]
    fn endpoints_from_consul_are_not_exported_but_added_ones_are() {
        let settings = ExportSettings::new("m1", "dc1", 1);
        let (desired, _) = check("", &[("web", "10.2.2.2")], &settings);
        assert_eq!(ids(&desired), [""; 0]);
        // A machine of the mesh provides additional instances of a Consul service, for both of its hosts.
        let yaml = entry("web", "web.service.consul", "consul", "10.1.1.1", "")
            + &entry("web-dc1", "web.service.dc1.consul", "consul", "10.1.1.1", "");
        let (desired, problems) = check(&yaml, &[("web", "10.2.2.2")], &settings);
        assert_eq!((ids(&desired), problems), (vec!["web-10.1.1.1-8080"], Vec::new()));
    }

    #[test]
    fn names_in_use_are_reported_and_get_the_namespace_appended() {
        let settings = ExportSettings::new("m1", "dc1", 1);
        let yaml = entry("a", "pay.a.svc.cluster.local", "a", "10.1.1.1", "")
            + &entry("b", "pay.b.svc.cluster.local", "b", "10.1.1.2", "")
            + &entry("c", "web.c.svc.cluster.local", "c", "10.1.1.3", "");
        let (desired, problems) = check(&yaml, &[("web", "10.2.2.2")], &settings);
        let services: Vec<&str> = desired.values().map(|entry| entry.service.as_str()).collect();
        assert_eq!((services, problems.len()), (vec!["pay", "pay-b", "web-c"], 2), "{problems:?}");
    }

    #[test]
    fn only_changes_to_exported_services_are_detected() {
        let settings = ExportSettings::new("m1", "dc1", 1);
        let pay = |address: &str| entry("pay", "pay.shop.svc.cluster.local", "shop", address, "");
        let mut basis = ChangeDetector::default();
        let mut check = |yaml: &str, consul: &[(&str, &str)], expect: bool, what: &str| {
            assert_eq!(basis.has_changed(&mesh(yaml, consul), &settings), expect, "{what}");
        };
        check("", &[], true, "the first snapshot, even if it is empty");
        check("", &[], false, "no change");
        check(&pay("10.1.1.1"), &[("web", "10.2.2.2")], true, "new services");
        check(&pay("10.1.1.1"), &[("web", "10.2.2.3")], false, "another instance from Consul");
        check(&pay("10.1.1.2"), &[("web", "10.2.2.3")], true, "another endpoint of the mesh");
        check(
            &pay("10.1.1.2"),
            &[("web", "10.2.2.3"), ("pay", "10.2.2.4")],
            true,
            "a name that is now used in Consul",
        );
    }
}
