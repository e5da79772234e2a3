//! Services and endpoints from `ServiceEntry` and `WorkloadEntry` objects and registered workloads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::accessors::{self, Labels};
use super::declaration::{Conflict, Declaration, Family};
use super::settings::MeshSettings;
use crate::config::{Kind, Object};
use crate::model::service::{
    Endpoint, Health, Locality, Location, Protocol, Resolution, Service, ServicePort, SourceId, TlsMode,
    TrafficDistribution,
};
use crate::model::traffic::{Port, ServiceEntry, ServiceEntryLocation, ServiceEntryResolution};
use crate::model::workload::WorkloadEntry;
use crate::state::{ObjectKey, Registration, State, WorkloadKey};

/// Cluster ID of workloads that are not part of a platform's cluster.
pub const DEFAULT_CLUSTER: &str = "default";
/// Overrides the use of mTLS by an endpoint.
pub const TLS_MODE_LABEL: &str = "security.istio.io/tlsMode";
/// Labels that override the locality. Its parts are separated by dots, because label values cannot contain slashes.
const LOCALITY_LABELS: [&str; 2] = ["istio-locality", "topology.istio.io/locality"];
/// Network of workloads that do not specify one.
pub const NETWORK_LABEL: &str = "topology.istio.io/network";
/// Marks a workload that finishes existing requests and receives no new ones.
pub const DRAINING_LABEL: &str = "istio.io/draining";
/// Name of the workload, used for telemetry.
pub const WORKLOAD_NAME_LABEL: &str = "service.istio.io/workload-name";

/// A workload outside any platform, from a `WorkloadEntry` or registered by its agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Workload {
    pub key: WorkloadKey,
    /// IP address, DNS name, or `unix:///path`.
    pub address: String,
    /// Workload port by service port name.
    pub ports: BTreeMap<String, u16>,
    /// Labels that selectors match.
    pub labels: Labels,
    /// Network; empty for the default network.
    pub network: String,
    pub locality: Locality,
    /// Load balancing weight, at least 1.
    pub weight: u32,
    /// Service account; empty if there is none.
    pub service_account: String,
    pub cluster: String,
    pub tls_mode: TlsMode,
    pub health: Health,
    /// Registration by the agent, if there is one.
    pub registration: Option<Arc<Registration>>,
}

/// Workloads of a namespace, ordered by name. If a `WorkloadEntry` and a registration have the same name, the
/// entry is used with the health from the registration.
#[must_use]
pub fn workloads(state: &State, namespace: &str) -> BTreeMap<WorkloadKey, Workload> {
    let registered = state.workloads_in(namespace).map(|(key, r)| (key.clone(), workload_of_registration(r)));
    let mut all: BTreeMap<_, _> = registered.collect();
    for (key, object) in state.objects_in(Kind::WorkloadEntry, namespace) {
        let key = WorkloadKey { namespace: key.namespace.clone(), name: key.name.clone() };
        let registration = state.workload(&key);
        if let Some(workload) = workload_of_entry(object, registration) {
            all.insert(key, workload);
        }
    }
    all
}

/// Converts a `WorkloadEntry`. `registration` is the registration with the same name, if there is one.
#[must_use]
pub fn workload_of_entry(object: &Object, registration: Option<&Arc<Registration>>) -> Option<Workload> {
    let entry = accessors::workload_entry(object)?;
    let labels = accessors::workload_labels(object)?;
    let healthy = registration.is_none_or(|registration| registration.serves());
    Some(Workload {
        key: WorkloadKey { namespace: object.namespace.clone(), name: object.name.clone() },
        address: entry.address.clone(),
        ports: entry.ports.clone(),
        network: network(&entry.network, &labels),
        locality: locality(&entry.locality, &labels),
        weight: entry.weight.max(1),
        service_account: entry.service_account.clone(),
        cluster: registration.map_or(DEFAULT_CLUSTER, |r| cluster(&r.cluster)).to_owned(),
        tls_mode: tls_mode(&labels, &entry.service_account),
        health: health(&labels, healthy),
        labels,
        registration: registration.cloned(),
    })
}

/// Converts the registration of an agent.
#[must_use]
pub fn workload_of_registration(r: &Arc<Registration>) -> Workload {
    let declared = r.locality.to_string();
    Workload {
        key: r.key(),
        address: r.address.clone(),
        ports: r.ports.clone(),
        labels: r.labels.clone(),
        network: network(&r.network, &r.labels),
        locality: if declared.is_empty() { locality("", &r.labels) } else { r.locality.clone() },
        weight: r.weight.max(1),
        service_account: r.service_account.clone(),
        cluster: cluster(&r.cluster).to_owned(),
        tls_mode: tls_mode(&r.labels, &r.service_account),
        health: health(&r.labels, r.serves()),
        registration: Some(Arc::clone(r)),
    }
}

