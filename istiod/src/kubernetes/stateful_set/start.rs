//! Preparation of a pod's volume, so that it holds a member of the StatefulSet's cluster.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use ca::authn::Secret;
use ca::authority::{PluggedInCa, Serial, SigningRoot};
use ca::renewal::Clock;
use tokio::sync::watch;
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::objects::{Objects, Set, StoredSecret};
use crate::authority::{self, AUTHORITY_FILES};
use crate::cluster::boot;
use crate::cluster::recover::Survivor;
use crate::cluster::secrets::MembershipStore;
use crate::cluster::stateful_set::{self, JoinRequest, Record, Roster, Start, TICKET_PREFIX, Volume};
use crate::cluster::ticket::Ticket;
use crate::config::Config;
use crate::config::pod::Pod;
use crate::ports::Readiness;
use crate::replica::RAFT_DIR;

/// Interval between two reads of the record by a waiting pod.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a pod that cannot join reads the record again.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Time without admission after which a pod logs how a cluster is recovered.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(60);

/// Secret with the self-signed root of the mesh, as in Istio.
const ROOT_SECRET: &str = "istio-ca-secret";
/// Folder in the volume for the data of the member that was last removed.
const REMOVED_DIR: &str = "removed";
/// Folders in the volume with private keys and tokens.
const KEY_DIRS: [&str; 3] = ["peers", "ca", "operator"];

