//! Work of the leader in a StatefulSet: its members, and the Secret with the operator's credentials.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ca::authn::{Hash, Secret};
use ca::renewal::Clock;
use ca::state::unix_seconds;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::objects::{Objects, Set};
use crate::access::{AccessCommand, AccessOutcome, AccessState, ApiSecret, ApiToken, Grant, Role};
use crate::authority::IssuingAuthority;
use crate::cluster::ClusterCommand;
use crate::cluster::stateful_set::{View, has_taken_over};
use crate::config::pod::Pod;
use crate::leadership::while_leading;
use crate::replica::{Command, Outcome, Raft, Started};

/// Interval between two comparisons with the objects in Kubernetes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// Lifetime of the operator's token in seconds. It is replaced after half of that.
const TOKEN_LIFETIME: u64 = 30 * 24 * 3600;
/// Creator of the operator's token in the list of API tokens.
const TOKEN_CREATOR: &str = "StatefulSet";
/// Keys of the Secret with the operator's credentials.
const TOKEN_KEY: &str = "token";
const CA_KEY: &str = "ca.crt";

/// Leader of the members in a StatefulSet.
pub(crate) struct Leader {
    objects: Objects,
    raft: Raft,
    access: watch::Receiver<Arc<AccessState>>,
    /// Fingerprint of the peers' root certificate.
    ca: Hash,
    issuing: IssuingAuthority,
    clock: Clock,
}

impl Leader {
    /// Prepares the work for the member in `pod`, of the cluster with the fingerprint `ca`.
    ///
    /// # Errors
    ///
    /// The pod has no credentials for the API server.
    pub(crate) fn new(
        pod: &Pod,
        started: &Started,
        ca: Hash,
        issuing: &IssuingAuthority,
        clock: &Clock,
    ) -> anyhow::Result<Self> {
        let (raft, access) = (started.raft.clone(), started.access.clone());
        Ok(Self {
            objects: Objects::connect(pod)?,
            raft,
            access,
            ca,
            issuing: issuing.clone(),
            clock: clock.clone(),
        })
    }

    /// Does the work whenever this member leads, on `tasks` until `stop`. Returns when the member has taken the
    /// place of the pod's earlier one, or false if it stops before.
    pub(crate) async fn start(self, tasks: &TaskTracker, stop: &CancellationToken) -> bool {
        let (raft, until) = (self.raft.clone(), stop.clone());
        tasks.spawn(async move {
            while_leading(self.raft.status(), &until, |_, end| self.lead(end, &until)).await
        });
        let (mut status, cluster) = (raft.status(), raft.cluster());
        let taken_over = status.wait_for(|status| has_taken_over(&cluster.borrow(), status));
        stop.run_until_cancelled(taken_over).await.is_some_and(|status| status.is_ok())
    }

    async fn lead(&self, end: CancellationToken, stop: &CancellationToken) {
        let mut logged = None;
        let work = async {
            loop {
                let error = Box::pin(self.reconcile(stop)).await.err().map(|error| format!("{error:#}"));
                if let Some(error) = error.as_ref().filter(|_| error != logged) {
                    tracing::warn!(error, "failed to reconcile the StatefulSet, retrying");
                }
                tokio::time::sleep(if error.is_some() { RETRY_DELAY } else { POLL_INTERVAL }).await;
                logged = error;
            }
        };
        let _: Option<()> = end.run_until_cancelled(work).await;
    }

    async fn reconcile(&self, stop: &CancellationToken) -> anyhow::Result<()> {
        let (set, (stored, record)) = tokio::try_join!(self.objects.set(), self.objects.read_record())?;
        if record.roster.as_ref().is_some_and(|roster| roster.ca != self.ca) {
            tracing::error!(
                secret = self.objects.record_name(),
                "the StatefulSet has another cluster, stopping"
            );
            stop.cancel();
            return Ok(());
        }
        // A leader that was replaced without noticing must not publish its older state.
        self.raft.read_index().await?;
        if self.raft.cluster().borrow().members().is_empty() {
            return Ok(());
        }
        for command in self.with_view(&set, |view| view.commands(&record, self.now())) {
            if let ClusterCommand::Change { remove, .. } = &command {
                tracing::info!(members = ?remove, replicas = set.replicas, "removing members without a pod");
            }
            self.raft.propose(&Command::Cluster(command)).await?;
        }
        let published = self.with_view(&set, |view| view.published(&record, self.ca));
        if published != record {
            self.objects.write_record(stored, &published, &set).await?;
        }
        self.keep_credentials(&set).await
    }

    fn with_view<T>(&self, set: &Set, decide: impl FnOnce(View<'_>) -> T) -> T {
        let status = self.raft.status().borrow().clone();
        let cluster = self.raft.cluster().borrow().clone();
        decide(View { pod: &self.objects.pod, replicas: set.replicas, cluster: &cluster, status: &status })
    }

    /// Keeps a valid token and the root certificates in the Secret `SET-admin`, and revokes earlier tokens.
    async fn keep_credentials(&self, set: &Set) -> anyhow::Result<()> {
        let name = format!("{}-admin", self.objects.pod.set);
        let stored = self.objects.read(&name).await?;
        let access = self.access.borrow().clone();
        let is_fresh =
            |secret: &ApiSecret| access.authenticate(secret, self.now() + TOKEN_LIFETIME / 2).is_ok();
        let current = stored.text(TOKEN_KEY).and_then(|text| ApiSecret::parse(text).ok()).filter(is_fresh);
        // Revoked first, so that tokens do not pile up while the Secret cannot be written.
        let is_earlier = |token: &&ApiToken| {
            token.created_by == TOKEN_CREATOR && current.as_ref().is_none_or(|secret| secret.id() != token.id)
        };
        let earlier: Vec<String> = access.tokens().filter(is_earlier).map(|token| token.id.clone()).collect();
        for id in earlier {
            self.raft.propose(&Command::Access(AccessCommand::RevokeToken { id })).await?;
        }
        let secret = match current {
            Some(secret) => secret,
            None => self.create_token(&name).await?,
        };
        let roots = ca::x509::certificates_to_pem(self.issuing.load().roots());
        let data = BTreeMap::from([(TOKEN_KEY.to_owned(), secret.to_text()), (CA_KEY.to_owned(), roots)]);
        if data.iter().any(|(key, text)| stored.text(key) != Some(text.as_str())) {
            self.objects.write(stored, data, set.owner.as_ref()).await?;
        }
        Ok(())
    }

    async fn create_token(&self, secret_name: &str) -> anyhow::Result<ApiSecret> {
        let secret = ApiSecret::random(Secret::random()?.hash().to_string().chars().take(12).collect())?;
        let token = ApiToken {
            id: secret.id().to_owned(),
            hash: secret.hash(),
            name: format!("Secret {}/{secret_name}", self.objects.pod.namespace),
            grant: Grant::everywhere(Role::Admin),
            created_at: self.now(),
            expires_at: self.now() + TOKEN_LIFETIME,
            created_by: TOKEN_CREATOR.to_owned(),
            last_used: None,
        };
        let (_, outcome) = self.raft.propose(&Command::Access(AccessCommand::AddToken(token))).await?;
        anyhow::ensure!(
            matches!(outcome, Outcome::Access(AccessOutcome::Changed)),
            "the token was refused: {outcome:?}"
        );
        tracing::info!(secret = secret_name, token = secret.id(), "operator token created");
        Ok(secret)
    }

    fn now(&self) -> u64 {
        unix_seconds((self.clock)())
    }
}
