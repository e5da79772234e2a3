//! Renewal of expired certificates, for machines that were off for longer than the lifetime of their
//! certificate.
//!
//! A machine presents its expired certificate, and a request for the key of that certificate. The signature
//! of the request proves that the caller has the key. Without the key, the issued certificate is useless.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls_pki_types::{CertificateDer, UnixTime};

use crate::authn::{Caller, Proof};
use crate::tls::TrustAnchors;
use crate::x509::{CertificateInfo, X509Error};

/// Default time after expiry during which a certificate can be renewed.
pub const DEFAULT_RENEWAL_WINDOW: Duration = Duration::from_secs(7 * 24 * 3600);
/// Maximum time after expiry that can be configured.
pub const MAX_RENEWAL_WINDOW: Duration = Duration::from_secs(30 * 24 * 3600);

/// The reason why an expired certificate is not renewed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExpiredRenewalError {
    /// There is no certificate, or it does not have exactly one SPIFFE identity.
    #[error("the expired certificate is refused: {0}")]
    Certificate(#[from] X509Error),
    #[error("the expired certificate was not issued by this mesh: {0}")]
    Root(String),
    #[error("the request is not signed by the key of the expired certificate")]
    Key,
    #[error(
        "the certificate expired {ended} ago and can only be renewed within {window} after expiry; create a token \
         with `istioctl token create` and join again"
    )]
    TooLong { ended: RoundedDuration, window: RoundedDuration },
}

/// Duration that is displayed in its largest unit, rounded down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoundedDuration(Duration);

impl std::fmt::Display for RoundedDuration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seconds = self.0.as_secs();
        match seconds {
            172_800.. => write!(f, "{} days", seconds / 86_400),
            7200.. => write!(f, "{} hours", seconds / 3600),
            120.. => write!(f, "{} minutes", seconds / 60),
            _ => write!(f, "{seconds} s"),
        }
    }
}

/// Authenticates a caller by an expired certificate, or one that is still valid. `chain` begins with the
/// leaf; `csr_key` is the `SubjectPublicKeyInfo` of a request whose signature was verified.
///
/// # Errors
///
/// The chain was never valid in this mesh, the request is for another key, or the certificate expired more
/// than `window` before `now`.
pub fn authenticate_expired(
    chain: &[CertificateDer<'_>],
    csr_key: &[u8],
    anchors: &TrustAnchors,
    window: Duration,
    now: SystemTime,
) -> Result<Caller, ExpiredRenewalError> {
    let empty_chain = || X509Error::Certificate("the chain is empty".to_owned());
    let (leaf, intermediates) = chain.split_first().ok_or_else(empty_chain)?;
    let info = CertificateInfo::parse(leaf)?;
    // An expired chain is verified at its last valid moment.
    let at = now.min(info.not_after).duration_since(UNIX_EPOCH).unwrap_or_default();
    anchors
        .verify(leaf, intermediates, UnixTime::since_unix_epoch(at), webpki::KeyUsage::client_auth())
        .map_err(|e| ExpiredRenewalError::Root(e.to_string()))?;
    if info.public_key != csr_key {
        return Err(ExpiredRenewalError::Key);
    }
    let ended = now.duration_since(info.not_after).unwrap_or_default();
    if ended > window {
        return Err(ExpiredRenewalError::TooLong {
            ended: RoundedDuration(ended),
            window: RoundedDuration(window),
        });
    }
    Ok(Caller::of_leaf(&info, Proof::EndedCertificate)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{HOUR, ca_at, domain, reviews};
    use crate::svid::Identity;

    const DAY: Duration = Duration::from_secs(86_400);

    fn t0() -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_800_000_000)
    }

    fn key(identity: &Identity) -> Vec<u8> {
        rcgen::PublicKeyData::subject_public_key_info(&identity.key.key_pair().unwrap())
    }

    #[test]
    fn expired_certificates_are_renewed_only_within_the_window() {
        let ca = ca_at(&domain(), t0());
        let anchors = TrustAnchors::new(ca.authority.roots()).unwrap();
        let identity = ca.issue_at(&reviews(), t0(), HOUR);
        let node = CertificateInfo::parse(&identity.chain[0]).unwrap().node();
        let at = |now| {
            authenticate_expired(&identity.chain, &key(&identity), &anchors, DEFAULT_RENEWAL_WINDOW, now)
        };
        for now in [t0(), identity.not_after, identity.not_after + DAY, identity.not_after + 7 * DAY] {
            let caller = at(now).unwrap();
            assert_eq!((caller.identity(), caller.node()), (&reviews(), node));
            assert_eq!(*caller.proof(), Proof::EndedCertificate);
        }
        let late = at(identity.not_after + 9 * DAY).unwrap_err();
        let message = "the certificate expired 9 days ago and can only be renewed within 7 days after expiry; create a token";
        assert!(late.to_string().starts_with(message), "{late}");
        let off =
            authenticate_expired(&identity.chain, &key(&identity), &anchors, Duration::ZERO, t0() + 2 * HOUR);
        assert!(off.unwrap_err().to_string().contains("60 minutes ago"));
    }

    #[test]
    fn renewal_needs_the_key_of_a_certificate_of_this_mesh() {
        let (ca, other) = (ca_at(&domain(), t0()), ca_at(&domain(), t0()));
        let anchors = TrustAnchors::new(ca.authority.roots()).unwrap();
        let (own, foreign) = (ca.issue_at(&reviews(), t0(), HOUR), other.issue_at(&reviews(), t0(), HOUR));
        let now = t0() + DAY;
        let back = |chain: &[CertificateDer<'_>], key: &[u8]| {
            authenticate_expired(chain, key, &anchors, DEFAULT_RENEWAL_WINDOW, now).unwrap_err()
        };
        assert_eq!(back(&own.chain, &key(&foreign)), ExpiredRenewalError::Key);
        let stranger = back(&foreign.chain, &key(&foreign));
        assert!(matches!(stranger, ExpiredRenewalError::Root(_)), "{stranger}");
        assert!(matches!(back(&[], &key(&own)), ExpiredRenewalError::Certificate(_)));
    }
}
