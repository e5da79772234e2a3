//! Overload management: rejects new work when resources run short, and never interrupts existing work.
//!
//! A sampler periodically measures the use of each resource. [`levels`] derives from it how strongly each
//! action applies, as Envoy's overload manager does. The result is one number, which is read when a
//! connection is accepted and when a request begins. Connections are counted when they are accepted, so their
//! limits apply immediately. Without any settings, connections are limited by the number of files that the
//! process can open.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::xds::listener::Exemptions;

/// Default interval between measurements, as in Envoy.
pub const DEFAULT_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Size of an allocation that is large enough for the allocator to map and unmap it separately, together with
/// other freed memory.
const SHRINK_ALLOCATION: usize = 4 << 20;

/// Monitored resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// Memory of the process (`envoy.resource_monitors.fixed_heap`).
    Heap,
    /// Downstream connections (`envoy.resource_monitors.global_downstream_max_connections`).
    Connections,
}

/// Overload action.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Clients that connect have to wait.
    StopAcceptingConnections,
    /// Connections of new clients are closed.
    RejectIncomingConnections,
    /// New requests are answered with 503.
    StopAcceptingRequests,
    /// Connections are closed after their next response.
    DisableHttpKeepalive,
    /// Unused memory is returned to the system.
    ShrinkHeap,
}

impl Action {
    /// Names of the actions in Envoy, without the prefix `envoy.overload_actions.`.
    pub const NAMES: [(Self, &str); 5] = [
        (Self::StopAcceptingConnections, "stop_accepting_connections"),
        (Self::RejectIncomingConnections, "reject_incoming_connections"),
        (Self::StopAcceptingRequests, "stop_accepting_requests"),
        (Self::DisableHttpKeepalive, "disable_http_keepalive"),
        (Self::ShrinkHeap, "shrink_heap"),
    ];
}

/// Relation between the used share of a resource and the strength of an action.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Trigger {
    /// Inactive below this share, and at full strength from there on.
    Threshold(f64),
    /// Inactive up to the first share, at full strength from the second, and proportional in between.
    Scaled(f64, f64),
}

impl Trigger {
    /// Returns the strength, from 0 to 1.
    fn level(self, share: f64) -> f64 {
        match self {
            Self::Threshold(from) => f64::from(u8::from(share >= from)),
            Self::Scaled(from, _) if share <= from => 0.0,
            Self::Scaled(from, to) if share < to => (share - from) / (to - from),
            Self::Scaled(..) => 1.0,
        }
    }
}

/// Settings of the overload manager and limits on connections.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// Interval between measurements.
    pub refresh: Duration,
    /// Memory in bytes that counts as fully used.
    pub heap: Option<u64>,
    /// Maximum number of downstream connections; `None` derives it from the number of files that the process
    /// can open.
    pub connections: Option<u64>,
    /// True if that maximum belongs to a resource monitor of the overload manager.
    pub is_monitored: bool,
    /// Maximum number of downstream connections by listener.
    pub listeners: BTreeMap<Arc<str>, u64>,
    /// Actions with their triggers. The strongest trigger applies.
    pub actions: Vec<(Action, Vec<(Resource, Trigger)>)>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            refresh: DEFAULT_REFRESH_INTERVAL,
            heap: None,
            connections: None,
            is_monitored: false,
            listeners: BTreeMap::new(),
            actions: Vec::new(),
        }
    }
}

/// Strength of each action, from 0 to 65,535, in one number that can be read atomically.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Levels(u64);

impl Levels {
    const FULL: u64 = u16::MAX as u64;

    fn shift(action: Action) -> Option<u32> {
        match action {
            Action::StopAcceptingConnections => Some(0),
            Action::RejectIncomingConnections => Some(16),
            Action::StopAcceptingRequests => Some(32),
            Action::DisableHttpKeepalive => Some(48),
            Action::ShrinkHeap => None,
        }
    }

