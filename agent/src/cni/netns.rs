//! Work inside the network namespace of a pod.

use std::fs::File;
use std::net::{IpAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::ifaddrs::getifaddrs;
use nix::sched::{CloneFlags, setns};
use tokio::sync::oneshot;

use super::pod::Waiting;
use crate::capture::CaptureRules;
use crate::pod::validation;

/// Time limit for a connection to the validation container.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Installs rules in the namespace that has the path `on_node` on the node, and the same name in `folder`.
pub(super) async fn capture(folder: &Path, on_node: &Path, rules: CaptureRules) -> anyhow::Result<()> {
    let path = folder.join(on_node.file_name().unwrap_or_default());
    on_own_thread(move || {
        enter(&path).with_context(|| format!("cannot enter {}", path.display()))?;
        Ok(rules.apply()?)
    })
    .await
}

/// Installs the rules of a pod in the namespace with its address. Returns false if no validation container
/// waits there: the pod has gone on, or its address now belongs to another one.
pub(super) async fn repair(folder: &Path, pod: Waiting) -> anyhow::Result<bool> {
    let folder = folder.to_owned();
    on_own_thread(move || {
        for entry in
            std::fs::read_dir(&folder).with_context(|| format!("cannot read {}", folder.display()))?
        {
            // Namespaces come and go while the folder is read.
            if enter(&entry?.path()).is_ok()
                && has_address(pod.address)?
                && TcpStream::connect_timeout(&validation::listen_address(), CONNECT_TIMEOUT).is_ok()
            {
                pod.rules.apply()?;
                return Ok(true);
            }
        }
        Ok(false)
    })
    .await
}

/// Moves this thread, and the programs that it starts, into a namespace.
fn enter(path: &Path) -> anyhow::Result<()> {
    let namespace = File::open(path)?;
    let (found, own) = (namespace.metadata()?, std::fs::metadata("/proc/self/ns/net")?);
    ensure!((found.dev(), found.ino()) != (own.dev(), own.ino()), "it is the namespace of the node agent");
    Ok(setns(namespace, CloneFlags::CLONE_NEWNET)?)
}

fn has_address(address: IpAddr) -> nix::Result<bool> {
    Ok(getifaddrs()?.filter_map(|interface| interface.address).any(|found| match address {
        IpAddr::V4(address) => found.as_sockaddr_in().is_some_and(|found| found.ip() == address),
        IpAddr::V6(address) => found.as_sockaddr_in6().is_some_and(|found| found.ip() == address),
    }))
}

/// Runs `work` on a new thread. A thread of a pool would stay in the namespace that `work` enters.
async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new().name("netns".to_owned()).spawn(move || drop(sender.send(work())))?;
    result.await?
}
