//! Conversion of Consul services and instances to services and endpoints of the mesh.
//!
//! The service `web` of datacenter `dc1` gets the host `web.service.dc1.consul`, and in the nearest
//! datacenter also `web.service.consul`. Values from the catalog are validated like the same fields of
//! configuration objects before they reach a proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::response::{Condition, Instance, Kind};
use crate::config::validate::grammar;
use crate::model::service::{
    Endpoint, Health, Hostname, Locality, Location, Protocol, Resolution, Service, ServicePort, SourceId,
    TlsMode, TrafficDistribution,
};

/// Metadata key with the owner of an entry, which marks entries written by a mesh.
pub const META_OWNER: &str = "mesh-owner";
/// Metadata key with the port that clients of the mesh use, if it differs from that of the instances.
pub const META_SERVICE_PORT: &str = "mesh-port";
/// Metadata key with the service account of an instance behind a proxy of the mesh.
pub const META_SERVICE_ACCOUNT: &str = "mesh-service-account";
/// Metadata key with the namespace of the service account, if it differs from that of the source.
pub const META_NAMESPACE: &str = "mesh-namespace";
/// Metadata key with the protocol of the port.
const META_PROTOCOL: &str = "protocol";
/// Metadata key with which other synchronization tools mark their copies.
const META_EXTERNAL_SOURCE: &str = "external-source";
/// Metadata keys of nodes that contain the zone.
const META_ZONES: [&str; 3] = ["failure-domain", "zone", "topology.kubernetes.io/zone"];
/// Prefix of labels that represent tags.
const TAG_LABEL_PREFIX: &str = "consul.tag/";
/// Maximum number of labels of an endpoint.
const MAX_LABELS: usize = 64;
/// Maximum weight of an endpoint.
const MAX_WEIGHT: u32 = 65_535;

/// Mapping of a Consul datacenter to the mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mapping {
    /// Cluster ID of the Consul cluster.
    pub cluster: String,
    /// Name of the datacenter. Also used as the region of instances that do not declare one.
    pub datacenter: String,
    /// DNS domain of the Consul cluster.
    pub domain: String,
    /// Namespace of the services.
    pub namespace: String,
    /// Adds hosts without the datacenter's name.
    pub nearest: bool,
    /// Network of the instances; empty for the default network.
    pub network: String,
    /// Values of the metadata `external-source` that mark copies of services from another source of the mesh.
    pub skip_external: BTreeSet<String>,
}

impl Mapping {
    /// Creates a mapping with default domain and namespace.
    #[must_use]
    pub fn new(cluster: &str, datacenter: &str) -> Self {
        Self {
            cluster: cluster.to_owned(),
            datacenter: datacenter.to_owned(),
            domain: "consul".to_owned(),
            namespace: "consul".to_owned(),
            nearest: true,
            network: String::new(),
            skip_external: BTreeSet::new(),
        }
    }

    /// Returns the ID of the source.
    #[must_use]
    pub fn source(&self) -> SourceId {
        SourceId::Consul(format!("{}/{}", self.cluster, self.datacenter))
    }

    /// Returns the hosts of a service in lower case, because DNS ignores case.
    ///
    /// A name with underscores results in two hosts: one with the same name, as in Consul's DNS, and one with
    /// dashes, for clients that do not support underscores. Dots are replaced by dashes, because the part
    /// before a dot is a tag in Consul's DNS.
    ///
    /// # Errors
    ///
    /// Returns a message if the name cannot be converted to a valid host.
    pub fn hosts(&self, service: &str) -> Result<Vec<Hostname>, &'static str> {
        let name = service.to_ascii_lowercase().replace('.', "-");
        let dashed = Some(name.replace('_', "-")).filter(|name| grammar::is_label(name));
        let unchanged = Some(name).filter(|name| name.contains('_') && grammar::is_host(name));
        if dashed.is_none() && unchanged.is_none() {
            return Err("the service name cannot be converted to a DNS label");
        }
        let (domain, datacenter) = (&self.domain, self.datacenter.to_ascii_lowercase());
        let mut hosts = Vec::new();
        for name in dashed.into_iter().chain(unchanged) {
            hosts.push(format!("{name}.service.{datacenter}.{domain}"));
            if self.nearest {
                hosts.push(format!("{name}.service.{domain}"));
            }
        }
        Ok(hosts)
    }
}

