//! Conversion of Kubernetes objects to services and endpoints of the mesh. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;
use registry::config::validate::grammar;
use registry::host::DEFAULT_DOMAIN_SUFFIX;
use registry::merge::accessors::Labels;
use registry::merge::{
    DRAINING_LABEL, NETWORK_LABEL, TLS_MODE_LABEL, WORKLOAD_NAME_LABEL, locality_of_labels,
};
use registry::model::service::{
    Endpoint, Health, Hostname, KubernetesService, Locality, Location, Protocol, Resolution, Service,
    ServicePort, SourceId, TlsMode, TrafficDistribution,
};

use super::objects::{self, Conditions, EndpointSlice, SliceEndpoint};
use crate::config::kubernetes::Cluster as Settings;

const EXPORT_TO: &str = "networking.istio.io/exportTo";
const SERVICE_ACCOUNTS: &str = "alpha.istio.io/kubernetes-serviceaccounts";
const CANONICAL_SERVICE_ACCOUNTS: &str = "alpha.istio.io/canonical-serviceaccounts";
const CONSUL_HOST: &str = "mesh.istio.io/consul-host";
const CONSUL_SYNC: &str = "consul.hashicorp.com/service-sync";

/// Namespace and name of an object.
pub(super) type Key = (String, String);

/// Returns the host of the Service with this key.
pub(super) fn host((namespace, name): &Key) -> Hostname {
    format!("{name}.{namespace}.svc.{DEFAULT_DOMAIN_SUFFIX}")
}

/// Returns the key of the Service that has this host, if the host has that form.
pub(super) fn key_of_host(host: &str) -> Option<Key> {
    let (name, namespace) =
        host.strip_suffix(DEFAULT_DOMAIN_SUFFIX)?.strip_suffix(".svc.")?.split_once('.')?;
    Some((namespace.to_owned(), name.to_owned()))
}

/// Properties of a pod that its endpoints depend on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PodInfo {
    pub(super) labels: Labels,
    pub(super) node: String,
    service_account: String,
    workload: String,
    /// Address while the pod has not ended.
    address: Option<String>,
    health: Health,
}

impl From<objects::Pod> for PodInfo {
    fn from(pod: objects::Pod) -> Self {
        let workload = workload_name(&pod);
        let objects::Pod { metadata, spec, status } = pod;
        let ready = status.conditions.iter().any(|c| c.r#type == "Ready" && c.status == "True");
        let has_ended = matches!(status.phase.as_str(), "Succeeded" | "Failed");
        Self {
            labels: metadata.labels.unwrap_or_default(),
            node: spec.node_name,
            service_account: spec.service_account_name,
            workload,
            address: status.pod_ip.filter(|_| !has_ended),
            health: match (ready, metadata.deletion_timestamp.is_some()) {
                (true, false) => Health::Healthy,
                (true, true) => Health::Draining,
                (false, _) => Health::Unhealthy,
            },
        }
    }
}

/// Returns the name of the Deployment, CronJob or other controller of a pod, or else its own.
fn workload_name(pod: &objects::Pod) -> String {
    if let Some(name) = pod.labels().get(WORKLOAD_NAME_LABEL) {
        return name.clone();
    }
    let Some(owner) = pod.owner_references().iter().find(|owner| owner.controller == Some(true)) else {
        return pod.name_any();
    };
    let is_generated = |suffix: &str| match owner.kind.as_str() {
        "ReplicaSet" => pod.labels().get("pod-template-hash").is_some_and(|hash| hash == suffix),
        // A CronJob appends the scheduled time.
        "Job" => (8..=10).contains(&suffix.len()) && suffix.bytes().all(|b| b.is_ascii_digit()),
        _ => false,
    };
    let parent = owner.name.rsplit_once('-').filter(|(_, suffix)| is_generated(suffix));
    parent.map_or(owner.name.as_str(), |(name, _)| name).to_owned()
}

/// Returns the locality that the labels of a node give.
pub(super) fn node_locality(labels: &Labels) -> Locality {
    let label = |keys: &[&str]| keys.iter().find_map(|key| labels.get(*key)).cloned().unwrap_or_default();
    Locality {
        region: label(&["topology.kubernetes.io/region", "failure-domain.beta.kubernetes.io/region"]),
        zone: label(&["topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone"]),
        subzone: label(&["topology.istio.io/subzone"]),
    }
}

/// Context in which the objects of a cluster are converted.
pub(super) struct Converter<'a> {
    pub(super) settings: &'a Settings,
    pub(super) trust_domain: &'a str,
    /// Network of pods without a label for it.
    pub(super) network: &'a str,
    pub(super) pods: &'a BTreeMap<Key, PodInfo>,
    /// Returns the locality of a node.
    pub(super) locality: &'a dyn Fn(&str) -> Option<Locality>,
}

