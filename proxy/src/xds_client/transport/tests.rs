//! Tests with real streams over loopback.

use std::pin::Pin;
use std::sync::{Arc, Mutex};

use envoy_types::pb::envoy::config::core::v3::Node;
use envoy_types::pb::envoy::service::discovery::v3::aggregated_discovery_service_server::{
    AggregatedDiscoveryService, AggregatedDiscoveryServiceServer,
};
use envoy_types::pb::envoy::service::discovery::v3::{
    DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse, Resource,
};
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request as GrpcRequest, Response as GrpcResponse, Status as GrpcStatus, Streaming};

use super::*;
use crate::tables::TableStore;
use crate::tables::tests::{cluster, endpoints};

/// Control plane with one cluster, which ends each stream after the endpoints were acknowledged.
#[derive(Clone, Default)]
struct Server {
    seen: watch::Sender<Vec<DeltaDiscoveryRequest>>,
}

type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, GrpcStatus>> + Send>>;

#[tonic::async_trait]
impl AggregatedDiscoveryService for Server {
    type StreamAggregatedResourcesStream = Responses<DiscoveryResponse>;
    type DeltaAggregatedResourcesStream = Responses<DeltaDiscoveryResponse>;

    async fn stream_aggregated_resources(
        &self,
        _: GrpcRequest<Streaming<DiscoveryRequest>>,
    ) -> Result<GrpcResponse<Self::StreamAggregatedResourcesStream>, GrpcStatus> {
        Err(GrpcStatus::unimplemented("delta only"))
    }

    async fn delta_aggregated_resources(
        &self,
        requests: GrpcRequest<Streaming<DeltaDiscoveryRequest>>,
    ) -> Result<GrpcResponse<Self::DeltaAggregatedResourcesStream>, GrpcStatus> {
        let seen = self.seen.clone();
        let answers = requests.into_inner().filter_map(move |request| {
            let request = request.ok()?;
            let kind = ResourceType::from_url(&request.type_url)?;
            let first = request.response_nonce.is_empty();
            let held = !request.initial_resource_versions.is_empty();
            seen.send_modify(|seen| seen.push(request));
            let resource = |name: &str, any| Resource {
                name: name.into(),
                version: "1".into(),
                resource: Some(any),
                ..Default::default()
            };
            let resources = match kind {
                _ if !first => {
                    let acknowledged_endpoints = kind == ResourceType::Endpoints;
                    return acknowledged_endpoints.then(|| Err(GrpcStatus::unavailable("going away")));
                }
                _ if held => Vec::new(),
                ResourceType::Cluster => vec![resource("a", cluster("a", "s"))],
                ResourceType::Endpoints => vec![resource("s", endpoints("s", 1))],
                ResourceType::Listener | ResourceType::Routes | ResourceType::Secret => Vec::new(),
            };
            Some(Ok(DeltaDiscoveryResponse {
                type_url: kind.url().into(),
                nonce: format!("n-{kind}"),
                resources,
                ..Default::default()
            }))
        });
        Ok(GrpcResponse::new(Box::pin(answers)))
    }
}

#[tokio::test]
async fn a_lost_stream_is_reopened_with_the_accepted_versions_and_tables_stay() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = Server::default();
    let mut seen = server.seen.subscribe();
    let (stop, tasks) = (CancellationToken::new(), tokio_util::task::TaskTracker::new());
    let service = AggregatedDiscoveryServiceServer::new(server);
    let serving = tonic::transport::Server::builder().add_service(service).serve_with_incoming_shutdown(
        tokio_stream::wrappers::TcpListenerStream::new(listener),
        stop.clone().cancelled_owned(),
    );
    tasks.spawn(serving);

    let (tables, writer) = TableStore::new(1);
    let (status, watch) = watch::channel(StreamStatus::default());
    // No process listens at the first server, so the next one is tried.
    let unused = { std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap() };
    let transport = Transport {
        settings: XdsSettings {
            servers: vec![Address::Socket(unused), Address::Socket(address)],
            members: None,
            tls: None,
            protocol: Protocol::Delta,
            authority: None,
            metadata: Vec::new(),
            excluded_types: Vec::new(),
            keepalive: None,
            servers_only: false,
        },
        client: Client::new(Node { id: "n".into(), ..Default::default() }, Protocol::Delta),
        writer,
        status,
        rng: fastrand::Rng::with_seed(7),
        clock: || jiff::Timestamp::UNIX_EPOCH,
    };
    tasks.spawn(transport.run(stop.clone()));

    let has_endpoints = |request: &DeltaDiscoveryRequest| {
        request.type_url == ResourceType::Endpoints.url()
            && request.initial_resource_versions.contains_key("s")
    };
    let second_stream = seen.wait_for(|seen| seen.iter().any(has_endpoints));
    tokio::time::timeout(TIMEOUT, second_stream).await.expect("a second stream").unwrap();
    assert_eq!(tables.load().clusters["a"].endpoints.endpoints().count(), 1);
    assert!(watch.borrow().initialized);
    stop.cancel();
    tasks.close();
    tokio::time::timeout(TIMEOUT, tasks.wait()).await.unwrap();
}