    fn of(self, action: Action) -> u64 {
        Self::shift(action).map_or(0, |shift| (self.0 >> shift) & Self::FULL)
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        clippy::cast_precision_loss,
        reason = "a share of 65,535"
    )]
    fn raise(&mut self, action: Action, level: f64) {
        let level = (level.clamp(0.0, 1.0) * Self::FULL as f64).round() as u64;
        if let Some(shift) = Self::shift(action)
            && level > self.of(action)
        {
            self.0 = (self.0 & !(Self::FULL << shift)) | (level << shift);
        }
    }

    /// Returns whether no action is active.
    #[must_use]
    pub fn is_inactive(self) -> bool {
        self.0 == 0
    }

    /// Decides whether to reject a new request. `random` returns 64 random bits.
    pub fn rejects_request(self, random: impl FnOnce() -> u64) -> bool {
        self.applies(Action::StopAcceptingRequests, random)
    }

    /// Decides whether to close the connection after a new request. `random` returns 64 random bits.
    pub fn closes_connection(self, random: impl FnOnce() -> u64) -> bool {
        self.applies(Action::DisableHttpKeepalive, random)
    }

    /// Returns the names of the active actions.
    fn names(self) -> Vec<&'static str> {
        Action::NAMES.iter().filter(|(action, _)| self.of(*action) > 0).map(|(_, name)| *name).collect()
    }

    /// Decides whether an action applies this time, at random and in proportion to its strength.
    fn applies(self, action: Action, random: impl FnOnce() -> u64) -> bool {
        match self.of(action) {
            0 => false,
            Self::FULL => true,
            level => random() % Self::FULL < level,
        }
    }
}

/// Returns the strength of each action for the used shares of resources, and whether memory must be returned
/// to the system.
#[must_use]
pub fn levels(config: &Config, share: impl Fn(Resource) -> f64) -> (Levels, bool) {
    let mut levels = Levels::default();
    let mut shrinks = false;
    for (action, triggers) in &config.actions {
        let all = triggers.iter().map(|(resource, trigger)| trigger.level(share(*resource)));
        let level = all.fold(0.0, f64::max);
        levels.raise(*action, level);
        shrinks |= *action == Action::ShrinkHeap && level >= 1.0;
    }
    (levels, shrinks)
}

/// Returns the default limit on downstream connections of a process that can open this many files. The rest
/// is reserved for upstream connections and files.
#[must_use]
pub fn default_connection_limit(descriptors: u64) -> u64 {
    descriptors - descriptors / 4
}

/// Limit on connections, and the number of open ones.
#[derive(Debug)]
struct ConnectionLimit {
    max: u64,
    open: AtomicU64,
}

impl ConnectionLimit {
    fn new(max: u64) -> Arc<Self> {
        Arc::new(Self { max, open: AtomicU64::new(0) })
    }

    fn admit(self: &Arc<Self>) -> Option<ConnectionGuard> {
        if self.open.fetch_add(1, Ordering::Relaxed) < self.max {
            return Some(ConnectionGuard(Arc::clone(self)));
        }
        self.open.fetch_sub(1, Ordering::Relaxed);
        None
    }
}

/// Guard that counts a connection for as long as it exists.
#[derive(Debug)]
struct ConnectionGuard(Arc<ConnectionLimit>);

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Admitted downstream connection. It counts for as long as this value exists.
#[derive(Debug)]
pub struct Admitted {
    _all: Option<ConnectionGuard>,
    _of_listener: Option<ConnectionGuard>,
}

/// Reason why a connection is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectReason {
    /// The limit on all connections is reached.
    Connections,
    /// The limit of the listener is reached.
    ListenerConnections,
    /// An overload action applies.
    Overload,
}

/// Overload state that all workers share.
#[derive(Debug)]
pub struct Overload {
    config: Config,
    levels: AtomicU64,
    connections: Arc<ConnectionLimit>,
    listeners: BTreeMap<Arc<str>, Arc<ConnectionLimit>>,
    /// Notifies listeners when they must stop accepting connections, and when they can resume.
    accepting: watch::Sender<bool>,
}

impl Default for Overload {
    fn default() -> Self {
        Self::new(Config::default(), u64::MAX)
    }
}

impl Overload {
    /// Creates the state of a process that can open this many files.
    #[must_use]
    pub fn new(config: Config, descriptors: u64) -> Self {
        let max_connections = config.connections.unwrap_or_else(|| default_connection_limit(descriptors));
        let listeners =
            config.listeners.iter().map(|(name, max)| (Arc::clone(name), ConnectionLimit::new(*max)));
        Self {
            levels: AtomicU64::new(0),
            connections: ConnectionLimit::new(max_connections),
            listeners: listeners.collect(),
            accepting: watch::Sender::new(true),
            config,
        }
    }

