//! Configuration that istiod serves for given objects, to a fixed set of proxies and to machines that join.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use registry::config::{Kind, Object, Warning, parse_value, validate_set};
use registry::model::service::Hostname;
use registry::snapshot::Snapshot;
use registry::source::vm::{self, JoinRequest};
use registry::state::{Batch, Command, Registration, Revision, State};
use serde_json::{Value, json};
use xds::affected::{Affected, Impact};
use xds::proxy::Proxy;
use xds::resources::ResourceType;
use xds::translate::{endpoints, translate, visible_hosts};

/// Returns sidecars on both sides of the calls in `world.yaml`: our proxy, a stock Envoy, a proxy without
/// capture, one in another namespace, and one in another cluster that no selector matches.
pub(crate) fn proxies() -> Vec<Proxy> {
    let node = |address: &str, namespace: &str, app: &str, more: Value| {
        let mut metadata = json!({"NAMESPACE": namespace, "LABELS": {"app": app, "version": "v1"}});
        metadata.as_object_mut().expect("a map").extend(more.as_object().expect("a map").clone());
        json!({"id": format!("sidecar~{address}~{app}.{namespace}~{namespace}.svc.cluster.local"),
            "metadata": metadata, "locality": {"region": "eu", "zone": "a", "subZone": "1"}})
    };
    let ours = json!({"PROXY_KIND": "istio-proxy"});
    let explicit = json!({"PROXY_KIND": "istio-proxy", "INTERCEPTION_MODE": "NONE", "LOOPBACK_BLOCK": "127.240.16.0/20"});
    [
        node("10.0.0.1", "shop", "web", ours.clone()),
        node("10.0.0.1", "shop", "web", json!({})),
        node("10.0.0.1", "shop", "web", explicit),
        node("10.0.1.1", "bank", "pay", ours),
        node("10.0.7.1", "shop", "other", json!({"PROXY_KIND": "istio-proxy", "CLUSTER_ID": "east"})),
    ]
    .iter()
    .map(|node| {
        Proxy::from_node(&wire::json::message_from_json(node).expect("a node"), None).expect("a proxy")
    })
    .collect()
}

/// Parses an object. Returns it with its warnings, or the errors.
pub(crate) fn parse_object(object: &Value) -> Result<(Object, Vec<Warning>), String> {
    let (mut objects, warnings) = parse_value("default", "example", object)
        .map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))?;
    Ok((objects.pop().expect("one object"), warnings))
}

/// Returns the object, path and text of each warning about a single object or about the whole set.
pub(crate) fn warnings(objects: &[(Object, Vec<Warning>)]) -> Vec<(String, String, String)> {
    let all: Vec<&Object> = objects.iter().map(|(object, _)| object).collect();
    let together = validate_set(&all).into_iter().map(|p| (p.object, p.path.to_string(), p.message));
    let alone = objects.iter().flat_map(|(object, warnings)| {
        warnings.iter().map(|warning| (object.id(), warning.path.clone(), warning.message.clone()))
    });
    alone.chain(together).collect()
}

/// State of a mesh, and the machines that joined it.
pub(crate) struct Mesh {
    state: State,
    pub(crate) snapshot: Arc<Snapshot>,
    machines: Vec<Arc<Registration>>,
}

