//! Mesh with the mirror of one cluster, and the resources of the tests.

use std::time::{Duration, Instant};

use ca::identity::TrustDomain;
use istiod::resources::mirror::{Event, Mirror, Plan, Settings};
use registry::config::{Kind, Object};
use registry::snapshot::Snapshot;
use registry::state::{Batch, Command, Revision, State};
use serde_json::{Value, json};

pub(crate) const RULE: Kind = Kind::DestinationRule;
pub(crate) const HOLD_TIME: Duration = Duration::from_secs(300);

pub(crate) struct World {
    pub(crate) mirror: Mirror,
    pub(crate) now: Instant,
    state: State,
}

impl World {
    /// Creates an empty mesh whose cluster has no `ConfigMap`.
    pub(crate) fn new() -> Self {
        let now = tokio::time::Instant::now().into_std();
        let mut world = Self { mirror: mirror(), now, state: State::default() };
        world.see([Event::Listed(Kind::MeshConfig, Vec::new())]);
        world
    }

    /// Replaces the mirror with that of a new leader, which has seen nothing.
    pub(crate) fn change_leader(&mut self) {
        self.mirror = mirror();
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        Snapshot::build_with_trust_domain(&TrustDomain::default(), &self.state)
    }

    pub(crate) fn revision(&self) -> u64 {
        self.state.revision().0
    }

    /// Handles events, commits all that follows from them, and returns the last plan.
    pub(crate) fn see(&mut self, events: impl IntoIterator<Item = Event>) -> Plan {
        let snapshot = self.snapshot();
        events.into_iter().for_each(|event| self.mirror.on_event(event, &snapshot, self.now));
        let settled = (0..10).find_map(|_| {
            let plan = self.mirror.plan(&self.snapshot(), self.now);
            if plan.commands.is_empty() {
                return Some(plan);
            }
            self.commit(plan.commands.clone());
            self.mirror.on_committed(&plan.commands, &self.snapshot());
            None
        });
        settled.unwrap()
    }

    pub(crate) fn commit(&mut self, commands: Vec<Command>) {
        let batch = Batch { time_ms: 1_900_000_000_000, author: String::new(), commands };
        self.state.apply(Revision(self.revision() + 1), &batch);
    }

    /// Commits an object that does not come from the cluster.
    pub(crate) fn apply(&mut self, object: Object) {
        self.commit(Batch::put_objects(0, "", [object]).commands);
    }

    /// Returns the DestinationRules as `namespace/name=host`.
    pub(crate) fn rules(&self) -> String {
        let snapshot = self.snapshot();
        let rules = snapshot.objects_of(RULE);
        let texts = rules.map(|o| format!("{}/{}={}", o.namespace, o.name, o.raw["host"].as_str().unwrap()));
        texts.collect::<Vec<_>>().join(" ")
    }
}

fn mirror() -> Mirror {
    Mirror::new(Settings {
        cluster: "east".to_owned(),
        namespace: "istio-system".to_owned(),
        revision: "blue".to_owned(),
        trust_domain: "cluster.local".to_owned(),
        hold: HOLD_TIME,
        config_clusters: ["east".to_owned(), "west".to_owned()].into(),
    })
}

/// Returns a resource as the API server has it. `id` is `namespace/name`.
pub(crate) fn resource(kind: Kind, id: &str, spec: Value) -> Value {
    let (namespace, name) = id.split_once('/').unwrap();
    let metadata = json!({
        "namespace": namespace,
        "name": name,
        "uid": id,
        "generation": 1,
        "resourceVersion": "7",
        "creationTimestamp": "2020-01-01T00:00:00Z",
    });
    json!({"apiVersion": kind.api_version(), "kind": kind.as_str(), "metadata": metadata, "spec": spec})
}

/// Returns the DestinationRule for `namespace/name=host`. It is invalid without a host.
pub(crate) fn rule(text: &str) -> Value {
    let (id, host) = text.split_once('=').unwrap();
    resource(RULE, id, json!({"host": host}))
}

/// Returns the list of these DestinationRules, which are separated by spaces.
pub(crate) fn listed(rules: &str) -> Event {
    Event::Listed(RULE, rules.split_whitespace().map(rule).collect())
}

pub(crate) fn config_map(mesh: &str) -> Value {
    let metadata = json!({"namespace": "istio-system", "name": "istio-blue", "creationTimestamp": "2020-01-01T00:00:00Z"});
    json!({"metadata": metadata, "data": {"mesh": mesh}})
}

pub(crate) fn with_revision(mut resource: Value, revision: &str) -> Value {
    resource["metadata"]["labels"] = json!({"istio.io/rev": revision});
    resource
}
