//! Configuration objects: kind, metadata, and the specification both as written and as a typed value.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::decode::declare::first;
use super::decode::{Decode, Decoder, Shape};
use super::json_info::{JsonInfo, JsonInfoCache};
use super::node::Node;
use crate::model::extension::{EnvoyFilter, ProxyConfigResource, TrafficExtension, WasmPlugin};
use crate::model::mesh::MeshConfig;
use crate::model::security::{AuthorizationPolicy, PeerAuthentication, RequestAuthentication};
use crate::model::telemetry::Telemetry;
use crate::model::traffic::{DestinationRule, Gateway, ServiceEntry, Sidecar, VirtualService};
use crate::model::workload::{WorkloadEntry, WorkloadGroup};

/// Specification type of a kind.
pub trait Typed {
    const KIND: Kind;

    /// Returns the typed specification if `spec` is of this kind.
    fn of(spec: &Spec) -> Option<&Self>;
}

/// Annotation that marks the objects of a source. Its value is `file:FOLDER/NAME` or `kubernetes:CLUSTER`.
pub const SOURCE_ANNOTATION: &str = "mesh.istio.io/source";

/// API group of the kinds about traffic.
const NETWORKING: &str = "networking.istio.io";
/// API group of the kinds about security.
const SECURITY: &str = "security.istio.io";

macro_rules! kinds {
    ($( $(#[$meta:meta])* $kind:ident($spec:ty, $held:ty) $plural:literal [$($short:literal),*] $group:expr, [$($version:literal),*] $(! $none:literal)?; )*) => {
        /// Kind of an object.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind {
            $( $(#[$meta])* $kind, )*
        }

        /// Typed specification of an object.
        #[expect(clippy::large_enum_variant, reason = "there is one for each object, behind an Arc")]
        #[derive(Debug, Clone, PartialEq)]
        pub enum Spec {
            $( $(#[$meta])* $kind($held), )*
        }

        $(
            impl Typed for $spec {
                const KIND: Kind = Kind::$kind;

                fn of(spec: &Spec) -> Option<&Self> {
                    match spec {
                        Spec::$kind(spec) => Some(spec),
                        _ => None,
                    }
                }
            }
        )*

        impl Kind {
            pub const ALL: &'static [Self] = &[$(Self::$kind),*];

            /// Returns the name as it is written in `kind`.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $( Self::$kind => stringify!($kind), )* }
            }

            /// Returns the plural in lower case, as in the resource paths of Kubernetes.
            #[must_use]
            pub fn plural(self) -> &'static str {
                match self { $( Self::$kind => $plural, )* }
            }

            /// Returns the abbreviations that the command line accepts.
            #[must_use]
            pub fn short_names(self) -> &'static [&'static str] {
                match self { $( Self::$kind => &[$($short),*], )* }
            }

            #[must_use]
            pub fn group(self) -> &'static str {
                match self { $( Self::$kind => $group, )* }
            }

            /// Returns the API versions, newest first. All of them have the same schema.
            #[must_use]
            pub fn versions(self) -> &'static [&'static str] {
                match self { $( Self::$kind => &[$($version),*], )* }
            }

            /// Returns the reason why objects of this kind have no effect, if that is the case.
            #[must_use]
            pub fn without_effect(self) -> Option<&'static str> {
                match self { $( Self::$kind => first!($( Some($none), )? None), )* }
            }

            /// Describes the fields of the specification.
            #[must_use]
            pub fn shape(self) -> Shape {
                match self { $( Self::$kind => <$held>::shape(), )* }
            }

            /// Decodes a specification. Every error is recorded in `cx`.
            pub(crate) fn decode(self, node: &Node, cx: &mut Decoder) -> Option<Spec> {
                match self { $( Self::$kind => <$held>::decode(node, cx).map(Spec::$kind), )* }
            }

            /// Returns a specification without any fields set.
            #[must_use]
            pub fn empty(self) -> Spec {
                match self { $( Self::$kind => Spec::$kind(<$held>::default()), )* }
            }
        }

        impl Spec {
            #[must_use]
            pub fn kind(&self) -> Kind {
                match self { $( Self::$kind(_) => Kind::$kind, )* }
            }
        }
    };
}

