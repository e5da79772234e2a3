//! Copies of resources in the mesh.

use std::time::Duration;

use istiod::resources::mirror::{Event, Labels, Plan};
use registry::config::{Kind, Object, SOURCE_ANNOTATION};
use registry::state::{Batch, Command, ObjectKey};
use serde_json::json;

use crate::world::{HOLD_TIME, RULE, World, config_map, listed, rule, with_revision};

const SELECTORS: &str = "discoverySelectors: [{matchLabels: {mesh: blue}}]";

fn selected() -> Labels {
    [("mesh".to_owned(), "blue".to_owned())].into()
}

fn no_config_map() -> Event {
    Event::Listed(Kind::MeshConfig, Vec::new())
}

#[track_caller]
fn check_problem(plan: &Plan, part: &str) {
    assert!(
        plan.problems.len() == 1 && plan.problems.iter().all(|p| p.contains(part)),
        "{:?}",
        plan.problems
    );
}

#[test]
fn resources_are_created_changed_and_deleted() {
    let mut world = World::new();
    world.see([listed("a/x=1 a/y=2")]);
    assert_eq!(world.rules(), "a/x=1 a/y=2");
    world.see([Event::Applied(RULE, rule("a/x=3")), Event::Deleted(RULE, rule("a/y=2"))]);
    assert_eq!(world.rules(), "a/x=3");
    world.see([Event::Deleted(RULE, rule("a/x=3"))]);
    assert_eq!(world.rules(), "");
}

#[test]
fn irrelevant_changes_and_a_new_leader_propose_nothing() {
    let mut world = World::new();
    world.see([listed("a/x=1")]);
    let revision = world.revision();
    let mut same = rule("a/x=1");
    same["apiVersion"] = json!("networking.istio.io/v1alpha3");
    same["status"] = json!({"observedGeneration": 1});
    same["metadata"]["resourceVersion"] = json!("8");
    same["metadata"]["finalizers"] = json!(["example.com/keep"]);
    same["metadata"]["annotations"] = json!({"kubectl.kubernetes.io/last-applied-configuration": "{}"});
    world.see([Event::Applied(RULE, same)]);
    world.change_leader();
    world.see([no_config_map()]);
    world.see([listed("a/x=1")]);
    assert_eq!(world.revision(), revision);
}

#[test]
fn a_copy_has_the_creation_time_of_its_resource() {
    let mut world = World::new();
    let created = |world: &World| world.snapshot().objects().map(|object| object.created).collect::<Vec<_>>();
    world.see([listed("a/x=1")]);
    assert_eq!(created(&world), [1_577_836_800]);
    let mut again = rule("a/x=1");
    again["metadata"]["creationTimestamp"] = json!("2020-01-01T00:01:00Z");
    world.see([Event::Listed(RULE, vec![again])]);
    assert_eq!(created(&world), [1_577_836_860], "the resource was deleted and created again");
}

#[test]
fn an_invalid_resource_keeps_its_last_valid_version_even_with_a_new_leader() {
    let mut world = World::new();
    check_problem(&world.see([listed("a/x=1 a/y=")]), "DestinationRule/a/y: spec.host: ");
    assert_eq!(world.rules(), "a/x=1");
    world.change_leader();
    check_problem(
        &world.see([no_config_map(), listed("a/x= a/y=2")]),
        "the last valid version stays in effect",
    );
    assert_eq!(world.rules(), "a/x=1 a/y=2");
}

#[test]
fn a_kind_that_cannot_be_read_keeps_its_objects() {
    let mut world = World::new();
    world.see([listed("a/x=1")]);
    assert!(world.see([Event::Failed(RULE), Event::Undefined(Kind::Sidecar)]).problems.is_empty());
    world.now += HOLD_TIME * 10;
    check_problem(&world.see([Event::Undefined(RULE)]), "1 object(s) are kept: the cluster has no CRD");
    assert_eq!(world.rules(), "a/x=1");
    assert!(world.see([listed("a/x=2")]).problems.is_empty());
    assert_eq!(world.rules(), "a/x=2");
}

#[test]
fn objects_that_a_list_lacks_are_held_only_if_they_are_most_of_their_kind() {
    let mut world = World::new();
    world.see([listed("a/w=0 a/x=1 a/y=2 a/z=3")]);
    world.see([listed("a/x=1 a/y=2 a/z=3")]);
    assert_eq!(world.rules(), "a/x=1 a/y=2 a/z=3");
    check_problem(&world.see([listed("a/x=4")]), "2 object(s) are kept: most of this kind vanished");
    world.now += HOLD_TIME - Duration::from_secs(1);
    world.see([listed("a/x=4"), Event::Applied(RULE, rule("a/y=5"))]);
    assert_eq!(world.rules(), "a/x=4 a/y=5 a/z=3");
    world.now += Duration::from_secs(1);
    assert!(world.see([]).problems.is_empty() && !world.mirror.is_holding());
    assert_eq!(world.rules(), "a/x=4 a/y=5");
}

#[test]
fn a_cluster_without_any_configuration_removes_nothing() {
    let mut world = World::new();
    world.see([listed("a/x=1")]);
    world.see([listed("")]);
    world.now += HOLD_TIME * 10;
    check_problem(&world.see([]), "no configuration at all");
    assert_eq!(world.rules(), "a/x=1");
    world.see([Event::Applied(RULE, rule("a/y=2"))]);
    assert_eq!(world.rules(), "a/y=2");
}

