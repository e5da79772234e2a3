//! Listeners and servers of a member's ports.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use axum::http::{HeaderMap, StatusCode, header};
use axum::routing::get;
use axum::{Extension, Router};
use ca::service::CertificateService;
use ca::tls::{ClientAuth, IdentityWatch, ServerContext, accept};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use prometheus_client::registry::Registry;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_stream::StreamExt;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use wire::mesh::workload_service_server::WorkloadServiceServer;
use xds::server::Ads;

use crate::api::gate::{Access, Gate, Peer};
use crate::api::{Api, rest};
use crate::config::Config;
use crate::exposition;
use crate::join::AgentService;
use crate::revoked::RejectRevokedLayer;

/// File in the data directory with the operator's bearer token.
const TOKEN_FILE: &str = "admin-token";

/// Binds the address of one section of the settings.
pub(crate) async fn listen(
    config: &Config,
    section: &str,
    address: SocketAddr,
) -> anyhow::Result<TcpListener> {
    let setting = if config.open_admin { format!("--{section}") } else { format!("{section}.address") };
    let listener = TcpListener::bind(address).await;
    listener.with_context(|| format!("cannot listen on {address} (setting {setting})"))
}

/// Returns who may call the operator API. `istiod dev` is open to all; otherwise callers need the token,
/// which is created at the first start.
///
/// # Errors
///
/// Returns an error if the token cannot be read or written.
pub(crate) fn operator_access(config: &Config) -> anyhow::Result<Access> {
    if config.open_admin {
        return Ok(Access::Open);
    }
    let store = ca::keystore::KeyStore::open(config.data_dir.join("operator"))?;
    if let Some(token) = store.load(TOKEN_FILE)? {
        return Ok(Access::Bearer(String::from_utf8(token.to_vec())?.trim().into()));
    }
    let token = ca::authn::Secret::random().context("cannot generate a token for the operator API")?;
    store.store(TOKEN_FILE, token.expose().as_bytes())?;
    tracing::info!(file = %store.dir().join(TOKEN_FILE).display(), "token for the operator API created");
    Ok(Access::Bearer(token.expose().into()))
}

/// Serves xDS, certificates and registration over TLS.
///
/// # Errors
///
/// Returns an error if TLS cannot be set up.
pub(crate) fn serve_agents(
    listener: TcpListener,
    identity: IdentityWatch,
    ads: Ads,
    joining: AgentService,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let clock = joining.clock.clone();
    let refusing = RejectRevokedLayer(joining.revoked.clone());
    let config = ca::tls::server_config_with_roots(identity, ClientAuth::Optional, &[b"h2"])?;
    let connections = accept::incoming(listener, ServerContext::from(config), tasks, stop.clone());
    let router = xds::server::tune(tonic::transport::Server::builder())
        .layer(refusing)
        .add_service(ads)
        .add_service(CertificateService::new(Arc::new(joining.clone()), clock).into_server())
        .add_service(WorkloadServiceServer::new(joining));
    let (stopped, stop) = (stop.clone().cancelled_owned(), stop.clone());
    tasks.spawn(async move {
        let grace_over = async {
            stop.cancelled().await;
            tokio::time::sleep(SHUTDOWN_GRACE).await;
        };
        tokio::select! {
            served = router.serve_with_incoming_shutdown(connections, stopped) => {
                if let Err(error) = served {
                    tracing::error!(%error, "xds server failed");
                }
            }
            () = grace_over => {}
        }
    });
    Ok(())
}

/// Serves the operator API, over TLS if there is an identity.
///
/// # Errors
///
/// Returns an error if TLS cannot be set up.
pub fn serve_operators(
    listener: TcpListener,
    identity: Option<IdentityWatch>,
    api: Api,
    gate: &Gate,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let router = rest::router(api, gate);
    match identity {
        None => serve(listener, router, tasks, stop),
        Some(identity) => serve_tls(listener, identity, ClientAuth::Optional, router, tasks, stop)?,
    }
    Ok(())
}