fn cluster(reported: &str) -> &str {
    if reported.is_empty() { DEFAULT_CLUSTER } else { reported }
}

fn locality(declared: &str, labels: &Labels) -> Locality {
    if !declared.is_empty() {
        return Locality::parse(declared);
    }
    locality_of_labels(labels).unwrap_or_default()
}

/// Returns the locality that the labels of a workload override.
#[must_use]
pub fn locality_of_labels(labels: &Labels) -> Option<Locality> {
    let text = LOCALITY_LABELS.iter().find_map(|label| labels.get(*label))?;
    Some(Locality::parse(&text.replace('.', "/")))
}

fn network(declared: &str, labels: &Labels) -> String {
    let labelled = || labels.get(NETWORK_LABEL).cloned().unwrap_or_default();
    if declared.is_empty() { labelled() } else { declared.to_owned() }
}

fn tls_mode(labels: &Labels, service_account: &str) -> TlsMode {
    match labels.get(TLS_MODE_LABEL).map(String::as_str) {
        Some("istio") => TlsMode::Istio,
        Some(_) => TlsMode::Disabled,
        None if service_account.is_empty() => TlsMode::Disabled,
        None => TlsMode::Istio,
    }
}

fn health(labels: &Labels, healthy: bool) -> Health {
    match (healthy, labels.contains_key(DRAINING_LABEL)) {
        (false, _) => Health::Unhealthy,
        (true, true) => Health::Draining,
        (true, false) => Health::Healthy,
    }
}

/// Returns the declarations of `host` by `ServiceEntry` objects, one per namespace.
pub(super) fn declarations(
    state: &State,
    settings: &MeshSettings,
    host: &str,
    conflicts: &mut Vec<Conflict>,
) -> Vec<Declaration> {
    let mut by_namespace: BTreeMap<&str, Vec<Entry<'_>>> = BTreeMap::new();
    for object in state.service_entries_of(host) {
        if let Some(spec) = accessors::service_entry(object) {
            by_namespace.entry(&object.namespace).or_default().push((object, spec));
        }
    }
    let mut out = Vec::new();
    for mut entries in by_namespace.into_values() {
        entries.sort_by_key(|(object, _)| (object.created, &object.name));
        out.extend(merge_entries(state, settings, host, &entries, conflicts));
    }
    out
}

/// A `ServiceEntry` object with its parsed spec.
type Entry<'a> = (&'a Arc<Object>, &'a ServiceEntry);

