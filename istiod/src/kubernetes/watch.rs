//! Watches of Kubernetes resources that deliver complete lists and survive every failure.

use std::fmt::{self, Debug};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use kube::runtime::watcher;
use kube::{Api, Resource};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Maximum time for a page of a list. The API server itself gives up after a minute.
const PAGE_TIMEOUT: Duration = Duration::from_secs(90);
/// HTTP status for a resource version or a continue token that has expired.
const GONE: u16 = 410;

/// Event of a watch.
#[derive(Debug, Clone)]
pub(crate) enum Event<K> {
    /// All objects. Replaces everything that is known.
    Listed(Vec<K>),
    Applied(K),
    Deleted(K),
    /// Changes may be missed from now on. The next event is `Listed`, or another failure.
    Failed(Error),
}

/// Failure of a request to an API server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Error {
    /// HTTP status, if the API server answered.
    pub(crate) code: Option<u16>,
    pub(crate) message: String,
}

impl Error {
    pub(crate) fn timeout(after: Duration) -> Self {
        Self { code: None, message: format!("no answer within {} s", after.as_secs()) }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code {
            Some(code) => write!(f, "{} (status {code})", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        if let kube::Error::Api(status) = error {
            return Self { code: Some(status.code), message: status.message };
        }
        // The outer errors only name layers of the client.
        Self { code: None, message: anyhow::Error::new(error).root_cause().to_string() }
    }
}

impl From<watcher::Error> for Error {
    fn from(error: watcher::Error) -> Self {
        match error {
            watcher::Error::InitialListFailed(error)
            | watcher::Error::WatchStartFailed(error)
            | watcher::Error::WatchFailed(error) => error.into(),
            watcher::Error::WatchError(status) => kube::Error::Api(status).into(),
            watcher::Error::NoResourceVersion => Self { code: None, message: error.to_string() },
        }
    }
}

/// Lists and watches objects. The stream never ends.
///
/// After a failure, the objects are listed again instead of resuming the watch, because the API server may
/// have been restored to an older state meanwhile.
pub(crate) fn watch<K>(api: Api<K>, config: watcher::Config) -> impl Stream<Item = Event<K>> + Send
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let start = move || watcher(api.clone(), config.clone()).boxed();
    let state =
        Watch { events: start(), listing: Some(Vec::new()), delay: Duration::ZERO, started: Instant::now() };
    futures::stream::unfold((state, start), |(mut state, start)| async move {
        loop {
            let error = match state.next().await {
                Ok(event) => return Some((event, (state, start))),
                Err(error) => error,
            };
            state.restart(start());
            if error.code != Some(GONE) {
                return Some((Event::Failed(error), (state, start)));
            }
        }
    })
}

struct Watch<K> {
    events: BoxStream<'static, watcher::Result<watcher::Event<K>>>,
    /// Objects of the list that is being read.
    listing: Option<Vec<K>>,
    /// Delay before the current attempt.
    delay: Duration,
    /// Start of the current attempt.
    started: Instant,
}

impl<K> Watch<K> {
    async fn next(&mut self) -> Result<Event<K>, Error> {
        loop {
            let event = if self.listing.is_some() {
                if self.started > Instant::now() {
                    tokio::time::sleep_until(self.started).await;
                }
                let event = tokio::time::timeout(PAGE_TIMEOUT, self.events.next()).await;
                event.map_err(|_| Error::timeout(PAGE_TIMEOUT))?
            } else {
                self.events.next().await
            };
            match event.ok_or_else(|| Error { code: None, message: "the watch has ended".to_owned() })?? {
                watcher::Event::Init => self.listing = Some(Vec::new()),
                watcher::Event::InitApply(object) => self.listing.get_or_insert_default().push(object),
                watcher::Event::InitDone => {
                    return Ok(Event::Listed(self.listing.take().unwrap_or_default()));
                }
                watcher::Event::Apply(object) => return Ok(Event::Applied(object)),
                watcher::Event::Delete(object) => return Ok(Event::Deleted(object)),
            }
        }
    }

    /// Schedules a new attempt. The delay grows while attempts fail soon.
    fn restart(&mut self, events: BoxStream<'static, watcher::Result<watcher::Event<K>>>) {
        let was_stable = self.listing.is_none() && self.started.elapsed() > MAX_RETRY_DELAY;
        let delay = if was_stable { Duration::ZERO } else { self.delay * 2 };
        self.delay = delay.clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        self.started = Instant::now() + self.delay.mul_f64(0.5 + fastrand::f64() / 2.0);
        (self.events, self.listing) = (events, Some(Vec::new()));
    }
}