    /// Returns the current strength of each action.
    #[must_use]
    pub fn levels(&self) -> Levels {
        Levels(self.levels.load(Ordering::Relaxed))
    }

    /// Admits a connection to a listener. `random` returns 64 random bits.
    ///
    /// # Errors
    ///
    /// Returns the reason if the connection is rejected.
    pub fn admit(
        &self,
        listener: &str,
        exemptions: Exemptions,
        random: impl FnOnce() -> u64,
    ) -> Result<Admitted, RejectReason> {
        let of_listener =
            self.listeners.get(listener).map(|limit| limit.admit().ok_or(RejectReason::ListenerConnections));
        let of_listener = of_listener.transpose()?;
        // The default limit has no exemptions, since it reserves files that other parts of the proxy need.
        let is_exempt = self.config.connections.is_some()
            && (exemptions.connection_limit || (exemptions.overload_actions && self.config.is_monitored));
        let all =
            if is_exempt { None } else { Some(self.connections.admit().ok_or(RejectReason::Connections)?) };
        if !exemptions.overload_actions && self.levels().applies(Action::RejectIncomingConnections, random) {
            return Err(RejectReason::Overload);
        }
        Ok(Admitted { _all: all, _of_listener: of_listener })
    }

    /// Returns the number of open downstream connections that count against the limit.
    #[must_use]
    pub fn open_connections(&self) -> u64 {
        self.connections.open.load(Ordering::Relaxed)
    }

    /// Returns whether connections are accepted, as a value that notifies of changes.
    #[must_use]
    pub fn accepting(&self) -> watch::Receiver<bool> {
        self.accepting.subscribe()
    }

    /// Returns the used share of a resource.
    #[expect(clippy::cast_precision_loss, reason = "a share")]
    fn share(&self, resource: Resource) -> f64 {
        match resource {
            Resource::Heap => self.config.heap.map_or(0.0, |limit| resident_bytes() as f64 / limit as f64),
            Resource::Connections => {
                self.connections.open.load(Ordering::Relaxed) as f64 / self.connections.max as f64
            }
        }
    }

    /// Measures the resources once and updates the strength of actions.
    fn refresh(&self) {
        let (levels, shrinks) = levels(&self.config, |resource| self.share(resource));
        let before = Levels(self.levels.swap(levels.0, Ordering::Relaxed));
        let actions = levels.names();
        if before.names() != actions {
            tracing::warn!(?actions, "overload actions changed");
        }
        let accepts = levels.of(Action::StopAcceptingConnections) < Levels::FULL;
        self.accepting.send_if_modified(|accepting| std::mem::replace(accepting, accepts) != accepts);
        if shrinks {
            drop(std::hint::black_box(Vec::<u8>::with_capacity(SHRINK_ALLOCATION)));
        }
    }

    /// Measures the resources periodically until `stop` is cancelled, if any actions are configured.
    pub async fn watch(self: Arc<Self>, stop: CancellationToken) {
        if self.config.actions.is_empty() {
            return;
        }
        let mut ticks = tokio::time::interval(self.config.refresh);
        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            self.refresh();
        }
    }
}

