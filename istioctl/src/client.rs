//! Client of the admin API over HTTP or HTTPS.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use ca::tls::{
    ClientTls, ExpectedIdentities, LocalCertificate, MinVersion, NameKind, NameMatch, NameMatcher,
    PeerVerification, Trust, TrustAnchors,
};
use http::{Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use istiod::api::types::{Page, Problem};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::pki_types::ServerName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;

use crate::cli::{Server, Stale};
use crate::kubernetes::Tunnel;
use crate::output::write_stderr;

/// Time limit for a response, in addition to the time that a call may wait on purpose.
const TIMEOUT: Duration = Duration::from_secs(30);

/// SPIFFE identity of the control plane, in any trust domain.
const CONTROL_PLANE: &str = "spiffe://[^/]+/ns/istio-system/sa/istiod";

/// Characters that are not escaped in a path segment (RFC 3986, section 3.3).
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Client of one control plane.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    base: Uri,
    token: Option<String>,
    tls: Option<Arc<rustls::ClientConfig>>,
    tunnel: Option<Tunnel>,
}

impl Client {
    /// Creates a client. It connects with the first call.
    ///
    /// # Errors
    ///
    /// The URL, the token file or the CA file is invalid.
    pub(crate) fn new(server: &Server) -> anyhow::Result<Self> {
        Self::with_tunnel(server, None, None)
    }

    /// Same as [`Client::new`], with the certificates to trust if there is no CA file, and a tunnel that
    /// replaces connections to the host of the URL.
    pub(crate) fn with_tunnel(
        server: &Server,
        roots: Option<TrustAnchors>,
        tunnel: Option<Tunnel>,
    ) -> anyhow::Result<Self> {
        let base: Uri = server.server.parse().with_context(|| format!("`{}` is not a URL", server.server))?;
        let tls = match base.scheme_str() {
            Some("http") => None,
            Some("https") => Some(tls(trusted(server, roots)?, base.host().unwrap_or_default())?),
            _ => bail!("`{}`: write http://HOST:PORT or https://HOST:PORT", server.server),
        };
        let token = match (&server.token, &server.token_file) {
            (Some(token), _) => Some(token.clone()),
            (None, Some(file)) => Some(
                std::fs::read_to_string(file)
                    .with_context(|| format!("cannot read {}", file.display()))?
                    .trim()
                    .to_owned(),
            ),
            (None, None) => None,
        };
        Ok(Self { base, token, tls, tunnel })
    }

