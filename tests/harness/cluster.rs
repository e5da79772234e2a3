//! Control plane with several members. Each is a process with its own loopback address, or on its own
//! machine.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::admin::AdminEndpoint;
use crate::http::HttpResponse;
use crate::istiod::sum_metric;
use crate::netns::Machine;
use crate::program::{self, Program};
use crate::workload::{free_block, own_address};
use crate::{TIMEOUT, eventually, text};

/// Members of a control plane. The first one has created the cluster.
#[derive(Debug)]
pub struct Cluster {
    /// Members in the order in which they joined.
    pub members: Vec<Member>,
}

/// Member of a cluster.
#[derive(Debug)]
pub struct Member {
    /// Name of the member and of its log file.
    pub name: String,
    site: MemberSite,
    folder: PathBuf,
    program: Program,
}

/// Location and settings of a member.
#[derive(Debug, Clone)]
struct MemberSite {
    /// Address for peers and proxies.
    address: Ipv4Addr,
    machine: Option<Machine>,
    /// Additional settings as YAML.
    settings: String,
}

impl MemberSite {
    fn loopback(settings: &str) -> anyhow::Result<Self> {
        Ok(Self { address: own_address(free_block()?), machine: None, settings: settings.to_owned() })
    }

    fn of(machine: &Machine) -> Self {
        Self { address: machine.v4, machine: Some(machine.clone()), settings: String::new() }
    }

    /// Returns the address for operators. It is always loopback, because the admin API has no TLS.
    fn admin(&self, port: u16) -> SocketAddr {
        let address = if self.address.is_loopback() { self.address } else { Ipv4Addr::LOCALHOST };
        SocketAddr::from((address, port))
    }

    fn inside<T: Send>(&self, work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        match &self.machine {
            Some(machine) => machine.in_namespace(work),
            None => work(),
        }
    }
}

impl Cluster {
    /// Starts a cluster and waits until it has this number of voters.
    pub async fn start(folder: &Path, members: usize) -> anyhow::Result<Self> {
        Self::start_with(folder, members, "").await
    }

    /// Does the same as [`Cluster::start`], with additional settings for every member (YAML).
    pub async fn start_with(folder: &Path, members: usize, settings: &str) -> anyhow::Result<Self> {
        let sites: anyhow::Result<Vec<MemberSite>> =
            (0..members).map(|_| MemberSite::loopback(settings)).collect();
        Self::start_at(folder, sites?).await
    }

    /// Does the same as [`Cluster::start`], with one member on each machine.
    pub async fn start_on(folder: &Path, machines: &[Machine]) -> anyhow::Result<Self> {
        Self::start_at(folder, machines.iter().map(MemberSite::of).collect()).await
    }

    /// Starts a single member at an address of the network in which the test runs, with additional settings.
    pub async fn start_alone(folder: &Path, address: Ipv4Addr, settings: &str) -> anyhow::Result<Self> {
        Self::start_at(folder, vec![MemberSite { address, machine: None, settings: settings.to_owned() }])
            .await
    }

    async fn start_at(folder: &Path, sites: Vec<MemberSite>) -> anyhow::Result<Self> {
        let mut cluster = Self { members: Vec::new() };
        for (number, site) in (1..).zip(sites) {
            let name = format!("istiod-{number}");
            if cluster.members.is_empty() {
                let founder = Member::create(folder, &name, site)?;
                founder.wait_until_ready().await?;
                cluster.members.push(founder);
            } else {
                cluster.join(folder, &name, site).await?;
            }
        }
        cluster.wait_for_voters(cluster.members.len()).await?;
        Ok(cluster)
    }

    /// Adds a member on a loopback address, without additional settings.
    pub async fn add_member(&mut self, folder: &Path, name: &str) -> anyhow::Result<()> {
        self.join(folder, name, MemberSite::loopback("")?).await
    }

    async fn join(&mut self, folder: &Path, name: &str, site: MemberSite) -> anyhow::Result<()> {
        let command = self.member(0)?.istioctl(&["members", "add"])?;
        let ticket = command.split_whitespace().last().context("no ticket")?;
        let member = Member::launch(folder, name, site, &["--join", ticket])?;
        member.wait_until_ready().await?;
        self.members.push(member);
        Ok(())
    }

    /// Returns the index of the leader, according to `member`.
    pub async fn leader(&self, member: usize) -> anyhow::Result<usize> {
        let response = self.member(member)?.admin_endpoint()?.call("GET", "/api/v1/members", None).await?;
        let page: Value = response.json()?;
        let rows = page.get("items").and_then(Value::as_array).context("no list")?;
        let leader = rows.iter().find(|row| text(row, "/part") == "leader").context("no leader")?;
        let position = self.members.iter().position(|member| member.name == text(leader, "/name"));
        position.with_context(|| format!("the leader is not a member of the test: {leader}"))
    }

