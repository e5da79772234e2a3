//! Selection of the control plane member to connect to, and of the delay before the attempt. It is a state
//! machine without sockets and clocks.
//!
//! Members are preferred in rendezvous order (`wire::members`), so that clients are spread evenly. A round
//! tries each member once. Delays grow from round to round, not within a round. A member can refer a client
//! to another one ([`MoveHint`]), and is then tried last.
//!
//! The client remembers the newest revision that it has received and sends it along, so that no member with
//! an older state serves it. If all members report that they are behind, the revision belongs to another
//! history (the control plane was restored from a backup), and the client drops it. If no member can be
//! reached, because they are behind a gateway, the answers of the gateway count.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use wire::members::{MoveHint, order};

use crate::xds::decode::Address;

/// Minimum and maximum delay between two rounds.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(10));

/// Result of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptResult {
    /// No stream was opened, or nothing was received on it.
    Failed,
    /// The member refused the stream, with a reason to connect to another one.
    Refused(MoveHint),
    /// A working stream has ended, with a hint if the member asked the client to leave.
    Lost(Option<MoveHint>),
}

/// Known members, and the results of earlier attempts.
#[derive(Debug)]
pub struct MemberSelector {
    node: String,
    /// Configured addresses. One of them can stand for all members, or be a gateway.
    configured: Vec<Address>,
    /// Members that the control plane has announced. They are preferred.
    announced: Vec<Address>,
    ignores_announcements: bool,
    /// Members that were tried in this round, as text.
    tried: BTreeSet<String>,
    /// Number of rounds without a stream.
    rounds: u32,
    refusals: u64,
    /// Members that responded without accepting the stream, and whether they were behind.
    answers: BTreeMap<String, bool>,
    revision: Option<u64>,
}

impl MemberSelector {
    /// Creates a selector. The order of preference depends on the node id `node`.
    #[must_use]
    pub fn new(node: &str, members: Vec<Address>) -> Self {
        Self {
            node: node.to_owned(),
            configured: members,
            announced: Vec::new(),
            ignores_announcements: false,
            tried: BTreeSet::new(),
            rounds: 0,
            refusals: 0,
            answers: BTreeMap::new(),
            revision: None,
        }
    }

    /// Keeps to the configured addresses, for clients that reach the control plane through a load balancer.
    pub fn ignore_announcements(&mut self) {
        self.ignores_announcements = true;
    }

    /// Returns the member to connect to, or `None` if there are no members.
    #[must_use]
    pub fn next(&self) -> Option<Address> {
        self.preferred().into_iter().find(|member| !self.tried.contains(&member.to_string()))
    }

    /// Returns how many members have refused the client since its last stream.
    #[must_use]
    pub fn refusals(&self) -> u64 {
        self.refusals
    }

    /// Returns the newest received revision. A member must have it to serve the client.
    #[must_use]
    pub fn revision(&self) -> Option<u64> {
        self.revision
    }

    /// Replaces the announced members. Invalid addresses and empty lists are ignored.
    pub fn on_members(&mut self, members: &[String]) {
        let announced: Vec<Address> = members.iter().filter_map(|member| Address::parse(member)).collect();
        if !announced.is_empty() && !self.ignores_announcements {
            self.announced = announced;
        }
        if self.next().is_none() {
            // The members that were left in this round no longer exist.
            self.tried.clear();
        }
    }

    /// Records that a member has accepted a stream.
    pub fn on_open(&mut self) {
        self.refusals = 0;
        self.answers.clear();
    }

    /// Records a received revision.
    pub fn on_revision(&mut self, revision: u64) {
        self.revision = self.revision.max(Some(revision));
    }

