//! Recorded logs of every version of commands. Every member must derive the same state from them, whether it
//! applied the whole log, began from a snapshot, or restarted from its store.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use ca::authn::Hash;
use ca::node::{IssuedNode, NodeId, Revocation};
use ca::state::{CaCommand, TokenRecord};
use istiod::access::{AccessCommand, ApiToken, Binding, Grant, Role};
use istiod::audit::{AuditCommand, Origin, Retention};
use istiod::cluster::{ClusterCommand, Description, TicketRecord};
use istiod::publish::Publisher;
use istiod::raft::machine::{Halt, StateMachine as _};
use istiod::replica::command::VERSION;
use istiod::replica::{Command, MeshStateMachine, Outcome};
use registry::model::service::Locality;
use registry::state::{
    Batch, Command as Change, NodeKey, ObjectKey, Presence, State, StoredCommand, WorkloadKey,
};

use crate::mesh::{ROUTE, batch, origin, registration, unhex};
use crate::toy::now;

fn text(text: &str) -> String {
    text.to_owned()
}

fn registry(changes: Vec<Change>) -> Command {
    Command::Registry(Batch { time_ms: 1_800_000_000_000, author: text("ann"), commands: changes })
}

/// Returns every kind of command of version 1.
fn version_1() -> Vec<(Command, Option<Origin>)> {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("../registry/tests/state/log-v1.json");
    let golden = StoredCommand::decode(&std::fs::read(golden).expect("is there")).expect("decodes");
    let (secret_hash, key_hash) = (Hash::of(b"secret"), Hash::of(b"key"));
    let token = |id: &str, uses_left| TokenRecord {
        id: text(id),
        hash: secret_hash,
        namespace: text("shop"),
        service_account: text("pay"),
        expires_at: 1_800_000_900,
        uses_left,
        workload_group: None,
        created_by: text("ann"),
        redeemed_by: BTreeMap::new(),
        cidrs: Vec::new(),
    };
    let redeem = CaCommand::Redeem { id: text("t1"), secret_hash, key_hash, at: 1_800_000_000 };
    let late =
        CaCommand::Redeem { id: text("t1"), secret_hash, key_hash: Hash::of(b"other"), at: 1_800_000_001 };
    let commands = vec![
        Command::Registry(golden),
        Command::Registry(batch(ROUTE, 1_800_000_000_000)),
        Command::Ca(CaCommand::AddJoinToken(token("t1", 1))),
        Command::Ca(CaCommand::AddJoinToken(token("t2", 2))),
        Command::Join { redeem, register: registration("vm-1") },
        Command::Join { redeem: late, register: registration("vm-2") },
        Command::Ca(CaCommand::RevokeJoinToken { id: text("t2") }),
        registry(vec![Change::SetHistoryLimit { entries: 100 }]),
        Command::Ca(CaCommand::Prune { before: 1_800_000_901 }),
    ];
    commands.into_iter().map(|command| (command, None)).collect()
}

