//! Process of the program `kube`.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};

use super::TIMEOUT;
use crate::peers;

/// Running cluster. It ends when its standard input closes, so also if the test is killed.
pub(super) struct Process(Child);

pub(super) fn program() -> anyhow::Result<PathBuf> {
    peers::find("kubernetes/kube")
}

impl Process {
    /// Starts the program with its output in `FOLDER/log`, and waits until it is ready.
    pub(super) async fn start(folder: &Path, args: &[String]) -> anyhow::Result<Self> {
        let log = folder.join("log");
        let file = File::options().create(true).append(true).open(&log)?;
        let mut command = Command::new(program()?);
        let mut process =
            Self(command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(file).spawn()?);
        let output = process.0.stdout.take().context("no standard output")?;
        let line = tokio::task::spawn_blocking(|| BufReader::new(output).read_line(&mut String::new()));
        let ready = matches!(tokio::time::timeout(TIMEOUT * 2, line).await, Ok(Ok(Ok(1..))));
        ensure!(ready, "the cluster did not start:\n{}", {
            let text = std::fs::read_to_string(&log).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            lines.get(lines.len().saturating_sub(20)..).unwrap_or_default().join("\n")
        });
        Ok(process)
    }

    pub(super) fn pid(&self) -> u32 {
        self.0.id()
    }

    /// Kills the process with SIGKILL.
    pub(super) fn kill(mut self) -> anyhow::Result<()> {
        Ok(self.0.kill()?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Waiting closes the standard input first.
        self.0.wait().map(drop).unwrap_or_default();
    }
}
