//! Obtaining and renewing an identity, for the control plane, the proxy and the agent.
//!
//! [`CertificateSource`] generates a key, requests a certificate, and renews it as [`crate::renewal`] says.
//! It publishes the current identity in a `watch` channel, from which [`crate::tls`] reads. Certificates come
//! from a [`CertificateIssuer`]: a certificate service over the network ([`RemoteIssuer`], [`PodIssuer`]), or the
//! authority in the same process ([`LocalIssuer`]).

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use zeroize::Zeroizing;

use crate::identity::SpiffeId;
use crate::keystore::{KeyStore, KeyStoreError};
use crate::renewal::{Clock, Credential, Schedule, Step, Validity};
use crate::svid::{Chain, IdentityMismatch, PrivateKey};
use crate::tls::IdentityWatch;
use crate::x509;

mod issuer;
mod pod;
pub use crate::svid::Identity;
pub use issuer::{
    CertificateIssuer, ConnectError, LocalIssuer, RemoteIssuer, RequestCredential, RequestError,
    bootstrap_tls, connect, connection_advice,
};
pub use pod::PodIssuer;

/// File with the identity, its key, chain and roots. One file, so that they are replaced together.
const IDENTITY_FILE: &str = "identity";
/// File with the key of the next certificate. It is stored, so that a repeated request has the same key.
const PENDING_KEY_FILE: &str = "pending-key";
/// Maximum time to sleep, after which a changed clock or a suspended machine is noticed.
const MAX_SLEEP: Duration = Duration::from_secs(60);