/// Serves HTTP over TLS with the member's current certificate.
///
/// # Errors
///
/// Returns an error if TLS cannot be set up.
pub(crate) fn serve_tls(
    listener: TcpListener,
    identity: IdentityWatch,
    client_auth: ClientAuth,
    router: Router,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let config = ca::tls::server_config(identity, client_auth, &[b"h2", b"http/1.1"])?;
    let mut connections = accept::incoming(listener, ServerContext::from(config), tasks, stop.clone());
    let (tasks, stop) = (tasks.clone(), stop.clone());
    tasks.clone().spawn(async move {
        let open = Connections::default();
        while let Some((Some(Ok(connection)), permit)) =
            stop.run_until_cancelled(open.accept(connections.next())).await
        {
            let certificates = connection.peer().clone();
            let stream = connection.into_stream();
            let address = stream.get_ref().0.peer_addr().ok();
            let router = router.clone().layer(Extension(Peer { address, certificates }));
            spawn_connection(stream, router, (&open, permit), &tasks);
        }
        open.close().await;
    });
    Ok(())
}

/// Readiness of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// Starting or stopping, with the reason.
    NotReady(&'static str),
    /// Serving, with everything applied that was acknowledged before the start.
    Ready,
}

/// Serves `/metrics` and `/ready` without authentication.
pub(crate) fn serve_metrics(
    listener: TcpListener,
    registry: Registry,
    readiness: watch::Receiver<Readiness>,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) {
    let registry = Arc::new(registry);
    let metrics = get(move |headers: HeaderMap| {
        let mut text = String::new();
        // Writing to a string cannot fail.
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap_or_default();
        let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let response = if exposition::wants_open_metrics(accept) {
            (exposition::OPEN_METRICS, text)
        } else {
            (exposition::TEXT, exposition::to_text(&text))
        };
        async move { ([(header::CONTENT_TYPE, response.0)], response.1) }
    });
    let ready = get(move || {
        let response = match *readiness.borrow() {
            Readiness::Ready => (StatusCode::OK, "ready\n".to_owned()),
            Readiness::NotReady(reason) => {
                (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n"))
            }
        };
        async move { response }
    });
    let router = Router::new().route("/metrics", metrics).route("/ready", ready);
    serve(listener, router, tasks, stop);
}

fn serve(listener: TcpListener, router: Router, tasks: &TaskTracker, stop: &CancellationToken) {
    let (tasks, stop) = (tasks.clone(), stop.clone());
    tasks.clone().spawn(async move {
        let open = Connections::default();
        while let Some((accepted, permit)) = stop.run_until_cancelled(open.accept(listener.accept())).await {
            match accepted {
                Ok((stream, address)) => {
                    stream.set_nodelay(true).unwrap_or_default();
                    let peer = Peer { address: Some(address), ..Peer::default() };
                    let router = router.clone().layer(Extension(peer));
                    spawn_connection(stream, router, (&open, permit), &tasks);
                }
                Err(error) => {
                    // Usually out of file descriptors; open connections may close meanwhile.
                    tracing::warn!(%error, "failed to accept connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
        open.close().await;
    });
}

/// Delay after a connection could not be accepted.
const ACCEPT_RETRY_DELAY: std::time::Duration = std::time::Duration::from_millis(50);

/// Time that open calls have to end when the member stops.
const SHUTDOWN_GRACE: std::time::Duration = std::time::Duration::from_secs(2);

/// Maximum number of connections of one port. Further connections wait in the accept queue.
const MAX_CONNECTIONS: usize = 1024;

/// HTTP/2 connection preface (RFC 9113, section 3.4).
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Time after which a connection is closed if the client sends nothing, or does not answer HTTP/2 pings.
const INACTIVITY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// Open connections of one port.
struct Connections {
    graceful: GracefulShutdown,
    abort: CancellationToken,
    slots: Arc<Semaphore>,
}

impl Default for Connections {
    fn default() -> Self {
        let (graceful, abort) = (GracefulShutdown::new(), CancellationToken::new());
        Self { graceful, abort, slots: Arc::new(Semaphore::new(MAX_CONNECTIONS)) }
    }
}

impl Connections {
    /// Waits for a free slot, and then for the next connection.
    async fn accept<T>(&self, next: impl Future<Output = T>) -> (T, Option<OwnedSemaphorePermit>) {
        let permit = self.slots.clone().acquire_owned().await.ok();
        (next.await, permit)
    }

    /// Gives open calls [`SHUTDOWN_GRACE`] to end, then closes all connections.
    async fn close(self) {
        tokio::time::timeout(SHUTDOWN_GRACE, self.graceful.shutdown()).await.unwrap_or_default();
        self.abort.cancel();
    }
}

fn spawn_connection<IO>(
    mut io: IO,
    router: Router,
    (open, permit): (&Connections, Option<OwnedSemaphorePermit>),
    tasks: &TaskTracker,
) where
    IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (watcher, abort) = (open.graceful.watcher(), open.abort.clone());
    let connection = async move {
        // hyper detects the HTTP version from the first bytes, but waits for them without a timeout.
        let mut head = Vec::with_capacity(HTTP2_PREFACE.len());
        let read_head = async {
            while HTTP2_PREFACE.starts_with(&head) && head.len() < HTTP2_PREFACE.len() {
                let missing = u64::try_from(HTTP2_PREFACE.len() - head.len()).unwrap_or_default();
                if (&mut io).take(missing).read_buf(&mut head).await? == 0 {
                    return Err(std::io::ErrorKind::UnexpectedEof.into());
                }
            }
            Ok::<(), std::io::Error>(())
        };
        if !matches!(tokio::time::timeout(INACTIVITY_TIMEOUT, read_head).await, Ok(Ok(()))) {
            return;
        }
        let (reader, writer) = tokio::io::split(io);
        let io = tokio::io::join(std::io::Cursor::new(head).chain(reader), writer);
        let mut builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
        builder.http1().timer(TokioTimer::new());
        builder
            .http2()
            .timer(TokioTimer::new())
            .keep_alive_interval(INACTIVITY_TIMEOUT)
            .keep_alive_timeout(INACTIVITY_TIMEOUT);
        let service = TowerToHyperService::new(router.into_service::<hyper::body::Incoming>());
        let connection = builder.serve_connection(TokioIo::new(io), service).into_owned();
        // An error concerns this connection alone.
        watcher.watch(connection).await.unwrap_or_default();
    };
    tasks.spawn(async move {
        abort.run_until_cancelled(connection).await;
        drop(permit);
    });
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn a_call_that_does_not_end_delays_the_stop_only_for_the_grace_period() {
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let called = Arc::new(tokio::sync::Notify::new());
        let notify = called.clone();
        let never = get(move || async move {
            notify.notify_one();
            std::future::pending::<&str>().await
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        serve(listener, Router::new().route("/", never), &tasks, &stop);
        let mut caller = tokio::net::TcpStream::connect(address).await.unwrap();
        caller.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
        called.notified().await;
        stop.cancel();
        tasks.close();
        tokio::time::timeout(SHUTDOWN_GRACE * 3, tasks.wait()).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_sends_no_request_is_disconnected() {
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        serve(listener, Router::new(), &tasks, &stop);
        for sent in ["", "P", "PRI * HTTP/2.0\r\n"] {
            let mut caller = tokio::net::TcpStream::connect(address).await.unwrap();
            caller.write_all(sent.as_bytes()).await.unwrap();
            assert_eq!(caller.read(&mut [0]).await.unwrap(), 0, "{sent:?}");
        }
        stop.cancel();
    }
}
