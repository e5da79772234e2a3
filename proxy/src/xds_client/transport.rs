//! Driver of [`Client`] and [`MemberSelector`]: connects to the control plane, moves messages, and
//! reconnects. It makes no decisions about resources or servers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use envoy_types::pb::envoy::service::discovery::v3::aggregated_discovery_service_client::AggregatedDiscoveryServiceClient;
use envoy_types::pb::envoy::service::discovery::v3::{
    DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse,
};
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue, MetadataMap};
use tonic::transport::{Channel, Endpoint, Uri};
use wire::members::{self, MoveHint};

use super::members::{AttemptResult, MemberSelector};
use super::message::revision;
use super::{Client, Protocol, Request, Response, TypeStatus};
use crate::tables::TableWriter;
use crate::xds::decode::{Address, ResourceType};

/// Maximum number of requests that wait for the stream. A full queue means that the server does not read. The
/// client then waits, and the keepalive of the connection detects a dead server.
const REQUEST_QUEUE_CAPACITY: usize = 64;
/// Maximum size of a response in bytes. A full push of a large mesh is one message.
const MAX_RESPONSE_SIZE: usize = 512 << 20;
/// Time limit for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Idle time after which the kernel checks whether the host of the server still responds.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);
/// Time limit for a member of istiod to start its response. If it hangs, the client connects to another
/// member. Other servers may have nothing to send yet, and count as connected after this time.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between pings to istiod.
const ISTIOD_PING_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between pings to other servers. By default, gRPC servers close a connection with pings more often
/// than every five minutes. TCP keepalive detects a dead host earlier.
const DEFAULT_PING_INTERVAL: Duration = Duration::from_secs(310);
/// Timeout of pings.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// Duration after which a stream counts as successful even without a response. A client that is up to date
/// receives none.
const MIN_STREAM_DURATION: Duration = Duration::from_secs(5);

/// Settings of the connection to the control plane.
#[derive(Debug, Clone)]
pub struct XdsSettings {
    /// Servers. If one fails, the next one is tried.
    pub servers: Vec<Address>,
    /// Current members of the control plane (`host:port`), if another component tracks them. They are
    /// preferred to `servers`.
    pub members: Option<watch::Receiver<Vec<String>>>,
    /// TLS settings; `None` for plain text.
    pub tls: Option<ServerTls>,
    pub protocol: Protocol,
    /// `:authority` of the stream; `None` for the address of the server.
    pub authority: Option<String>,
    /// Additional metadata of the stream's request.
    pub metadata: Vec<(AsciiMetadataKey, AsciiMetadataValue)>,
    /// Types that are not requested: clusters, listeners, or both.
    pub excluded_types: Vec<ResourceType>,
    /// Interval and timeout of pings; `None` for values that every server accepts.
    pub keepalive: Option<(Duration, Duration)>,
    /// Connects to `servers` only, and never to the members that the control plane announces.
    pub servers_only: bool,
}

/// TLS settings of the connection to the control plane.
#[derive(Debug, Clone)]
pub struct ServerTls {
    pub config: Arc<rustls::ClientConfig>,
    /// Server name that is sent; `None` for the name in the address.
    pub name: Option<ServerName<'static>>,
}

/// Status of the stream to the control plane.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StreamStatus {
    /// Server of the open stream.
    pub connected: Option<String>,
    /// Newest revision that istiod has sent.
    pub revision: Option<u64>,
    /// True if the initial configuration is complete.
    pub initialized: bool,
    /// Status of each resource type.
    pub types: BTreeMap<ResourceType, TypeStatus>,
}

/// Reason why a stream ended.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    #[error("cannot connect to {server}")]
    Connect {
        server: Address,
        #[source]
        source: tonic::transport::Error,
    },
    #[error("`{0}` is not a valid authority")]
    Authority(String),
    #[error("the server closed the stream: {0}")]
    Closed(#[source] Box<tonic::Status>),
    #[error("the server ended the stream without an error")]
    Ended,
    /// The server accepted the request, but does not respond.
    #[error("{0} does not respond")]
    NoResponse(Address),
    /// The configuration of the server is older than that of the proxy.
    #[error("the server sent revision {sent}, which is older than {held}")]
    StaleRevision { sent: u64, held: u64 },
}

impl StreamError {
    /// Returns the reason for which the server refers the client to another member.
    fn hint(&self) -> Option<MoveHint> {
        match self {
            Self::Closed(status) => MoveHint::from_metadata(status.metadata()),
            Self::StaleRevision { .. } => Some(MoveHint::Behind),
            Self::Connect { .. } | Self::Authority(_) | Self::NoResponse(_) | Self::Ended => None,
        }
    }

