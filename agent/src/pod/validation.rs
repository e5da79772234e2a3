//! Check without privileges that the traffic of a pod is captured. It holds back the containers of a pod
//! whose network was set up without the node agent.

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use crate::capture::VALIDATION_ADDRESS;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the address at which the check listens. The node agent recognizes a waiting pod by it.
pub(crate) fn listen_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, VALIDATION_ADDRESS.port()).into()
}

/// Waits until the rules are installed. There is no time limit: a failure would end a pod that is never
/// restarted, and delay all others.
///
/// # Errors
///
/// The port of the check is in use.
pub async fn wait_for_rules() -> io::Result<()> {
    let listener = TcpListener::bind(listen_address()).await?;
    tokio::select! {
        result = discard_connections(&listener) => result.map(|never| match never {}),
        () = connect_repeatedly() => Ok(()),
    }
}

async fn discard_connections(listener: &TcpListener) -> io::Result<Infallible> {
    loop {
        listener.accept().await?;
    }
}

async fn connect_repeatedly() {
    let mut next_warning = Instant::now();
    while TcpStream::connect(VALIDATION_ADDRESS).await.is_err() {
        if Instant::now() >= next_warning {
            tracing::warn!("traffic of this pod is not captured, waiting for istio-cni-node on its node");
            next_warning += WARNING_INTERVAL;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    tracing::info!("traffic of this pod is captured");
}