impl Converter<'_> {
    /// Converts a Service. Annotations that cannot be used are added to `problems`.
    pub(super) fn service(
        &self,
        key: &Key,
        object: &objects::Service,
        namespace_annotations: Option<&Labels>,
        problems: &mut Vec<String>,
    ) -> Service {
        let ((namespace, name), spec, annotations) = (key, &object.spec, object.annotations());
        let addresses: Vec<String> = spec.cluster_ips.iter().filter(|ip| *ip != "None").cloned().collect();
        let is_alias = spec.r#type == "ExternalName";
        let ports = if is_alias { &[] } else { spec.ports.as_slice() };
        let named_target = |port: &objects::Port| match &port.target_port {
            Some(IntOrString::String(target)) => Some((port.name.clone(), target.clone())),
            Some(IntOrString::Int(_)) | None => None,
        };
        let domain = Some(&self.settings.domain).filter(|domain| *domain != DEFAULT_DOMAIN_SUFFIX);
        let accounts = list(annotations, SERVICE_ACCOUNTS)
            .map(|account| format!("spiffe://{}/ns/{namespace}/sa/{account}", self.trust_domain));
        let kubernetes = KubernetesService {
            selector: if is_alias { Labels::new() } else { spec.selector.clone() },
            target_port_names: ports.iter().filter_map(named_target).collect(),
            external_name: is_alias.then(|| self.mesh_host(&spec.external_name)),
            aliases: domain.map(|domain| format!("{name}.{namespace}.svc.{domain}")).into_iter().collect(),
            consul_host: consul_host(annotations, problems),
            no_consul_export: match annotations.get(CONSUL_SYNC) {
                Some(sync) => sync != "true",
                None => self.is_infrastructure(key),
            },
            node_local: spec.internal_traffic_policy == "Local",
            dual_stack: spec.ip_families.len() > 1 && !spec.selector.is_empty(),
            clusters: BTreeMap::new(),
        };
        Service {
            hostname: host(key),
            name: name.clone(),
            namespace: namespace.clone(),
            ports: service_ports(ports, addresses.is_empty()),
            vip_index: 0,
            resolution: if addresses.is_empty() { Resolution::None } else { Resolution::Static },
            addresses,
            location: Location::Internal,
            export_to: export_to(annotations, problems),
            subject_alt_names: accounts.chain(list(annotations, CANONICAL_SERVICE_ACCOUNTS)).collect(),
            traffic_distribution: traffic_distribution(object, namespace_annotations, problems),
            labels: object.labels().clone(),
            created: object.creation_timestamp().map_or(1, |time| time.0.as_second()),
            source: SourceId::Kubernetes(self.settings.name.clone()),
            kubernetes: Some(Box::new(kubernetes)),
        }
    }

    /// Converts a DNS name of the cluster to a host of the mesh.
    fn mesh_host(&self, name: &str) -> Hostname {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        match name.strip_suffix(&format!(".svc.{}", self.settings.domain)) {
            Some(short) => format!("{short}.svc.{DEFAULT_DOMAIN_SUFFIX}"),
            None => name,
        }
    }

    /// Returns true for services of Kubernetes itself and of the mesh.
    fn is_infrastructure(&self, (namespace, name): &Key) -> bool {
        namespace.starts_with("kube-")
            || *namespace == self.settings.namespace
            || (namespace.as_str(), name.as_str()) == ("default", "kubernetes")
    }

    /// Converts the EndpointSlices of a service.
    pub(super) fn endpoints<'s>(
        &self,
        service: &Service,
        publish_not_ready: bool,
        slices: impl Iterator<Item = &'s EndpointSlice>,
        problems: &mut Vec<String>,
    ) -> BTreeSet<Endpoint> {
        let mut by_socket: BTreeMap<_, Endpoint> = BTreeMap::new();
        for slice in slices {
            let ports = port_overrides(service, slice.ports.as_deref().unwrap_or_default());
            for entry in slice.endpoints.iter().flatten() {
                // Further addresses of an endpoint are interchangeable with the first.
                let Some(Ok(address)) = entry.addresses.first().map(|text| text.parse::<IpAddr>()) else {
                    problems.push(format!(
                        "EndpointSlice {} is ignored: it has no IP addresses",
                        slice.name_any()
                    ));
                    break;
                };
                let health = health(entry.conditions, publish_not_ready);
                let Some(mut endpoint) = self.slice_endpoint(&service.namespace, entry, address, health)
                else {
                    continue;
                };
                endpoint.ports.clone_from(&ports);
                // While an endpoint moves between slices, both have it.
                let known = by_socket.entry((address, ports.clone())).or_insert_with(|| endpoint.clone());
                if endpoint.health == Health::Healthy {
                    *known = endpoint;
                }
            }
        }
        by_socket.into_values().collect()
    }

    /// Converts an endpoint of a slice. `None` while its pod is unknown: without the pod's identity, clients
    /// would call it in plain text.
    fn slice_endpoint(
        &self,
        namespace: &str,
        entry: &SliceEndpoint,
        address: IpAddr,
        health: Health,
    ) -> Option<Endpoint> {
        let mut endpoint = match pod_key(namespace, entry) {
            Some(key) => self.pod_endpoint(&key, self.pods.get(&key)?, address.to_string(), health),
            None => self.plain_endpoint(namespace, entry.node_name.as_deref(), address.to_string(), health),
        };
        if endpoint.locality == Locality::default() {
            endpoint.locality.zone = entry.zone.clone().unwrap_or_default();
        }
        if let Some(hostname) = &entry.hostname {
            endpoint.labels.insert(Endpoint::HOSTNAME_LABEL.to_owned(), hostname.clone());
        }
        Some(endpoint)
    }

    /// Converts a pod that a `ServiceEntry` selects. `None` if it has no address.
    pub(super) fn selected_pod(&self, key: &Key, pod: &PodInfo) -> Option<Endpoint> {
        Some(self.pod_endpoint(key, pod, pod.address.clone()?, pod.health))
    }

    fn pod_endpoint(
        &self,
        (namespace, name): &Key,
        pod: &PodInfo,
        address: String,
        health: Health,
    ) -> Endpoint {
        let is_draining = health == Health::Healthy && pod.labels.contains_key(DRAINING_LABEL);
        let health = if is_draining { Health::Draining } else { health };
        let plain = self.plain_endpoint(namespace, Some(&pod.node), address, health);
        let mut labels = pod.labels.clone();
        labels.extend(plain.labels);
        labels.insert(Endpoint::POD_LABEL.to_owned(), name.clone());
        let has_proxy = labels.get(TLS_MODE_LABEL).is_some_and(|mode| mode == "istio");
        Endpoint {
            locality: locality_of_labels(&labels).unwrap_or(plain.locality),
            network: labels.get(NETWORK_LABEL).cloned().unwrap_or(plain.network),
            workload: pod.workload.clone(),
            service_account: pod.service_account.clone(),
            tls_mode: if has_proxy { TlsMode::Istio } else { TlsMode::Disabled },
            labels,
            ..plain
        }
    }

    /// Returns an endpoint without a workload.
    fn plain_endpoint(
        &self,
        namespace: &str,
        node: Option<&str>,
        address: String,
        health: Health,
    ) -> Endpoint {
        let node = node.filter(|node| !node.is_empty());
        Endpoint {
            address,
            ports: BTreeMap::new(),
            weight: 1,
            locality: node.and_then(self.locality).unwrap_or_default(),
            network: self.network.to_owned(),
            labels: node.map(|node| (Endpoint::NODE_LABEL.to_owned(), node.to_owned())).into_iter().collect(),
            workload: String::new(),
            namespace: namespace.to_owned(),
            cluster: self.settings.name.clone(),
            service_account: String::new(),
            tls_mode: TlsMode::Disabled,
            health,
        }
    }
}