    /// Returns the members that the server named when it closed the stream.
    fn members(&self) -> Option<Vec<String>> {
        match self {
            Self::Closed(status) => members::read_metadata(status.metadata()),
            Self::StaleRevision { .. }
            | Self::Connect { .. }
            | Self::Authority(_)
            | Self::NoResponse(_)
            | Self::Ended => None,
        }
    }
}

/// Task that maintains the stream and writes the tables.
#[derive(Debug)]
pub struct Transport {
    pub settings: XdsSettings,
    pub client: Client,
    pub writer: TableWriter,
    /// Publishes the status of the stream.
    pub status: watch::Sender<StreamStatus>,
    /// Random numbers for jitter.
    pub rng: fastrand::Rng,
    /// Clock for the timestamps in configuration dumps.
    pub clock: fn() -> jiff::Timestamp,
}

enum Session {
    Delta(Streaming<DeltaDiscoveryResponse>, mpsc::Sender<DeltaDiscoveryRequest>),
    Sotw(Streaming<DiscoveryResponse>, mpsc::Sender<DiscoveryRequest>),
}

/// Progress of a connection attempt.
#[derive(Debug, Default)]
struct Progress {
    opened: Option<Instant>,
    answered: bool,
    /// True if the server is istiod: its versions are revisions.
    is_istiod: bool,
}

impl Progress {
    fn attempt_result(&self, error: &StreamError, now: Instant) -> AttemptResult {
        let hint = error.hint();
        let worked = self.answered
            || self.opened.is_some_and(|at| now.saturating_duration_since(at) >= MIN_STREAM_DURATION);
        match (error, hint) {
            (StreamError::StaleRevision { .. }, Some(hint)) => AttemptResult::Refused(hint),
            (_, Some(hint)) if self.opened.is_none() => AttemptResult::Refused(hint),
            (_, Some(hint)) => AttemptResult::Lost(Some(hint)),
            (_, None) if worked => AttemptResult::Lost(None),
            (_, None) => AttemptResult::Failed,
        }
    }
}

impl Transport {
    /// Applies the last responses that an earlier process received. Control planes then learn the versions of
    /// these resources, and must not have an older revision.
    pub fn resume(&mut self, responses: Vec<Response>) {
        let revision = revision(&responses);
        for response in responses {
            // No server waits for an answer.
            self.take(response);
        }
        for (kind, of_kind) in self.client.status() {
            if let Some(error) = of_kind.last_error {
                tracing::warn!(kind = %kind, error, "rejected part of the last good configuration");
            }
        }
        self.status.send_modify(|s| s.revision = revision);
    }

    /// Maintains a stream until `stop` is cancelled. While there is none, the accepted resources stay in use.
    pub async fn run(mut self, stop: CancellationToken) {
        let mut selector = MemberSelector::new(self.client.node_id(), self.settings.servers.clone());
        if self.settings.servers_only {
            selector.ignore_announcements();
        }
        if let Some(revision) = self.status.borrow().revision {
            selector.on_revision(revision);
        }
        self.report();
        if let Some(members) = &mut self.settings.members {
            members.mark_changed();
        }
        loop {
            // Only a new list counts, because a member may have sent a newer one with its refusal.
            if let Some(members) = &mut self.settings.members
                && members.has_changed().unwrap_or_default()
            {
                selector.on_members(&members.borrow_and_update());
            }
            let Some(server) = selector.next() else { return };
            let mut progress = Progress::default();
            let error = tokio::select! {
                () = stop.cancelled() => return,
                error = self.stream(&server, &mut selector, &mut progress) => error,
            };
            self.status.send_modify(|s| s.connected = None);
            selector.on_members(&error.members().unwrap_or_default());
            let result = progress.attempt_result(&error, Instant::now());
            let delay = selector.on_end(&server, &result, &mut self.rng);
            let reason: &dyn std::error::Error = &error;
            match error.hint() {
                Some(hint) => tracing::info!(%server, %hint, "redirected to another control plane member"),
                None => {
                    let advice = self.settings.advice(&error, progress.opened.is_some());
                    let retry_ms = delay.as_millis();
                    let error = error_chain(reason);
                    tracing::info!(%server, error, advice, retry_ms, "disconnected from control plane");
                }
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.wait(delay) => {}
            }
        }
    }

    /// Waits before the next attempt. Fetch timeouts that expire in the meantime are handled.
    async fn wait(&mut self, delay: Duration) {
        let until = Instant::now() + delay;
        loop {
            let due = self.client.deadline().map(Instant::from_std).filter(|due| *due < until);
            tokio::time::sleep_until(due.unwrap_or(until)).await;
            if due.is_none() {
                return;
            }
            self.tick().await;
        }
    }