    /// Sends a `GET` request for a path below `/api/v1`.
    ///
    /// # Errors
    ///
    /// The server refuses the request, or cannot be reached.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        self.call(Method::GET, path, None, Duration::ZERO).await
    }

    /// Gets all rows of a list, if requested from the contacted member alone.
    pub(crate) async fn rows_with_consistency<T: DeserializeOwned>(
        &self,
        path: &str,
        Stale { stale }: Stale,
    ) -> anyhow::Result<Vec<T>> {
        if !stale {
            return self.rows(path).await;
        }
        let page = self.get::<Page<T>>(&format!("{path}?consistency=stale")).await?;
        warn_stale(&page.metadata.resource_version);
        Ok(page.items)
    }

    /// Gets all rows of a list.
    pub(crate) async fn rows<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<Vec<T>> {
        let page = self.get::<Page<T>>(path).await?;
        if page.metadata.partial {
            write_stderr(
                "warning: a member of the control plane did not respond; its part of the data is missing",
            );
        }
        Ok(page.items)
    }

    /// Sends a `GET` request whose response may take `patience` longer than others.
    pub(crate) async fn get_with_timeout<T: DeserializeOwned>(
        &self,
        path: &str,
        patience: Duration,
    ) -> anyhow::Result<T> {
        self.call(Method::GET, path, None, patience).await
    }

    /// Sends a `POST` request with a JSON body.
    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> anyhow::Result<T> {
        self.call(Method::POST, path, Some(serde_json::to_vec(body)?), Duration::ZERO).await
    }

    /// Sends a `PUT` request with a JSON body. The response has no body.
    pub(crate) async fn put(&self, path: &str, body: &impl Serialize) -> anyhow::Result<()> {
        self.call(Method::PUT, path, Some(serde_json::to_vec(body)?), Duration::ZERO).await
    }

    /// Downloads a large response. Calls `head` with its headers, then `take` with each piece of the body.
    ///
    /// # Errors
    ///
    /// As [`Client::get`], or a pause in the transfer is too long, or `head` or `take` fails.
    pub(crate) async fn download(
        &self,
        path: &str,
        head: impl FnOnce(&http::HeaderMap) -> anyhow::Result<()>,
        mut take: impl FnMut(&Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let max_pause = TIMEOUT * 5;
        let timed_out = |_| anyhow!("no response from {} within {max_pause:?}", self.base);
        let request = self.request(Method::GET, path, Vec::new())?;
        let stream = tokio::time::timeout(TIMEOUT, self.connect()).await.map_err(timed_out)??;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let exchange = async {
            let response =
                tokio::time::timeout(max_pause, sender.send_request(request)).await.map_err(timed_out)??;
            let (parts, mut body) = response.into_parts();
            if !parts.status.is_success() {
                return Err(refusal(parts.status, &body.collect().await?.to_bytes()));
            }
            head(&parts.headers)?;
            while let Some(frame) = tokio::time::timeout(max_pause, body.frame()).await.map_err(timed_out)? {
                if let Ok(piece) = frame?.into_data() {
                    take(&piece)?;
                }
            }
            Ok(())
        };
        let drive = async {
            connection.await.unwrap_or_default();
            std::future::pending().await
        };
        tokio::select! {
            done = exchange => done,
            never = drive => never,
        }
    }

    /// Sends a `DELETE` request.
    pub(crate) async fn delete<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        self.call(Method::DELETE, path, None, Duration::ZERO).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
        patience: Duration,
    ) -> anyhow::Result<T> {
        let exchange = self.exchange(method, path, body.unwrap_or_default());
        let (status, body) = tokio::time::timeout(TIMEOUT + patience, exchange)
            .await
            .map_err(|_| anyhow!("no response from {} within {:?}", self.base, TIMEOUT + patience))??;
        if status.is_success() {
            let body: &[u8] = if body.is_empty() { b"null" } else { &body };
            return serde_json::from_slice(body)
                .with_context(|| format!("unexpected response from {}", self.base));
        }
        Err(refusal(status, &body))
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> anyhow::Result<(StatusCode, Bytes)> {
        let request = self.request(method, path, body)?;
        let sent = send(TokioIo::new(self.connect().await?), request).await;
        sent.map_err(|error| self.exchange_failed(error))
    }

    fn host(&self) -> anyhow::Result<&str> {
        self.base.host().context("the URL has no host")
    }

    fn request(&self, method: Method, path: &str, body: Vec<u8>) -> anyhow::Result<Request<Full<Bytes>>> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("/api/v1{path}"))
            .header("host", self.base.authority().map_or(self.host()?, |a| a.as_str()))
            .header("content-type", "application/json");
        if let Some(token) = &self.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        Ok(request.body(Full::new(Bytes::from(body)))?)
    }

    async fn connect(&self) -> anyhow::Result<Box<dyn Io>> {
        let host = self.host()?;
        let stream: Box<dyn Io> = match &self.tunnel {
            Some(tunnel) => Box::new(Box::pin(tunnel.open()).await?),
            None => Box::new(self.connect_tcp(host).await?),
        };
        let Some(config) = &self.tls else { return Ok(stream) };
        let name = ServerName::try_from(host.to_owned())?;
        let connected = tokio_rustls::TlsConnector::from(config.clone()).connect(name, stream).await;
        Ok(Box::new(connected.map_err(|error| self.tls_failed(error))?))
    }

    async fn connect_tcp(&self, host: &str) -> anyhow::Result<TcpStream> {
        let port = self.base.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        let tcp = TcpStream::connect((host.trim_matches(['[', ']']), port)).await.with_context(|| {
            format!(
                "cannot reach the control plane at {}; check that it is running, and the URL in --server (ISTIOCTL_SERVER)",
                self.base
            )
        })?;
        tcp.set_nodelay(true)?;
        Ok(tcp)
    }

    /// Adds the likely cause of a failed handshake, and the setting to check.
    fn tls_failed(&self, error: std::io::Error) -> anyhow::Error {
        let cause = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        let hint = match cause {
            Some(rustls::Error::InvalidMessage(_)) => {
                "the server does not respond with TLS; if it serves plain HTTP, write http:// in --server (ISTIOCTL_SERVER)"
            }
            Some(rustls::Error::InvalidCertificate(
                rustls::CertificateError::NotValidYet | rustls::CertificateError::NotValidYetContext { .. },
            )) => "the server's certificate is not valid yet; compare the clocks of both machines",
            Some(rustls::Error::InvalidCertificate(
                rustls::CertificateError::Expired | rustls::CertificateError::ExpiredContext { .. },
            )) => "the server's certificate has expired; compare the clocks of both machines",
            Some(rustls::Error::InvalidCertificate(_)) => {
                "the server's certificate is not signed by the CA in --ca (ISTIOCTL_CA), or is not that of the control plane"
            }
            _ => "the TLS handshake failed",
        };
        anyhow::Error::new(error).context(format!("{}: {hint}", self.base))
    }

    /// Adds the likely cause if the response is not HTTP.
    fn exchange_failed(&self, error: anyhow::Error) -> anyhow::Error {
        let is_not_http = error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_parse);
        if !is_not_http || self.tls.is_some() {
            return error;
        }
        error.context(format!(
            "{} does not respond with plain HTTP; if it expects TLS, write https:// in --server (ISTIOCTL_SERVER) and set \
             --ca (ISTIOCTL_CA)",
            self.base
        ))
    }
}