/// Returns the pod of an endpoint in a slice of `namespace`, if it has one.
pub(super) fn pod_key(namespace: &str, entry: &SliceEndpoint) -> Option<Key> {
    let target = entry.target_ref.as_ref().filter(|target| target.kind == "Pod")?;
    Some((target.namespace.as_deref().unwrap_or(namespace).to_owned(), target.name.clone()))
}

/// Interprets the conditions of an endpoint. Unknown readiness counts as ready, as the API documents.
fn health(conditions: Conditions, publish_not_ready: bool) -> Health {
    if publish_not_ready || conditions.ready != Some(false) {
        Health::Healthy
    } else if conditions.serving == Some(true) && conditions.terminating == Some(true) {
        Health::Draining
    } else {
        Health::Unhealthy
    }
}

fn service_ports(ports: &[objects::Port], is_headless: bool) -> Vec<ServicePort> {
    let convert = |port: &objects::Port| {
        let number = u16::try_from(port.port).ok()?;
        // Clients of a headless service call the port of the pod themselves.
        let target = match port.target_port {
            Some(IntOrString::Int(target)) if !is_headless => u16::try_from(target).ok(),
            Some(_) | None => None,
        };
        let protocol = match port.protocol.as_str() {
            "" | "TCP" => Protocol::parse(&port.name, port.app_protocol.as_deref(), number),
            // Only TCP is proxied.
            _ => Protocol::Udp,
        };
        Some(ServicePort {
            name: port.name.clone(),
            number,
            target_port: target.filter(|t| *t != number),
            protocol,
        })
    };
    ports.iter().filter_map(convert).collect()
}

