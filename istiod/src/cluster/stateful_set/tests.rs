use super::*;
use crate::cluster::Description;
use crate::raft::node::Progress;
use crate::replica::part::StatePart as _;

const NOW: u64 = 1_000;

fn pod(ordinal: u32) -> Pod {
    Pod { set: "istiod".to_owned(), namespace: "mesh".to_owned(), ordinal }
}

fn request(ordinal: u32) -> JoinRequest {
    JoinRequest { ticket: format!("pod-{ordinal}"), secret: Hash::of(&ordinal.to_be_bytes()) }
}

fn ca() -> Hash {
    Hash::of(b"cluster")
}

fn record(roster: Option<Roster>, asking: &[u32]) -> Record {
    let requests = asking.iter().map(|ordinal| (pod(*ordinal).name(), request(*ordinal))).collect();
    Record { roster, requests, recover: None }
}

fn roster(retired: &[u64], admitted: &[u32]) -> Roster {
    let tickets = admitted.iter().map(|ordinal| request(*ordinal).ticket).collect();
    Roster { ca: ca(), peers: BTreeSet::new(), retired: retired.iter().copied().collect(), tickets }
}

fn description(name: &str) -> Description {
    Description { name: name.to_owned(), peer: format!("{name}:1"), ..Description::default() }
}

fn enrol(cluster: &mut ClusterState, name: &str, request: JoinRequest) {
    let JoinRequest { ticket, secret } = request;
    let (instance, description) = (Hash::of(ticket.as_bytes()), description(name));
    cluster.apply(1, ClusterCommand::Enrol { ticket, secret, instance, description, now: NOW });
}

/// Returns members with these names, numbered from 1. Each replaces the voter with its name, if there is one.
fn cluster(names: &[&str], voters: &[u64]) -> ClusterState {
    let mut cluster = ClusterState::default();
    cluster.apply(1, ClusterCommand::Found { id: 1, description: description(names[0]) });
    for (id, name) in (1_u64..).zip(names).skip(1) {
        let same =
            |voter: &u64| cluster.member(*voter).is_some_and(|member| member.description.name == *name);
        let (replaces, secret) = (voters.iter().copied().find(same), ca());
        let ticket = TicketRecord { secret, expires_at: NOW, wants_vote: true, replaces, redeemed: None };
        cluster.apply(1, ClusterCommand::AddTicket { id: id.to_string(), ticket });
        enrol(&mut cluster, name, JoinRequest { ticket: id.to_string(), secret });
    }
    let voters = voters.iter().copied().collect();
    cluster.apply(1, ClusterCommand::Change { expected: [1].into(), voters, remove: BTreeSet::new() });
    cluster
}

/// Returns the status of leader `id`, which hears from all members but the `silent` ones.
fn leader(id: u64, cluster: &ClusterState, silent: &[u64]) -> Status {
    let others = cluster.members().keys().filter(|other| **other != id);
    let progress = others.map(|other| (*other, Progress { matched: 10, active: !silent.contains(other) }));
    let voters = cluster.voters().iter().copied().collect();
    Status { id, leading: true, last_index: 10, voters, progress: progress.collect(), ..Status::default() }
}

const PODS: [&str; 6] = ["istiod-0", "istiod-1", "istiod-2", "istiod-3", "istiod-4", "istiod-5"];

#[test]
fn only_pods_of_the_stateful_set_have_an_ordinal() {
    let new = |name| Pod::new("istiod".to_owned(), name, Some("mesh".to_owned()));
    assert_eq!(new(Some("istiod-12")), Ok(pod(12)));
    for name in [None, Some("istiod"), Some("istiod-01"), Some("istiod-canary-0"), Some("istiod-+1")] {
        assert!(new(name).is_err(), "{name:?}");
    }
    assert_eq!(pod(1).peer_address(15019), "istiod-1.istiod-peers.mesh.svc:15019");
}