/// A service in the format of the mesh. Its hostname is empty, because it has the same content for each of
/// its hosts.
#[derive(Debug, Clone, PartialEq)]
pub struct ConvertedService {
    pub service: Service,
    pub endpoints: BTreeSet<Endpoint>,
    /// Instances without an endpoint, with the reason. Limited to the first few.
    pub problems: Vec<String>,
    /// Number of ignored instances: entries written by a mesh, copies and sidecars.
    pub skipped: usize,
}

/// Maximum number of reported problems per service.
const MAX_PROBLEMS: usize = 5;

/// Converts the instances of the service `name`.
///
/// `previous` is the result of the last conversion. Its port numbers are kept while an instance has them, so
/// that the address used by clients does not change.
#[must_use]
pub fn convert(
    name: &str,
    instances: &[Instance],
    mapping: &Mapping,
    previous: Option<&Service>,
) -> ConvertedService {
    let usable: Vec<&Instance> = instances.iter().filter(|instance| is_usable(instance, mapping)).collect();
    convert_with_ports(name, instances, mapping, ports(&usable, previous))
}

/// Like [`convert`], with given ports of the service.
pub(super) fn convert_with_ports(
    name: &str,
    instances: &[Instance],
    mapping: &Mapping,
    ports: Vec<ServicePort>,
) -> ConvertedService {
    let usable: Vec<&Instance> = instances.iter().filter(|instance| is_usable(instance, mapping)).collect();
    let mut converted = ConvertedService {
        service: service(name, ports, mapping),
        endpoints: BTreeSet::new(),
        problems: Vec::new(),
        skipped: instances.len() - usable.len(),
    };
    for instance in usable {
        match endpoint(instance, &converted.service, mapping) {
            Ok(endpoint) => {
                converted.endpoints.insert(endpoint);
            }
            Err(reason) if converted.problems.len() < MAX_PROBLEMS => {
                let line = format!("{name}: instance {} of node {}: {reason}", instance.id, instance.node);
                converted.problems.push(line.chars().take(300).collect());
            }
            Err(_) => {}
        }
    }
    converted
}

/// Returns true for instances that clients of the mesh can use and that do not originate from the mesh.
fn is_usable(instance: &Instance, mapping: &Mapping) -> bool {
    let is_copy =
        instance.meta.get(META_EXTERNAL_SOURCE).is_some_and(|source| mapping.skip_external.contains(source));
    instance.kind == Kind::Typical && !instance.meta.contains_key(META_OWNER) && !is_copy
}

fn service(name: &str, ports: Vec<ServicePort>, mapping: &Mapping) -> Service {
    Service {
        hostname: String::new(),
        name: name.to_ascii_lowercase(),
        namespace: mapping.namespace.clone(),
        ports,
        addresses: Vec::new(),
        vip_index: 0,
        resolution: Resolution::Static,
        location: Location::Internal,
        export_to: Vec::new(),
        subject_alt_names: Vec::new(),
        traffic_distribution: TrafficDistribution::default(),
        kubernetes: None,
        labels: BTreeMap::new(),
        created: 0,
        source: mapping.source(),
    }
}