/// Starts a server that answers the first bytes of each connection with `bytes`, and closes it.
async fn answering(bytes: &'static [u8], tasks: &tokio_util::task::TaskTracker) -> Address {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tasks.spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            stream.write_all(bytes).await.unwrap();
            // A connection that is closed with unread bytes is reset, and the answer may be lost.
            stream.shutdown().await.unwrap();
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.unwrap_or_default();
        }
    });
    Address::Socket(address)
}

#[tokio::test]
async fn a_tls_mismatch_is_reported_with_advice() {
    // TLS alert `decode_error` (RFC 8446, section 6).
    let tasks = tokio_util::task::TaskTracker::new();
    let secure = answering(b"\x15\x03\x03\x00\x02\x02\x32", &tasks).await;
    let plain = answering(b"HTTP/1.1 400 Bad Request\r\n\r\n", &tasks).await;
    let config = rustls::ClientConfig::builder_with_provider(ca::tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth();
    let tls = Some(ServerTls { config: Arc::new(config), name: None });
    for (server, tls, expected) in
        [(secure, None, "transport_socket"), (plain, tls, "does not answer with TLS")]
    {
        let settings = XdsSettings {
            servers: vec![server.clone()],
            members: None,
            tls,
            protocol: Protocol::Delta,
            authority: None,
            metadata: Vec::new(),
            excluded_types: Vec::new(),
            keepalive: None,
            servers_only: false,
        };
        assert!(settings.keepalive().0 > Duration::from_secs(300), "gRPC's servers allow no more");
        let selector = MemberSelector::new("n", settings.servers.clone());
        let Err(error) = settings.open(&server, Vec::new(), &selector).await else {
            panic!("{server} answered")
        };
        let advice = settings.advice(&error, false);
        assert!(advice.is_some_and(|advice| advice.contains(expected)), "{error:?}: {advice:?}");
    }
}

/// Refusals and revisions that clients have sent, in order.
type SentMetadata = Arc<Mutex<Vec<(Option<u64>, Option<u64>)>>>;

/// Member that accepts streams, or refuses them with a hint. It records what clients send.
struct Member {
    address: std::net::SocketAddr,
    requests: SentMetadata,
}

impl Member {
    /// Starts a member. With `hint`, it refuses clients at their first attempt, and names these members.
    async fn start(
        hint: Option<(MoveHint, Vec<String>)>,
        tasks: &tokio_util::task::TaskTracker,
        stop: &CancellationToken,
    ) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let requests = SentMetadata::default();
        let seen = Arc::clone(&requests);
        let intercept = move |request: GrpcRequest<()>| {
            let number = |key: &str| request.metadata().get(key)?.to_str().ok()?.parse::<u64>().ok();
            let sent = (number(members::REFUSALS), number(members::REVISION));
            seen.lock().unwrap().push(sent);
            match hint.as_ref().filter(|_| sent.0 == Some(0)) {
                None => Ok(request),
                Some((hint, members)) => {
                    let mut refusal = GrpcStatus::unavailable("go elsewhere");
                    refusal.metadata_mut().insert(members::MOVE, hint.as_str().parse().unwrap());
                    members::write_metadata(refusal.metadata_mut(), members.iter().map(String::as_str));
                    Err(refusal)
                }
            }
        };
        let service = AggregatedDiscoveryServiceServer::with_interceptor(Server::default(), intercept);
        tasks.spawn(tonic::transport::Server::builder().add_service(service).serve_with_incoming_shutdown(
            tokio_stream::wrappers::TcpListenerStream::new(listener),
            stop.clone().cancelled_owned(),
        ));
        Self { address, requests }
    }
}

