//! Server of the admission webhooks: `/inject` for pods and `/validate` for Istio's objects.
//!
//! The API server presents no certificate. The routes therefore change nothing, and only answer questions.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::IntoResponse;
use axum::routing::post;
use axum::{Json, Router};
use ca::tls::IdentityWatch;
use registry::snapshot::Snapshot;
use serde_json::Value;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::admission::{Request, Response, Review};
use super::injection::Injection;
use super::{Cluster, Clusters, resources, webhook_configurations};
use crate::leadership::while_leading;
use crate::raft::node::Status;

/// Maximum size of a review. The API server accepts objects of 3 MiB, and an update has two of them.
const MAX_REVIEW_BYTES: usize = 7 << 20;

/// Maximum number of reviews in progress, which bounds their memory. Further ones wait.
const MAX_REVIEWS: usize = 64;

/// Time for one review including the wait for its body. It is the API server's default timeout.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(10);

/// State of the routes.
#[derive(Clone)]
pub(crate) struct Webhooks {
    pub(crate) clusters: Clusters,
    /// Name of the cluster for paths without one.
    pub(crate) default_cluster: String,
    pub(crate) injection: Injection,
    pub(crate) snapshots: watch::Receiver<Arc<Snapshot>>,
}

impl Webhooks {
    /// Follows the injector of each cluster and, while this member leads, maintains the webhook
    /// configurations, until `stop`.
    pub(crate) async fn run(
        self,
        status: watch::Receiver<Status>,
        identity: IdentityWatch,
        stop: CancellationToken,
    ) {
        let (clusters, identity) = (&self.clusters, &identity);
        let injectors = clusters.for_each(&stop, |cluster, end| self.injection.clone().follow(cluster, end));
        let configurations = while_leading(status, &stop, |_, term| async move {
            let maintain = |cluster, end| webhook_configurations::maintain(cluster, identity.clone(), end);
            clusters.for_each(&term, maintain).await;
        });
        tokio::join!(injectors, configurations);
    }

    pub(crate) fn router(self) -> Router {
        Router::new()
            .route("/inject", post(inject))
            .route("/inject/cluster/{cluster}", post(inject))
            .route("/validate", post(validate))
            .route("/validate/cluster/{cluster}", post(validate))
            .layer(DefaultBodyLimit::max(MAX_REVIEW_BYTES))
            .layer(middleware::from_fn_with_state(Arc::new(Semaphore::new(MAX_REVIEWS)), limit))
            .with_state(self)
    }

    fn cluster(&self, path: Option<Path<String>>) -> Result<Cluster, String> {
        let name = path.map_or_else(|| self.default_cluster.clone(), |Path(name)| name);
        self.clusters.get(&name).ok_or_else(|| {
            format!(
                "the control plane has no credentials for cluster {name}; see `istioctl create-remote-secret`"
            )
        })
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshots.borrow())
    }
}

async fn limit(
    State(slots): State<Arc<Semaphore>>,
    request: axum::extract::Request,
    next: Next,
) -> axum::response::Response {
    let answer = async {
        let _slot = slots.acquire().await;
        next.run(request).await
    };
    let answer = tokio::time::timeout(REVIEW_TIMEOUT, answer).await;
    answer.unwrap_or_else(|_| (StatusCode::SERVICE_UNAVAILABLE, "the review timed out\n").into_response())
}

async fn inject(
    State(webhooks): State<Webhooks>,
    path: Option<Path<String>>,
    Json(Review { request }): Json<Review>,
) -> Json<Value> {
    let uid = request.uid.clone();
    let response = match webhooks.cluster(path) {
        Ok(cluster) => webhooks.injection.review(&cluster.settings.name, request, webhooks.snapshot()).await,
        Err(problem) => Response::deny(problem),
    };
    Json(response.into_review(&uid))
}

async fn validate(
    State(webhooks): State<Webhooks>,
    path: Option<Path<String>>,
    Json(Review { request }): Json<Review>,
) -> Json<Value> {
    let uid = request.uid.clone();
    let response = match webhooks.cluster(path) {
        Ok(cluster) => {
            let snapshot = webhooks.snapshot();
            // Rules across objects take longer in a large mesh.
            let checked =
                tokio::task::spawn_blocking(move || check(&request, &snapshot, &cluster.settings.revision));
            checked.await.unwrap_or_else(|_| Response::deny("the validation failed with an internal error"))
        }
        Err(problem) => Response::deny(problem),
    };
    Json(response.into_review(&uid))
}

fn check(request: &Request, snapshot: &Snapshot, revision: &str) -> Response {
    webhook_configurations::answer_probe(&request.object, revision).unwrap_or_else(|| {
        resources::admission::check(&request.object, &request.old_object, snapshot, revision)
            .map_or_else(Response::deny, Response::allow)
    })
}