/// Returns the ports of the service. The number of each port is the previous one if an instance still has it,
/// otherwise the most common one.
fn ports(instances: &[&Instance], previous: Option<&Service>) -> Vec<ServicePort> {
    let mut votes: BTreeMap<String, BTreeMap<u16, usize>> = BTreeMap::new();
    for instance in instances {
        for (name, number) in named_ports(instance) {
            let number = service_port(instance).unwrap_or(number);
            *votes.entry(name).or_default().entry(number).or_default() += 1;
        }
    }
    if votes.is_empty() {
        return previous.map(|service| service.ports.clone()).unwrap_or_default();
    }
    let mut ports: Vec<ServicePort> = Vec::new();
    for (name, numbers) in votes {
        let previous_port =
            previous.into_iter().flat_map(|service| &service.ports).find(|port| port.name == name);
        let previous_number =
            previous_port.map(|port| port.number).filter(|number| numbers.contains_key(number));
        // Of equally common numbers, the lowest is used, so that the result does not depend on the order.
        let most_common = numbers.iter().max_by_key(|(number, count)| (**count, std::cmp::Reverse(**number)));
        let Some(number) = previous_number.or(most_common.map(|(number, _)| *number)) else { continue };
        if ports.iter().any(|port| port.number == number) {
            continue;
        }
        let declared = declared_protocol(instances);
        let protocol = Protocol::parse(&name, declared.as_deref(), number);
        ports.push(ServicePort { name, number, target_port: None, protocol });
    }
    ports
}

/// Returns the valid ports of an instance with their names.
fn named_ports(instance: &Instance) -> Vec<(String, u16)> {
    let single = instance.ports.len() == 1;
    let ports = instance.ports.iter().filter_map(|port| {
        let number = u16::try_from(port.number).ok().filter(|number| *number != 0)?;
        let name = port.name.to_ascii_lowercase();
        // An unnamed port is named after its protocol, like ports in the mesh.
        let name = match (name.is_empty(), single) {
            (true, _) | (_, true) if !grammar::is_label(&name) => protocol_name(instance),
            _ => name,
        };
        grammar::is_label(&name).then_some((name, number))
    });
    ports.collect()
}

fn protocol_name(instance: &Instance) -> String {
    let declared = instance.meta.get(META_PROTOCOL).map(|protocol| protocol.to_ascii_lowercase());
    let supported = declared.filter(|protocol| Protocol::from_name(protocol).is_some());
    supported.unwrap_or_else(|| "default".to_owned()).replace('_', "-")
}

/// Returns the protocol declared by the first instance that has one.
fn declared_protocol(instances: &[&Instance]) -> Option<String> {
    instances.iter().find_map(|instance| instance.meta.get(META_PROTOCOL).cloned())
}

fn service_port(instance: &Instance) -> Option<u16> {
    let single = instance.ports.len() == 1;
    instance.meta.get(META_SERVICE_PORT).filter(|_| single)?.parse().ok().filter(|port| *port != 0)
}

fn endpoint(instance: &Instance, service: &Service, mapping: &Mapping) -> Result<Endpoint, &'static str> {
    let address = address(&instance.address)?;
    let instance_ports = named_ports(instance);
    if instance_ports.is_empty() {
        return Err("has no port");
    }
    let number = |name: &str| service.ports.iter().find(|port| port.name == name).map(|port| port.number);
    let only_port = |instance_ports: &[(String, u16)]| {
        (instance_ports.len() == 1 && service.ports.len() == 1).then(|| service.ports.first())
    };
    let mut ports = BTreeMap::new();
    for (name, port) in &instance_ports {
        match number(name) {
            Some(number) if number != *port => drop(ports.insert(name.clone(), *port)),
            Some(_) => {}
            // If the instance and the service have one port each, they correspond regardless of their names.
            None => {
                if let Some(target) =
                    only_port(&instance_ports).flatten().filter(|target| target.number != *port)
                {
                    ports.insert(target.name.clone(), *port);
                }
            }
        }
    }
    let (weight, health) = weight_and_health(instance);
    let text = |key: &str| instance.meta.get(key).cloned().unwrap_or_default();
    let service_account =
        Some(text(META_SERVICE_ACCOUNT)).filter(|name| grammar::is_subdomain(name)).unwrap_or_default();
    let namespace = Some(text(META_NAMESPACE)).filter(|name| grammar::is_label(name));
    Ok(Endpoint {
        address,
        ports,
        weight,
        locality: locality(instance, mapping),
        network: mapping.network.clone(),
        labels: labels(instance),
        workload: workload_name(instance),
        namespace: namespace.unwrap_or_else(|| mapping.namespace.clone()),
        cluster: mapping.cluster.clone(),
        tls_mode: if service_account.is_empty() { TlsMode::Disabled } else { TlsMode::Istio },
        service_account,
        health,
    })
}