/// Returns the ports of a slice that differ from those of its service; 0 for ports that it lacks.
fn port_overrides(service: &Service, of_slice: &[objects::Port]) -> BTreeMap<String, u16> {
    let different = |port: &ServicePort| {
        let found = of_slice.iter().find(|found| found.name == port.name);
        let number = found.and_then(|found| u16::try_from(found.port).ok()).unwrap_or(0);
        (number != port.target_port.unwrap_or(port.number)).then(|| (port.name.clone(), number))
    };
    service.ports.iter().filter_map(different).collect()
}

/// Returns the items of an annotation that is a list with commas.
fn list<'a>(annotations: &'a Labels, name: &str) -> impl Iterator<Item = String> + use<'a> {
    let items = annotations.get(name).into_iter().flat_map(|text| text.split(','));
    items.map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned)
}

/// Returns the namespaces that see a service. An invalid item matches none, so a mistake does not make the
/// service public.
fn export_to(annotations: &Labels, problems: &mut Vec<String>) -> Vec<String> {
    let items: Vec<String> = list(annotations, EXPORT_TO).collect();
    for item in
        items.iter().filter(|item| !matches!(item.as_str(), "*" | "." | "~") && !grammar::is_label(item))
    {
        problems.push(format!("annotation {EXPORT_TO}: {item:?} must be `*`, `.`, `~` or a namespace"));
    }
    items
}

fn consul_host(annotations: &Labels, problems: &mut Vec<String>) -> Option<Hostname> {
    let host = annotations.get(CONSUL_HOST)?.trim().to_ascii_lowercase();
    if !host.contains(".service.") {
        problems
            .push(format!("annotation {CONSUL_HOST}: {host:?} must be a host such as web.service.consul"));
        return None;
    }
    Some(host)
}

/// Returns the traffic distribution from the spec, the annotation of the Service, or that of its namespace.
fn traffic_distribution(
    object: &objects::Service,
    namespace_annotations: Option<&Labels>,
    problems: &mut Vec<String>,
) -> TrafficDistribution {
    let annotated = [Some(object.annotations()), namespace_annotations].into_iter().flatten();
    let mut annotated = annotated.filter_map(|annotations| annotations.get(TrafficDistribution::ANNOTATION));
    let Some(text) = object.spec.traffic_distribution.as_ref().or_else(|| annotated.next()) else {
        return TrafficDistribution::Any;
    };
    TrafficDistribution::parse(text).unwrap_or_else(|| {
        problems.push(format!("traffic distribution {text:?} must be PreferSameZone, PreferSameNode or Any"));
        TrafficDistribution::Any
    })
}