/// Returns the resident memory in bytes, or 0 if it is unknown.
#[must_use]
pub fn resident_bytes() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm").ok();
    let pages =
        pages.as_deref().and_then(|s| s.split_whitespace().nth(1)).and_then(|s| s.parse::<u64>().ok());
    pages.unwrap_or(0) * rustix::param::page_size() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(actions: &[(Action, Resource, Trigger)]) -> Config {
        let actions =
            actions.iter().map(|(action, resource, trigger)| (*action, vec![(*resource, *trigger)]));
        Config { actions: actions.collect(), connections: Some(10), ..Config::default() }
    }

    #[test]
    fn the_strength_of_actions_follows_the_used_share() {
        let (stop, scaled) = (Action::StopAcceptingConnections, Action::StopAcceptingRequests);
        let config = with(&[
            (stop, Resource::Connections, Trigger::Threshold(0.9)),
            (scaled, Resource::Connections, Trigger::Scaled(0.5, 0.75)),
        ]);
        for (share, stopped, shed) in [
            (0.0, 0.0, 0.0),
            (0.5, 0.0, 0.0),
            (0.55, 0.0, 0.2),
            (0.75, 0.0, 1.0),
            (0.9, 1.0, 1.0),
            (3.0, 1.0, 1.0),
        ] {
            let (levels, shrinks) = levels(&config, |_| share);
            assert_eq!(levels.of(stop) as f64, stopped * 65535.0, "{share}");
            assert!((levels.of(scaled) as f64 - shed * 65535.0).abs() < 1.0, "{share}: {levels:?}");
            assert!(!shrinks);
        }
    }

    #[test]
    fn the_strongest_trigger_applies_and_actions_are_independent() {
        let keepalive = Action::DisableHttpKeepalive;
        let mut config = with(&[(Action::ShrinkHeap, Resource::Heap, Trigger::Threshold(0.5))]);
        let triggers = vec![
            (Resource::Heap, Trigger::Scaled(0.0, 1.0)),
            (Resource::Connections, Trigger::Scaled(0.0, 1.0)),
        ];
        config.actions.push((keepalive, triggers));
        let share = |resource| if resource == Resource::Heap { 0.25 } else { 0.75 };
        let (found, shrinks) = levels(&config, share);
        assert_eq!(found.of(keepalive), 49_151);
        assert_eq!(found.of(Action::StopAcceptingRequests), 0);
        assert_eq!(found.names(), ["disable_http_keepalive"]);
        assert!(!found.is_inactive() && Levels::default().is_inactive());
        assert!(!shrinks && levels(&config, |_| 0.5).1);
    }

    #[test]
    fn actions_apply_in_proportion_to_their_strength() {
        let mut levels = Levels::default();
        levels.raise(Action::StopAcceptingRequests, 0.25);
        let mut rng = fastrand::Rng::with_seed(1);
        let applied = (0..10_000).filter(|_| levels.applies(Action::StopAcceptingRequests, || rng.u64(..)));
        assert!((2300..2700).contains(&applied.count()));
        assert!(!levels.applies(Action::DisableHttpKeepalive, || 0));
    }

    #[test]
    fn connections_count_while_they_are_open() {
        let mut config = with(&[]);
        config.listeners.insert("in".into(), 2);
        config.connections = Some(3);
        let overload = Overload::new(config, 0);
        let admit = |name| overload.admit(name, Exemptions::default(), || 0);
        let first = [admit("in"), admit("in")].map(Result::unwrap);
        assert_eq!(admit("in").unwrap_err(), RejectReason::ListenerConnections);
        let other = admit("other").unwrap();
        assert_eq!(admit("other").unwrap_err(), RejectReason::Connections);
        overload
            .admit("other", Exemptions { connection_limit: true, overload_actions: false }, || 0)
            .unwrap();
        drop(first);
        assert_eq!(admit("in").map(drop), Ok(()));
        drop(other);
        assert_eq!(overload.connections.open.load(Ordering::Relaxed), 0);
        assert!(overload.listeners.values().all(|l| l.open.load(Ordering::Relaxed) == 0));
    }

    #[test]
    fn the_default_limit_reserves_files_for_other_purposes() {
        assert_eq!(Overload::new(Config::default(), 1000).connections.max, 750);
    }

    #[tokio::test(start_paused = true)]
    async fn connections_are_accepted_again_when_the_resource_is_free() {
        let stop_accepting = Action::StopAcceptingConnections;
        let config = with(&[(stop_accepting, Resource::Connections, Trigger::Threshold(0.2))]);
        let overload = Arc::new(Overload::new(config, 0));
        let mut accepting = overload.accepting();
        let stop = CancellationToken::new();
        let tasks = tokio_util::task::TaskTracker::new();
        tasks.spawn(Arc::clone(&overload).watch(stop.clone()));
        let open = [(); 2].map(|()| overload.admit("in", Exemptions::default(), || 0).unwrap());
        assert!(accepting.wait_for(|accepting| !accepting).await.is_ok());
        drop(open);
        assert!(accepting.wait_for(|accepting| *accepting).await.is_ok());
        stop.cancel();
        tasks.close();
        tasks.wait().await;
    }
}
