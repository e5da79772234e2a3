//! Serves HTTP/1 and HTTP/2 connections of clients. Each connection has a task, and its requests go through
//! [`forward`].

use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use http::{Method, Request, StatusCode, Version};
use tokio::time::{Instant, Sleep};

use super::Listeners;
use super::chain_binding::ChainBinding;
use super::shutdown_watch::ShutdownWatch;
use crate::body::client::ClientBody;
use crate::connection::Connection;
use crate::h1::head::{self, Malformed};
use crate::h2::flood::FrameMeter;
use crate::h2::mux::{self, Mux};
use crate::h2::transport::{IncomingRequest, Transport};
use crate::http::call::reject_malformed;
use crate::http::connection_manager::Hcm;
use crate::http::connection_timeouts::{ConnectionTimeouts, HeadTimeout, Shutdown};
use crate::http::exchange::Exchange;
use crate::http::h1::{H1Server, H1Settings};
use crate::http::reply::LocalReply;
use crate::http::response_body::HttpResponse;
use crate::http::{forward, h2};
use crate::io::Io;
use crate::io::detect::H2_PREFACE;
use crate::response_flags::Flags;
use crate::timer::Alarm;
use crate::xds::listener::hcm::Codec;

/// Time after which an idle HTTP/1 connection is closed during a drain. A request may be on its way, and
/// HTTP/1 cannot announce that it would not be answered.
const IDLE_CLOSE_DELAY: Duration = Duration::from_secs(1);
/// Minimum limit on the size of request headers in bytes.
const MIN_HEADERS_SIZE: usize = 8192;

/// Serves a connection until it is closed by the client, by a timeout or by a drain.
pub async fn serve(
    http: Rc<Hcm>,
    listeners: &Rc<Listeners>,
    binding: ChainBinding,
    connection: Rc<Connection>,
    mut io: Io,
) {
    let mut shutdown = ShutdownWatch::new(&http.worker, binding);
    let alpn = connection.peer.as_ref().and_then(|p| p.alpn.as_deref());
    let h2 = match http.config.codec {
        Codec::Http1 => false,
        Codec::Http2 => true,
        Codec::Auto => match alpn {
            Some(b"h2") => true,
            Some(b"http/1.1" | b"http/1.0" | b"istio-http/1.1") => false,
            _ => {
                let ends = async {
                    shutdown.started().await;
                    tokio::time::sleep(IDLE_CLOSE_DELAY).await;
                };
                let found = tokio::select! {
                    found = detect_h2(io, &http) => found,
                    () = ends => None,
                };
                match found {
                    Some((found, is_h2)) => {
                        io = found;
                        is_h2
                    }
                    None => return,
                }
            }
        },
    };
    if h2 {
        return serve_h2(http, listeners, shutdown, connection, io).await;
    }
    serve_h1(http, listeners, &mut shutdown, &connection, io).await;
    // An upgraded connection also ends when the rules that admitted it are replaced.
    if connection.upgrade.is_complete() {
        tokio::select! {
            () = shutdown.must_close() => {}
            () = connection.wait_for_abort() => {}
        }
    }
}

/// Detects whether the connection starts with the HTTP/2 preface.
async fn detect_h2(mut io: Io, http: &Hcm) -> Option<(Io, bool)> {
    use tokio::io::AsyncReadExt as _;
    let mut prefix = Vec::with_capacity(H2_PREFACE.len());
    while H2_PREFACE.starts_with(&prefix) && prefix.len() < H2_PREFACE.len() {
        let mut piece = [0; 24];
        let room = piece.get_mut(..H2_PREFACE.len() - prefix.len())?;
        let read = io.read(room);
        let timeouts = &http.config.timeouts;
        let started = [timeouts.stream_idle, timeouts.request, timeouts.request_headers];
        let limit = if prefix.is_empty() {
            timeouts.idle
        } else {
            started.into_iter().flatten().min().or(timeouts.idle)
        };
        let n = match limit {
            Some(limit) => tokio::time::timeout(limit, read).await.ok()?.ok()?,
            None => read.await.ok()?,
        };
        if n == 0 {
            return None;
        }
        prefix.extend_from_slice(room.get(..n)?);
    }
    let is_h2 = prefix == H2_PREFACE;
    Some((io.with_read_ahead(prefix.into()), is_h2))
}

/// Connection for which requests are handled.
#[derive(Clone)]
struct Client {
    listeners: Rc<Listeners>,
    binding: Rc<ChainBinding>,
    connection: Rc<Connection>,
}

