//! Checks of the application over the network.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use hyper::Request;
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::header::{CONNECTION, HOST, HeaderValue, USER_AGENT};
use hyper_util::rt::TokioIo;
use proxy::tls::verify::{Roots, Verifier};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::definition::{HttpGet, Outcome};
use crate::capture::PASSTHROUGH_SOURCES;

/// Maximum number of bytes that are read of a response.
const MAX_RESPONSE_LEN: usize = 64 * 1024;
/// `User-Agent` header of probes.
const USER_AGENT_VALUE: HeaderValue =
    HeaderValue::from_static(concat!("istio-agent/", env!("CARGO_PKG_VERSION")));

/// Addresses of the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplicationAddress {
    /// The workload's address.
    pub address: IpAddr,
    /// True if traffic to that address is redirected to the proxy.
    pub captured: bool,
    /// Address at which the application listens, by port of the workload.
    pub forward: BTreeMap<u16, SocketAddr>,
}

impl ApplicationAddress {
    /// Connects to a port of the application, past the proxy.
    pub(crate) async fn connect(&self, port: u16) -> io::Result<TcpStream> {
        let (host, port) = self.target("", port);
        dial(self, &host, port).await
    }

    /// Returns the destination of a probe. A probe without a host checks the application: at the address to
    /// which its port is forwarded; else, with capture, at the workload's address, as Istio's agent does;
    /// else at the loopback address, because the proxy may listen at the workload's.
    pub(super) fn target(&self, host: &str, port: u16) -> (String, u16) {
        if !host.is_empty() {
            return (host.to_owned(), port);
        }
        match self.forward.get(&port) {
            Some(to) => (to.ip().to_string(), to.port()),
            None if self.captured => (self.address.to_string(), port),
            None if self.address.is_ipv6() => (Ipv6Addr::LOCALHOST.to_string(), port),
            None => (Ipv4Addr::LOCALHOST.to_string(), port),
        }
    }
}

/// Checks that a connection is accepted.
pub(super) async fn tcp(place: &ApplicationAddress, host: &str, port: u16) -> Outcome {
    let (host, port) = place.target(host, port);
    let connected = dial(place, &host, port).await;
    connected.map(drop).map_err(|error| format!("connection to {}: {error}", authority(&host, port)))
}

/// Checks that connections to all addresses of the application are accepted.
pub(super) async fn forward(place: &ApplicationAddress) -> Outcome {
    for port in place.forward.keys() {
        tcp(place, "", *port).await?;
    }
    Ok(())
}

/// Checks that a request gets a status from 200 to 399. Redirects are not followed.
pub(super) async fn http(place: &ApplicationAddress, get: &HttpGet) -> Outcome {
    let (host, port) = place.target(&get.host, get.port);
    let authority = authority(&host, port);
    let url = format!("GET http{}://{authority}{}", if get.tls { "s" } else { "" }, get.path);
    let failed = |error: &dyn std::error::Error| format!("{url}: {}", with_causes(error));
    let stream = dial(place, &host, port).await.map_err(|error| failed(&error))?;
    let status = if get.tls {
        let tls = tls_connector().map_err(|error| failed(&error))?;
        let name = ServerName::try_from(host).map_err(|error| failed(&error))?;
        let stream = tls.connect(name, stream).await.map_err(|error| failed(&error))?;
        exchange(stream, request(get, &authority)).await
    } else {
        exchange(stream, request(get, &authority)).await
    };
    match status.map_err(|error| failed(&error))? {
        200..=399 => Ok(()),
        status => Err(format!("{url}: status {status}")),
    }
}

fn request(get: &HttpGet, authority: &str) -> Request<String> {
    let mut request = Request::new(String::new());
    *request.uri_mut() = get.path.clone().into();
    let headers = request.headers_mut();
    headers.insert(USER_AGENT, USER_AGENT_VALUE);
    headers.extend(get.headers.clone());
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    if let (false, Ok(authority)) = (headers.contains_key(HOST), HeaderValue::from_str(authority)) {
        headers.insert(HOST, authority);
    }
    request
}