    /// Records the result of an attempt. Returns the delay before [`Self::next`] is called again.
    pub fn on_end(&mut self, member: &Address, ended: &AttemptResult, rng: &mut fastrand::Rng) -> Duration {
        let name = member.to_string();
        match ended {
            AttemptResult::Failed => {}
            AttemptResult::Refused(hint) => {
                self.refusals += u64::from(*hint == MoveHint::Surplus);
                self.answers.insert(name.clone(), *hint == MoveHint::Behind);
            }
            AttemptResult::Lost(_) => {
                self.rounds = 0;
                self.tried.clear();
            }
        }
        self.tried.insert(name);
        let answer = |member: &Address| self.answers.get(&member.to_string());
        let is_reached = self.announced.iter().any(|member| answer(member).is_some());
        let serving = if is_reached { &self.announced } else { &self.configured };
        let all_behind = !serving.is_empty() && serving.iter().all(|member| answer(member) == Some(&true));
        if self.revision.is_some() && all_behind {
            tracing::warn!(
                revision = self.revision,
                "control plane has another history, dropping the received revision"
            );
            self.revision = None;
            self.answers.clear();
        }
        if self.next().is_none() {
            self.tried.clear();
            self.rounds = self.rounds.saturating_add(1);
            return delay(self.rounds, rng);
        }
        match ended {
            // The member has responded, and other members are likely to accept the client.
            AttemptResult::Refused(_) => Duration::ZERO,
            // A failed member loses all its clients at once. They must not reach the next one together.
            AttemptResult::Failed | AttemptResult::Lost(_) => delay(1, rng),
        }
    }

    /// Returns each member once, in order of preference.
    fn preferred(&self) -> Vec<Address> {
        let mut found: Vec<Address> = Vec::new();
        for tier in [&self.announced, &self.configured] {
            let names: Vec<String> = tier.iter().map(ToString::to_string).collect();
            for name in order(&self.node, names.iter().map(String::as_str)) {
                let named = tier.iter().find(|member| member.to_string() == name);
                found.extend(
                    named.filter(|member| !found.contains(member)).cloned().into_iter().collect::<Vec<_>>(),
                );
            }
        }
        found
    }
}