impl Client {
    /// Handles a request. The connection manager may have been replaced since the previous one.
    async fn handle(self, request: Result<Request<ClientBody>, Malformed>, version: Version) -> HttpResponse {
        let request = match request {
            Ok(request) => request,
            Err(why) => {
                let http = self.binding.http().unwrap_or_else(|http| http);
                let exchange = Exchange::new(http, self.connection, Instant::now(), version);
                return reject_malformed(Box::new(exchange), why);
            }
        };
        self.listeners.refresh();
        if self.listeners.worker.drain.is_leaving() && self.binding.is_inbound() {
            self.connection.drain();
        }
        match self.binding.http() {
            Ok(http) => forward(http, self.connection, request).await,
            Err(http) => {
                let exchange = Exchange::new(http, self.connection, Instant::now(), request.version());
                let reply = LocalReply::text(StatusCode::SERVICE_UNAVAILABLE, "");
                reply.details("filter_chain_removed").into_response(Box::new(exchange))
            }
        }
    }
}

async fn serve_h1(
    http: Rc<Hcm>,
    listeners: &Rc<Listeners>,
    shutdown: &mut ShutdownWatch,
    connection: &Rc<Connection>,
    io: Io,
) {
    let mut limits = ConnectionTimeouts::new(&http, Instant::now());
    let config = &http.config;
    let server = H1Server::new(
        io,
        H1Settings {
            limits: head::Limits {
                headers: usize::try_from(config.max_headers_count).unwrap_or(usize::MAX),
                bytes: config.max_request_headers.max(MIN_HEADERS_SIZE),
            },
            accept_http_10: config.http1.accept_http_10,
            proper_case: config.http1.proper_case,
        },
    );
    let client = Client {
        listeners: Rc::clone(listeners),
        binding: Rc::clone(&shutdown.binding),
        connection: Rc::clone(connection),
    };
    // Boxed, so that idle connections do not reserve memory for a request. The future is created inside,
    // because it would be moved otherwise.
    let respond = |request| {
        let client = client.clone();
        Box::pin(async move { client.handle(request, Version::HTTP_11).await })
    };
    let mut run = pin!(server.run(connection, respond));
    let mut idle_close: Option<Pin<Box<Sleep>>> = None;
    let mut drained = false;
    let outcome = std::future::poll_fn(|cx| {
        if let Poll::Ready(result) = run.as_mut().poll(cx) {
            return Poll::Ready(Some(result));
        }
        shutdown.update(cx);
        if shutdown.cut {
            return Poll::Ready(None);
        }
        if server.promised_keep_alive() {
            idle_close = None; // The client may send another request, and has the idle timeout for it.
        } else if idle_close.is_none() && shutdown.graceful {
            idle_close = Some(Box::pin(tokio::time::sleep(IDLE_CLOSE_DELAY)));
        }
        // If there is a request in progress, its response announces the end of the connection.
        let start_drain = !drained
            && idle_close.as_mut().is_some_and(|timer| {
                connection.activity.idle_since().is_none() || timer.as_mut().poll(cx).is_ready()
            });
        let partial_head = server.connection().borrow().partial_head_length();
        let closing =
            limits.poll(connection, partial_head, || server.connection().borrow().has_unwritten(), cx);
        match closing {
            Poll::Ready(Shutdown::Immediate) => {
                close_stalled(&http, connection);
                return Poll::Ready(None);
            }
            Poll::Ready(Shutdown::HeadTimeout(timeout)) => {
                server.finish_with(head_timeout_response(&http, connection, timeout));
                return run.as_mut().poll(cx).map(Some);
            }
            Poll::Ready(Shutdown::Graceful) if server.promised_keep_alive() => {
                shutdown.graceful = true;
                return Poll::Pending;
            }
            Poll::Ready(Shutdown::Graceful) | Poll::Pending => {}
        }
        if start_drain || closing.is_ready() {
            drained = true;
            server.stop_requests();
            return run.as_mut().poll(cx).map(Some);
        }
        Poll::Pending
    })
    .await;
    server.connection().borrow_mut().close_now();
    connection.upgrade.cancel();
    if let Some(Err(error)) = outcome {
        tracing::debug!(%error, connection = connection.id, "http/1 connection ended");
    }
}