/// Creates a mesh with these objects in this order, and with one machine for each `WorkloadGroup`.
pub(crate) fn mesh(objects: impl IntoIterator<Item = Object>) -> Mesh {
    let mut state = State::default();
    let mut groups = Vec::new();
    let mut machines = Vec::new();
    for (index, object) in (1_i64..).zip(objects) {
        groups.extend((object.kind == Kind::WorkloadGroup).then(|| object.clone()));
        state.apply(next(&state), &Batch::put_objects(index * 1000, "test", [object]));
    }
    for (index, group) in (1..).zip(&groups) {
        let join = JoinRequest {
            namespace: group.namespace.clone(),
            service_account: "machine".to_owned(),
            workload: String::new(),
            address: [10, 0, 5, index].into(),
            ports: BTreeMap::new(),
            labels: BTreeMap::new(),
            network: String::new(),
            locality: String::new(),
            cluster: "default".to_owned(),
            instance: index.to_string(),
            session: "s".to_owned(),
            lease: Duration::from_secs(60),
        };
        // A machine with another identity than its group may not join, which is an effect as well.
        if let Ok(registration) = vm::register(Some(group), &join).map(Arc::new) {
            machines.push(Arc::clone(&registration));
            let commands = vec![Command::RegisterWorkload { registration }];
            state.apply(next(&state), &Batch { time_ms: 0, author: "test".to_owned(), commands });
        }
    }
    Mesh { snapshot: Arc::new(Snapshot::build(&state)), machines, state }
}

impl Mesh {
    /// Returns the mesh with one object replaced, and the impact of the change. A changed group needs a new
    /// mesh, because its machines depend on it.
    pub(crate) fn with_object(&self, object: Object) -> (Self, Impact) {
        let mut state = self.state.clone();
        let (changes, _) = state.apply(next(&state), &Batch::put_objects(1_000_000, "test", [object]));
        let snapshot = Arc::new(Snapshot::next(&self.snapshot, &state, &changes));
        let impact = Impact::of(&changes, &self.snapshot, &snapshot);
        (Self { snapshot, state, machines: self.machines.clone() }, impact)
    }

    /// Returns what agents get and operators see, in a form that can be compared.
    fn agents(&self) -> String {
        let probes =
            self.machines.iter().map(|machine| istiod::readiness::of_workload(&self.snapshot, machine));
        // `istioctl workloads` shows these fields besides what proxies get.
        let shown = self.machines.iter().map(|machine| (&machine.annotations, &machine.labels));
        // istiod reads this limit when it commits a change. Tests of its API cover that.
        let limit = self.snapshot.mesh().max_affected_proxies_percent;
        format!("{:?} {:?} {limit:?}", probes.collect::<Vec<_>>(), shown.collect::<Vec<_>>())
    }
}

fn next(state: &State) -> Revision {
    Revision(state.revision().0 + 1)
}

/// Versions of the resources for a proxy.
type Sent = BTreeMap<(ResourceType, String), u64>;

fn sent(mesh: &Mesh, proxy: &Proxy) -> Sent {
    let all = translate(&mesh.snapshot, proxy).by_type.into_iter();
    all.flat_map(|(of, all)| all.into_iter().map(move |(name, r)| ((of, name), r.version))).collect()
}

/// Configuration that a mesh serves.
pub(crate) struct ServedConfig {
    /// Proxies with the hosts of their clusters and their resources.
    proxies: Vec<(Proxy, BTreeSet<Hostname>, Sent)>,
    agents: String,
}

impl ServedConfig {
    pub(crate) fn of(mesh: &Mesh) -> Self {
        let proxies = proxies().into_iter().map(|proxy| {
            let (hosts, sent) = (visible_hosts(&mesh.snapshot, &proxy), sent(mesh, &proxy));
            (proxy, hosts, sent)
        });
        Self { proxies: proxies.collect(), agents: mesh.agents() }
    }

    /// Returns true if a changed mesh serves something else. Only what the impact affects is translated.
    pub(crate) fn differs(&self, changed: &Mesh, impact: Option<&Impact>) -> bool {
        self.agents != changed.agents()
            || self.proxies.iter().any(|(proxy, hosts, before)| {
                match impact.map_or(Affected::Full, |impact| impact.for_proxy(proxy, hosts)) {
                    Affected::Nothing => false,
                    Affected::Endpoints(hosts) => endpoints(&changed.snapshot, proxy, &hosts)
                        .iter()
                        .any(|r| before.get(&(ResourceType::Endpoint, r.name.clone())) != Some(&r.version)),
                    Affected::Full => sent(changed, proxy) != *before,
                }
            })
    }
}