/// Returns every kind of command that version 2 added.
fn version_2() -> Vec<(Command, Option<Origin>)> {
    let description = |name: &str| Description {
        name: text(name),
        peer: format!("{name}:15019"),
        xds: format!("{name}:15012"),
        admin: format!("{name}:15080"),
        program: text("0.1.0"),
        reads: 2,
    };
    let cluster = |command| (Command::Cluster(command), None);
    let (secret, instance) = (Hash::of(b"ticket"), Hash::of(b"machine"));
    let ticket =
        TicketRecord { secret, expires_at: 1_800_000_900, wants_vote: true, replaces: None, redeemed: None };
    let enrol = ClusterCommand::Enrol {
        ticket: text("k1"),
        secret,
        instance,
        description: description("b"),
        now: 1_800_000_000,
    };
    let grant = Grant { role: Role::Editor, namespaces: Some([text("shop")].into()) };
    let token = ApiToken {
        id: text("a1"),
        hash: Hash::of(b"api"),
        name: text("ci"),
        grant: grant.clone(),
        created_at: 1_800_000_000,
        expires_at: 1_800_086_400,
        created_by: text("ann"),
        last_used: None,
    };
    let binding = Binding {
        identity: text("spiffe://cluster.local/ns/ops/sa/bot"),
        grant,
        created_at: 1_800_000_000,
        created_by: text("ann"),
    };
    let changed = ROUTE.replace("subset: v1", "subset: v2");
    vec![
        cluster(ClusterCommand::Found { id: 1, description: description("a") }),
        cluster(ClusterCommand::Seal { name: text("root"), sealed: text("c2VhbGVk") }),
        cluster(ClusterCommand::AddTicket { id: text("k1"), ticket: ticket.clone() }),
        cluster(ClusterCommand::AddTicket { id: text("k2"), ticket }),
        cluster(enrol),
        cluster(ClusterCommand::Describe { id: 1, description: description("aa") }),
        cluster(ClusterCommand::Reenrol {
            old: 2,
            instance: Hash::of(b"new"),
            description: description("b"),
        }),
        cluster(ClusterCommand::Change { expected: [1].into(), voters: [1].into(), remove: BTreeSet::new() }),
        cluster(ClusterCommand::RevokeTicket { id: text("k2") }),
        cluster(ClusterCommand::Prune { before: 1_800_000_901 }),
        (Command::Access(AccessCommand::AddToken(token)), Some(origin(1))),
        (Command::Access(AccessCommand::Bind(binding)), Some(origin(2))),
        (Command::Access(AccessCommand::Used { ids: [text("a1")].into(), at: 1_800_003_600 }), None),
        (Command::Audit(AuditCommand::SetRetention(Retention { entries: 500, age_ms: 0 })), Some(origin(3))),
        (Command::Registry(batch(&changed, 1_800_000_001_000)), Some(origin(4))),
        (registry(vec![Change::SetHistoryRetention { entries: 50, age_ms: 86_400_000 }]), Some(origin(5))),
        (Command::Access(AccessCommand::RevokeToken { id: text("a1") }), Some(origin(6))),
    ]
}

/// Returns every kind of command that version 3 added.
fn version_3() -> Vec<(Command, Option<Origin>)> {
    let revoke = |node: &str, reason: &str| {
        Command::Ca(CaCommand::RevokeNode(Revocation {
            node: node.parse().expect("is a node"),
            namespace: text("shop"),
            service_account: text("pay"),
            at: 1_800_000_000,
            by: text("ann"),
            reason: text(reason),
            until: 1_810_000_000,
        }))
    };
    let mut registered = registration("vm-3");
    registered.commands.extend([presence_change(Presence::Silent), presence_change(Presence::Unknown)]);
    vec![
        (revoke("3a7816bf8f01cfea", "stolen"), Some(origin(7))),
        (revoke("0000000000abcdef", ""), None),
        (revoke("3a7816bf8f01cfea", "lost"), Some(origin(8))),
        (Command::Registry(registered), None),
        (registry(vec![presence_change(Presence::Released)]), Some(origin(9))),
        (registry(vec![presence_change(Presence::Unknown)]), None),
    ]
}

/// Returns the additions of version 4.
fn version_4() -> Vec<(Command, Option<Origin>)> {
    let key = WorkloadKey { namespace: text("shop"), name: text("vm-3") };
    let unhealthy = Change::WorkloadHealth {
        key,
        session: text("1"),
        healthy: false,
        reason: text("GET http://10.0.0.9:80/ready: status 503"),
    };
    let mut registered = registration("vm-4");
    for change in &mut registered.commands {
        if let Change::RegisterWorkload { registration } = change {
            Arc::make_mut(registration).reason = text("connection refused");
        }
    }
    let token = TokenRecord {
        id: text("t3"),
        hash: Hash::of(b"secret"),
        namespace: text("shop"),
        service_account: text("pay"),
        expires_at: 1_800_009_000,
        uses_left: 1,
        workload_group: None,
        created_by: text("ann"),
        redeemed_by: BTreeMap::new(),
        cidrs: ["10.0.0.0/8", "2001:db8::/32"].map(|cidr| cidr.parse().expect("is a block")).into(),
    };
    vec![
        (registry(vec![unhealthy]), None),
        (Command::Registry(registered), None),
        (Command::Ca(CaCommand::AddJoinToken(token)), Some(origin(10))),
    ]
}