/// Merges the entries of a namespace into one service. The oldest entry determines its properties. All
/// entries add endpoints and addresses.
fn merge_entries(
    state: &State,
    settings: &MeshSettings,
    host: &str,
    entries: &[Entry<'_>],
    conflicts: &mut Vec<Conflict>,
) -> Option<Declaration> {
    let ((first, oldest), others) = entries.split_first()?;
    let mut service = service(settings, host, first, oldest);
    for (object, entry) in others {
        for address in entry.addresses.iter().map(|address| normalize_address(address)) {
            if !service.addresses.contains(&address) {
                service.addresses.push(address);
            }
        }
        if is_alike(oldest, entry) {
            extend_ports(&mut service.ports, &entry.ports);
        } else {
            conflicts.push(Conflict {
                host: host.to_owned(),
                namespace: object.namespace.clone(),
                declared_by: object.name.clone(),
                reason: "resolution, location or exportTo differ from an older ServiceEntry of this host; \
                         the older one takes precedence, and ports that it lacks are ignored",
            });
        }
    }
    let endpoints = entries.iter().flat_map(|(object, entry)| endpoints(state, object, entry, &service));
    let endpoints = endpoints.collect();
    Some(Declaration { service, endpoints, family: Family::Config, loser: first.name.clone() })
}

/// Returns true if two entries of a host have the same resolution, location and visibility.
fn is_alike(a: &ServiceEntry, b: &ServiceEntry) -> bool {
    let sorted = |names: &[String]| names.iter().cloned().collect::<BTreeSet<_>>();
    a.resolution == b.resolution && a.location == b.location && sorted(&a.export_to) == sorted(&b.export_to)
}

fn service(settings: &MeshSettings, host: &str, object: &Object, entry: &ServiceEntry) -> Service {
    let mut ports = Vec::new();
    extend_ports(&mut ports, &entry.ports);
    Service {
        hostname: host.to_owned(),
        name: short_name(settings, host).to_owned(),
        namespace: object.namespace.clone(),
        ports,
        addresses: entry.addresses.iter().map(|address| normalize_address(address)).collect(),
        vip_index: 0,
        resolution: match entry.resolution {
            ServiceEntryResolution::None => Resolution::None,
            ServiceEntryResolution::Static => Resolution::Static,
            ServiceEntryResolution::Dns => Resolution::Dns,
            ServiceEntryResolution::DnsRoundRobin => Resolution::DnsRoundRobin,
            ServiceEntryResolution::DynamicDns => Resolution::DynamicDns,
        },
        location: match entry.location {
            ServiceEntryLocation::MeshExternal => Location::External,
            ServiceEntryLocation::MeshInternal => Location::Internal,
        },
        export_to: if entry.export_to.is_empty() {
            settings.service_export_to.clone()
        } else {
            entry.export_to.clone()
        },
        subject_alt_names: entry.subject_alt_names.clone(),
        traffic_distribution: traffic_distribution(object),
        kubernetes: None,
        labels: object.labels.clone(),
        created: object.created,
        source: SourceId::Config,
    }
}

fn traffic_distribution(object: &Object) -> TrafficDistribution {
    let declared = object.annotations.get(TrafficDistribution::ANNOTATION);
    declared.and_then(|text| TrafficDistribution::parse(text)).unwrap_or_default()
}

/// Returns the first label of a host in the mesh's domain, otherwise the whole host.
fn short_name<'a>(settings: &MeshSettings, host: &'a str) -> &'a str {
    let suffix = format!(".svc.{}", settings.domain_suffix);
    match host.strip_suffix(suffix.as_str()).and_then(|rest| rest.split('.').next()) {
        Some(name) if !name.is_empty() && name != "*" => name,
        _ => host,
    }
}

/// Converts a CIDR range with only one address to that address.
fn normalize_address(address: &str) -> String {
    match address.parse::<ipnet::IpNet>() {
        Ok(net) if net.prefix_len() == net.max_prefix_len() => net.addr().to_string(),
        _ => address.to_owned(),
    }
}

/// Adds ports whose number and name are not used yet.
fn extend_ports(ports: &mut Vec<ServicePort>, declared: &[Port]) {
    for port in declared {
        if ports.iter().any(|p| p.number == port.number || p.name == port.name) {
            continue;
        }
        let app_protocol = Some(port.protocol.as_str()).filter(|p| !p.is_empty());
        let target = Some(port.target_port).filter(|target| *target != 0 && *target != port.number);
        ports.push(ServicePort {
            name: port.name.clone(),
            number: port.number,
            target_port: target,
            protocol: Protocol::parse(&port.name, app_protocol, port.number),
        });
    }
}

/// Returns the endpoints that an entry declares or selects, with port overrides relative to `service`.
fn endpoints(state: &State, object: &Object, entry: &ServiceEntry, service: &Service) -> BTreeSet<Endpoint> {
    let mut declared = Vec::new();
    extend_ports(&mut declared, &entry.ports);
    let ports = Ports { declared: &declared, service };
    if let Some(selector) = accessors::selector(object) {
        let workloads = selected_workloads(state, &object.namespace, selector)
            .map(|workload| endpoint_of(&workload, ports.of(&workload.address, &workload.ports)));
        let pods = pods(state, &service.hostname)
            .filter(|pod| pod.namespace == object.namespace && accessors::contains(&pod.labels, selector))
            .map(|pod| Endpoint { ports: ports.of(&pod.address, &pod.ports), ..pod.clone() });
        return workloads.chain(pods).collect();
    }
    let inline = || entry.endpoints.iter().map(|inline| inline_endpoint(inline, object, &ports)).collect();
    match entry.resolution {
        ServiceEntryResolution::None | ServiceEntryResolution::DynamicDns => BTreeSet::new(),
        ServiceEntryResolution::Static => inline(),
        ServiceEntryResolution::Dns | ServiceEntryResolution::DnsRoundRobin if entry.endpoints.is_empty() => {
            let host_entry = WorkloadEntry { address: service.hostname.clone(), ..WorkloadEntry::default() };
            BTreeSet::from([inline_endpoint(&host_entry, object, &ports)])
        }
        ServiceEntryResolution::Dns | ServiceEntryResolution::DnsRoundRobin => inline(),
    }
}