/// Sends a request, and returns the status of the response. The body is read, so that the application can
/// write it without an error.
async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<String>,
) -> hyper::Result<u16> {
    let (mut send, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let mut exchange = std::pin::pin!(async {
        let response = send.send_request(request).await?;
        let status = response.status().as_u16();
        read(response.into_body()).await?;
        Ok(status)
    });
    tokio::select! {
        status = &mut exchange => status,
        // The connection has ended, so the whole response has been received.
        _ = connection => exchange.await,
    }
}

async fn read(mut body: Incoming) -> hyper::Result<()> {
    let mut length = 0;
    while length <= MAX_RESPONSE_LEN
        && let Some(frame) = std::future::poll_fn(|cx| std::pin::Pin::new(&mut body).poll_frame(cx)).await
    {
        length += frame?.data_ref().map_or(0, Bytes::len);
    }
    Ok(())
}

/// Checks that `grpc.health.v1.Health/Check` returns `SERVING`.
pub(super) async fn grpc(place: &ApplicationAddress, port: u16, service: &str) -> Outcome {
    let (host, port) = place.target("", port);
    let what = format!("gRPC health of `{service}` at {}", authority(&host, port));
    let endpoint = Endpoint::try_from(format!("http://{}", authority(&host, port)));
    let endpoint = endpoint.map_err(|error| format!("{what}: {}", with_causes(&error)))?;
    let place = place.clone();
    let connector = tower::service_fn(move |_: hyper::Uri| {
        let (place, host) = (place.clone(), host.clone());
        async move { dial(&place, &host, port).await.map(TokioIo::new) }
    });
    let channel = endpoint.connect_with_connector(connector).await;
    let channel = channel.map_err(|error| format!("{what}: {}", with_causes(&error)))?;
    let request = HealthCheckRequest { service: service.to_owned() };
    match HealthClient::new(channel).check(request).await {
        Ok(answer) => match answer.into_inner().status() {
            ServingStatus::Serving => Ok(()),
            status @ (ServingStatus::NotServing | ServingStatus::Unknown | ServingStatus::ServiceUnknown) => {
                Err(format!("{what}: {}", status.as_str_name()))
            }
        },
        Err(status) => Err(format!("{what}: {:?}: {}", status.code(), status.message())),
    }
}

/// Connects to a host. Connections to the workload's own address have a source address that is not
/// redirected, like those of the proxy.
async fn dial(place: &ApplicationAddress, host: &str, port: u16) -> io::Result<TcpStream> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    for address in tokio::net::lookup_host((host, port)).await? {
        match connect(place, address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn connect(place: &ApplicationAddress, to: SocketAddr) -> io::Result<TcpStream> {
    let (v4, v6) = PASSTHROUGH_SOURCES;
    let (socket, source) = match to.ip() {
        IpAddr::V4(_) => (TcpSocket::new_v4()?, IpAddr::from(v4)),
        IpAddr::V6(_) => (TcpSocket::new_v6()?, IpAddr::from(v6)),
    };
    if place.captured && to.ip() == place.address {
        // The source address may be missing while no traffic is redirected.
        if let Err(error) = socket.bind((source, 0).into()) {
            tracing::debug!(%error, "failed to bind source address, the probe may reach the proxy");
        }
    }
    socket.connect(to).await
}

/// Creates a TLS client that accepts any certificate, as in probes of kubelet and Istio.
fn tls_connector() -> Result<TlsConnector, rustls::Error> {
    let builder =
        ClientConfig::builder_with_provider(ca::tls::provider()).with_safe_default_protocol_versions()?;
    let verifier = Verifier::new(Roots::Unverified, Arc::new([]));
    let config =
        builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut messages: Vec<String> = causes.map(ToString::to_string).collect();
    messages.dedup();
    messages.join(": ")
}
