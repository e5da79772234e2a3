//! Stored forms of services, workloads and history entries, version 1.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::config::Object;
use crate::model::service::{
    Endpoint, Health, KubernetesService, Locality, Location, Protocol, Resolution, Service, ServicePort,
    SourceId, TlsMode, TrafficDistribution,
};
use crate::state::command::{NodeKey, Presence, Registration, Revision};
use crate::state::history;

pub(super) type Labels = BTreeMap<String, String>;

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature that serde asks for")]
pub(super) fn is_zero_i64(value: &i64) -> bool {
    *value == 0
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::state) enum SourceV1 {
    Config,
    Workload,
    Kubernetes(String),
    Consul(String),
    File(String),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::state) struct ServiceV1 {
    hostname: String,
    name: String,
    namespace: String,
    ports: Vec<PortV1>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    addresses: Vec<String>,
    resolution: ResolutionV1,
    external: bool,
    export_to: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    subject_alt_names: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    labels: Labels,
    #[serde(default, skip_serializing_if = "is_zero_i64")]
    created: i64,
    source: SourceV1,
    /// Since command version 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kubernetes: Option<Box<KubernetesV1>>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct KubernetesV1 {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    selector: Labels,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    target_port_names: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    external_name: Option<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    aliases: BTreeSet<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consul_host: Option<String>,
    no_consul_export: bool,
    node_local: bool,
    dual_stack: bool,
    traffic_distribution: TrafficDistributionV1,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum TrafficDistributionV1 {
    #[default]
    Any,
    PreferSameZone,
    PreferSameNode,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::state) struct NodeV1 {
    cluster: String,
    name: String,
    locality: String,
}

impl NodeV1 {
    pub(in crate::state) fn new(key: &NodeKey, locality: &Locality) -> Self {
        Self { cluster: key.cluster.clone(), name: key.name.clone(), locality: locality_text(locality) }
    }

    pub(in crate::state) fn into_parts(self) -> (NodeKey, Locality) {
        (NodeKey { cluster: self.cluster, name: self.name }, Locality::parse(&self.locality))
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct PortV1 {
    name: String,
    number: u16,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    target_port: Option<u16>,
    protocol: ProtocolV1,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ProtocolV1 {
    Http,
    Http2,
    Grpc,
    GrpcWeb,
    Https,
    Tls,
    Tcp,
    Udp,
    Mongo,
    MySql,
    Redis,
    Auto,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ResolutionV1 {
    None,
    Static,
    Dns,
    DnsRoundRobin,
    DynamicDns,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::state) struct EndpointV1 {
    address: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    ports: BTreeMap<String, u16>,
    weight: u32,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    locality: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    network: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    labels: Labels,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    workload: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    namespace: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    cluster: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    service_account: String,
    mtls: bool,
    health: HealthV1,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum HealthV1 {
    Healthy,
    Unhealthy,
    Draining,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::state) struct RegistrationV1 {
    namespace: String,
    name: String,
    address: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    ports: BTreeMap<String, u16>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    labels: Labels,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    annotations: Labels,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    network: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    locality: String,
    #[serde(default)]
    weight: u32,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    service_account: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    cluster: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    group: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    instance: String,
    session: String,
    #[serde(default)]
    lease_ms: u64,
    healthy: bool,
    /// Since command version 2, like the next field.
    #[serde(default, skip_serializing_if = "PresenceV1::is_heard")]
    presence: PresenceV1,
    #[serde(default, skip_serializing_if = "is_zero_i64")]
    lost_ms: i64,
    /// Since command version 4.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    reason: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::state) enum PresenceV1 {
    #[default]
    Heard,
    Silent,
    Unknown,
    Released,
}

impl PresenceV1 {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature that serde asks for")]
    fn is_heard(&self) -> bool {
        *self == Self::Heard
    }
}

/// A history entry. When it is written, its values are borrowed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::state) struct HistoryV1<V = Value> {
    revision: u64,
    time_ms: i64,
    author: String,
    changes: Vec<HistoryChangeV1<V>>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct HistoryChangeV1<V> {
    what: String,
    #[serde(default = "Option::default", skip_serializing_if = "Option::is_none")]
    before: Option<V>,
    #[serde(default = "Option::default", skip_serializing_if = "Option::is_none")]
    after: Option<V>,
}

impl From<&SourceId> for SourceV1 {
    fn from(source: &SourceId) -> Self {
        match source {
            SourceId::Config => Self::Config,
            SourceId::Workload => Self::Workload,
            SourceId::Kubernetes(id) => Self::Kubernetes(id.clone()),
            SourceId::Consul(id) => Self::Consul(id.clone()),
            SourceId::File(id) => Self::File(id.clone()),
        }
    }
}

impl From<SourceV1> for SourceId {
    fn from(stored: SourceV1) -> Self {
        match stored {
            SourceV1::Config => Self::Config,
            SourceV1::Workload => Self::Workload,
            SourceV1::Kubernetes(id) => Self::Kubernetes(id),
            SourceV1::Consul(id) => Self::Consul(id),
            SourceV1::File(id) => Self::File(id),
        }
    }
}

/// Implements the conversions between two enums with the same variants.
macro_rules! mirror {
    ($model:ident, $stored:ident { $($variant:ident),* $(,)? }) => {
        impl From<$model> for $stored {
            fn from(value: $model) -> Self {
                match value { $($model::$variant => Self::$variant),* }
            }
        }
        impl From<$stored> for $model {
            fn from(value: $stored) -> Self {
                match value { $($stored::$variant => Self::$variant),* }
            }
        }
    };
}

mirror!(Protocol, ProtocolV1 { Http, Http2, Grpc, GrpcWeb, Https, Tls, Tcp, Udp, Mongo, MySql, Redis, Auto });
mirror!(Resolution, ResolutionV1 { None, Static, Dns, DnsRoundRobin, DynamicDns });
mirror!(TrafficDistribution, TrafficDistributionV1 { Any, PreferSameZone, PreferSameNode });
mirror!(Health, HealthV1 { Healthy, Unhealthy, Draining });
mirror!(Presence, PresenceV1 { Heard, Silent, Unknown, Released });

impl From<&Service> for ServiceV1 {
    fn from(s: &Service) -> Self {
        let port = |p: &ServicePort| PortV1 {
            name: p.name.clone(),
            number: p.number,
            target_port: p.target_port,
            protocol: p.protocol.into(),
        };
        let kubernetes = |k: &KubernetesService| KubernetesV1 {
            selector: k.selector.clone(),
            target_port_names: k.target_port_names.clone(),
            external_name: k.external_name.clone(),
            aliases: k.aliases.clone(),
            consul_host: k.consul_host.clone(),
            no_consul_export: k.no_consul_export,
            node_local: k.node_local,
            dual_stack: k.dual_stack,
            traffic_distribution: s.traffic_distribution.into(),
        };
        Self {
            hostname: s.hostname.clone(),
            name: s.name.clone(),
            namespace: s.namespace.clone(),
            ports: s.ports.iter().map(port).collect(),
            addresses: s.addresses.clone(),
            resolution: s.resolution.into(),
            external: s.location == Location::External,
            export_to: s.export_to.clone(),
            subject_alt_names: s.subject_alt_names.clone(),
            labels: s.labels.clone(),
            created: s.created,
            source: (&s.source).into(),
            kubernetes: s.kubernetes.as_deref().map(kubernetes).map(Box::new),
        }
    }
}

impl From<ServiceV1> for Service {
    fn from(s: ServiceV1) -> Self {
        let port = |p: PortV1| ServicePort {
            name: p.name,
            number: p.number,
            target_port: p.target_port,
            protocol: p.protocol.into(),
        };
        let traffic_distribution = s.kubernetes.as_ref().map(|k| k.traffic_distribution).unwrap_or_default();
        let kubernetes = |k: KubernetesV1| KubernetesService {
            selector: k.selector,
            target_port_names: k.target_port_names,
            external_name: k.external_name,
            aliases: k.aliases,
            consul_host: k.consul_host,
            no_consul_export: k.no_consul_export,
            node_local: k.node_local,
            dual_stack: k.dual_stack,
            clusters: BTreeMap::new(),
        };
        Self {
            hostname: s.hostname,
            name: s.name,
            namespace: s.namespace,
            ports: s.ports.into_iter().map(port).collect(),
            addresses: s.addresses,
            vip_index: 0,
            resolution: s.resolution.into(),
            location: if s.external { Location::External } else { Location::Internal },
            export_to: s.export_to,
            subject_alt_names: s.subject_alt_names,
            traffic_distribution: traffic_distribution.into(),
            labels: s.labels,
            created: s.created,
            source: s.source.into(),
            kubernetes: s.kubernetes.map(|k| Box::new(kubernetes(*k))),
        }
    }
}

impl From<&Endpoint> for EndpointV1 {
    fn from(e: &Endpoint) -> Self {
        Self {
            address: e.address.clone(),
            ports: e.ports.clone(),
            weight: e.weight,
            locality: locality_text(&e.locality),
            network: e.network.clone(),
            labels: e.labels.clone(),
            workload: e.workload.clone(),
            namespace: e.namespace.clone(),
            cluster: e.cluster.clone(),
            service_account: e.service_account.clone(),
            mtls: e.tls_mode == TlsMode::Istio,
            health: e.health.into(),
        }
    }
}

impl From<EndpointV1> for Endpoint {
    fn from(e: EndpointV1) -> Self {
        Self {
            address: e.address,
            ports: e.ports,
            weight: e.weight,
            locality: Locality::parse(&e.locality),
            network: e.network,
            labels: e.labels,
            workload: e.workload,
            namespace: e.namespace,
            cluster: e.cluster,
            service_account: e.service_account,
            tls_mode: if e.mtls { TlsMode::Istio } else { TlsMode::Disabled },
            health: e.health.into(),
        }
    }
}

/// Formats all three parts, so that an empty region before a zone is preserved.
fn locality_text(locality: &Locality) -> String {
    if *locality == Locality::default() {
        return String::new();
    }
    format!("{}/{}/{}", locality.region, locality.zone, locality.subzone)
}

impl From<&Registration> for RegistrationV1 {
    fn from(r: &Registration) -> Self {
        Self {
            namespace: r.namespace.clone(),
            name: r.name.clone(),
            address: r.address.clone(),
            ports: r.ports.clone(),
            labels: r.labels.clone(),
            annotations: r.annotations.clone(),
            network: r.network.clone(),
            locality: locality_text(&r.locality),
            weight: r.weight,
            service_account: r.service_account.clone(),
            cluster: r.cluster.clone(),
            group: r.group.clone(),
            instance: r.instance.clone(),
            session: r.session.clone(),
            lease_ms: r.lease_ms,
            healthy: r.healthy,
            presence: r.presence.into(),
            lost_ms: r.lost_ms,
            reason: r.reason.clone(),
        }
    }
}

impl From<RegistrationV1> for Registration {
    fn from(r: RegistrationV1) -> Self {
        Self {
            namespace: r.namespace,
            name: r.name,
            address: r.address,
            ports: r.ports,
            labels: r.labels,
            annotations: r.annotations,
            network: r.network,
            locality: Locality::parse(&r.locality),
            weight: r.weight,
            service_account: r.service_account,
            cluster: r.cluster,
            group: r.group,
            instance: r.instance,
            session: r.session,
            lease_ms: r.lease_ms,
            healthy: r.healthy,
            presence: r.presence.into(),
            lost_ms: r.lost_ms,
            reason: r.reason,
        }
    }
}

impl<'a> From<&'a history::Entry> for HistoryV1<&'a history::Value> {
    fn from(entry: &'a history::Entry) -> Self {
        let change = |c: &'a history::Change| HistoryChangeV1 {
            what: c.what.clone(),
            before: c.before.as_ref(),
            after: c.after.as_ref(),
        };
        Self {
            revision: entry.revision.0,
            time_ms: entry.time_ms,
            author: entry.author.clone(),
            changes: entry.changes.iter().map(change).collect(),
        }
    }
}

impl From<HistoryV1> for history::Entry {
    fn from(stored: HistoryV1) -> Self {
        let change = |c: HistoryChangeV1<Value>| history::Change {
            before: c.before.map(|value| history_value(&c.what, value)),
            after: c.after.map(|value| history_value(&c.what, value)),
            what: c.what,
        };
        Self {
            revision: Revision(stored.revision),
            time_ms: stored.time_ms,
            author: stored.author,
            changes: stored.changes.into_iter().map(change).collect(),
        }
    }
}

/// Converts a stored value: mesh-wide settings are kept as JSON, objects are parsed.
fn history_value(what: &str, value: Value) -> history::Value {
    let object = (what != history::MESH).then(|| Object::from_stored(&value).ok()).flatten();
    object.map_or_else(|| history::Value::Json(Arc::new(value)), |o| history::Value::Object(Arc::new(o)))
}