#[test]
fn a_cluster_is_founded_only_by_pod_0_when_no_pod_has_data_and_none_is_recorded() {
    let awaits = |name: &str| Start::AwaitPods(vec![name.to_owned()]);
    for (ordinal, replicas, record, expected) in [
        (0, 1, record(None, &[]), Start::Request),
        (0, 1, record(None, &[0]), Start::Found),
        (0, 3, record(None, &[0, 1, 2]), Start::Found),
        (0, 5, record(None, &[0, 1, 2, 3, 4]), Start::Found),
        (0, 3, record(None, &[0, 2]), awaits("istiod-1")),
        (0, 0, record(None, &[0]), Start::AwaitRoster),
        (1, 3, record(None, &[0, 1, 2]), Start::AwaitRoster),
        (0, 1, record(Some(roster(&[], &[])), &[0]), Start::AwaitLeader),
        (0, 3, record(Some(roster(&[], &[1])), &[0, 1, 2]), Start::AwaitLeader),
        (0, 3, record(Some(roster(&[], &[0])), &[0]), Start::Join(roster(&[], &[0]))),
    ] {
        let step = start(&pod(ordinal), replicas, Volume::Empty, &record, &request(ordinal));
        assert_eq!(step, expected, "pod {ordinal} of {replicas}: {record:?}");
    }
    let of_earlier_process = record(Some(roster(&[], &[0])), &[0]);
    assert_eq!(start(&pod(0), 3, Volume::Empty, &of_earlier_process, &request(9)), Start::Request);
}

#[test]
fn a_volume_is_used_unless_its_member_was_removed_or_belongs_to_another_cluster() {
    let recover = |name: &str, roster| Record { recover: Some(name.to_owned()), ..record(Some(roster), &[]) };
    for (record, expected) in [
        (record(None, &[0, 2]), Start::Resume),
        (record(Some(roster(&[1], &[])), &[]), Start::Resume),
        (record(Some(roster(&[2], &[])), &[]), Start::Discard),
        (record(Some(Roster { ca: Hash::of(b"other"), ..roster(&[2], &[]) }), &[]), Start::Foreign),
        (recover("istiod-1", roster(&[], &[])), Start::Recover),
        (recover("istiod-0", roster(&[], &[])), Start::Resume),
        (recover("istiod-1", roster(&[2], &[])), Start::Discard),
    ] {
        let volume = Volume::Member { id: 2, ca: ca() };
        assert_eq!(start(&pod(1), 3, volume, &record, &request(1)), expected, "{record:?}");
    }
}

#[test]
fn a_request_is_admitted_once_and_forgotten_when_its_member_replicates() {
    let (pod, mut cluster) = (pod(1), cluster(&PODS[..3], &[1, 2, 3]));
    let mut status = leader(2, &cluster, &[1]);
    let mut record = record(None, &[0, 1, 7]);
    let mut step = |cluster: &mut ClusterState, status: &Status, now| {
        let commands = View { pod: &pod, replicas: 3, cluster, status }.commands(&record, now);
        let count = commands.len();
        commands.into_iter().for_each(|command| drop(cluster.apply(1, command)));
        record = View { pod: &pod, replicas: 3, cluster, status }.published(&record, ca());
        (count, record.requests.len(), record.roster.as_ref().unwrap().tickets.len())
    };
    assert_eq!(step(&mut cluster, &status, NOW), (1, 1, 1));
    assert_eq!(step(&mut cluster, &status, NOW), (0, 1, 1));
    assert_eq!(step(&mut cluster, &status, NOW + TICKET_LIFETIME), (1, 1, 1), "renewed");
    enrol(&mut cluster, "istiod-0", request(0));
    assert_eq!(cluster.member(4).unwrap().replaces, Some(1));
    assert_eq!(step(&mut cluster, &status, NOW), (0, 1, 1), "the pod may not have received its number");
    status.progress.insert(4, Progress { matched: 10, active: true });
    assert_eq!(step(&mut cluster, &status, NOW), (0, 0, 1));
    assert_eq!(step(&mut cluster, &status, NOW), (1, 0, 0));
    assert_eq!(step(&mut cluster, &status, NOW), (0, 0, 0));
}

#[test]
fn a_pod_that_loses_its_volume_twice_replaces_its_voter() {
    let cluster = cluster(&["istiod-0", "istiod-1", "istiod-2", "istiod-2"], &[1, 2, 3]);
    let view = View { pod: &pod(0), replicas: 3, cluster: &cluster, status: &leader(1, &cluster, &[3, 4]) };
    let commands = view.commands(&record(None, &[2]), NOW);
    assert!(
        matches!(&commands[..], [ClusterCommand::AddTicket { ticket, .. }] if ticket.replaces == Some(3))
    );
}

