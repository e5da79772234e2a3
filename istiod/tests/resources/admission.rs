//! Decisions of the validating webhook.

use istiod::resources::admission::check;
use registry::config::{Kind, Object, parse_value};
use serde_json::{Value, json};

use crate::world::{World, resource, rule, with_revision};

fn create(new: &Value, world: &World) -> Result<Vec<String>, String> {
    check(new, &Value::Null, &world.snapshot(), "blue")
}

#[test]
fn an_invalid_resource_is_refused_with_the_message_of_istioctl() {
    let invalid = rule("a/x=");
    let error = parse_value("a", "", &invalid).unwrap_err().remove(0);
    assert_eq!(create(&invalid, &World::new()), Err(format!("{}: {}", error.path, error.message)));
}

#[test]
fn rules_across_objects_give_warnings_and_errors() {
    let mut world = World::new();
    let spec = json!({"hosts": ["web.example"], "http": [{"delegate": {"name": "inner"}}]});
    let outer = resource(Kind::VirtualService, "a/outer", spec);
    let warnings = create(&outer, &world).unwrap();
    assert!(warnings.iter().any(|warning| warning.contains("no VirtualService a/inner")), "{warnings:?}");
    let spec = json!({"hosts": ["other.example"], "http": [{"route": [{"destination": {"host": "web"}}]}]});
    world.apply(Object::new(Kind::VirtualService, "a", "inner", spec));
    let error = create(&outer, &world).unwrap_err();
    assert!(error.starts_with("spec.http[0].delegate") && error.contains("must have none"), "{error}");
}

#[test]
fn resources_that_are_not_for_this_control_plane_are_admitted() {
    let mut newer_kind = rule("a/x=");
    newer_kind["kind"] = json!("Novelty");
    let mut other_group = resource(Kind::Gateway, "a/x", json!({"listeners": []}));
    other_group["apiVersion"] = json!("gateway.networking.k8s.io/v1");
    for new in [with_revision(rule("a/x="), "green"), newer_kind, other_group, Value::Null] {
        assert_eq!(create(&new, &World::new()), Ok(Vec::new()), "{new}");
    }
}

#[test]
fn only_the_metadata_of_an_invalid_resource_can_change() {
    let snapshot = World::new().snapshot();
    let new = rule("a/x=");
    let mut old = new.clone();
    old["metadata"]["finalizers"] = json!(["example.com/keep"]);
    assert_eq!(check(&new, &old, &snapshot, "blue").unwrap().len(), 1);
    assert!(check(&new, &rule("a/x=web"), &snapshot, "blue").is_err());
}
