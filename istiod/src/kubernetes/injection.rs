//! Injection of sidecars: the injector's `ConfigMap` of each cluster, and the review of pods.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use inject::{Injector, Mesh, Outcome};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::runtime::watcher;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use registry::config::Kind;
use registry::snapshot::Snapshot;
use tokio_util::sync::CancellationToken;

use super::Cluster;
use super::admission::{Request, Response};
use super::watch::{Event, watch};

/// Time that a pod waits for the first reading of its cluster's `ConfigMap`.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Last valid injector of a cluster, or the reason why it has never had one.
type Loaded = Result<Arc<Injector>, String>;

/// Metrics of injection, with Istio's names.
#[derive(Debug, Clone)]
pub(crate) struct Metrics {
    requests: Counter,
    injected: Counter,
    failed: Counter,
    skipped: Counter,
    seconds: Histogram,
}

impl Metrics {
    /// Creates the metrics in `registry`.
    pub(crate) fn registered(registry: &mut Registry) -> Self {
        let mut counter = |name: &str, help: &str| {
            let counter = Counter::default();
            registry.register(format!("sidecar_injection_{name}"), help, counter.clone());
            counter
        };
        let metrics = Self {
            requests: counter("requests", "Pods that the injection webhook was asked about"),
            injected: counter("success", "Pods that got a sidecar"),
            failed: counter("failure", "Pods that the injection webhook refused"),
            skipped: counter("skip", "Pods that the injection webhook admitted without a sidecar"),
            seconds: Histogram::new(exponential_buckets(0.001, 2.0, 14)),
        };
        registry.register(
            "sidecar_injection_time_seconds",
            "Duration of injections",
            metrics.seconds.clone(),
        );
        metrics
    }
}

/// Injectors of all clusters.
#[derive(Clone)]
pub(crate) struct Injection {
    injectors: tokio::sync::watch::Sender<BTreeMap<String, Loaded>>,
    metrics: Metrics,
}

impl Injection {
    pub(crate) fn new(metrics: Metrics) -> Self {
        Self { injectors: tokio::sync::watch::Sender::default(), metrics }
    }

    /// Follows the injector's `ConfigMap` of a cluster until `stop`. If it becomes invalid, is deleted or
    /// cannot be read, the last valid one stays in use.
    pub(crate) async fn follow(self, cluster: Cluster, stop: CancellationToken) {
        let settings = &cluster.settings;
        let name = settings.object_name("istio-sidecar-injector");
        let place = format!("ConfigMap {}/{name}", settings.namespace);
        let api: Api<ConfigMap> = Api::namespaced(cluster.client.clone(), &settings.namespace);
        let selection = watcher::Config::default().fields(&format!("metadata.name={name}"));
        let mut events = std::pin::pin!(watch(api, selection));
        while let Some(Some(event)) = stop.run_until_cancelled(events.next()).await {
            let map = match event {
                Event::Listed(maps) => Ok(maps.into_iter().next()),
                Event::Applied(map) => Ok(Some(map)),
                Event::Deleted(_) => Ok(None),
                Event::Failed(error) => Err(format!("{place} cannot be read: {error}")),
            };
            let exists = matches!(map, Ok(Some(_)));
            let loaded = map.and_then(|map| {
                let data = map.ok_or_else(|| format!("{place} does not exist"))?.data.unwrap_or_default();
                let text = |key: &str| data.get(key).map_or("", String::as_str);
                let injector = Injector::parse(text("config"), text("values"));
                let injector = injector.map_err(|error| format!("{place} is invalid: {error}"))?;
                Ok(Arc::new(injector.in_cluster(&settings.name, &settings.network)))
            });
            let problem = loaded.as_ref().err().cloned();
            if problem.is_none() {
                tracing::info!(cluster = settings.name, "injector configuration loaded");
            }
            // A cluster that is only a source of services has no injector, which is no problem.
            let expected = self.injectors.borrow().get(&settings.name).is_some_and(Result::is_ok);
            cluster
                .reports
                .set_problems("injector", problem.filter(|_| expected || exists).into_iter().collect());
            self.store(&settings.name, loaded);
        }
    }

    /// Decides on a pod of a cluster.
    pub(crate) async fn review(&self, cluster: &str, request: Request, snapshot: Arc<Snapshot>) -> Response {
        self.metrics.requests.inc();
        let started = tokio::time::Instant::now();
        let namespace = request.namespace.clone();
        let response = match self.injector(cluster).await {
            // Custom templates can take long.
            Ok(injector) => tokio::task::spawn_blocking(move || decide(&injector, &request, &snapshot))
                .await
                .unwrap_or_else(|error| Response::deny(format!("the injection failed: {error}"))),
            Err(problem) => Response::deny(problem),
        };
        self.metrics.seconds.observe(started.elapsed().as_secs_f64());
        match (&response.denial, &response.patch) {
            (Some(reason), _) => {
                tracing::info!(cluster, namespace, reason, "pod refused");
                self.metrics.failed.inc()
            }
            (None, Some(_)) => self.metrics.injected.inc(),
            (None, None) => self.metrics.skipped.inc(),
        };
        response
    }

    fn store(&self, cluster: &str, loaded: Loaded) {
        self.injectors.send_modify(|injectors| {
            if loaded.is_ok() || !injectors.get(cluster).is_some_and(Result::is_ok) {
                injectors.insert(cluster.to_owned(), loaded);
            }
        });
    }

    async fn injector(&self, cluster: &str) -> Loaded {
        let mut injectors = self.injectors.subscribe();
        let read = injectors.wait_for(|injectors| injectors.contains_key(cluster));
        let read = tokio::time::timeout(FIRST_READ_TIMEOUT, read).await.ok().and_then(Result::ok);
        let loaded = read.and_then(|injectors| injectors.get(cluster).cloned());
        loaded.unwrap_or_else(|| {
            Err(format!("the injector configuration of cluster {cluster} is not read yet"))
        })
    }
}

fn decide(injector: &Injector, request: &Request, snapshot: &Snapshot) -> Response {
    // Containers cannot be added to a pod that exists.
    if request.operation != "CREATE" {
        return Response::default();
    }
    let proxy_configs: Vec<_> = snapshot.objects_of(Kind::ProxyConfig).cloned().collect();
    let mesh = Mesh {
        config: snapshot.mesh(),
        trust_domain: snapshot.trust_domain(),
        proxy_configs: &proxy_configs,
    };
    match inject::inject_pod(injector, &mesh, &request.namespace, &request.object) {
        Ok(Outcome::Injected { pod, warnings }) => {
            Response { patch: Some(json_patch::diff(&request.object, &pod)), ..Response::allow(warnings) }
        }
        Ok(Outcome::Skipped(reason)) => {
            tracing::debug!(namespace = request.namespace, %reason, "pod not injected");
            Response::default()
        }
        Err(refusal) => Response::deny(refusal.to_string()),
    }
}