/// Builds the response to a request whose head was not complete in time.
fn head_timeout_response(http: &Rc<Hcm>, connection: &Rc<Connection>, timeout: HeadTimeout) -> HttpResponse {
    let (text, details, flags) = match timeout {
        HeadTimeout::Idle => ("stream timeout", "stream_idle_timeout", Flags::STREAM_IDLE),
        HeadTimeout::Request => ("request timeout", "request_overall_timeout", Flags::NONE),
        HeadTimeout::Headers => ("request header timeout", "request_header_timeout", Flags::NONE),
    };
    let counter =
        if timeout == HeadTimeout::Idle { &http.stats.rq_idle_timeout } else { &http.stats.rq_timeout };
    counter.inc();
    let now = Instant::now();
    let exchange = Exchange::new(Rc::clone(http), Rc::clone(connection), now, Version::HTTP_11);
    let local = LocalReply::text(StatusCode::REQUEST_TIMEOUT, text).flag(flags).details(details);
    local.into_response(Box::new(exchange))
}

/// Closes the connection of a client that does not read. Its requests are logged with an idle timeout.
fn close_stalled(http: &Hcm, connection: &Connection) {
    http.stats.flush_timeout.inc();
    connection.activity.mark_stalled();
}

async fn serve_h2(
    http: Rc<Hcm>,
    listeners: &Rc<Listeners>,
    mut shutdown: ShutdownWatch,
    connection: Rc<Connection>,
    io: Io,
) {
    let mut limits = ConnectionTimeouts::new(&http, Instant::now());
    let settings = &http.config.http2;
    let mux_limits = mux::Limits {
        streams: settings.max_concurrent_streams,
        stream_window: settings.initial_stream_window.min(1 << 20),
        connection_window: settings.initial_connection_window.min(8 << 20),
        head: http.config.max_request_headers,
        connect: settings.allow_connect,
    };
    let server = Mux::server(mux_limits, FrameMeter::new(Instant::now()));
    let mut server = Transport::new(io, server, settings.keepalive);
    let client = Client {
        listeners: Rc::clone(listeners),
        binding: Rc::clone(&shutdown.binding),
        connection: Rc::clone(&connection),
    };
    let on_request = |arrived: IncomingRequest| {
        let IncomingRequest { request, incoming, mut outgoing } = arrived;
        h2::send_continue(&request, &incoming, &mut outgoing);
        let client = client.clone();
        // Boxed, because the future of a task is moved three times.
        let answer = Box::pin(async move {
            let request = match request {
                Ok(request) => {
                    let leaves = request.method() == Method::CONNECT;
                    let body = if leaves { ClientBody::Tunnel(incoming) } else { ClientBody::H2(incoming) };
                    Ok(request.map(|()| body))
                }
                Err(why) => Err(why),
            };
            client.handle(request, Version::HTTP_2).await
        });
        http.worker.shared.tasks.spawn_local(h2::respond(outgoing, answer));
    };
    // Time that the client has to learn about the end of the connection.
    let mut drain_timer: Option<Alarm> = None;
    let mut drained = false;
    let result = std::future::poll_fn(|cx| {
        if let Poll::Ready(result) = server.poll(cx, &on_request) {
            return Poll::Ready(Some(result));
        }
        shutdown.update(cx);
        if shutdown.cut {
            return Poll::Ready(None);
        }
        let start_drain = !drained && (connection.is_draining() || shutdown.graceful);
        let unwritten = || {
            let mux = server.mux().borrow();
            mux.is_over() || mux.streams() > 0
        };
        let closing = limits.poll(&connection, 0, unwritten, cx);
        if closing == Poll::Ready(Shutdown::Immediate) {
            close_stalled(&http, &connection);
            return Poll::Ready(None);
        }
        if connection.resets.get().are_too_many() {
            http.stats.too_many_resets.inc();
            return Poll::Ready(None);
        }
        if start_drain || closing.is_ready() {
            drained = true;
            server.mux().borrow_mut().shut_down();
            drain_timer.get_or_insert_with(|| Alarm::new(Instant::now() + http.config.timeouts.drain));
        }
        let is_due = drain_timer.as_mut().is_some_and(|alarm| alarm.poll(cx).is_ready());
        if is_due {
            drain_timer = None;
            server.mux().borrow_mut().refuse_streams();
        }
        if is_due || start_drain || closing.is_ready() {
            return server.poll(cx, &on_request).map(Some);
        }
        Poll::Pending
    })
    .await;
    if let Some(Err(error)) = result {
        tracing::debug!(%error, connection = connection.id, "http/2 connection ended");
    }
}