#[test]
fn objects_from_elsewhere_are_neither_replaced_nor_deleted() {
    for (source, origin) in [
        (None, Some("istioctl")),
        (Some("file:f/1.yaml"), Some("file:f/1.yaml")),
        (Some("kubernetes:west"), Some("the cluster west")),
        (Some("kubernetes:retired"), None),
    ] {
        let mut world = World::new();
        let mut theirs = Object::new(RULE, "a", "x", json!({"host": "theirs"}));
        theirs.annotations.extend(source.map(|source| (SOURCE_ANNOTATION.to_owned(), source.to_owned())));
        let key = ObjectKey::of(&theirs);
        world.apply(theirs);
        world.see([listed("a/y=1")]);
        assert_eq!(world.rules(), "a/x=theirs a/y=1");
        let plan = world.see([Event::Applied(RULE, rule("a/x=ours"))]);
        if let Some(origin) = origin {
            check_problem(&plan, origin);
            assert!(world.rules().starts_with("a/x=theirs"));
            world.commit(Batch::delete_objects(0, "", [key]).commands);
            world.see([]);
        }
        assert!(world.rules().starts_with("a/x=ours"), "{source:?}");
    }
}

#[test]
fn a_concurrent_apply_is_not_overwritten() {
    let mut world = World::new();
    let snapshot = world.snapshot();
    world.mirror.on_event(listed("a/x=ours"), &snapshot, world.now);
    let plan = world.mirror.plan(&snapshot, world.now);
    world.apply(Object::new(RULE, "a", "x", json!({"host": "theirs"})));
    world.commit(plan.commands);
    assert_eq!(world.rules(), "a/x=theirs");
}

#[test]
fn the_revision_label_limits_a_resource_to_one_control_plane() {
    let mut world = World::new();
    let rules = [("a/x=1", "blue"), ("a/y=2", "green"), ("a/z=", "green")];
    let rules = rules.map(|(text, revision)| with_revision(rule(text), revision));
    assert!(world.see([Event::Listed(RULE, rules.to_vec())]).problems.is_empty());
    assert_eq!(world.rules(), "a/x=1");
    world.see([
        Event::Applied(RULE, with_revision(rule("a/x=1"), "default")),
        Event::Applied(RULE, rule("a/y=2")),
    ]);
    assert_eq!(world.rules(), "a/y=2");
}

#[test]
fn discovery_selectors_limit_the_namespaces() {
    let mut world = World::new();
    world.change_leader();
    let namespaces = [("a".to_owned(), selected()), ("b".to_owned(), Labels::new())];
    world.see([Event::Namespaces(namespaces.into()), listed("a/x=1 b/x=2 c/x=3 istio-system/x=4")]);
    assert_eq!(world.revision(), 0, "the selectors are not known yet");
    world.see([Event::Listed(Kind::MeshConfig, vec![config_map(SELECTORS)])]);
    assert_eq!(world.rules(), "a/x=1 istio-system/x=4");
    assert_eq!(world.revision(), 2, "no other object was in the mesh at any time");
    let relabel = |name: &str, labels| Event::Namespace(name.to_owned(), Some(labels));
    world.see([relabel("a", Labels::new()), relabel("c", selected())]);
    assert_eq!(world.rules(), "c/x=3 istio-system/x=4");
    world.change_leader();
    world.see([Event::Failed(Kind::MeshConfig), listed("a/x=1 b/x=2 c/x=3 istio-system/x=4")]);
    assert_eq!(world.rules(), "c/x=3 istio-system/x=4", "the labels of namespaces are not known");
    world.see([Event::Listed(Kind::MeshConfig, vec![config_map("")])]);
    assert_eq!(world.rules(), "a/x=1 b/x=2 c/x=3 istio-system/x=4");
}

#[test]
fn the_config_map_is_the_mesh_configuration_while_it_is_valid() {
    let mut world = World::new();
    let applied = |mesh: &str| [Event::Applied(Kind::MeshConfig, config_map(mesh))];
    let plan = world.see(applied("rootNamespace: root\nproxyHttpPort: 1"));
    assert!(plan.problems.is_empty() && plan.outcomes.is_empty());
    assert!(plan.mesh_warnings.iter().any(|warning| warning.contains("proxyHttpPort")), "{plan:?}");
    check_problem(&world.see(applied("rootNamespce: a")), "data.mesh: line 1 of the text: rootNamespce");
    check_problem(&world.see(applied("trustDomain: other.example")), "the trust domain of this mesh");
    assert_eq!(world.snapshot().root_namespace(), "root");
    world.see([Event::Deleted(Kind::MeshConfig, config_map(""))]);
    assert_eq!(world.snapshot().root_namespace(), "istio-system");
}

#[test]
fn an_older_mesh_configuration_from_elsewhere_is_reported() {
    let mut world = World::new();
    let theirs = Object::new(Kind::MeshConfig, "istio-system", "mesh", json!({}));
    let key = ObjectKey::of(&theirs);
    world.apply(theirs);
    world.commit(vec![Command::SetCreationTime { key, created: 1 }]);
    let plan = world.see([Event::Applied(Kind::MeshConfig, config_map(""))]);
    check_problem(&plan, "istio-blue: has no effect, because MeshConfig/istio-system/mesh is older");
}

#[test]
fn many_resources_are_committed_in_parts() {
    let mut world = World::new();
    let plan = world.see([Event::Listed(RULE, (0..1200).map(|n| rule(&format!("a/x{n}=h{n}"))).collect())]);
    assert_eq!((plan.outcomes.len(), world.revision()), (1200, 3));
}