/// Returns a delay that doubles with each round. Half of it is random.
fn delay(rounds: u32, rng: &mut fastrand::Rng) -> Duration {
    let (min, max) = BACKOFF;
    let whole = min.saturating_mul(1 << rounds.saturating_sub(1).min(16)).min(max);
    whole.mul_f64(0.5 + rng.f64() / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: &str = "sidecar~10.0.0.1~a.b~b.svc.cluster.local";

    fn address(member: &str) -> Address {
        Address::parse(member).unwrap()
    }

    fn of(members: &[&str]) -> MemberSelector {
        MemberSelector::new(NODE, members.iter().map(|m| address(m)).collect())
    }

    fn rng() -> fastrand::Rng {
        fastrand::Rng::with_seed(7)
    }

    const THREE: [&str; 3] = ["10.0.0.1:1", "10.0.0.2:1", "[fd00::3]:1"];

    #[test]
    fn members_are_tried_in_rendezvous_order_and_delays_grow_from_round_to_round() {
        let (mut selector, mut rng) = (of(&THREE), rng());
        let order: Vec<Address> = order(NODE, THREE).into_iter().map(address).collect();
        for round in 1..12_u32 {
            for (place, member) in order.iter().enumerate() {
                assert_eq!(selector.next().as_ref(), Some(member));
                let delay = selector.on_end(member, &AttemptResult::Failed, &mut rng);
                let longest = if place == 2 { BACKOFF.0 * (1 << (round - 1)) } else { BACKOFF.0 };
                assert!(delay <= longest.min(BACKOFF.1) && delay >= BACKOFF.0 / 2, "{round}: {delay:?}");
            }
        }
        assert!(of(&[]).next().is_none());
    }

    #[test]
    fn a_redirected_client_returns_only_if_no_other_member_serves() {
        let (mut selector, mut rng) = (of(&THREE), rng());
        let home = selector.next().unwrap();
        selector.on_open();
        let delay = selector.on_end(&home, &AttemptResult::Lost(Some(MoveHint::Surplus)), &mut rng);
        assert!(delay <= BACKOFF.0);
        let second = selector.next().unwrap();
        assert_ne!(second, home);
        assert_eq!(
            selector.on_end(&second, &AttemptResult::Refused(MoveHint::Surplus), &mut rng),
            Duration::ZERO
        );
        let third = selector.next().unwrap();
        selector.on_end(&third, &AttemptResult::Refused(MoveHint::Surplus), &mut rng);
        assert_eq!((selector.refusals(), selector.next()), (2, Some(home)));
        selector.on_open();
        assert_eq!(selector.refusals(), 0);
    }

    #[test]
    fn announced_members_are_preferred_to_configured_ones() {
        let (mut selector, mut rng) = (of(&["istiod.example.com:15012"]), rng());
        selector.on_members(&["nonsense".to_owned()]);
        assert_eq!(selector.next(), Some(address("istiod.example.com:15012")));
        selector.on_members(&THREE.map(str::to_owned));
        for _ in 0..3 {
            let next = selector.next().unwrap();
            assert_ne!(next, address("istiod.example.com:15012"));
            selector.on_end(&next, &AttemptResult::Failed, &mut rng);
        }
        assert_eq!(
            selector.next(),
            Some(address("istiod.example.com:15012")),
            "the configured address is tried last"
        );
    }

    #[test]
    fn a_new_round_starts_if_all_remaining_members_were_tried() {
        let (mut selector, mut rng) = (of(&[]), rng());
        selector.on_members(&THREE.map(str::to_owned));
        for _ in 0..2 {
            let next = selector.next().unwrap();
            selector.on_end(&next, &AttemptResult::Refused(MoveHint::Surplus), &mut rng);
        }
        let tried: Vec<String> = selector.tried.iter().cloned().collect();
        selector.on_members(&tried);
        assert!(selector.next().is_some_and(|next| tried.contains(&next.to_string())));
    }

    #[test]
    fn a_new_member_attracts_only_clients_that_prefer_it() {
        let nodes: Vec<String> = (0..300).map(|n| format!("node-{n}")).collect();
        let two = THREE.map(str::to_owned);
        let moved = nodes.iter().filter(|node| {
            let mut selector = MemberSelector::new(node, Vec::new());
            selector.on_members(&two[..2]);
            let before = selector.next();
            selector.on_members(&two);
            assert!(selector.next() == before || selector.next() == Some(address(THREE[2])));
            selector.next() != before
        });
        let moved = moved.count();
        assert!((70..130).contains(&moved), "{moved} of 300");
    }

    #[test]
    fn a_revision_is_sent_until_all_members_are_behind_it() {
        let (mut selector, mut rng) = (of(&THREE), rng());
        selector.on_revision(9);
        selector.on_revision(7);
        assert_eq!(selector.revision(), Some(9));
        for left in [2, 1] {
            let next = selector.next().unwrap();
            selector.on_end(&next, &AttemptResult::Refused(MoveHint::Behind), &mut rng);
            assert_eq!(selector.revision(), Some(9), "{left} members may have it");
        }
        let last = selector.next().unwrap();
        selector.on_end(&last, &AttemptResult::Failed, &mut rng);
        assert_eq!(selector.revision(), Some(9), "the third has not answered");
        for _ in 0..3 {
            let next = selector.next().unwrap();
            selector.on_end(&next, &AttemptResult::Refused(MoveHint::Behind), &mut rng);
        }
        assert_eq!(selector.revision(), None);
    }

    #[test]
    fn a_gateway_answers_for_unreachable_members() {
        let (mut selector, mut rng) = (of(&["gateway.example.com:15012"]), rng());
        selector.on_members(&THREE.map(str::to_owned));
        selector.on_revision(9);
        for _ in 0..3 {
            let next = selector.next().unwrap();
            selector.on_end(&next, &AttemptResult::Failed, &mut rng);
        }
        let gateway = selector.next().unwrap();
        selector.on_end(&gateway, &AttemptResult::Refused(MoveHint::Behind), &mut rng);
        assert_eq!(selector.revision(), None);
    }

    #[test]
    fn a_client_behind_a_load_balancer_ignores_announced_members() {
        let service = Address::parse("istiod.istio-system.svc:15012").unwrap();
        let mut selector = MemberSelector::new("pod", vec![service.clone()]);
        selector.ignore_announcements();
        selector.on_members(&["10.0.0.1:15012".to_owned()]);
        let refused = AttemptResult::Refused(MoveHint::Surplus);
        selector.on_end(&service, &refused, &mut fastrand::Rng::with_seed(1));
        assert_eq!((selector.next(), selector.refusals()), (Some(service), 1));
    }
}