/// The reason why there is no identity.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The authority refuses, and there is no valid certificate to continue with.
    #[error("no certificate: {0}")]
    Refused(String),
    #[error("stopped before a certificate was issued")]
    Stopped,
    #[error("cannot generate or use a private key")]
    Key(#[from] rcgen::Error),
    #[error("the key store cannot be used")]
    KeyStore(#[from] KeyStoreError),
    #[error("the issued certificate cannot be used")]
    Mismatch(#[from] IdentityMismatch),
    /// The certificate is for another identity.
    #[error("the certificate was issued for `{found}`, expected `{expected}`")]
    Identity { found: SpiffeId, expected: SpiffeId },
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Obtains an identity, and renews it as long as the program runs.
pub struct CertificateSource<I> {
    pub issuer: I,
    pub clock: Clock,
    /// Store that keeps the identity across restarts; if `None`, it is in memory only.
    pub store: Option<KeyStore>,
    /// Requested lifetime of certificates; the authority's default if `None`.
    pub lifetime: Option<Duration>,
    /// Identity that certificates must have. A stored certificate with another identity is ignored.
    pub expected: Option<SpiffeId>,
    /// Source of the jitter of renewals.
    pub rng: fastrand::Rng,
}

impl<I: CertificateIssuer> CertificateSource<I> {
    /// Waits for the first identity, then renews it on `tasks` until `stop`.
    ///
    /// A valid stored identity is used without a request. If it has expired, the authority is asked to renew
    /// it. The join token is used only if the authority refuses that. While the authority cannot be reached,
    /// requests are repeated.
    ///
    /// # Errors
    ///
    /// The authority refuses all credentials, the key store cannot be used, or `stop` comes first.
    pub async fn start(
        self,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> Result<IdentityWatch, SourceError> {
        let mut renewal = RenewalTask::open(self).await?;
        let first = tokio::select! {
            () = stop.cancelled() => return Err(SourceError::Stopped),
            first = renewal.first_identity() => first?,
        };
        let (publish, identities) = watch::channel(first);
        tasks.spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = renewal.run(&publish) => {}
            }
        });
        Ok(identities)
    }
}

/// Task that carries out the renewal schedule.
struct RenewalTask<I> {
    source: CertificateSource<I>,
    schedule: Schedule,
    current: Option<Arc<Identity>>,
    /// The stored identity, if it has expired.
    expired: Option<Arc<Identity>>,
    pending: Option<PrivateKey>,
}

impl<I: CertificateIssuer> RenewalTask<I> {
    async fn open(mut source: CertificateSource<I>) -> Result<Self, SourceError> {
        let now = (source.clock)();
        let stored = match source.store.clone() {
            Some(store) => run_blocking(move || load(&store)).await?,
            None => Stored::default(),
        };
        let is_expected = |found: &Identity| source.expected.as_ref().is_none_or(|id| *id == found.spiffe_id);
        let found = stored.identity.filter(is_expected).map(Arc::new);
        let (current, expired) = match found {
            Some(found) if now < found.not_after => (Some(found), None),
            found => (None, found),
        };
        let schedule = Schedule::new(current.as_deref().map(validity), now, &mut source.rng);
        Ok(Self { source, schedule, current, expired, pending: stored.pending })
    }

    async fn first_identity(&mut self) -> Result<Arc<Identity>, SourceError> {
        let mut last_error = String::new();
        loop {
            if let Some(identity) = &self.current {
                return Ok(Arc::clone(identity));
            }
            match self.schedule.step((self.source.clock)()) {
                Step::GiveUp => return Err(SourceError::Refused(last_error)),
                Step::Wait(until) => sleep_until(&self.source.clock, until).await,
                Step::Request(credential) => match self.attempt(credential).await {
                    Ok(_) => {}
                    Err(error @ SourceError::KeyStore(_)) => return Err(error),
                    Err(error) => last_error = self.on_failed(&error),
                },
            }
        }
    }

    async fn run(&mut self, publish: &watch::Sender<Arc<Identity>>) {
        loop {
            match self.schedule.step((self.source.clock)()) {
                // After a first success, a refusal may be temporary.
                Step::GiveUp => tokio::time::sleep(MAX_SLEEP).await,
                Step::Wait(until) => sleep_until(&self.source.clock, until).await,
                Step::Request(credential) => match self.attempt(credential).await {
                    Ok(identity) => drop(publish.send_replace(identity)),
                    Err(error) => drop(self.on_failed(&error)),
                },
            }
        }
    }

    async fn attempt(&mut self, credential: Credential) -> Result<Arc<Identity>, SourceError> {
        if let (Credential::Certificate, Some(current)) = (credential, &self.current) {
            let presented = RequestCredential::Certificate(Arc::clone(current));
            let key = self.pending_key().await?;
            return self.request(&presented, key).await;
        }
        if let Some(expired) = self.current.as_ref().or(self.expired.as_ref()).cloned() {
            let key = expired.key.clone();
            match self.request(&RequestCredential::Expired(expired), key).await {
                Err(SourceError::Request(RequestError::Refused(reason))) if self.source.issuer.can_join() => {
                    tracing::info!(%reason, "expired certificate cannot be renewed, joining again");
                }
                result => return result,
            }
        }
        let key = self.pending_key().await?;
        self.request(&RequestCredential::Initial, key).await
    }

    /// Requests a certificate for `key`.
    async fn request(
        &mut self,
        presented: &RequestCredential,
        key: PrivateKey,
    ) -> Result<Arc<Identity>, SourceError> {
        let csr = key.request()?;
        let chain = self.source.issuer.request(csr.der(), presented, self.source.lifetime).await?;
        let identity = Identity::new(chain, key, (self.source.clock)())?;
        if let Some(expected) = self.source.expected.as_ref().filter(|id| **id != identity.spiffe_id) {
            let found = identity.spiffe_id;
            return Err(SourceError::Identity { found, expected: expected.clone() });
        }
        self.on_obtained(Arc::new(identity)).await
    }

    async fn on_obtained(&mut self, identity: Arc<Identity>) -> Result<Arc<Identity>, SourceError> {
        self.schedule.on_obtained(validity(&identity), &mut self.source.rng);
        self.current = Some(Arc::clone(&identity));
        self.pending = None;
        tracing::info!(identity = %identity.spiffe_id, lifetime_s = lifetime_secs(&identity), "certificate obtained");
        if let Some(store) = self.source.store.clone() {
            let text = encode_identity(&identity);
            let saved = run_blocking(move || {
                store.store(IDENTITY_FILE, text.as_bytes())?;
                store.remove(PENDING_KEY_FILE)
            });
            if let Err(error) = saved.await {
                tracing::warn!(%error, "failed to store certificate, it will be lost on restart");
            }
        }
        Ok(identity)
    }

    /// Returns the key of the next certificate. It is stored before its first use, so that a request that is
    /// repeated after a crash has the same key.
    async fn pending_key(&mut self) -> Result<PrivateKey, SourceError> {
        if let Some(key) = &self.pending {
            return Ok(key.clone());
        }
        let key = PrivateKey::generate()?;
        if let Some(store) = self.source.store.clone() {
            let pem = key.to_pem();
            run_blocking(move || store.store(PENDING_KEY_FILE, pem.as_bytes())).await?;
        }
        self.pending = Some(key.clone());
        Ok(key)
    }

    fn on_failed(&mut self, error: &SourceError) -> String {
        let refused =
            matches!(error, SourceError::Request(RequestError::Refused(_)) | SourceError::Identity { .. });
        self.schedule.on_failed(refused, (self.source.clock)(), &mut self.source.rng);
        let text = match std::error::Error::source(error) {
            Some(cause) => format!("{error}: {cause}"),
            None => error.to_string(),
        };
        tracing::warn!(error = %text, "certificate request failed, retrying");
        text
    }
}

async fn sleep_until(clock: &Clock, until: SystemTime) {
    let remaining = until.duration_since(clock()).unwrap_or_default();
    // At least a millisecond, so that a clock that stands still causes no busy loop.
    tokio::time::sleep(remaining.clamp(Duration::from_millis(1), MAX_SLEEP)).await;
}

fn validity(identity: &Identity) -> Validity {
    Validity { obtained_at: identity.obtained_at, not_after: identity.not_after }
}

fn lifetime_secs(identity: &Identity) -> u64 {
    identity.not_after.duration_since(identity.obtained_at).unwrap_or_default().as_secs()
}

#[derive(Default)]
struct Stored {
    identity: Option<Identity>,
    pending: Option<PrivateKey>,
}

fn load(store: &KeyStore) -> Result<Stored, KeyStoreError> {
    let pending = store.load(PENDING_KEY_FILE)?.and_then(|pem| PrivateKey::from_pem(&pem).ok());
    let text = store.load(IDENTITY_FILE)?;
    let identity = text.and_then(|text| {
        let identity = decode_identity(&text);
        if identity.is_none() {
            tracing::warn!(file = %store.dir().join(IDENTITY_FILE).display(), "stored identity is invalid, ignoring it");
        }
        identity
    });
    Ok(Stored { identity, pending })
}

/// Runs file operations on a thread that may block.
async fn run_blocking<T: Send + 'static>(
    operation: impl FnOnce() -> Result<T, KeyStoreError> + Send + 'static,
) -> Result<T, KeyStoreError> {
    match tokio::task::spawn_blocking(operation).await {
        Ok(result) => result,
        Err(error) => Err(KeyStoreError::Io {
            doing: "use",
            path: "the key store".into(),
            source: std::io::Error::other(error),
        }),
    }
}