    /// Returns the admin endpoints of all members.
    pub fn admin_endpoints(&self) -> anyhow::Result<Vec<AdminEndpoint>> {
        self.members.iter().map(Member::admin_endpoint).collect()
    }

    pub fn member(&self, index: usize) -> anyhow::Result<&Member> {
        self.members.get(index).context("no such member")
    }

    pub fn member_mut(&mut self, index: usize) -> anyhow::Result<&mut Member> {
        self.members.get_mut(index).context("no such member")
    }

    /// Waits until the cluster has this number of voters and all members are reachable.
    pub async fn wait_for_voters(&self, voters: usize) -> anyhow::Result<()> {
        eventually(TIMEOUT * 2, "all members are voters", || async {
            let rows: Value =
                serde_json::from_str(&self.member(0)?.istioctl(&["members", "list", "-o", "json"])?)?;
            let rows = rows.as_array().context("no list")?;
            let is_voter = |row: &&Value| ["voter", "leader"].contains(&text(row, "/part"));
            let unreachable = rows.iter().any(|row| row.get("heard") == Some(&Value::Bool(false)));
            ensure!(rows.iter().filter(is_voter).count() == voters && !unreachable, "{rows:?}");
            Ok(())
        })
        .await
        .with_context(|| self.log_tail())
    }

    /// Returns the number of xDS streams of each running member.
    pub async fn streams(&self) -> anyhow::Result<Vec<f64>> {
        self.metric_by_member("pilot_xds").await
    }

    /// Returns the sum of a metric's samples for each running member.
    pub async fn metric_by_member(&self, metric: &str) -> anyhow::Result<Vec<f64>> {
        let mut values = Vec::new();
        for member in self.members.iter().filter(|member| member.program.is_running()) {
            values.push(member.metric(metric).await?);
        }
        Ok(values)
    }

    /// Waits until the running members have `streams` xDS streams in total, and none has more than 1.1 times
    /// the mean plus one. Returns the number of each member.
    pub async fn wait_until_balanced(&self, streams: u32) -> anyhow::Result<Vec<f64>> {
        eventually(TIMEOUT * 2, "streams are balanced", || async {
            let streams_by_member = self.streams().await?;
            let members = u32::try_from(streams_by_member.len())?;
            let limit = f64::from(streams) / f64::from(members) * 1.1 + 1.0;
            let total: f64 = streams_by_member.iter().sum();
            ensure!(
                total >= f64::from(streams) && total <= f64::from(streams),
                "{streams_by_member:?} of {streams}"
            );
            ensure!(
                streams_by_member.iter().all(|count| *count <= limit),
                "{streams_by_member:?}, the limit is {limit}"
            );
            Ok(streams_by_member)
        })
        .await
    }

    fn log_tail(&self) -> String {
        self.members.iter().map(Member::log_tail).collect::<Vec<_>>().join("\n--\n")
    }
}

impl Member {
    fn create(folder: &Path, name: &str, site: MemberSite) -> anyhow::Result<Self> {
        let address = site.address;
        let data = folder.join(name);
        let settings = folder.join(format!("{name}.init.yaml"));
        let args =
            ["init", "--config", &settings.display().to_string(), "--data-dir", &data.display().to_string()];
        let (peer, xds) = (format!("{address}:15019"), format!("{address}:15012"));
        let args = [&args[..], &["--peer", &peer, "--xds", &xds]].concat();
        let (code, out, err) = program::run("istiod", &[], &args)?;
        ensure!(code == 0, "{code}: {out}{err}");
        Self::launch(folder, name, site, &[])
    }

    fn launch(folder: &Path, name: &str, site: MemberSite, flags: &[&str]) -> anyhow::Result<Self> {
        let settings = folder.join(format!("{name}.yaml"));
        let (address, admin, metrics) = (site.address, site.admin(15080), site.admin(15014));
        let yaml = format!(
            "dataDir: {}\nname: {name}\npeers: {{address: '{address}:15019', advertise: '{address}:15019'}}\n\
             xds: {{address: '{address}:15012', advertise: '{address}:15012'}}\nadmin: {{address: '{admin}', tls: false}}\n\
             metrics: {{address: '{metrics}'}}\n{}",
            folder.join(name).display(),
            site.settings
        );
        std::fs::write(&settings, yaml)?;
        let mut args = ["run", "--config", &settings.display().to_string()].map(str::to_owned).to_vec();
        args.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let binary = program::program_path("istiod")?;
        let program = site.inside(|| Program::start(&binary, folder, name, &args))?;
        Ok(Self { name: name.to_owned(), site, folder: folder.to_owned(), program })
    }