    async fn tick(&mut self) {
        self.writer.store().unfrozen().await;
        let update = self.client.on_tick(Instant::now().into_std());
        self.writer.apply(&update);
        self.report();
    }

    async fn stream(
        &mut self,
        server: &Address,
        selector: &mut MemberSelector,
        progress: &mut Progress,
    ) -> StreamError {
        let initial_requests = self.client.on_connect();
        let is_istiod = self.settings.members.is_some() || selector.revision().is_some();
        let response_deadline = Instant::now() + OPEN_TIMEOUT;
        let settings = self.settings.clone();
        let mut opening = Box::pin(settings.open(server, initial_requests, selector));
        let (mut session, metadata) = loop {
            let due = self.client.deadline().map(Instant::from_std);
            tokio::select! {
                result = &mut opening => match result {
                    Ok(opened) => break opened,
                    Err(error) => return error,
                },
                () = until(due) => self.tick().await,
                () = tokio::time::sleep_until(response_deadline), if progress.opened.is_none() => {
                    if is_istiod {
                        return StreamError::NoResponse(server.clone()); // a healthy istiod responds at once
                    }
                    progress.opened = Some(Instant::now());
                    self.status.send_modify(|s| s.connected = Some(server.to_string()));
                }
            }
        };
        drop(opening);
        progress.opened.get_or_insert_with(Instant::now);
        selector.on_open();
        if let Some(members) = members::read_metadata(&metadata) {
            progress.is_istiod = true;
            selector.on_members(&members);
        }
        tracing::info!(%server, "connected to control plane");
        self.status.send_modify(|s| s.connected = Some(server.to_string()));
        loop {
            let due = self.client.deadline().map(Instant::from_std);
            let response = tokio::select! {
                response = session.message() => response,
                () = until(due) => {
                    self.tick().await;
                    continue;
                }
            };
            let response = match response {
                Ok(Some(response)) => response,
                Ok(None) => return StreamError::Ended,
                Err(status) => return StreamError::Closed(Box::new(status)),
            };
            progress.answered = true;
            self.writer.store().unfrozen().await;
            if let Some(revision) = response.version().parse().ok().filter(|_| progress.is_istiod) {
                match selector.revision().filter(|held| *held > revision) {
                    Some(held) => return StreamError::StaleRevision { sent: revision, held },
                    None => selector.on_revision(revision),
                }
                self.status.send_modify(|s| s.revision = Some(revision));
            }
            for request in self.take(response) {
                if !session.send(request).await {
                    return StreamError::Ended;
                }
            }
        }
    }

    /// Applies a response to the tables, and only then returns the answer.
    fn take(&mut self, response: Response) -> Vec<Request> {
        let Some(received) = self.client.on_response(response, (self.clock)()) else { return Vec::new() };
        let refused = self.writer.apply(&received.update);
        let requests = self.client.on_applied(received, refused, Instant::now().into_std());
        self.report();
        requests
    }

    fn report(&self) {
        let (initialized, types) = (self.client.is_initialized(), self.client.status());
        self.status.send_modify(|s| {
            s.initialized |= initialized;
            s.types = types;
        });
    }
}

impl XdsSettings {
    /// Returns the interval and the timeout of pings.
    fn keepalive(&self) -> (Duration, Duration) {
        let interval = if self.members.is_some() { ISTIOD_PING_INTERVAL } else { DEFAULT_PING_INTERVAL };
        self.keepalive.unwrap_or((interval, PING_TIMEOUT))
    }