/// Returns the pods that Kubernetes clusters provide for the `ServiceEntry` objects of `host`.
fn pods<'a>(state: &'a State, host: &'a str) -> impl Iterator<Item = &'a Endpoint> {
    let is_for_entries = move |source: &SourceId| {
        Family::of(source) == Family::Kubernetes && state.services_of(host).all(|(other, _)| other != source)
    };
    state
        .endpoints_of(host)
        .filter(move |(source, _)| is_for_entries(source))
        .flat_map(|(_, pods)| pods.iter())
}

/// Returns the workloads of `namespace` that match `selector`.
pub(super) fn selected_workloads(
    state: &State,
    namespace: &str,
    selector: &Labels,
) -> impl Iterator<Item = Workload> {
    let entries = state.objects_in(Kind::WorkloadEntry, namespace).filter_map(|(key, object)| {
        if !accessors::workload_has(object, selector) {
            return None;
        }
        let key = WorkloadKey { namespace: key.namespace.clone(), name: key.name.clone() };
        workload_of_entry(object, state.workload(&key))
    });
    let namespace = namespace.to_owned();
    let has_entry = |key: &WorkloadKey| {
        let kind = Kind::WorkloadEntry;
        let entry = ObjectKey { kind, namespace: key.namespace.clone(), name: key.name.clone() };
        state.object(&entry).is_some()
    };
    let registered = state.workloads_in(&namespace).filter(move |(key, registration)| {
        accessors::contains(&registration.labels, selector) && !has_entry(key)
    });
    entries.chain(registered.map(|(_, registration)| workload_of_registration(registration)))
}

/// Converts a workload to an endpoint with these port overrides.
pub(super) fn endpoint_of(workload: &Workload, ports: BTreeMap<String, u16>) -> Endpoint {
    let group = workload.registration.as_ref().map(|r| &r.group).filter(|group| !group.is_empty());
    let name = workload.labels.get(WORKLOAD_NAME_LABEL).or(group).cloned();
    Endpoint {
        address: workload.address.clone(),
        ports,
        weight: workload.weight,
        locality: workload.locality.clone(),
        network: workload.network.clone(),
        labels: workload.labels.clone(),
        workload: name.unwrap_or_else(|| workload.key.name.clone()),
        namespace: workload.key.namespace.clone(),
        cluster: workload.cluster.clone(),
        service_account: workload.service_account.clone(),
        tls_mode: workload.tls_mode,
        health: workload.health,
    }
}

fn inline_endpoint(entry: &WorkloadEntry, object: &Object, ports: &Ports<'_>) -> Endpoint {
    Endpoint {
        address: entry.address.clone(),
        ports: ports.of(&entry.address, &entry.ports),
        weight: entry.weight.max(1),
        locality: locality(&entry.locality, &entry.labels),
        network: network(&entry.network, &entry.labels),
        labels: entry.labels.clone(),
        workload: entry.labels.get(WORKLOAD_NAME_LABEL).cloned().unwrap_or_default(),
        namespace: object.namespace.clone(),
        cluster: DEFAULT_CLUSTER.to_owned(),
        service_account: entry.service_account.clone(),
        tls_mode: tls_mode(&entry.labels, &entry.service_account),
        health: health(&entry.labels, true),
    }
}

/// Port mapping between a `ServiceEntry` and the merged service.
struct Ports<'a> {
    declared: &'a [ServicePort],
    service: &'a Service,
}

impl Ports<'_> {
    /// Returns the ports of an endpoint that differ from those of the service. Ports of the endpoint have
    /// precedence over those of the entry. A Unix socket has no ports.
    fn of(&self, address: &str, endpoint_ports: &BTreeMap<String, u16>) -> BTreeMap<String, u16> {
        let is_socket = address.starts_with("unix://");
        let mut out = BTreeMap::new();
        for port in &self.service.ports {
            let Some(declared) = self.declared(port) else {
                out.insert(port.name.clone(), 0);
                continue;
            };
            let own = endpoint_ports.get(&declared.name).copied().filter(|port| *port != 0);
            let number = own.or(declared.target_port).unwrap_or(declared.number);
            if !is_socket && number != port.target_port.unwrap_or(port.number) {
                out.insert(port.name.clone(), number);
            }
        }
        out
    }

    /// Returns the entry's port that corresponds to a port of the service, by number and then by name.
    fn declared(&self, port: &ServicePort) -> Option<&ServicePort> {
        let by_number = self.declared.iter().find(|declared| declared.number == port.number);
        by_number.or_else(|| self.declared.iter().find(|declared| declared.name == port.name))
    }
}
