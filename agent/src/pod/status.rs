//! Status port of a pod (15020): probes of the application, merged metrics, and orders to end.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use anyhow::Context;
use axum::Router;
use axum::extract::{ConnectInfo, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use hyper::header::{CONTENT_TYPE, ORIGIN, USER_AGENT};
use hyper::http::uri::PathAndQuery;
use hyper::{HeaderMap, Method, StatusCode, Uri};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::app_probes::AppProbes;
use super::config::PodConfig;
use super::http;
use super::termination::Orders;
use crate::capture::PASSTHROUGH_SOURCES;
use crate::probe::{ApplicationAddress, Check, check_once};

/// State of the status port.
struct Status {
    application: ApplicationAddress,
    probes: AppProbes,
    application_metrics: Option<(u16, PathAndQuery)>,
    /// Ports of the proxy for readiness and metrics.
    proxy_ports: (u16, u16),
    orders: Orders,
}

type Shared = State<Arc<Status>>;

/// Serves the status port on `tasks` until `stop`. Returns its address.
pub(super) async fn start(
    config: &PodConfig,
    orders: Orders,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> anyhow::Result<SocketAddr> {
    let listener = TcpListener::bind(config.status).await;
    let listener = listener.with_context(|| format!("cannot bind the status port {}", config.status))?;
    let address = listener.local_addr()?;
    let status = Status {
        application: config.application.clone(),
        probes: config.probes.clone(),
        application_metrics: config.application_metrics.clone(),
        proxy_ports: (config.proxy.readiness.port(), config.proxy.stats.port()),
        orders,
    };
    let router = Router::new()
        .route("/healthz/ready", get(ready))
        .route("/stats/prometheus", get(metrics))
        .route("/metrics", get(metrics))
        .route("/app-health/{container}/{probe}", get(probe))
        .route("/app-lifecycle/{container}/{hook}", get(probe))
        .route("/drain", post(order))
        .route("/quitquitquit", post(order))
        .with_state(Arc::new(status));
    let server = axum::serve(listener, router.into_make_service_with_connect_info::<SocketAddr>());
    tasks.spawn(stop.clone().run_until_cancelled_owned(server.into_future()));
    Ok(address)
}

async fn ready(State(status): Shared) -> Response {
    match http::local(status.proxy_ports.0, Method::GET, "/healthz/ready").await {
        Ok(response) => response.into_response(),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "the proxy has not started\n").into_response(),
    }
}

async fn probe(State(status): Shared, uri: Uri, headers: HeaderMap) -> (StatusCode, String) {
    let Some(mut probe) = status.probes.get(uri.path()).cloned() else {
        return (StatusCode::NOT_FOUND, "ISTIO_KUBE_APP_PROBERS has no such probe\n".to_owned());
    };
    // Applications recognize probes by the kubelet's user agent.
    if let (Check::Http(get), Some(agent)) = (&mut probe.check, headers.get(USER_AGENT)) {
        get.headers.entry(USER_AGENT).or_insert_with(|| agent.clone());
    }
    match check_once(&status.application, &probe).await {
        Ok(()) => (StatusCode::OK, String::new()),
        Err(reason) => {
            tracing::info!(path = uri.path(), reason, "probe of the application failed");
            (StatusCode::INTERNAL_SERVER_ERROR, reason)
        }
    }
}

/// Returns the metrics of the proxy, followed by those of the application. A part that fails is left out.
async fn metrics(State(status): Shared) -> Response {
    let application = async {
        let (port, path) = status.application_metrics.as_ref()?;
        Some(http::send(status.application.connect(*port), Method::GET, path.as_str()).await)
    };
    let proxy = http::local(status.proxy_ports.1, Method::GET, "/stats/prometheus");
    let (proxy, application) = tokio::join!(proxy, application);
    let mut merged = Vec::new();
    for (source, response) in [("proxy", Some(proxy)), ("application", application)] {
        match response {
            None => {}
            Some(Ok((StatusCode::OK, body))) => merged.extend_from_slice(&body),
            Some(Ok((code, _))) => tracing::warn!(source, %code, "failed to read metrics"),
            Some(Err(error)) => tracing::warn!(source, %error, "failed to read metrics"),
        }
    }
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], merged).into_response()
}