    /// Waits until the member is ready.
    pub async fn wait_until_ready(&self) -> anyhow::Result<()> {
        eventually(TIMEOUT, "a member is ready", || async {
            let ready = self.get(15080, "/ready").await?;
            ensure!(ready.status == 200, "{ready:?}");
            Ok(())
        })
        .await
        .with_context(|| self.log_tail())
    }

    fn log_tail(&self) -> String {
        let log = self.program.output();
        let lines: Vec<&str> = log.lines().collect();
        lines.get(lines.len().saturating_sub(8)..).unwrap_or_default().join("\n")
    }

    async fn get(&self, port: u16, path: &str) -> anyhow::Result<HttpResponse> {
        let (address, machine) = (self.site.admin(port), self.site.machine.clone());
        let open = AdminEndpoint { member: self.name.clone(), address, machine, token: String::new() };
        open.call("GET", path, None).await
    }

    /// Returns the admin endpoint with the administrator's token.
    pub fn admin_endpoint(&self) -> anyhow::Result<AdminEndpoint> {
        let token = std::fs::read_to_string(self.token())?.trim().to_owned();
        let (address, machine) = (self.site.admin(15080), self.site.machine.clone());
        Ok(AdminEndpoint { member: self.name.clone(), address, machine, token })
    }

    fn token(&self) -> PathBuf {
        self.folder.join(&self.name).join("operator/admin-token")
    }

    /// Returns the xDS address for proxies.
    #[must_use]
    pub fn xds(&self) -> SocketAddr {
        SocketAddr::from((self.site.address, 15012))
    }

    /// Returns the machine of the member. Fails if it runs on a loopback address.
    pub fn machine(&self) -> anyhow::Result<&Machine> {
        self.site.machine.as_ref().context("the member has no machine of its own")
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.program.kill()
    }

    /// Suspends the process, or resumes it.
    pub fn suspend(&self, frozen: bool) -> anyhow::Result<()> {
        self.program.signal(if frozen { Signal::SIGSTOP } else { Signal::SIGCONT })
    }

    /// Stops the process with SIGTERM, and waits until it has exited successfully.
    pub async fn stop(&mut self) -> anyhow::Result<()> {
        let status = self.program.stop().await?;
        ensure!(status.success(), "{status}: {}", self.program.output());
        Ok(())
    }

    /// Starts the process again, without a ticket because it has joined, and waits until the member is ready.
    pub async fn restart(&mut self) -> anyhow::Result<()> {
        self.start_again()?;
        self.wait_until_ready().await
    }

    /// Does the same as [`Member::restart`] without waiting. The member may need others that are not running
    /// yet.
    pub fn start_again(&mut self) -> anyhow::Result<()> {
        *self = Self::launch(&self.folder, &self.name, self.site.clone(), &[])?;
        Ok(())
    }

    #[must_use]
    pub fn log(&self) -> String {
        self.program.output()
    }

    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        self.program.signal(signal)
    }

    /// Runs `istioctl` against this member and returns its standard output. Fails if the exit code is not 0.
    pub fn istioctl(&self, args: &[&str]) -> anyhow::Result<String> {
        let (code, out, err) = self.try_istioctl(args)?;
        ensure!(code == 0, "istioctl {args:?} at {}: {code}: {err}{out}", self.name);
        Ok(out)
    }

    /// Runs `istioctl` against this member. Returns its exit code, standard output and standard error.
    pub fn try_istioctl(&self, args: &[&str]) -> anyhow::Result<(i32, String, String)> {
        let url = format!("http://{}", self.site.admin(15080));
        let token = self.token().display().to_string();
        let envs = [("ISTIOCTL_SERVER", url.as_str()), ("ISTIOCTL_TOKEN_FILE", token.as_str())];
        // Other tasks continue meanwhile.
        tokio::task::block_in_place(|| self.site.inside(|| program::run("istioctl", &envs, args)))
    }

    /// Applies YAML through this member, and waits until every proxy of every member has the change.
    pub fn apply(&self, yaml: &str) -> anyhow::Result<()> {
        let file = self.folder.join(format!("{}.objects.yaml", self.name));
        std::fs::write(&file, yaml)?;
        self.istioctl(&["apply", "-f", &file.display().to_string(), "--wait"]).map(drop)
    }

    /// Returns the sum of a metric's samples.
    pub async fn metric(&self, name: &str) -> anyhow::Result<f64> {
        let answer = self.get(15014, "/metrics").await?;
        ensure!(answer.status == 200, "{}: {}", answer.status, answer.text());
        Ok(sum_metric(&answer.text(), name, ""))
    }
}