kinds! {
    /// Routing rules for hosts.
    VirtualService(VirtualService, VirtualService) "virtualservices" ["vs"] NETWORKING, ["v1", "v1beta1", "v1alpha3"];
    /// Policies for the clients of a host.
    DestinationRule(DestinationRule, DestinationRule) "destinationrules" ["dr"] NETWORKING, ["v1", "v1beta1", "v1alpha3"];
    /// Load balancer at the edge of the mesh.
    Gateway(Gateway, Gateway) "gateways" ["gw"] NETWORKING, ["v1", "v1beta1", "v1alpha3"]
        ! "gateways are not supported yet";
    /// Service that no platform's registry contains.
    ServiceEntry(ServiceEntry, ServiceEntry) "serviceentries" ["se"] NETWORKING, ["v1", "v1beta1", "v1alpha3"];
    /// Scope of the configuration of a workload's proxy.
    Sidecar(Sidecar, Sidecar) "sidecars" ["sc"] NETWORKING, ["v1", "v1beta1", "v1alpha3"];
    /// Workload that no platform's registry contains.
    WorkloadEntry(WorkloadEntry, WorkloadEntry) "workloadentries" ["we"] NETWORKING, ["v1", "v1beta1", "v1alpha3"];
    /// Template for workloads that register themselves.
    WorkloadGroup(WorkloadGroup, WorkloadGroup) "workloadgroups" ["wg"] NETWORKING, ["v1", "v1beta1", "v1alpha3"];
    /// Patches for Envoy's configuration.
    EnvoyFilter(EnvoyFilter, EnvoyFilter) "envoyfilters" ["ef"] NETWORKING, ["v1alpha3"]
        ! "the configuration of proxies is not patched";
    /// Settings of injected sidecars.
    ProxyConfig(ProxyConfigResource, ProxyConfigResource) "proxyconfigs" ["pc"] NETWORKING, ["v1beta1"];
    /// WebAssembly extension of proxies.
    WasmPlugin(WasmPlugin, WasmPlugin) "wasmplugins" ["wp"] "extensions.istio.io", ["v1alpha1"]
        ! "proxies do not run extensions";
    /// WebAssembly or Lua extension of proxies.
    TrafficExtension(TrafficExtension, TrafficExtension) "trafficextensions" ["te"] "extensions.istio.io", ["v1alpha1"]
        ! "proxies do not run extensions";
    /// Access control for requests.
    AuthorizationPolicy(AuthorizationPolicy, AuthorizationPolicy) "authorizationpolicies" ["ap"] SECURITY, ["v1", "v1beta1"];
    /// Mutual TLS of incoming connections.
    PeerAuthentication(PeerAuthentication, PeerAuthentication) "peerauthentications" ["pa"] SECURITY, ["v1", "v1beta1"];
    /// Validation of JSON web tokens.
    RequestAuthentication(RequestAuthentication, RequestAuthentication) "requestauthentications" ["ra"] SECURITY, ["v1", "v1beta1"];
    /// Traces, metrics and access logs.
    Telemetry(Telemetry, Telemetry) "telemetries" ["telemetry"] "telemetry.istio.io", ["v1", "v1alpha1"];
    /// Settings of the whole mesh, which Istio keeps in a `ConfigMap`.
    MeshConfig(MeshConfig, Box<MeshConfig>) "meshconfigs" ["mesh"] "mesh.istio.io", ["v1alpha1"];
}