async fn order(
    State(status): Shared,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    uri: Uri,
    headers: HeaderMap,
) -> (StatusCode, &'static str) {
    // A browser in the pod adds `origin` to the requests of web pages.
    if !is_in_pod(peer.ip()) || headers.contains_key(ORIGIN) {
        return (StatusCode::FORBIDDEN, "only programs in this pod may call this path, at localhost\n");
    }
    tracing::info!(path = uri.path(), "order received");
    let order = if uri.path() == "/drain" { &status.orders.drain } else { &status.orders.quit };
    order.cancel();
    (StatusCode::OK, "OK\n")
}

/// Returns true for loopback addresses, except the one from which the proxy passes on traffic of others.
fn is_in_pod(peer: IpAddr) -> bool {
    let peer = peer.to_canonical();
    peer.is_loopback() && peer != PASSTHROUGH_SOURCES.0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts an application and the status port of its pod, whose proxy does not run.
    async fn start_pod(orders: Orders, tasks: &TaskTracker, stop: &CancellationToken) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let application =
            Router::new().route("/ok", get(async || "")).route("/metrics", get(async || "up 1\n"));
        tasks.spawn(stop.clone().run_until_cancelled_owned(axum::serve(listener, application).into_future()));
        let probes = serde_json::json!({
            "/app-health/a/readyz": {"httpGet": {"port": port, "path": "/ok"}, "timeoutSeconds": 20},
            "/app-health/a/livez": {"httpGet": {"port": port, "path": "/missing"}, "timeoutSeconds": 20},
            "/app-health/a/startupz": {"tcpSocket": {"port": port}, "timeoutSeconds": 20},
        });
        let environment = [
            ("POD_NAME", "a".to_owned()),
            ("POD_NAMESPACE", "a".to_owned()),
            ("SERVICE_ACCOUNT", "a".to_owned()),
            ("INSTANCE_IP", "127.0.0.1".to_owned()),
            ("CA_ADDR", "127.0.0.1:1".to_owned()),
            ("ISTIO_KUBE_APP_PROBERS", probes.to_string()),
            ("ISTIO_PROMETHEUS_ANNOTATIONS", format!(r#"{{"port": "{port}"}}"#)),
        ];
        let mut config =
            PodConfig::new(environment.map(|(name, value)| (name.to_owned(), value)).into(), "").unwrap();
        let any_port = "127.0.0.1:0".parse().unwrap();
        (config.status, config.proxy.readiness, config.proxy.stats) = (any_port, any_port, any_port);
        start(&config, orders, tasks, stop).await.unwrap().port()
    }

    #[tokio::test]
    async fn the_status_port_serves_the_application_before_the_proxy_runs() {
        let (orders, tasks, stop) = (Orders::default(), TaskTracker::new(), CancellationToken::new());
        let port = start_pod(orders.clone(), &tasks, &stop).await;
        for (path, status, body) in [
            ("/app-health/a/readyz", 200, ""),
            ("/app-health/a/startupz", 200, ""),
            ("/app-health/a/livez", 500, "status 404"),
            ("/app-health/b/livez", 404, "no such probe"),
            ("/healthz/ready", 503, "not started"),
            ("/stats/prometheus", 200, "up 1\n"),
            ("/quitquitquit", 405, ""),
        ] {
            let (found, text) = http::local(port, Method::GET, path).await.unwrap();
            assert_eq!(found.as_u16(), status, "{path}");
            assert!(String::from_utf8_lossy(&text).contains(body), "{path}: {text:?}");
        }
        http::local(port, Method::POST, "/drain").await.unwrap();
        assert!(orders.drain.is_cancelled() && !orders.quit.is_cancelled());
        http::local(port, Method::POST, "/quitquitquit").await.unwrap();
        assert!(orders.quit.is_cancelled());
        stop.cancel();
    }

    #[test]
    fn orders_come_only_from_the_pod_itself() {
        let peers =
            ["127.0.0.1", "::1", "::ffff:127.0.0.1", "127.0.0.6", "::ffff:127.0.0.6", "::6", "10.1.0.5"];
        assert_eq!(
            peers.map(|peer| is_in_pod(peer.parse().unwrap())),
            [true, true, true, false, false, false, false]
        );
    }
}
