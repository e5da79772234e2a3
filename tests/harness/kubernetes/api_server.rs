//! API server with etcd, but without a node.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use super::Admin;
use super::process::Process;
use crate::workload::free_port;

/// API server on a loopback port. Port, certificates and token stay the same across restarts. It needs no root.
///
/// Services may be dual-stack, and pods need no service account.
pub struct ApiServer {
    admin: Admin,
    folder: PathBuf,
    args: Vec<String>,
    process: Option<Process>,
}

impl Deref for ApiServer {
    type Target = Admin;

    fn deref(&self) -> &Admin {
        &self.admin
    }
}

impl ApiServer {
    /// Starts a server without controllers, with its data and log in `folder`.
    pub async fn start(folder: &Path) -> anyhow::Result<Self> {
        Self::start_with_controllers(folder, &[]).await
    }

    /// Starts a server with these controllers of the controller manager, such as `namespace`, without which a
    /// deleted namespace keeps its objects.
    pub async fn start_with_controllers(folder: &Path, controllers: &[&str]) -> anyhow::Result<Self> {
        std::fs::create_dir_all(folder)?;
        let mut args = vec!["api".to_owned(), folder.display().to_string(), free_port()?.to_string()];
        args.extend(controllers.iter().map(|name| (*name).to_owned()));
        let process = Some(Process::start(folder, &args).await?);
        let admin = Admin::connect(&folder.join("kubeconfig")).await?;
        Ok(Self { admin, folder: folder.to_owned(), args, process })
    }

    pub fn pid(&self) -> anyhow::Result<u32> {
        self.process.as_ref().map(Process::pid).context("the API server does not run")
    }

    /// Kills the server and etcd with SIGKILL, if they run.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.process.take().map_or(Ok(()), Process::kill)
    }

    /// Kills the server if it runs, and starts it again with the data that it has.
    pub async fn restart(&mut self) -> anyhow::Result<()> {
        self.kill()?;
        self.process = Some(Process::start(&self.folder, &self.args).await?);
        Ok(())
    }

    /// Copies the data of etcd under a name. The server must have been killed.
    pub fn save(&self, name: &str) -> anyhow::Result<()> {
        self.copy("etcd", &format!("etcd-{name}"))
    }

    /// Replaces the data of etcd with an earlier copy. The server must have been killed.
    pub fn restore(&self, name: &str) -> anyhow::Result<()> {
        self.copy(&format!("etcd-{name}"), "etcd")
    }

    fn copy(&self, from: &str, to: &str) -> anyhow::Result<()> {
        ensure!(self.process.is_none(), "the data of etcd cannot be copied while the API server runs");
        let (from, to) = (self.folder.join(from), self.folder.join(to));
        if to.exists() {
            std::fs::remove_dir_all(&to)?;
        }
        let copied = Command::new("cp").arg("-a").args([&from, &to]).status()?;
        ensure!(copied.success(), "cannot copy {}", from.display());
        Ok(())
    }
}
