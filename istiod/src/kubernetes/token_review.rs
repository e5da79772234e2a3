//! Verification of service account tokens by the API server of their cluster.
//!
//! Callers are not authenticated yet, so the reviews are limited before any request leaves this member.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ca::authn::{Caller, MAX_TOKEN_LEN, ServiceAccountToken};
use ca::identity::{SpiffeId, TrustDomain};
use ca::service::ReviewError;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, TokenReviewStatus};
use kube::Api;
use kube::api::PostParams;
use tokio::sync::Semaphore;

use super::{Cluster, Clusters, watch};
use crate::api::limits::{Buckets, Rate};
use crate::config::kubernetes::Cluster as Settings;

/// Audience of tokens that are meant for the mesh. Tokens for the API server give no identity.
const AUDIENCE: &str = "istio-ca";
const PER_ADDRESS: Rate = Rate { per_second: 20, burst: 200 };
const PER_CLUSTER: Rate = Rate { per_second: 200, burst: 1000 };
/// Maximum number of reviews in progress per cluster. Further ones wait; the rate and the time limit bound
/// their number.
const MAX_IN_PROGRESS: usize = 32;
/// Time limit of a review, including the wait for its turn.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Reviews of all clusters. Clones share the limits.
#[derive(Clone)]
pub(crate) struct TokenReviews {
    clusters: Clusters,
    limits: Arc<Mutex<Limits>>,
}

struct Limits {
    by_address: Buckets,
    by_cluster: Buckets,
    in_progress: BTreeMap<String, Arc<Semaphore>>,
}

impl TokenReviews {
    pub(crate) fn new(clusters: Clusters) -> Self {
        Self { clusters, limits: Arc::new(Mutex::new(Limits::new())) }
    }

    /// Returns the pod that has sent a token from the address `from`.
    pub(crate) async fn review(
        &self,
        presented: ServiceAccountToken,
        from: Option<IpAddr>,
        domain: &TrustDomain,
    ) -> Result<Caller, ReviewError> {
        let cluster = self.cluster(presented.cluster.as_deref())?;
        let (name, token) = (&cluster.settings.name, presented.token.expose());
        if token.len() > MAX_TOKEN_LEN || token.split('.').count() != 3 {
            return Err(ReviewError::Invalid("it is not a JSON web token".to_owned()));
        }
        let now = tokio::time::Instant::now().into_std();
        let turns = self.limits.lock().unwrap_or_else(PoisonError::into_inner).admit(name, from, now)?;
        let spec = TokenReviewSpec { audiences: Some(vec![AUDIENCE.to_owned()]), token: token.to_owned() };
        let request = async {
            let _turn = turns.acquire().await;
            let api = Api::<TokenReview>::all(cluster.client.clone());
            api.create(&PostParams::default(), &TokenReview { spec, ..TokenReview::default() }).await
        };
        let response = tokio::time::timeout(TIMEOUT, Box::pin(request)).await;
        let response =
            response.map_or(Err(watch::Error::timeout(TIMEOUT)), |response| response.map_err(Into::into));
        cluster.reports.set_failure("token reviews", response.as_ref().err().map(ToString::to_string));
        // The caller is unknown, so it does not get the message of the API server.
        let failed = |_| ReviewError::Unavailable(format!("cluster {name} fails; see `istioctl sources`"));
        caller(response.map_err(failed)?.status.unwrap_or_default(), &cluster.settings, domain)
    }

    /// Returns the named cluster. As in Istio, a caller that names none is in the cluster of the configuration.
    fn cluster(&self, name: Option<&str>) -> Result<Cluster, ReviewError> {
        let found = match name {
            Some(name) => self.clusters.get(name),
            None => self.clusters.all().into_iter().find(|cluster| cluster.settings.config),
        };
        found.ok_or_else(|| {
            if self.clusters.reports().is_empty() {
                return ReviewError::NoCluster;
            }
            // The remote secret of the cluster may come later.
            ReviewError::Unavailable(format!(
                "the control plane is not connected to a cluster {:?}; compare ISTIO_META_CLUSTER_ID with `istioctl sources`",
                name.unwrap_or_default()
            ))
        })
    }
}