/// Connection with or without TLS.
trait Io: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin {}

impl<T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin> Io for T {}

/// Notes that the data may be outdated.
pub(crate) fn warn_stale(revision: &str) {
    write_stderr(&format!(
        "stale: this is revision {revision} of the contacted member; newer changes may be missing"
    ));
}

/// Escapes a string as one path segment.
pub(crate) fn escape_segment(text: &str) -> String {
    utf8_percent_encode(text, SEGMENT).to_string()
}

async fn send<IO>(io: IO, request: Request<Full<Bytes>>) -> anyhow::Result<(StatusCode, Bytes)>
where
    IO: hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
{
    let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await?;
    let exchange = async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        Ok::<_, hyper::Error>((status, response.into_body().collect().await?.to_bytes()))
    };
    // An error of the connection is also returned by the exchange, so the end of the connection is ignored
    // here.
    let drive = async {
        connection.await.unwrap_or_default();
        std::future::pending().await
    };
    tokio::select! {
        answer = exchange => Ok(answer?),
        never = drive => never,
    }
}

/// Returns the certificates in the CA file, or the default without one.
fn trusted(server: &Server, default: Option<TrustAnchors>) -> anyhow::Result<TrustAnchors> {
    let Some(file) = &server.ca else {
        return default
            .context("https needs --ca FILE (ISTIOCTL_CA) with the CA certificate of the control plane");
    };
    let pem = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    TrustAnchors::from_pem(&pem).with_context(|| format!("{} has no certificates", file.display()))
}

/// Creates the TLS configuration. Members of the control plane have a SPIFFE identity and no host name in
/// their certificate. A load balancer in front of them may have a certificate for its host name.
fn tls(roots: TrustAnchors, host: &str) -> anyhow::Result<Arc<rustls::ClientConfig>> {
    let control_plane = NameMatcher {
        kind: NameKind::Uri,
        rule: NameMatch::regex(CONTROL_PLANE)
            .context("invalid pattern for the identity of the control plane")?,
        ignore_case: false,
    };
    let expected = ExpectedIdentities::Names(vec![control_plane, NameMatcher::dns(host)]);
    let verify = PeerVerification::Peer { trust: Trust::Fixed(Arc::new(roots)), expected };
    let client = ClientTls {
        own: LocalCertificate::Nothing,
        verify,
        alpn: Vec::new(),
        min_version: MinVersion::Tls12,
    };
    Ok(client.build()?)
}

/// Converts the response of a refused request to an error, with one line for each problem.
fn refusal(status: StatusCode, body: &[u8]) -> anyhow::Error {
    match serde_json::from_slice::<Problem>(body) {
        Ok(problem) => {
            // The detail may already contain the only problem.
            let errors = problem.errors.iter().map(ToString::to_string);
            let more = errors.filter(|error| !problem.detail.ends_with(error.as_str()));
            let lines: Vec<String> = std::iter::once(problem.detail.clone()).chain(more).collect();
            anyhow!("{}", lines.join("\n"))
        }
        Err(_) => anyhow!("{status}: {}", String::from_utf8_lossy(body).trim()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_lists_every_mistake() {
        let body = br#"{"type":"about:blank","title":"x","status":422,"detail":"2 mistakes","errors":[{"detail":"no","file":"a","line":1,"column":2},{"detail":"no","file":"b","field":"spec.c"}]}"#;
        assert_eq!(
            refusal(StatusCode::UNPROCESSABLE_ENTITY, body).to_string(),
            "2 mistakes\na:1:2: no\nb: spec.c: no"
        );
        let once = br#"{"type":"about:blank","title":"x","status":422,"detail":"ttl: too long","errors":[{"detail":"too long","field":"ttl"}]}"#;
        assert_eq!(refusal(StatusCode::UNPROCESSABLE_ENTITY, once).to_string(), "ttl: too long");
        assert_eq!(refusal(StatusCode::BAD_GATEWAY, b"oops ").to_string(), "502 Bad Gateway: oops");
    }

    #[test]
    fn segments_are_escaped() {
        assert_eq!(escape_segment("sidecar~1.2.3.4~a.b~c/d"), "sidecar~1.2.3.4~a.b~c%2Fd");
    }
}