/// Returns the workload name of an instance.
pub(super) fn workload_name(instance: &Instance) -> String {
    format!("{}/{}", instance.node, instance.id).chars().take(253).collect()
}

/// Returns the node in a workload name.
pub(super) fn node_of_workload(workload: &str) -> &str {
    workload.split_once('/').map_or(workload, |(node, _)| node)
}

/// Validates and normalizes a unicast IP address.
fn address(text: &str) -> Result<String, &'static str> {
    let unbracketed = text.trim_start_matches('[').trim_end_matches(']');
    match unbracketed.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Err("the address is unspecified"),
        Ok(ip) if ip.is_multicast() => Err("the address is a multicast address"),
        Ok(ip) => Ok(ip.to_string()),
        Err(_) if text.is_empty() => Err("has no address"),
        Err(_) if grammar::is_host(text) => Err("the address is a host name, not an IP address"),
        Err(_) => Err("the address is invalid"),
    }
}

/// Returns the weight and health of an endpoint.
fn weight_and_health(instance: &Instance) -> (u32, Health) {
    let weighted = |weight: u32| match weight {
        0 => (1, Health::Unhealthy),
        weight => (weight.min(MAX_WEIGHT), Health::Healthy),
    };
    match instance.condition {
        Condition::Passing => weighted(instance.passing_weight),
        Condition::Warning => weighted(instance.warning_weight),
        Condition::Critical => (instance.passing_weight.clamp(1, MAX_WEIGHT), Health::Unhealthy),
        Condition::Maintenance => (instance.passing_weight.clamp(1, MAX_WEIGHT), Health::Draining),
    }
}

fn locality(instance: &Instance, mapping: &Mapping) -> Locality {
    let part = |text: &str| -> String {
        let is_valid = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        text.chars().filter(is_valid).take(63).collect()
    };
    let declared = instance.locality.clone().unwrap_or_default();
    let region = if declared.0.is_empty() { &mapping.datacenter } else { &declared.0 };
    let zone_of_node =
        || META_ZONES.iter().find_map(|key| instance.node_meta.get(*key)).cloned().unwrap_or_default();
    let zone = if declared.1.is_empty() { zone_of_node() } else { declared.1 };
    Locality { region: part(region), zone: part(&zone), subzone: String::new() }
}

/// Converts metadata and tags with a valid format to labels. Metadata overrides tags, and the instance
/// overrides its node.
fn labels(instance: &Instance) -> BTreeMap<String, String> {
    let valid = |key: &str, value: &str| {
        grammar::check_label_key(key).is_ok()
            && grammar::check_label_value(value).is_ok()
            && !key.contains("istio.io/")
    };
    let mut labels: BTreeMap<String, String> = BTreeMap::new();
    let mut add = |key: &str, value: &str| {
        if valid(key, value) && labels.len() < MAX_LABELS && !labels.contains_key(key) {
            labels.insert(key.to_owned(), value.to_owned());
        }
    };
    for (key, value) in instance.meta.iter().filter(|(key, _)| !key.starts_with("mesh-")) {
        add(key, value);
    }
    for tag in &instance.tags {
        match tag.split_once(['=', ':', '|']) {
            Some((key, value)) => add(key, value),
            None => add(&format!("{TAG_LABEL_PREFIX}{tag}"), "true"),
        }
    }
    for (key, value) in &instance.node_meta {
        add(key, value);
    }
    labels
}

#[cfg(test)]
mod tests {
    use super::super::response::Port;
    use super::*;

