//! Status of resources.

use istiod::resources::mirror::Event;
use istiod::resources::status::{Analysis, Rollout, Statuses};
use registry::config::{Kind, Object};
use serde_json::{Value, json};

use crate::world::{RULE, World, resource, rule, with_revision};

/// Mesh with one resource, whose status is written.
struct Subject {
    world: World,
    statuses: Statuses,
    resource: Value,
    writes: u32,
}

impl Subject {
    fn new(resource: Value) -> Self {
        let mut world = World::new();
        let entry = json!({"hosts": ["web.example"], "ports": [{"name": "http", "number": 80}]});
        world.apply(Object::new(Kind::ServiceEntry, "a", "web", entry));
        Self { world, statuses: Statuses::new("blue"), resource, writes: 0 }
    }

    /// Runs one round with these proxies, and returns whether the status was written.
    fn round(&mut self, proxies: &[(u64, bool)]) -> bool {
        let kind = Kind::parse(self.resource["kind"].as_str().unwrap()).unwrap();
        let plan = self.world.see([Event::Listed(kind, vec![self.resource.clone()])]);
        let (analysis, rollout) = (Analysis::of(&self.world.snapshot()), Rollout::new(proxies.to_vec()));
        let Some(update) = self.statuses.updates(&plan.outcomes, &analysis, &rollout).pop() else {
            return false;
        };
        self.writes += 1;
        json_patch::merge(&mut self.resource, &update.patch(&format!("time {}", self.writes)));
        self.statuses.on_written(update);
        true
    }

    /// Returns one field of all conditions.
    fn conditions(&self, field: &str) -> Vec<&str> {
        let conditions = self.resource["status"]["conditions"].as_array().unwrap();
        conditions.iter().map(|condition| condition[field].as_str().unwrap_or_default()).collect()
    }

    fn levels(&self) -> Vec<&str> {
        let messages = self.resource["status"]["validationMessages"].as_array().unwrap();
        messages.iter().map(|message| message["level"].as_str().unwrap()).collect()
    }
}

#[test]
fn the_status_follows_the_rollout_and_is_written_only_on_change() {
    let mut subject = Subject::new(rule("a/x=web.example"));
    assert!(subject.round(&[(1, false), (1, false), (2, false)]));
    assert_eq!(subject.conditions("type"), ["Accepted", "PassedAnalysis", "Reconciled"]);
    assert_eq!(subject.conditions("status"), ["True", "True", "False"]);
    assert!(subject.conditions("message")[2].starts_with("2 proxies have not acknowledged configuration 2"));
    assert!(!subject.round(&[(1, false), (1, false), (2, false), (2, false)]));
    assert!(subject.round(&[(1, true), (2, true)]));
    assert!(subject.conditions("message")[2].starts_with("1 proxy has rejected"));
    assert!(subject.round(&[(2, false), (2, true)]));
    assert_eq!(subject.conditions("reason"), ["Accepted", "NoProblems", "Acknowledged"]);
    assert_eq!(subject.conditions("lastTransitionTime"), ["time 1", "time 1", "time 3"]);
    subject.statuses = Statuses::new("blue");
    assert!(!subject.round(&[(0, false)]), "neither a new leader nor a new proxy changes the status");
    subject.resource["spec"]["exportTo"] = json!(["."]);
    subject.resource["metadata"]["generation"] = json!(2);
    assert!(subject.round(&[(2, false)]));
    assert_eq!(subject.conditions("reason")[2], "Pending");
    assert_eq!(subject.resource["status"]["observedGeneration"], 2);
}

#[test]
fn an_invalid_resource_is_not_accepted() {
    let mut subject = Subject::new(rule("a/x="));
    assert!(subject.round(&[]) && !subject.round(&[]));
    assert_eq!((subject.conditions("reason"), subject.levels()), (vec!["Invalid"], vec!["ERROR"]));
    assert!(subject.conditions("message")[0].starts_with("spec.host: "));
}

#[test]
fn a_warning_ends_when_another_object_resolves_it() {
    let route = json!({"route": [{"destination": {"host": "web.example", "subset": "v1"}}]});
    let spec = json!({"hosts": ["web.example"], "http": [route]});
    let mut subject = Subject::new(resource(Kind::VirtualService, "a/x", spec));
    subject.round(&[]);
    assert_eq!((subject.conditions("reason")[1], subject.levels()), ("Warnings", vec!["WARNING"]));
    assert!(subject.conditions("message")[1].starts_with("spec.http[0].route[0].destination.subset: "));
    let subsets = json!({"host": "web.example", "subsets": [{"name": "v1", "labels": {"version": "v1"}}]});
    subject.world.apply(Object::new(RULE, "a", "web", subsets));
    assert!(subject.round(&[]));
    assert_eq!((subject.conditions("reason")[1], subject.levels()), ("NoProblems", vec![]));
}

#[test]
fn the_status_of_other_controllers_stays_and_is_not_fought_over() {
    let mut subject = Subject::new(rule("a/x=web.example"));
    let theirs = json!({
        "addresses": [{"value": "240.240.0.1"}],
        "conditions": [{"type": "Healthy", "status": "True"}],
        "validationMessages": [{"level": "INFO", "type": {"code": "IST0118"}}],
    });
    subject.resource["status"] = theirs.clone();
    assert!(subject.round(&[]));
    assert_eq!(subject.conditions("type"), ["Healthy", "Accepted", "PassedAnalysis", "Reconciled"]);
    assert_eq!(
        (&subject.resource["status"]["addresses"], subject.levels()),
        (&theirs["addresses"], vec!["INFO"])
    );
    subject.resource["status"] = theirs;
    assert!(!subject.round(&[]));
}

#[test]
fn a_resource_that_moves_to_another_revision_loses_only_this_status() {
    let mut subject = Subject::new(with_revision(rule("a/x=web.example"), "green"));
    assert!(!subject.round(&[]));
    subject.resource = with_revision(subject.resource, "blue");
    assert!(subject.round(&[]));
    subject.resource = with_revision(subject.resource, "green");
    assert!(subject.round(&[]) && !subject.round(&[]));
    assert!(subject.conditions("type").is_empty());
}
