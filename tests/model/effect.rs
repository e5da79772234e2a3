//! Checks that every field of the model has an effect or causes a warning.

use std::collections::BTreeMap;

use registry::config::decode::Shape;
use registry::config::{Kind, Object, Warning, parse_value};
use serde_json::{Value, json};

use crate::example::{self, Example, FieldLocation, Key};
use crate::served::{Mesh, ServedConfig, mesh, parse_object, warnings};

/// Collects the fields below a shape with their paths. Leaves out fields that are declared without effect,
/// which `every_field_that_is_declared_without_effect_is_reported` in the registry checks, and fields within
/// a field that is reported as a whole.
fn fields(
    kind: Kind,
    shape: Shape,
    path: &str,
    found: &BTreeMap<Key, Change>,
    out: &mut BTreeMap<Key, String>,
) {
    match shape {
        Shape::List(inner) => fields(kind, inner(), &format!("{path}[]"), found, out),
        Shape::Map(inner) => fields(kind, inner(), &format!("{path}.*"), found, out),
        Shape::Message(message, of) => {
            for field in of().into_iter().filter(|field| field.without_effect.is_none()) {
                let (key, path) = ((kind, message, field.name), format!("{path}.{}", field.name));
                let is_new = out.insert(key, path.clone()).is_none();
                let is_exception = EXCEPTIONS.iter().any(|(exception, _)| *exception == key);
                if is_new && !is_exception && found.get(&key) != Some(&Change::Reported) {
                    fields(kind, field.shape, &path, found, out);
                }
            }
        }
        Shape::Value(_) | Shape::OneOf(_) => {}
    }
}

/// Fields without an effect on what these tests compare, with the reason why that is right.
const EXCEPTIONS: &[(Key, &str)] = &[
    ((Kind::MeshConfig, "MeshConfig", "discoverySelectors"), "istiod applies it when it reads a cluster"),
    ((Kind::Sidecar, "Port", "name"), "a name that users give and nothing refers to"),
    (
        (Kind::RequestAuthentication, "JwtRule", "timeout"),
        "istiod fetches keys, and waits that long for them",
    ),
    ((Kind::MeshConfig, "MeshConfig", "enablePrometheusMerge"), INJECTION),
    ((Kind::MeshConfig, "ProxyConfig", "discoveryAddress"), INJECTION),
    ((Kind::MeshConfig, "ProxyConfig", "proxyAdminPort"), INJECTION),
    ((Kind::MeshConfig, "ProxyConfig", "concurrency"), INJECTION),
    ((Kind::MeshConfig, "ProxyConfig", "interceptionMode"), INJECTION),
    ((Kind::MeshConfig, "ProxyConfig", "statusPort"), INJECTION),
    ((Kind::MeshConfig, "ProxyConfig", "terminationDrainDuration"), INJECTION),
    ((Kind::MeshConfig, "ProxyConfig", "meshId"), INJECTION),
    ((Kind::MeshConfig, "ProxyConfig", "holdApplicationUntilProxyStarts"), INJECTION),
    ((Kind::ProxyConfig, "ProxyConfigResource", "selector"), INJECTION),
    ((Kind::ProxyConfig, "ProxyConfigResource", "concurrency"), INJECTION),
    ((Kind::ProxyConfig, "ProxyConfigResource", "environmentVariables"), INJECTION),
];

const INJECTION: &str = "it applies when a pod gets its sidecar, which the tests of the crate `inject` check";

/// Objects of an example, and the configuration that proxies get for them.
struct Baseline {
    objects: Vec<(Object, Vec<Warning>)>,
    warnings: Vec<(String, String, String)>,
    mesh: Mesh,
    served: ServedConfig,
}

impl Baseline {
    fn of(values: &[Value]) -> Result<Self, String> {
        let objects = values.iter().map(parse_object).collect::<Result<Vec<_>, _>>()?;
        let mesh = mesh(objects.iter().map(|(object, _)| object.clone()));
        Ok(Self { warnings: warnings(&objects), served: ServedConfig::of(&mesh), mesh, objects })
    }

    /// Returns true if a warning is about this field, or says that something around the field has no effect.
    /// The warning that a field is deprecated does not count.
    fn warns(&self, object: usize, place: &FieldLocation) -> bool {
        let id = self.objects[object].0.id();
        self.warnings.iter().filter(|(of, ..)| *of == id).any(|(_, path, text)| {
            if text.contains("fields have no effect") {
                // A single warning lists all such fields of a mesh configuration.
                return text.split([' ', ',']).any(|word| is_within(&place.path, &format!("spec.{word}")));
            }
            let about = place.path == *path && !text.starts_with("is deprecated");
            let within = is_within(&place.path, path) || is_within(path, &format!("{}[0]", place.path));
            about || text.contains("no effect") && within
        })
    }

    /// Replaces one object and returns the effect.
    fn change(&self, at: usize, value: &Value) -> Change {
        let Ok((object, _)) = parse_object(value) else { return Change::Refused };
        let differs = if object.kind == Kind::WorkloadGroup {
            let others = self.objects.iter().map(|(object, _)| object);
            let all =
                others.enumerate().map(|(i, other)| if i == at { object.clone() } else { other.clone() });
            self.served.differs(&mesh(all), None)
        } else {
            let (changed, impact) = self.mesh.with_object(object);
            self.served.differs(&changed, Some(&impact))
        };
        if differs { Change::Served } else { Change::Nothing }
    }
}