/// Returns the member that accepts the stream of a client with this list of members.
async fn served_by(
    members: &[&Member],
    tasks: &tokio_util::task::TaskTracker,
    stop: &CancellationToken,
) -> String {
    let (_tables, writer) = TableStore::new(1);
    let (status, mut watch) = watch::channel(StreamStatus::default());
    let members = watch::Sender::new(members.iter().map(|member| member.address.to_string()).collect());
    let transport = Transport {
        settings: XdsSettings {
            servers: Vec::new(),
            members: Some(members.subscribe()),
            tls: None,
            protocol: Protocol::Delta,
            authority: None,
            metadata: Vec::new(),
            excluded_types: Vec::new(),
            keepalive: None,
            servers_only: false,
        },
        client: Client::new(Node { id: "n".into(), ..Default::default() }, Protocol::Delta),
        writer,
        status,
        rng: fastrand::Rng::with_seed(7),
        clock: || jiff::Timestamp::UNIX_EPOCH,
    };
    tasks.spawn(transport.run(stop.clone()));
    let connected = tokio::time::timeout(TIMEOUT, watch.wait_for(|status| status.connected.is_some())).await;
    let server = connected.unwrap().unwrap().connected.clone().unwrap();
    stop.cancel();
    tasks.close();
    tokio::time::timeout(TIMEOUT, tasks.wait()).await.unwrap();
    server
}

const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
async fn a_refused_client_tries_the_next_member_at_once_and_reports_the_refusal() {
    let (stop, tasks) = (CancellationToken::new(), tokio_util::task::TaskTracker::new());
    // Both refuse at first, whichever is preferred. The client then returns to one of them.
    let first = Member::start(Some((MoveHint::Surplus, Vec::new())), &tasks, &stop).await;
    let second = Member::start(Some((MoveHint::Surplus, Vec::new())), &tasks, &stop).await;
    let server = served_by(&[&first, &second], &tasks, &stop).await;
    let (refused, served) =
        if server == first.address.to_string() { (&second, &first) } else { (&first, &second) };
    assert_eq!(refused.requests.lock().unwrap().first(), Some(&(Some(0), None)));
    assert_eq!(
        served.requests.lock().unwrap().first(),
        Some(&(Some(1), None)),
        "one member has refused the client"
    );
}

#[tokio::test]
async fn a_refused_client_tries_members_that_only_the_refusal_names() {
    let (stop, tasks) = (CancellationToken::new(), tokio_util::task::TaskTracker::new());
    let second = Member::start(None, &tasks, &stop).await;
    let named = vec![second.address.to_string()];
    let first = Member::start(Some((MoveHint::Surplus, named)), &tasks, &stop).await;
    assert_eq!(served_by(&[&first], &tasks, &stop).await, second.address.to_string());
    assert_eq!(second.requests.lock().unwrap().first(), Some(&(Some(1), None)));
}

#[tokio::test]
async fn a_server_that_sends_no_response_is_not_abandoned() {
    let (stop, tasks) = (CancellationToken::new(), tokio_util::task::TaskTracker::new());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_tables, writer) = TableStore::new(1);
    let (status, mut watch) = watch::channel(StreamStatus::default());
    let transport = Transport {
        settings: XdsSettings {
            servers: vec![Address::Socket(listener.local_addr().unwrap())],
            members: None,
            tls: None,
            protocol: Protocol::Sotw,
            authority: None,
            metadata: vec![("x-token".parse().unwrap(), "secret".parse().unwrap())],
            excluded_types: Vec::new(),
            keepalive: None,
            servers_only: false,
        },
        client: Client::new(Node::default(), Protocol::Sotw),
        writer,
        status,
        rng: fastrand::Rng::with_seed(7),
        clock: || jiff::Timestamp::UNIX_EPOCH,
    };
    tasks.spawn(transport.run(stop.clone()));
    let mut connection = ::h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
    let (request, _response) = connection.accept().await.unwrap().unwrap();
    assert_eq!(request.headers()["x-token"], "secret");
    tokio::time::pause();
    tokio::time::advance(OPEN_TIMEOUT).await;
    tokio::select! {
        connected = watch.wait_for(|status| status.connected.is_some()) => assert!(connected.is_ok()),
        _ = connection.accept() => panic!("the stream was abandoned"),
    }
    stop.cancel();
}