/// Returns every kind of command that version 5 added.
fn version_5() -> Vec<(Command, Option<Origin>)> {
    let node = IssuedNode {
        node: NodeId::of_key(Hash::of(b"key")),
        namespace: text("shop"),
        service_account: text("pay"),
        since: 1_800_000_000,
        until: 1_800_900_000,
        workloads: vec![text("pay-10.0.0.9")],
    };
    let url = |host: &str| format!("https://{host}/keys");
    let put = |host: &str, jwks: &str| Change::PutJwks { url: url(host), jwks: jwks.into() };
    vec![
        (Command::Ca(CaCommand::RecordNode(node)), None),
        (registry(vec![put("a.example", r#"{"keys": []}"#), put("b.example", "{}")]), None),
        (registry(vec![Change::RemoveJwks { url: url("b.example") }]), None),
    ]
}

/// Returns every kind of command that version 6 added.
fn version_6() -> Vec<(Command, Option<Origin>)> {
    let node = |name: &str, locality: &str| Change::SetNodeLocality {
        key: NodeKey { cluster: text("east"), name: text(name) },
        locality: Locality::parse(locality),
    };
    let service = serde_json::json!({"version": 1, "time_ms": 0, "commands": [{"put_service": {
        "hostname": "pay.shop.svc.cluster.local", "name": "pay", "namespace": "shop", "addresses": ["10.0.0.1"],
        "ports": [{"name": "http", "number": 80, "protocol": "http"}], "resolution": "static", "external": false,
        "export_to": [], "created": 1_700_000_000, "source": {"kubernetes": "east"},
        "kubernetes": {"selector": {"app": "pay"}, "target_port_names": {"http": "web"},
            "external_name": "a.example", "aliases": ["pay.shop.svc.corp"], "consul_host": "pay.service.consul",
            "no_consul_export": true, "node_local": true, "dual_stack": true,
            "traffic_distribution": "prefer_same_zone"},
    }}]});
    let service = StoredCommand::decode(service.to_string().as_bytes()).expect("decodes");
    let mut route = batch(ROUTE, 1_800_000_000_000).commands;
    let Some(Change::Change { puts, .. }) = route.first() else { unreachable!("{route:?}") };
    let key = ObjectKey::of(&puts.first().expect("has an object").object);
    route.push(Change::SetCreationTime { key, created: 1_700_000_000 });
    [vec![node("a", "eu/a"), node("b", "eu/b/1")], vec![node("a", "")], service.commands, route]
        .map(|changes| (registry(changes), None))
        .into()
}

/// Returns every kind of command that a version added.
fn commands_of(version: u32) -> Vec<(Command, Option<Origin>)> {
    match version {
        1 => version_1(),
        2 => version_2(),
        3 => version_3(),
        4 => version_4(),
        5 => version_5(),
        _ => version_6(),
    }
}

fn presence_change(presence: Presence) -> Change {
    let key = WorkloadKey { namespace: text("shop"), name: text("vm-3") };
    Change::WorkloadPresence { key, session: text("1"), presence }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Recorded log with the hash of the state that it made when it was recorded. `UPDATE=1` records a version
/// that has no file yet.
struct Recorded {
    commands: Vec<Vec<u8>>,
    state: String,
}

impl Recorded {
    fn of(version: u32) -> Self {
        let path =
            Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/raft/recorded/version-{version}.hex"));
        if !path.exists() && std::env::vars_os().any(|(name, _)| name == "UPDATE") {
            let commands: Vec<Vec<u8>> = commands_of(version).iter().map(encoded).collect();
            let earlier: Vec<_> = (1..version).flat_map(|earlier| Self::of(earlier).commands).collect();
            let (state, _) = replay(&[earlier, commands.clone()].concat(), None);
            let lines: String = commands.iter().map(|command| hex(command) + "\n").collect();
            std::fs::write(&path, format!("{lines}state {}\n", Hash::of(&state))).expect("writes");
        }
        let text = std::fs::read_to_string(&path).expect("is there");
        let (commands, state) = text.trim_end().rsplit_once("\nstate ").expect("ends with the state");
        Self { commands: commands.lines().map(unhex).collect(), state: state.to_owned() }
    }
}

fn encoded((command, origin): &(Command, Option<Origin>)) -> Vec<u8> {
    let bytes = origin.as_ref().map_or_else(|| command.encode(), |origin| command.encode_as(origin));
    bytes.expect("encodes")
}

/// Member with the content of its store.
struct Member {
    mesh: MeshStateMachine,
    stored: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Member {
    fn new() -> Self {
        let (publisher, _) = Publisher::new(&State::default());
        Self { mesh: MeshStateMachine::new(publisher), stored: BTreeMap::new() }
    }

    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Outcome, Halt> {
        let outcome = self.mesh.apply(index, command)?;
        for write in self.mesh.take_writes()() {
            match write.value {
                Some(value) => self.stored.insert(write.key, value),
                None => self.stored.remove(&write.key),
            };
        }
        self.mesh.publish(index, now());
        Ok(outcome)
    }

    fn encoded(&self) -> Vec<u8> {
        self.mesh.view().encode()
    }
}

/// Source of a restarted member's state.
#[derive(Debug, Clone, Copy)]
enum StateSource {
    Snapshot,
    Store,
}

/// Applies all commands. `restart` has the number of commands after which the member restarts, and the source
/// of its state. Returns the final state and all outcomes.
fn replay(commands: &[Vec<u8>], restart: Option<(usize, StateSource)>) -> (Vec<u8>, Vec<Outcome>) {
    let mut member = Member::new();
    let mut outcomes = Vec::new();
    for (index, command) in (1..).zip(commands) {
        if let Some((_, source)) = restart.filter(|(after, _)| index == *after as u64 + 1) {
            let mut next = Member::new();
            match source {
                StateSource::Snapshot => {
                    next.mesh.restore(index - 1, &member.encoded()).expect("restores");
                    next.stored = member.stored;
                }
                StateSource::Store => {
                    next.mesh.load(index - 1, member.stored.clone().into_iter().collect()).expect("loads");
                    next.stored = member.stored;
                }
            }
            member = next;
        }
        outcomes.push(member.apply(index, command).expect("applies"));
    }
    (member.encoded(), outcomes)
}

#[test]
fn recorded_logs_make_the_same_state_on_every_member() {
    let mut log = Vec::new();
    for version in 1..=VERSION {
        let Recorded { commands, state } = Recorded::of(version);
        log.extend(commands);
        let (expected, outcomes) = replay(&log, None);
        assert_eq!(
            Hash::of(&expected).to_string(),
            state,
            "what version {version} made when it was recorded"
        );
        for after in 0..log.len() {
            for source in [StateSource::Snapshot, StateSource::Store] {
                let (found, replayed) = replay(&log, Some((after, source)));
                assert!(found == expected, "version {version}, {source:?} after {after}");
                assert_eq!(replayed, outcomes, "version {version}, {source:?} after {after}");
            }
        }
    }
}

#[test]
fn recorded_commands_keep_their_encoding() {
    for version in 1..=VERSION {
        let commands = commands_of(version);
        let recorded = Recorded::of(version).commands;
        assert_eq!(recorded.len(), commands.len());
        for (bytes, command) in recorded.iter().zip(commands) {
            assert_eq!(Command::decode_as(1, bytes).expect("decodes"), command);
            assert_eq!(&encoded(&command), bytes, "today's form is the recorded one");
            let needs = command.0.version().max(if command.1.is_some() { 2 } else { 1 });
            assert_eq!(needs, version, "{command:?}");
        }
    }
}

#[test]
fn a_command_of_the_next_version_halts_every_member_at_the_same_entry() {
    let log: Vec<_> = (1..=VERSION).flat_map(|version| Recorded::of(version).commands).collect();
    let next = unhex("0807120178");
    let mut messages = BTreeSet::new();
    for restart in [None, Some(StateSource::Snapshot), Some(StateSource::Store)] {
        let mut member = Member::new();
        for (index, command) in (1..).zip(&log) {
            member.apply(index, command).expect("applies");
        }
        let mut next_life = Member::new();
        let index = log.len() as u64;
        match restart {
            None => next_life = member,
            Some(StateSource::Snapshot) => {
                next_life.mesh.restore(index, &member.encoded()).expect("restores")
            }
            Some(StateSource::Store) => {
                next_life.mesh.load(index, member.stored.into_iter().collect()).expect("loads");
            }
        }
        let before = next_life.encoded();
        messages.insert(next_life.apply(index + 1, &next).expect_err("halts").to_string());
        assert!(next_life.encoded() == before, "nothing of it was done");
    }
    let messages: Vec<String> = messages.into_iter().collect();
    let [message] = messages.as_slice() else { panic!("{messages:?}") };
    let entry = format!("entry {}", log.len() + 1);
    for part in [entry.as_str(), "version 7", "up to 6", "upgrade this member"] {
        assert!(message.contains(part), "{part:?} is not in {message}");
    }
}