impl Kind {
    /// Parses a kind as users write it: its name, its plural or an abbreviation, in any case.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.to_lowercase();
        let bare = text.split_once('.').map_or(text.as_str(), |(kind, _)| kind);
        Self::ALL.iter().copied().find(|kind| {
            kind.as_str().to_lowercase() == bare
                || kind.plural() == bare
                || kind.short_names().contains(&bare)
        })
    }

    /// Returns the API version of new objects, such as `networking.istio.io/v1`.
    #[must_use]
    pub fn api_version(self) -> String {
        format!("{}/{}", self.group(), self.versions().first().copied().unwrap_or("v1"))
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Configuration object.
#[derive(Debug, Clone, PartialEq)]
pub struct Object {
    pub kind: Kind,
    /// API version in which the object was written.
    pub api_version: String,
    /// Unique within the kind and namespace.
    pub name: String,
    pub namespace: String,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    /// Time of creation in seconds since 1970. 0 before the object is stored.
    pub created: i64,
    /// Number of changes of the specification. 0 before the object is stored.
    pub generation: u64,
    /// Revision of the last change. 0 before the object is stored.
    pub revision: u64,
    /// Typed specification.
    pub spec: Arc<Spec>,
    /// Specification as it was written.
    pub raw: Value,
    pub(super) json_info_cache: JsonInfoCache,
}

/// Error for a stored object whose kind is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown kind of object: {found}")]
pub struct UnknownKind {
    /// Value of its field `kind`.
    pub found: String,
}

impl Object {
    /// Creates an object from a specification in JSON. Unknown fields are kept in `raw` only.
    #[must_use]
    pub fn new(kind: Kind, namespace: &str, name: &str, raw: Value) -> Self {
        Self {
            kind,
            api_version: kind.api_version(),
            name: name.to_owned(),
            namespace: namespace.to_owned(),
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            created: 0,
            generation: 0,
            revision: 0,
            spec: Arc::new(decode_lenient(kind, &raw)),
            raw,
            json_info_cache: JsonInfoCache::default(),
        }
    }

    /// Restores an object that this or another version wrote with [`Object::to_json`]. Fields that cannot be
    /// decoded keep their defaults.
    ///
    /// # Errors
    ///
    /// Returns [`UnknownKind`] if the kind is unknown.
    pub fn from_stored(value: &Value) -> Result<Self, UnknownKind> {
        let text = |pointer: &str| value.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let kind = Kind::ALL
            .iter()
            .copied()
            .find(|kind| kind.as_str() == text("/kind"))
            .ok_or_else(|| UnknownKind { found: text("/kind").to_owned() })?;
        let raw = value.get("spec").cloned().unwrap_or_else(|| json!({}));
        let mut object = Self::new(kind, text("/metadata/namespace"), text("/metadata/name"), raw);
        text("/apiVersion").clone_into(&mut object.api_version);
        object.labels = string_map(value.pointer("/metadata/labels"));
        object.annotations = string_map(value.pointer("/metadata/annotations"));
        object.created = parse_timestamp(text("/metadata/creationTimestamp"));
        object.generation = value.pointer("/metadata/generation").and_then(Value::as_u64).unwrap_or(0);
        object.revision = text("/metadata/resourceVersion").parse().unwrap_or(0);
        Ok(object)
    }

    /// Returns the object in the form of the Kubernetes API. Fields that are set by the store are left out
    /// until then.
    #[must_use]
    pub fn to_json(&self) -> Value {
        self.to_json_at(self.revision)
    }

    /// Same as [`Object::to_json`], with another revision.
    #[must_use]
    pub fn to_json_at(&self, resource_version: u64) -> Value {
        // Strings and numbers can always be serialized.
        serde_json::to_value(self.kubernetes_form(resource_version)).unwrap_or_default()
    }

    /// Borrows what [`Object::to_json_at`] returns, for serialization without a copy.
    fn kubernetes_form(&self, resource_version: u64) -> KubernetesForm<'_> {
        let created = jiff::Timestamp::from_second(self.created).ok().filter(|_| self.created != 0);
        KubernetesForm {
            api_version: &self.api_version,
            kind: self.kind.as_str(),
            metadata: Metadata {
                name: &self.name,
                namespace: &self.namespace,
                labels: &self.labels,
                annotations: &self.annotations,
                creation_timestamp: created.map(|time| time.to_string()),
                generation: Some(self.generation).filter(|generation| *generation != 0),
                resource_version: Some(resource_version).filter(|r| *r != 0).map(|r| r.to_string()),
            },
            spec: &self.raw,
        }
    }

    /// Returns the specification if the object is of this kind: `object.get::<VirtualService>()`.
    #[must_use]
    pub fn get<T: Typed>(&self) -> Option<&T> {
        T::of(&self.spec)
    }

    /// Returns the length and digest of the object's JSON form, which are computed once.
    ///
    /// History counts the bytes of an object before and after each change, and the audit trail contains its
    /// digest. Only available for shared objects, which no longer change.
    #[must_use]
    pub fn json_info(self: &Arc<Self>) -> JsonInfo {
        self.json_info_cache.get(&**self)
    }

    /// Returns whether the user wrote the same in both objects. Fields that the state sets may differ.
    #[must_use]
    pub fn has_same_content(&self, other: &Self) -> bool {
        self.api_version == other.api_version
            && self.labels == other.labels
            && self.annotations == other.annotations
            && self.raw == other.raw
    }

    /// Marks the object as the copy of one in a Kubernetes cluster.
    pub fn set_kubernetes_cluster(&mut self, cluster: &str) {
        self.annotations.insert(SOURCE_ANNOTATION.to_owned(), format!("kubernetes:{cluster}"));
    }

    /// Returns the Kubernetes cluster from which the object was copied.
    #[must_use]
    pub fn kubernetes_cluster(&self) -> Option<&str> {
        self.annotations.get(SOURCE_ANNOTATION)?.strip_prefix("kubernetes:")
    }

    /// Returns `Kind/namespace/name`, for messages.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{}/{}/{}", self.kind, self.namespace, self.name)
    }
}

