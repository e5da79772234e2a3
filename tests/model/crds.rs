//! Custom resource definitions in `packaging/helm/crds/crds.yaml`, generated from the model.
//!
//! The schemas have the fields and their types. All other rules are checked by the validating webhook, with
//! the code of `istioctl apply`.

use std::path::Path;
use std::rc::Rc;

use registry::config::Kind;
use registry::config::decode::{Field, Shape, ValueType};
use serde::Serialize;
use serde_json::{Map, Value, json};
use serde_saphyr::RcAnchor;

const HEADER: &str =
    "# Generated from registry/src/model. To update: UPDATE=1 cargo test -p tests --test model crds\n";

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Definition {
    api_version: &'static str,
    kind: &'static str,
    metadata: Value,
    spec: DefinitionSpec,
}

#[derive(Serialize)]
struct DefinitionSpec {
    group: &'static str,
    scope: &'static str,
    names: Value,
    versions: Vec<Version>,
}

/// Served version. The columns and the schema are written once for all versions, with YAML anchors.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Version {
    name: &'static str,
    served: bool,
    storage: bool,
    subresources: Value,
    additional_printer_columns: RcAnchor<Value>,
    schema: RcAnchor<Value>,
}

fn definition(kind: Kind) -> Definition {
    let columns = Rc::new(columns(kind));
    let schema = Rc::new(json!({"openAPIV3Schema": {
        "type": "object",
        "properties": {"spec": schema(kind.shape()), "status": status_schema()},
    }}));
    // The same as in Istio's definitions, so that either can replace the other without a migration.
    let stored = if kind == Kind::Telemetry { "v1alpha1" } else { kind.versions()[0] };
    let version = |name: &&'static str| Version {
        name,
        served: true,
        storage: *name == stored,
        subresources: json!({"status": {}}),
        additional_printer_columns: RcAnchor(columns.clone()),
        schema: RcAnchor(schema.clone()),
    };
    Definition {
        api_version: "apiextensions.k8s.io/v1",
        kind: "CustomResourceDefinition",
        metadata: json!({
            "name": format!("{}.{}", kind.plural(), kind.group()),
            "labels": {"app.kubernetes.io/part-of": "istio"},
            "annotations": {"helm.sh/resource-policy": "keep", "mesh.istio.io/generated": "true"},
        }),
        spec: DefinitionSpec {
            group: kind.group(),
            scope: "Namespaced",
            names: names(kind),
            versions: kind.versions().iter().map(version).collect(),
        },
    }
}

fn names(kind: Kind) -> Value {
    let singular = kind.as_str().to_lowercase();
    let mut names = json!({
        "kind": kind.as_str(),
        "listKind": format!("{kind}List"),
        "plural": kind.plural(),
        "singular": singular,
        "categories": ["istio-io", kind.group().replace('.', "-")],
    });
    // `sc` and `pc` are the short names of StorageClass and PriorityClass.
    let is_free = |name: &&&str| !["sc", "pc", singular.as_str()].contains(name);
    let short: Vec<&&str> = kind.short_names().iter().filter(is_free).collect();
    if !short.is_empty() {
        names["shortNames"] = json!(short);
    }
    names
}

fn columns(kind: Kind) -> Value {
    const OWN: [(Kind, &str, &str); 9] = [
        (Kind::VirtualService, "Gateways", ".spec.gateways"),
        (Kind::VirtualService, "Hosts", ".spec.hosts"),
        (Kind::DestinationRule, "Host", ".spec.host"),
        (Kind::ServiceEntry, "Hosts", ".spec.hosts"),
        (Kind::ServiceEntry, "Location", ".spec.location"),
        (Kind::ServiceEntry, "Resolution", ".spec.resolution"),
        (Kind::WorkloadEntry, "Address", ".spec.address"),
        (Kind::AuthorizationPolicy, "Action", ".spec.action"),
        (Kind::PeerAuthentication, "Mode", ".spec.mtls.mode"),
    ];
    let column = |name: &str, path: &str| json!({"name": name, "type": "string", "jsonPath": path});
    let own = OWN.iter().filter(|(of, ..)| *of == kind).map(|(_, name, path)| column(name, path));
    let conditions = ["Accepted", "Reconciled"]
        .map(|name| column(name, &format!(".status.conditions[?(@.type==\"{name}\")].status")));
    let age = json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"});
    own.chain(conditions).chain([age]).collect()
}

fn schema(shape: Shape) -> Value {
    match shape {
        Shape::Value(ValueType::String) => json!({"type": "string"}),
        Shape::Value(ValueType::Boolean) => json!({"type": "boolean"}),
        Shape::Value(ValueType::Number) => json!({"type": "number"}),
        Shape::Value(ValueType::Integer { min, max }) => {
            json!({"type": "integer", "minimum": min, "maximum": max})
        }
        Shape::Value(ValueType::IntegerOrString) => json!({"x-kubernetes-int-or-string": true}),
        Shape::Value(ValueType::Any) => json!({"x-kubernetes-preserve-unknown-fields": true}),
        Shape::OneOf(names) => json!({"type": "string", "enum": names}),
        Shape::List(item) => json!({"type": "array", "items": schema(item())}),
        Shape::Map(value) => {
            // The API server would drop a key without a value, which stands for the default value.
            let mut value = schema(value());
            value["nullable"] = json!(true);
            json!({"type": "object", "additionalProperties": value})
        }
        Shape::Message(_, fields) => {
            let properties: Map<String, Value> = fields().iter().flat_map(properties).collect();
            json!({"type": "object", "properties": properties})
        }
    }
}

/// Returns the schema of a field under each of its names.
fn properties(field: &Field) -> Vec<(String, Value)> {
    let without_effect = field.without_effect.map(|reason| format!(" Has no effect: {reason}."));
    let description = format!("{}{}", field.description, without_effect.unwrap_or_default());
    // Brackets are links of rustdoc.
    let description = description.trim().replace("[`", "`").replace("`]", "`");
    let mut property = Map::new();
    if !description.is_empty() {
        property.insert("description".to_owned(), json!(description));
    }
    property.extend(schema(field.shape).as_object().cloned().expect("a schema"));
    let names = [field.name].into_iter().chain(field.alias);
    names.map(|name| (name.to_owned(), Value::Object(property.clone()))).collect()
}

/// Returns the schema of `status`. Other controllers, such as Istio's, may add their own fields.
fn status_schema() -> Value {
    let list = |description: &str| {
        let item = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        json!({"description": description, "type": "array", "items": item})
    };
    json!({
        "type": "object",
        "x-kubernetes-preserve-unknown-fields": true,
        "properties": {
            "observedGeneration": {
                "description": "Generation of the object that the status describes.",
                "x-kubernetes-int-or-string": true,
            },
            "conditions": list("Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled)."),
            "validationMessages": list("Levels of the problems whose texts are in the conditions."),
        },
    })
}

fn text() -> String {
    let kinds = Kind::ALL.iter().copied().filter(|kind| *kind != Kind::MeshConfig);
    let documents = kinds.map(|kind| serde_saphyr::to_string(&definition(kind)).expect("YAML"));
    format!("{HEADER}{}", documents.collect::<Vec<_>>().join("---\n"))
}

#[test]
fn the_crds_are_those_of_the_model() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/helm/crds/crds.yaml");
    let expected = text();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &expected).expect("a file");
    }
    assert!(
        std::fs::read_to_string(&path).expect("a file") == expected,
        "packaging/helm/crds/crds.yaml is stale; UPDATE=1 cargo test -p tests --test model crds"
    );
}
