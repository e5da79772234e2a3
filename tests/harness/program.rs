//! Programs that run as child processes, with their output in a log file.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::TIMEOUT;

/// Running program. It is killed when dropped.
#[derive(Debug)]
pub struct Program {
    name: String,
    log: PathBuf,
    child: Child,
    ended: bool,
}

/// Returns the path of one of this repository's programs, in the target folder of the running test.
pub fn program_path(name: &str) -> anyhow::Result<PathBuf> {
    let test = std::env::current_exe()?;
    let folder = test.ancestors().nth(2).context("the test has no target folder")?;
    let path = folder.join(name);
    ensure!(
        path.exists(),
        "{} does not exist; build it with `cargo build --bins` and the profile of this test (benchmarks use \
         `release`)",
        path.display()
    );
    Ok(path)
}

impl Program {
    /// Starts a program with its output in `FOLDER/NAME.log`.
    pub fn start(program: &Path, folder: &Path, name: &str, args: &[String]) -> anyhow::Result<Self> {
        Self::spawn(Command::new(program).args(args), folder, name)
    }

    /// Does the same as [`Program::start`], as another user. Needs root.
    pub fn start_as(
        user: u32,
        program: &Path,
        folder: &Path,
        name: &str,
        args: &[String],
    ) -> anyhow::Result<Self> {
        Self::spawn(Command::new(program).args(args).uid(user).gid(user), folder, name)
    }

    fn spawn(command: &mut Command, folder: &Path, name: &str) -> anyhow::Result<Self> {
        let log = folder.join(format!("{name}.log"));
        let file = File::options().create(true).append(true).open(&log)?;
        let program = PathBuf::from(command.get_program());
        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("cannot start {}", program.display()))?;
        Ok(Self { name: name.to_owned(), log, child, ended: false })
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the resident memory in KiB.
    pub fn resident(&self) -> anyhow::Result<u64> {
        self.memory("VmRSS:")
    }

    /// Returns the highest resident memory so far in KiB.
    pub fn peak_resident(&self) -> anyhow::Result<u64> {
        self.memory("VmHWM:")
    }

    fn memory(&self, field: &str) -> anyhow::Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()))?;
        let line = status.lines().find_map(|line| line.strip_prefix(field));
        line.and_then(|kib| kib.trim().strip_suffix(" kB")?.parse().ok())
            .with_context(|| format!("no {field}"))
    }

    /// Returns the CPU time of all threads.
    pub fn cpu_time(&self) -> anyhow::Result<Duration> {
        // The first field is the CPU time of a thread in nanoseconds.
        let mut total = Duration::ZERO;
        for thread in std::fs::read_dir(format!("/proc/{}/task", self.pid()))? {
            let schedstat = std::fs::read_to_string(thread?.path().join("schedstat"))?;
            let nanos = schedstat.split(' ').next().and_then(|nanos| nanos.parse().ok());
            total += Duration::from_nanos(nanos.context("no time in schedstat")?);
        }
        Ok(total)
    }

    #[must_use]
    pub fn output(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Fails if the program has exited, with the end of its output.
    pub fn check(&mut self) -> anyhow::Result<()> {
        match self.child.try_wait()? {
            None => Ok(()),
            Some(status) => bail!("{} exited with {status}:\n{}", self.name, tail(&self.output())),
        }
    }

    /// Kills the process with SIGKILL and waits until it has exited.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        self.ended = true;
        Ok(())
    }

    /// Returns false if the program was stopped or killed. An exit that nobody waited for is not noticed.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.ended
    }

    /// Stops the program with SIGTERM and waits until it has exited.
    pub async fn stop(&mut self) -> anyhow::Result<ExitStatus> {
        self.signal(Signal::SIGTERM)?;
        self.wait_for_exit().await
    }

    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill(Pid::from_raw(i32::try_from(self.child.id())?), signal)?)
    }

    /// Waits until the program has exited.
    pub async fn wait_for_exit(&mut self) -> anyhow::Result<ExitStatus> {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        loop {
            if let Some(status) = self.child.try_wait()? {
                self.ended = true;
                return Ok(status);
            }
            ensure!(
                tokio::time::Instant::now() < deadline,
                "{} has not exited: {}",
                self.name,
                tail(&self.output())
            );
            tokio::time::sleep(Duration::from_millis(5)).await; // eventually
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        self.child.kill().unwrap_or_default();
        self.child.wait().map(|_| ()).unwrap_or_default();
    }
}

/// Runs one of this repository's programs to its end. Returns its exit code, standard output and standard
/// error.
pub fn run(name: &str, envs: &[(&str, &str)], args: &[&str]) -> anyhow::Result<(i32, String, String)> {
    let output = Command::new(program_path(name)?)
        .args(args)
        .envs(envs.iter().copied())
        .stdin(Stdio::null())
        .output()?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok((output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr)))
}

fn tail(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines.get(lines.len().saturating_sub(15)..).unwrap_or_default().join("\n")
}