    /// Returns advice for the operator if the error indicates a mistake in the settings.
    fn advice(&self, error: &StreamError, opened: bool) -> Option<&'static str> {
        // A server that expects TLS closes a plain-text connection without a response.
        let is_unanswered =
            matches!(error, StreamError::Closed(status) if std::error::Error::source(&**status).is_some());
        if self.tls.is_none() && !opened && is_unanswered {
            return Some(
                "if the server expects TLS, the cluster of the control plane needs a transport_socket",
            );
        }
        ca::client::connection_advice(error)
    }

    /// Opens a stream with these requests. Returns it with the metadata of the response.
    async fn open(
        &self,
        server: &Address,
        initial_requests: Vec<Request>,
        selector: &MemberSelector,
    ) -> Result<(Session, MetadataMap), StreamError> {
        let channel = self.connect(server).await?;
        let mut client =
            AggregatedDiscoveryServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_SIZE);
        let closed = |status| StreamError::Closed(Box::new(status));
        match self.protocol {
            Protocol::Delta => {
                let (sender, requests) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
                for request in initial_requests {
                    if let Request::Delta(request) = request {
                        sender.try_send(*request).map_err(|_| StreamError::Ended)?;
                    }
                }
                let stream = client
                    .delta_aggregated_resources(self.stream_request(requests, selector))
                    .await
                    .map_err(closed)?;
                let (metadata, stream, _) = stream.into_parts();
                Ok((Session::Delta(stream, sender), metadata))
            }
            Protocol::Sotw => {
                let (sender, requests) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
                for request in initial_requests {
                    if let Request::Sotw(request) = request {
                        sender.try_send(*request).map_err(|_| StreamError::Ended)?;
                    }
                }
                let stream = client
                    .stream_aggregated_resources(self.stream_request(requests, selector))
                    .await
                    .map_err(closed)?;
                let (metadata, stream, _) = stream.into_parts();
                Ok((Session::Sotw(stream, sender), metadata))
            }
        }
    }

    async fn connect(&self, server: &Address) -> Result<Channel, StreamError> {
        let authority = match (&self.authority, server) {
            (Some(authority), _) => authority.clone(),
            (None, Address::Pipe(_)) => "localhost".to_owned(),
            (None, other) => other.to_string(),
        };
        let uri: Uri =
            format!("http://{authority}").parse().map_err(|_| StreamError::Authority(authority.clone()))?;
        let connector = Connector { server: server.clone(), tls: self.tls.clone() };
        let (interval, timeout) = self.keepalive();
        Endpoint::from(uri)
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(interval)
            .keep_alive_timeout(timeout)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(8 << 20)
            .connect_with_connector(tower::service_fn(move |_: Uri| {
                let connector = connector.clone();
                async move { tokio::time::timeout(CONNECT_TIMEOUT, connector.connect()).await? }
            }))
            .await
            .map_err(|source| StreamError::Connect { server: server.clone(), source })
    }

    /// Creates the request of a stream, with the metadata that a member needs to serve it.
    fn stream_request<T>(
        &self,
        requests: mpsc::Receiver<T>,
        selector: &MemberSelector,
    ) -> tonic::Request<ReceiverStream<T>> {
        let mut request = tonic::Request::new(ReceiverStream::new(requests));
        let metadata = request.metadata_mut();
        for (name, value) in &self.metadata {
            metadata.append(name, value.clone());
        }
        metadata.insert(members::REFUSALS, selector.refusals().into());
        if let Some(revision) = selector.revision() {
            metadata.insert(members::REVISION, revision.into());
        }
        request
    }
}

impl Session {
    async fn message(&mut self) -> Result<Option<Response>, tonic::Status> {
        Ok(match self {
            Self::Delta(stream, _) => stream.message().await?.map(|m| Response::Delta(Box::new(m))),
            Self::Sotw(stream, _) => stream.message().await?.map(|m| Response::Sotw(Box::new(m))),
        })
    }

    async fn send(&self, request: Request) -> bool {
        match (self, request) {
            (Self::Delta(_, sender), Request::Delta(request)) => sender.send(*request).await.is_ok(),
            (Self::Sotw(_, sender), Request::Sotw(request)) => sender.send(*request).await.is_ok(),
            (Self::Delta(..), Request::Sotw(_)) | (Self::Sotw(..), Request::Delta(_)) => false,
        }
    }
}

/// Waits until this time, or forever.
async fn until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}

/// Byte stream to a control plane.
trait Stream: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin {}
impl<T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin> Stream for T {}

#[derive(Clone)]
struct Connector {
    server: Address,
    tls: Option<ServerTls>,
}

impl Connector {
    async fn connect(self) -> std::io::Result<TokioIo<Box<dyn Stream>>> {
        let (plain, own): (Box<dyn Stream>, _) = match &self.server {
            Address::Socket(address) => {
                (Box::new(tcp(&[*address]).await?), ServerName::IpAddress(address.ip().into()))
            }
            Address::Name(host, port) => {
                let addresses: Vec<_> = tokio::net::lookup_host((&**host, *port)).await?.collect();
                let name = ServerName::try_from(host.to_string()).map_err(std::io::Error::other)?;
                (Box::new(tcp(&addresses).await?), name)
            }
            Address::Pipe(path) => {
                let name = ServerName::try_from("localhost").map_err(std::io::Error::other)?;
                (Box::new(UnixStream::connect(path).await?), name)
            }
        };
        let Some(tls) = self.tls else { return Ok(TokioIo::new(plain)) };
        let name = tls.name.unwrap_or(own);
        let stream = tokio_rustls::TlsConnector::from(tls.config).connect(name, plain).await?;
        Ok(TokioIo::new(Box::new(stream)))
    }
}

async fn tcp(addresses: &[SocketAddr]) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect(addresses).await?;
    stream.set_nodelay(true)?;
    let keepalive =
        TcpKeepalive::new().with_time(TCP_KEEPALIVE).with_interval(TCP_KEEPALIVE / 3).with_retries(3);
    SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    Ok(stream)
}

#[cfg(test)]
mod tests;