/// Has the same form as [`Object::to_json`].
impl Serialize for Object {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.kubernetes_form(self.revision).serialize(to)
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct KubernetesForm<'a> {
    api_version: &'a str,
    kind: &'a str,
    metadata: Metadata<'a>,
    spec: &'a Value,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Metadata<'a> {
    name: &'a str,
    namespace: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    annotations: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    creation_timestamp: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    generation: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    resource_version: Option<String>,
}

/// Decodes a specification as far as possible. Fields with errors keep their defaults.
fn decode_lenient(kind: Kind, raw: &Value) -> Spec {
    let mut cx = Decoder::default().with_original_names();
    kind.decode(&Node::from_json(raw), &mut cx).unwrap_or_else(|| kind.empty())
}

fn string_map(value: Option<&Value>) -> BTreeMap<String, String> {
    let entries = value.and_then(Value::as_object).into_iter().flatten();
    entries.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

pub(super) fn parse_timestamp(rfc3339: &str) -> i64 {
    rfc3339.parse::<jiff::Timestamp>().map_or(0, jiff::Timestamp::as_second)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_found_by_name_plural_and_abbreviation() {
        for text in ["VirtualService", "virtualservice", "virtualservices", "vs", "vs.networking.istio.io"] {
            assert_eq!(Kind::parse(text), Some(Kind::VirtualService), "{text}");
        }
        assert_eq!(Kind::parse("pods"), None);
        for kind in Kind::ALL {
            assert_eq!(kind.empty().kind(), *kind);
            assert_eq!(Kind::parse(kind.plural()), Some(*kind));
            assert_eq!(Kind::parse(kind.as_str()), Some(*kind));
        }
    }

    #[test]
    fn a_stored_object_with_unknown_fields_can_be_restored() {
        let raw = json!({"host": "reviews", "added_later": {"x": [1]}, "subsets": [{"name": "v1", "labels": {"a": "b"}}]});
        let mut object = Object::new(Kind::DestinationRule, "default", "reviews", raw);
        object.created = 1_700_000_000;
        object.generation = 3;
        object.revision = 17;
        object.labels.insert("a".into(), "b".into());
        let restored = Object::from_stored(&object.to_json()).unwrap();
        assert_eq!(restored, object);
        let Spec::DestinationRule(rule) = &*restored.spec else { panic!("kind") };
        assert_eq!(rule.host, "reviews");
        assert_eq!(rule.subsets.len(), 1);
        assert!(Object::from_stored(&json!({"kind": "Pod"})).is_err());
    }
}