/// Returns true if `path` is `of` or below it.
fn is_within(path: &str, of: &str) -> bool {
    path.strip_prefix(of).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Nothing,
    /// The value is checked, so it may be necessary.
    Refused,
    /// A warning or an error names the field.
    Reported,
    Served,
}

/// Returns other values that may be valid in the place of this one.
fn alternatives(value: &Value, shape: Shape) -> Vec<Value> {
    match (shape, value) {
        (Shape::OneOf(names), Value::String(now)) => {
            names.iter().filter(|name| *name != now).map(|name| json!(name)).collect()
        }
        (_, Value::String(text)) => {
            let digit = text.rfind(|c: char| c.is_ascii_digit());
            let changed = digit.map(|at| {
                let next = if &text[at..=at] == "1" { "2" } else { "1" };
                format!("{}{next}{}", &text[..at], &text[at + 1..])
            });
            changed.into_iter().chain([format!("{text}x"), format!("x{text}")]).map(Value::from).collect()
        }
        (_, Value::Number(number)) => number.as_i64().map(|n| json!(n + 1)).into_iter().collect(),
        (_, Value::Bool(on)) => vec![json!(!on)],
        (_, Value::Array(items)) => {
            let inner = if let Shape::List(inner) = shape { inner() } else { shape };
            let first = items.first().map(|first| alternatives(first, inner)).unwrap_or_default();
            first.into_iter().map(|first| json!([first])).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the effect of removing or changing a field. If another value is accepted, it must make a
/// difference.
fn effect(base: &Baseline, objects: &[Value], at: usize, place: &FieldLocation) -> Change {
    let mut without = objects[at].clone();
    example::remove(&mut without, &place.pointer);
    let value = objects[at].pointer(&place.pointer).expect("a value");
    let changed = alternatives(value, place.field.shape).into_iter().map(|other| {
        let mut changed = objects[at].clone();
        *changed.pointer_mut(&place.pointer).expect("a value") = other;
        changed
    });
    let mut least = Change::Refused;
    for variant in std::iter::once(without).chain(changed) {
        match base.change(at, &variant) {
            Change::Served => return Change::Served,
            Change::Nothing => least = Change::Nothing,
            Change::Refused | Change::Reported => {}
        }
    }
    least
}

fn add(found: &mut BTreeMap<Key, Change>, key: Key, change: Change) {
    let most = found.entry(key).or_insert(change);
    *most = change.max(*most);
}

/// Adds the effects of the fields of an example. Fields that are known to change what is served are skipped.
fn add_effects(found: &mut BTreeMap<Key, Change>, example: &Example, world: &[Value]) {
    let (taken, refused): (Vec<_>, Vec<_>) =
        example.objects.iter().cloned().partition(|object| parse_object(object).is_ok());
    for (key, change) in refused.iter().flat_map(refused_fields) {
        add(found, key, change);
    }
    let objects: Vec<Value> = taken.iter().chain(world).cloned().collect();
    let base = Baseline::of(&objects).unwrap_or_else(|why| panic!("{}: {why}", example.name));
    for at in 0..taken.len() {
        // Inner fields come first, because a message has an effect if one of its fields has one.
        let mut served = String::new();
        for place in example::field_locations(&objects[at]).into_iter().rev() {
            if place.field.without_effect.is_some() || found.get(&place.key) == Some(&Change::Served) {
                continue;
            }
            let contains = served.strip_prefix(&place.pointer).is_some_and(|rest| rest.starts_with('/'));
            let change = if base.warns(at, &place) {
                Change::Reported
            } else if contains {
                Change::Served
            } else {
                effect(&base, &objects, at, &place)
            };
            if change == Change::Served {
                served.clone_from(&place.pointer);
            }
            add(found, place.key, change);
        }
    }
}

/// Returns the fields of a rejected object that its errors name.
fn refused_fields(object: &Value) -> Vec<(Key, Change)> {
    let errors = parse_value("default", "refused", object).expect_err("an error");
    let named = |place: &FieldLocation| errors.iter().any(|error| place.path == error.path);
    example::field_locations(object)
        .into_iter()
        .filter(named)
        .map(|place| (place.key, Change::Reported))
        .collect()
}

#[test]
fn every_field_has_an_effect_or_a_warning() {
    let (examples, world) = example::all();
    let mut found: BTreeMap<Key, Change> = BTreeMap::new();
    for example in &examples {
        add_effects(&mut found, example, &world);
    }
    let mut wanted = BTreeMap::new();
    for kind in Kind::ALL.iter().filter(|kind| kind.without_effect().is_none()) {
        fields(*kind, kind.shape(), "spec", &found, &mut wanted);
    }
    wanted.retain(|key, _| EXCEPTIONS.iter().all(|(exception, _)| exception != key));
    let with = |change: Option<Change>| -> String {
        let keys = wanted.iter().filter(|(key, _)| found.get(key).copied() == change);
        keys.map(|((kind, ..), path)| format!("{kind}: {path}\n")).collect()
    };
    let (missing, silent) = (with(None), with(Some(Change::Nothing)));
    assert!(
        missing.is_empty() && silent.is_empty(),
        "no example has these fields:\n{missing}\nthese are accepted without an effect or a warning:\n{silent}"
    );
}
