//! HTTP requests to ports of the same pod.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, anyhow};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Bytes;
use hyper::header::HOST;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

/// Maximum size of a response in bytes.
const MAX_RESPONSE_LEN: usize = 64 << 20;
/// Time limit of a request, including the connection.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a request without a body to a port of the loopback address.
///
/// # Errors
///
/// There is no complete response in time.
pub async fn local(port: u16, method: Method, path: &str) -> anyhow::Result<(StatusCode, Bytes)> {
    send(TcpStream::connect((Ipv4Addr::LOCALHOST, port)), method, path).await
}

/// Sends a request without a body over a new connection.
pub(super) async fn send(
    connecting: impl Future<Output = io::Result<TcpStream>>,
    method: Method,
    path: &str,
) -> anyhow::Result<(StatusCode, Bytes)> {
    let exchange = async {
        let stream = connecting.await?;
        let request =
            Request::builder().method(method).uri(path).header(HOST, stream.peer_addr()?.to_string());
        let request = request.body(String::new())?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let mut response = std::pin::pin!(async {
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = Limited::new(body, MAX_RESPONSE_LEN).collect().await;
            anyhow::Ok((head.status, body.map_err(|error| anyhow!("{error}"))?.to_bytes()))
        });
        tokio::select! {
            response = &mut response => response,
            // The connection has ended, so the whole response has been received.
            _ = connection => response.await,
        }
    };
    tokio::time::timeout(TIMEOUT, exchange).await.context("no response in time")?
}