#[test]
fn members_without_a_pod_are_removed_and_an_odd_number_of_the_others_votes() {
    type Case<'a> = (&'a [&'a str], &'a [u64], &'a [u64], u32, Option<(&'a [u64], &'a [u64])>);
    let twice = ["istiod-0", "istiod-1", "istiod-2", "istiod-2", "istiod-2"];
    // Names, voters, silent members, replicas; then the new voters and the removed members.
    let cases: [Case<'_>; 12] = [
        (&PODS[..3], &[1, 2, 3], &[], 3, None),
        (&PODS[..3], &[1, 2, 3], &[], 0, None),
        (&PODS[..3], &[1, 2, 3], &[], 1, Some((&[1], &[2, 3]))),
        (&PODS[..3], &[1, 2, 3], &[], 2, Some((&[1], &[3]))),
        (&PODS[..4], &[1, 2, 3], &[4], 3, Some((&[1, 2, 3], &[4]))),
        (&PODS[..5], &[1, 2, 3, 4, 5], &[], 3, Some((&[1, 2, 3], &[4, 5]))),
        (&PODS[..5], &[1, 2, 3, 4, 5], &[2], 4, Some((&[1, 3, 4], &[5]))),
        (&PODS[..5], &[1, 2, 3, 4, 5], &[2, 3], 3, None),
        (&PODS[..6], &[1, 2, 3, 4, 6], &[], 5, Some((&[1, 2, 3, 4, 5], &[6]))),
        (&twice[..4], &[1, 2, 3], &[3], 3, None),
        (&twice, &[1, 2, 3], &[3, 4], 3, Some((&[1, 2, 3], &[4]))),
        (&["istiod-0", "machine", "machine", "machine"], &[1, 2, 3], &[], 1, None),
    ];
    for (names, voters, silent, replicas, expected) in cases {
        let cluster = cluster(names, voters);
        let view = View { pod: &pod(0), replicas, cluster: &cluster, status: &leader(1, &cluster, silent) };
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
        let change = |(new, gone)| ClusterCommand::Change {
            expected: set(voters),
            voters: set(new),
            remove: set(gone),
        };
        let commands = view.commands(&Record::default(), NOW);
        assert_eq!(commands, Vec::from_iter(expected.map(change)), "{names:?} to {replicas}");
    }
}

#[test]
fn a_stopping_member_first_hands_over_leadership_or_its_vote() {
    let (three, one) = (cluster(&PODS[..3], &[1, 2, 3]), cluster(&PODS[..1], &[1]));
    let follower = |id, voters: &[u64], outgoing: &[u64]| Status {
        id,
        voters: voters.to_vec(),
        outgoing_voters: outgoing.to_vec(),
        ..Status::default()
    };
    for (ordinal, replicas, cluster, status, expected) in [
        (0, 1, &one, leader(1, &one, &[]), (true, None)),
        (0, 3, &three, leader(1, &three, &[]), (false, Some(3))),
        (0, 3, &three, leader(1, &three, &[3]), (false, Some(2))),
        (2, 1, &three, leader(3, &three, &[]), (false, Some(1))),
        (2, 3, &three, follower(3, &[1, 2, 3], &[]), (true, None)),
        (2, 0, &three, follower(3, &[1, 2, 3], &[]), (true, None)),
        (2, 3, &three, follower(3, &[1, 2, 3], &[1]), (false, None)),
        (2, 1, &three, follower(3, &[1, 2, 3], &[]), (false, None)),
        (2, 1, &one, follower(3, &[1], &[1, 2, 3]), (false, None)),
        (2, 1, &one, follower(3, &[1], &[]), (true, None)),
    ] {
        let view = View { pod: &pod(ordinal), replicas, cluster, status: &status };
        assert_eq!((view.may_stop(), view.successor()), expected, "pod {ordinal} of {replicas}: {status:?}");
    }
}

#[test]
fn a_replacement_has_taken_over_when_the_earlier_member_no_longer_votes() {
    let mut cluster = cluster(&["istiod-0", "istiod-1", "istiod-2", "istiod-2"], &[1, 2, 3]);
    let status = |id, voters: &[u64]| Status { id, voters: voters.to_vec(), ..Status::default() };
    assert!(has_taken_over(&cluster, &status(2, &[1, 2, 3])));
    assert!(!has_taken_over(&cluster, &status(4, &[1, 2, 3])));
    let change =
        ClusterCommand::Change { expected: [1, 2, 3].into(), voters: [1, 2, 4].into(), remove: [3].into() };
    cluster.apply(1, change);
    assert!(!has_taken_over(&cluster, &status(4, &[1, 2, 3])));
    assert!(has_taken_over(&cluster, &status(4, &[1, 2, 4])));
}