/// Completes the settings of a pod, and waits until its volume holds a member. Does nothing outside a
/// StatefulSet.
///
/// # Errors
///
/// The volume cannot be used or belongs to another cluster, or the cluster refuses the pod.
pub(crate) async fn prepare(
    config: &mut Config,
    clock: &Clock,
    ready: &watch::Sender<Readiness>,
) -> anyhow::Result<()> {
    let Some(pod) = config.pod.clone() else { return Ok(()) };
    complete_settings(config, &pod);
    let data_dir = config.data_dir.display();
    protect_keys(&config.data_dir).with_context(|| format!("cannot protect the keys in {data_dir}"))?;
    let secret = Secret::random()?;
    let id: String = Secret::random()?.hash().to_string().chars().take(12).collect();
    let request = JoinRequest { ticket: format!("{TICKET_PREFIX}{id}"), secret: secret.hash() };
    let starter =
        Starter { config, clock, objects: Objects::connect(&pod)?, request, secret, began: Instant::now() };
    let before = ready.send_replace(Readiness::NotReady("the pod has not founded or joined a cluster yet"));
    let mut logged = String::new();
    loop {
        match Box::pin(starter.step()).await? {
            Progress::Done => break,
            Progress::Again => {}
            Progress::Waiting(reason) => {
                if reason != logged {
                    tracing::info!(reason, "waiting to found or join the cluster");
                    logged = reason;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
    ready.send_replace(before);
    Ok(())
}

fn complete_settings(config: &mut Config, pod: &Pod) {
    config.name = Some(pod.name());
    config.peer_advertise = Some(pod.peer_address(config.peer.port()));
    config.admin_names.push(pod.service_host());
    // The volume of an optional Secret that does not exist has only hidden files.
    let is_hidden = |entry: io::Result<fs::DirEntry>| {
        entry.is_ok_and(|entry| entry.file_name().as_encoded_bytes().starts_with(b"."))
    };
    config
        .ca_directory
        .take_if(|folder| fs::read_dir(&*folder).is_ok_and(|mut entries| entries.all(is_hidden)));
}

/// Takes back the access that the kubelet gives to `fsGroup` whenever it mounts the volume.
fn protect_keys(data_dir: &Path) -> io::Result<()> {
    for folder in KEY_DIRS.map(|name| data_dir.join(name)).into_iter().filter(|folder| folder.is_dir()) {
        fs::set_permissions(&folder, Permissions::from_mode(0o700))?;
        for entry in fs::read_dir(folder)? {
            fs::set_permissions(entry?.path(), Permissions::from_mode(0o600))?;
        }
    }
    Ok(())
}

/// Result of one step.
enum Progress {
    /// The volume holds a member.
    Done,
    /// The next step can follow at once.
    Again,
    /// The next step follows later, for this reason.
    Waiting(String),
}

struct Starter<'a> {
    config: &'a Config,
    clock: &'a Clock,
    objects: Objects,
    request: JoinRequest,
    /// Secret of the ticket in `request`.
    secret: Secret,
    began: Instant,
}

impl Starter<'_> {
    async fn step(&self) -> anyhow::Result<Progress> {
        let (pod, record_name) = (&self.objects.pod, self.objects.record_name());
        let store = MembershipStore::open(&self.config.data_dir)?;
        let volume = match store.membership()? {
            Some(membership) => Volume::Member { id: membership.id, ca: store.secrets()?.fingerprint()? },
            None => Volume::Empty,
        };
        let (set, (stored, mut record)) =
            match tokio::try_join!(self.objects.set(), self.objects.read_record()) {
                Ok(read) => read,
                Err(error) if volume == Volume::Empty => return Ok(waiting(&error)),
                // A member with data does not depend on the API server.
                Err(error) => {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "failed to check the volume, starting with it"
                    );
                    return Ok(Progress::Done);
                }
            };
        Ok(match stateful_set::start(pod, set.replicas, volume, &record, &self.request) {
            Start::Resume => Progress::Done,
            Start::Recover => self.recover(stored, record, &set).await?,
            Start::Discard => self.discard(&store).context("cannot move the data of the removed member")?,
            Start::Foreign => anyhow::bail!(
                "the volume belongs to another cluster than the one in Secret {record_name}: delete the \
                 PersistentVolumeClaim and the pod"
            ),
            Start::Found => self.found(&store).await?,
            Start::Request => {
                record.requests.insert(pod.name(), self.request.clone());
                let written = self.objects.write_record(stored, &record, &set).await;
                written.map_or_else(|error| waiting(&error), |_| Progress::Again)
            }
            Start::Join(roster) => self.join(&store, roster).await?,
            Start::AwaitPods(names) => Progress::Waiting(format!(
                "{} must report an empty volume before a cluster is founded",
                names.join(", ")
            )),
            Start::AwaitRoster => {
                Progress::Waiting(format!("no leader has written Secret {record_name} yet"))
            }
            Start::AwaitLeader if self.began.elapsed() < ADMISSION_TIMEOUT => {
                Progress::Waiting("the leader has not admitted this pod yet".to_owned())
            }
            Start::AwaitLeader => Progress::Waiting(format!(
                "no leader admits this pod; start the other pods. If most volumes are lost for good, set the key \
                 `recover` of Secret {record_name} to a pod with data and restart that pod; if all are, delete the Secret"
            )),
        })
    }

    async fn found(&self, store: &MembershipStore) -> anyhow::Result<Progress> {
        if !authority::has_root_key(&self.config.authority())? {
            match self.shared_root().await {
                Ok(Some(root)) => authority::import_root(&self.config.data_dir, &root)?,
                Ok(None) => return Ok(Progress::Again),
                Err(error) => return Ok(waiting(&error)),
            }
        }
        store.create_cluster(self.config.member_id, (self.clock)())?;
        tracing::info!("cluster founded");
        Ok(Progress::Done)
    }

    /// Returns the root that all control planes in the namespace share, in the form of
    /// [`authority::export_root`], and creates it if there is none. `None` if another one was faster.
    async fn shared_root(&self) -> anyhow::Result<Option<Zeroizing<Vec<u8>>>> {
        let (stored, now) = (self.objects.read(ROOT_SECRET).await?, (self.clock)());
        let [cert, key, chain, root] = AUTHORITY_FILES;
        let exists = stored.exists();
        let files = if exists {
            let text = |name: &str| stored.text(name).unwrap_or_default().to_owned();
            let root_cert = stored.text(root).map_or_else(|| text(cert), str::to_owned);
            PluggedInCa { ca_cert: text(cert), ca_key: text(key).into(), cert_chain: text(chain), root_cert }
        } else {
            SigningRoot::generate(&self.config.trust_domain, now, Serial::random()?)?.to_files()
        };
        let texts = [
            (cert, &files.ca_cert),
            (key, &*files.ca_key),
            (chain, &files.cert_chain),
            (root, &files.root_cert),
        ];
        let data: BTreeMap<String, String> =
            texts.into_iter().map(|(name, text)| (name.to_owned(), text.clone())).collect();
        files.check(now).with_context(|| format!("the authority in Secret {ROOT_SECRET} cannot be used"))?;
        let exported = Zeroizing::new(serde_json::to_vec(&data)?);
        Ok((exists || self.objects.write(stored, data, None).await?).then_some(exported))
    }

    async fn join(&self, store: &MembershipStore, roster: Roster) -> anyhow::Result<Progress> {
        let peers = roster.peers.into_iter().filter(|peer| Some(peer) != self.config.peer_advertise.as_ref());
        let id = self.request.ticket.clone();
        let ticket = Ticket { id, secret: self.secret.clone(), peers: peers.collect(), ca: roster.ca };
        match tokio::time::timeout(JOIN_TIMEOUT, boot::join(self.config, store, &ticket, self.clock)).await {
            Ok(joined) => joined.map(|_| Progress::Done),
            Err(_) => Ok(Progress::Again),
        }
    }

    /// Withdraws the operator's request first, so that it takes effect at most once.
    async fn recover(&self, stored: StoredSecret, record: Record, set: &Set) -> anyhow::Result<Progress> {
        match self.objects.write_record(stored, &Record { recover: None, ..record }, set).await {
            Ok(true) => {}
            Ok(false) => return Ok(Progress::Again),
            Err(error) => return Ok(waiting(&error)),
        }
        let config = self.config.clone();
        let earlier =
            tokio::task::spawn_blocking(move || Survivor::read(&config)?.recover(&config)).await??;
        tracing::warn!(earlier_data = %earlier.display(), "cluster recovered, all other members are removed");
        Ok(Progress::Done)
    }

    /// Moves the membership last, so that an interrupted move is repeated.
    fn discard(&self, store: &MembershipStore) -> io::Result<Progress> {
        let (log, aside) = (self.config.data_dir.join(RAFT_DIR), self.config.data_dir.join(REMOVED_DIR));
        if aside.exists() {
            fs::remove_dir_all(&aside)?;
        }
        fs::create_dir(&aside)?;
        if log.exists() {
            fs::rename(log, aside.join(RAFT_DIR))?;
        }
        fs::rename(store.folder(), aside.join("peers"))?;
        tracing::info!(moved_to = %aside.display(), "data of a removed member moved aside");
        Ok(Progress::Again)
    }
}

fn waiting(error: &anyhow::Error) -> Progress {
    Progress::Waiting(format!("{error:#}"))
}