const OBTAINED_AT_PREFIX: &str = "obtained-at: ";
const ROOTS_SEPARATOR: &str = "roots:\n";

/// Encodes key, chain and roots in PEM, with two text lines between the blocks, which PEM parsers skip.
fn encode_identity(identity: &Identity) -> Zeroizing<String> {
    let obtained_at = identity.obtained_at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let key = identity.key.to_pem();
    let (chain, roots) = (identity.chain_pem(), identity.roots_pem());
    Zeroizing::new(format!(
        "{OBTAINED_AT_PREFIX}{obtained_at}\n{}{chain}{ROOTS_SEPARATOR}{roots}",
        key.as_str()
    ))
}

fn decode_identity(text: &[u8]) -> Option<Identity> {
    let text = std::str::from_utf8(text).ok()?;
    let (first, rest) = text.strip_prefix(OBTAINED_AT_PREFIX)?.split_once('\n')?;
    let (key_and_chain, roots) = rest.split_once(ROOTS_SEPARATOR)?;
    let obtained_at = UNIX_EPOCH.checked_add(Duration::from_secs(first.parse().ok()?))?;
    let mut chain = x509::certificates_from_pem(key_and_chain.as_bytes()).ok()?.into_iter();
    let chain = Chain {
        leaf: chain.next()?,
        intermediates: chain.collect(),
        roots: x509::certificates_from_pem(roots.as_bytes()).ok()?,
    };
    Identity::new(chain, PrivateKey::from_pem(key_and_chain.as_bytes()).ok()?, obtained_at).ok()
}

#[cfg(test)]
#[path = "client/tests.rs"]
mod tests;