    fn instance(id: &str, address: &str, port: u32) -> Instance {
        Instance {
            service: "web".into(),
            node: "n1".into(),
            id: id.into(),
            address: address.into(),
            ports: vec![Port { name: String::new(), number: port, default: true }],
            tags: BTreeSet::new(),
            meta: BTreeMap::new(),
            node_meta: BTreeMap::new(),
            locality: None,
            passing_weight: 1,
            warning_weight: 1,
            condition: Condition::Passing,
            kind: Kind::Typical,
        }
    }

    fn convert_all(instances: &[Instance]) -> ConvertedService {
        convert("web", instances, &Mapping::new("c", "dc1"), None)
    }

    fn meta(entries: &[(&str, &str)]) -> BTreeMap<String, String> {
        entries.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn a_service_has_a_host_with_and_one_without_its_datacenter() {
        let mut mapping = Mapping::new("c", "DC1");
        assert_eq!(mapping.hosts("Web").unwrap(), ["web.service.dc1.consul", "web.service.consul"]);
        mapping.nearest = false;
        let both = ["my-app-v2.service.dc1.consul", "my_app-v2.service.dc1.consul"];
        assert_eq!(mapping.hosts("my_app.v2").unwrap(), both);
        for name in ["", "-", "a b", "ä", &"x".repeat(64), "web/../x"] {
            assert!(mapping.hosts(name).is_err(), "{name:?}");
        }
    }

    #[test]
    fn instances_without_a_valid_address_and_port_are_reported() {
        for (address, port) in
            [("", 80), ("0.0.0.0", 80), ("::", 80), ("db.example.com", 80), ("10.0.0.1", 0), ("224.0.0.1", 1)]
        {
            let converted = convert_all(&[instance("a", address, port), instance("b", "10.0.0.2", 80)]);
            assert_eq!((converted.endpoints.len(), converted.problems.len()), (1, 1), "{address}:{port}");
        }
        let v6 = convert_all(&[instance("a", "[2001:db8::1]", 80)]);
        assert_eq!(v6.endpoints.first().unwrap().address, "2001:db8::1");
    }

    #[test]
    fn the_port_number_is_kept_while_an_instance_has_it() {
        let two = convert_all(&[
            instance("a", "10.0.0.1", 8080),
            instance("b", "10.0.0.2", 8080),
            instance("c", "10.0.0.3", 90),
        ]);
        assert_eq!(two.service.ports[0].number, 8080);
        let other: Vec<_> = two.endpoints.iter().map(|e| e.ports.get("default").copied()).collect();
        assert_eq!(other, [None, None, Some(90)]);
        let moving =
            [instance("a", "10.0.0.1", 8080), instance("b", "10.0.0.2", 90), instance("c", "10.0.0.3", 90)];
        let mapping = Mapping::new("c", "dc1");
        assert_eq!(convert("web", &moving, &mapping, Some(&two.service)).service.ports[0].number, 8080);
        assert_eq!(convert("web", &moving[1..], &mapping, Some(&two.service)).service.ports[0].number, 90);
        assert_eq!(convert("web", &[], &mapping, Some(&two.service)).service.ports, two.service.ports);
    }

    #[test]
    fn metadata_declares_protocol_port_and_identity() {
        let mut a = instance("a", "10.0.0.1", 8080);
        a.meta = meta(&[
            ("protocol", "http"),
            (META_SERVICE_PORT, "80"),
            (META_SERVICE_ACCOUNT, "web"),
            ("version", "v1"),
        ]);
        let converted = convert_all(&[a]);
        let port = &converted.service.ports[0];
        assert_eq!((port.name.as_str(), port.number, port.protocol), ("http", 80, Protocol::Http));
        let endpoint = converted.endpoints.first().unwrap();
        assert_eq!(endpoint.ports["http"], 8080);
        assert_eq!((endpoint.service_account.as_str(), endpoint.tls_mode), ("web", TlsMode::Istio));
        assert_eq!(endpoint.labels, meta(&[("protocol", "http"), ("version", "v1")]));
        assert_eq!(
            convert_all(&[instance("a", "10.0.0.1", 1)]).endpoints.first().unwrap().tls_mode,
            TlsMode::Disabled
        );
    }

    #[test]
    fn valid_tags_and_metadata_become_labels() {
        let mut a = instance("a", "10.0.0.1", 80);
        a.tags =
            ["primary", "color=blue", "size:l", "rank|1", "version=v2", "ü", "traefik.http.rule=Host(`x`)"]
                .map(str::to_owned)
                .into();
        a.meta =
            meta(&[("version", "v1"), ("big", &"x".repeat(1 << 20)), ("security.istio.io/tlsMode", "istio")]);
        let labels = convert_all(&[a]).endpoints.first().unwrap().labels.clone();
        let expect = [
            ("color", "blue"),
            ("consul.tag/primary", "true"),
            ("rank", "1"),
            ("size", "l"),
            ("version", "v1"),
        ];
        assert_eq!(labels, meta(&expect));
    }

    #[test]
    fn health_and_weights_follow_the_checks() {
        let served = |condition, passing, warning| {
            let weighted = Instance {
                condition,
                passing_weight: passing,
                warning_weight: warning,
                ..instance("a", "10.0.0.1", 80)
            };
            let endpoint = convert_all(&[weighted]).endpoints.pop_first().unwrap();
            (endpoint.weight, endpoint.health)
        };
        assert_eq!(served(Condition::Passing, 10, 2), (10, Health::Healthy));
        assert_eq!(served(Condition::Warning, 10, 2), (2, Health::Healthy));
        assert_eq!(served(Condition::Warning, 10, 0), (1, Health::Unhealthy));
        assert_eq!(served(Condition::Critical, 10, 2), (10, Health::Unhealthy));
        assert_eq!(served(Condition::Maintenance, 10, 2), (10, Health::Draining));
        assert_eq!(served(Condition::Passing, u32::MAX, 2), (MAX_WEIGHT, Health::Healthy));
    }

    #[test]
    fn sidecars_copies_and_entries_of_the_mesh_are_ignored() {
        let proxy = Instance { kind: Kind::Connect, ..instance("p", "10.0.0.1", 80) };
        let echo = Instance { meta: meta(&[(META_OWNER, "m")]), ..instance("e", "10.0.0.2", 80) };
        let copy =
            Instance { meta: meta(&[("external-source", "kubernetes")]), ..instance("k", "10.0.0.3", 80) };
        let mut mapping = Mapping::new("c", "dc1");
        let all = [proxy, echo, copy];
        assert_eq!(convert("web", &all, &mapping, None).endpoints.len(), 1);
        mapping.skip_external = ["kubernetes".to_owned()].into();
        let none = convert("web", &all, &mapping, None);
        assert_eq!((none.endpoints.len(), none.skipped, none.problems.len()), (0, 3, 0));
    }

    #[test]
    fn the_datacenter_is_the_region_unless_another_is_declared() {
        let mut a = instance("a", "10.0.0.1", 80);
        a.node_meta = meta(&[("failure-domain", "z1")]);
        assert_eq!(convert_all(&[a.clone()]).endpoints.first().unwrap().locality.to_string(), "dc1/z1");
        a.locality = Some(("eu".into(), "eu-1".into()));
        assert_eq!(convert_all(&[a]).endpoints.first().unwrap().locality.to_string(), "eu/eu-1");
    }

    #[test]
    fn instances_are_identified_by_node_and_id_in_any_order() {
        let a = instance("a", "10.0.0.1", 80);
        let b = Instance { node: "n2".into(), ..instance("a", "10.0.0.2", 80) };
        let (x, y) = (convert_all(&[a.clone(), b.clone()]), convert_all(&[b, a]));
        assert_eq!(x, y);
        assert_eq!(x.endpoints.len(), 2);
    }
}