impl Limits {
    fn new() -> Self {
        Self {
            by_address: Buckets::new(PER_ADDRESS),
            by_cluster: Buckets::new(PER_CLUSTER),
            in_progress: BTreeMap::new(),
        }
    }

    /// Counts a review, and returns the turns of its cluster. An address above its limit takes nothing from the
    /// limit of the cluster.
    fn admit(
        &mut self,
        cluster: &str,
        from: Option<IpAddr>,
        now: Instant,
    ) -> Result<Arc<Semaphore>, ReviewError> {
        let address = from.map(|address| address.to_string()).unwrap_or_default();
        let taken = self.by_address.take(&address, now).and_then(|()| self.by_cluster.take(cluster, now));
        taken.map_err(|_| ReviewError::Overloaded)?;
        let turns = self.in_progress.entry(cluster.to_owned());
        Ok(Arc::clone(turns.or_insert_with(|| Arc::new(Semaphore::new(MAX_IN_PROGRESS)))))
    }
}

/// Returns the pod of a finished review.
fn caller(
    status: TokenReviewStatus,
    cluster: &Settings,
    domain: &TrustDomain,
) -> Result<Caller, ReviewError> {
    let invalid = |reason: &str| ReviewError::Invalid(format!("cluster {}: {reason}", cluster.name));
    if status.authenticated != Some(true) {
        return Err(invalid(status.error.as_deref().unwrap_or("it is not valid")));
    }
    // An authenticator that knows no audiences accepts tokens for the API server, and returns none.
    if !status.audiences.iter().flatten().any(|audience| audience == AUDIENCE) {
        return Err(invalid(&format!("its audience must be `{AUDIENCE}`")));
    }
    let user = status.user.and_then(|user| user.username).unwrap_or_default();
    let parts = user.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'));
    let (namespace, account) = parts.ok_or_else(|| invalid("it does not belong to a service account"))?;
    if !cluster.has_identities_in(namespace) {
        return Err(ReviewError::Forbidden(format!(
            "cluster {} obtains no identities in namespace {namespace}; see its setting identityNamespaces",
            cluster.name
        )));
    }
    let identity =
        SpiffeId::workload(domain, namespace, account).map_err(|error| invalid(&error.to_string()))?;
    Ok(Caller::from_reviewed_token(identity, &cluster.name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_service_accounts_of_allowed_namespaces_get_an_identity() {
        let identity_namespaces = vec!["shop".to_owned(), "team-*".to_owned()];
        let cluster = Settings { identity_namespaces, ..Settings::new("east") };
        for (authenticated, audience, user, expected) in [
            (true, "istio-ca", "system:serviceaccount:shop:web", "spiffe://cluster.local/ns/shop/sa/web"),
            (true, "istio-ca", "system:serviceaccount:team-a:web", "/ns/team-a/sa/web"),
            (true, "istio-ca", "system:serviceaccount:shop2:web", "identityNamespaces"),
            (true, "istio-ca", "system:serviceaccount:shop:a/sa/b", "is refused"),
            (true, "istio-ca", "alice", "does not belong to a service account"),
            (true, "api", "system:serviceaccount:shop:web", "audience must be"),
            (false, "istio-ca", "system:serviceaccount:shop:web", "not valid"),
        ] {
            let status =
                json!({"authenticated": authenticated, "audiences": [audience], "user": {"username": user}});
            let result = caller(serde_json::from_value(status).unwrap(), &cluster, &TrustDomain::default());
            let found = result.map_or_else(|error| error.to_string(), |caller| caller.identity().to_string());
            assert!(found.contains(expected), "{user}: {found}");
        }
    }

    #[test]
    fn one_address_cannot_use_up_the_reviews_of_a_cluster() {
        let (mut limits, now) = (Limits::new(), tokio::time::Instant::now().into_std());
        let mut admitted = |cluster: &str, host: u8| {
            (0..2000).filter(|_| limits.admit(cluster, Some([10, 0, 0, host].into()), now).is_ok()).count()
        };
        assert_eq!([1, 2, 3, 4, 5, 6].map(|host| admitted("east", host)), [200, 200, 200, 200, 200, 0]);
        assert_eq!(admitted("west", 7), 200);
    }
}
