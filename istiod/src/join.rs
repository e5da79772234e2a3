//! Services for agents: certificates in exchange for tokens, registration of workloads, and DNS names.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ca::authn::{Caller, Hash, PresentedToken, Proof, ServiceAccountToken};
use ca::authority::Authority;
use ca::identity::SpiffeId;
use ca::renewal::Clock;
use ca::service::{AdmissionError, Backend, RedeemError, ReviewError};
use ca::state::{CaCommand, CaOutcome, Redemption};
use ca::tls::PeerCertificates;
use futures::{Stream, StreamExt};
use registry::config::{Kind, Object};
use registry::model::workload::WorkloadGroup;
use registry::snapshot::Snapshot;
use registry::source::vm::{self, JoinRequest};
use registry::state::{Batch, Command as Change, CommandOutcome, Presence, Registration, WorkloadKey};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use wire::mesh::workload_service_server::WorkloadService;
use wire::mesh::{
    DeregisterRequest, DeregisterResponse, HealthRequest, HealthResponse, Members, Names, RegisterRequest,
    RegisterResponse, WatchMembersRequest, WatchNamesRequest,
};
use xds::balance::Fleet;

use crate::authority::IssuingAuthority;
use crate::clock::unix_ms;
use crate::kubernetes::token_review::TokenReviews;
use crate::liveness::Liveness;
use crate::mesh_dns::{DnsScope, VisibleServices};
use crate::node_records::{IssuedCertificate, NODE_ANNOTATION};
use crate::readiness;
use crate::replica::command::HEALTH_REASONS_VERSION;
use crate::replica::{Command, Outcome, ProposeError, Raft};
use crate::revoked::{self, RevokedNodes};

/// Maximum number of registered workloads of one service account.
const MAX_WORKLOADS_PER_ACCOUNT: usize = 1000;

/// Maximum time that a leaving agent waits until proxies no longer send to it.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for which changes are merged before agents get new names.
const NAMES_DEBOUNCE: Duration = Duration::from_millis(200);

/// Label with the workload's name for telemetry. The name of the registration also contains the address.
const WORKLOAD_NAME_LABEL: &str = "service.istio.io/workload-name";

/// Implementation of the certificate service and the workload service.
#[derive(Clone)]
pub(crate) struct AgentService {
    pub(crate) raft: Raft,
    /// Latest snapshot.
    pub(crate) snapshots: watch::Receiver<Arc<Snapshot>>,
    /// Revisions that proxies have acknowledged.
    pub(crate) status: xds::status::Status,
    pub(crate) issuing: IssuingAuthority,
    pub(crate) liveness: Liveness,
    pub(crate) clock: Clock,
    /// Members that serve agents.
    pub(crate) fleet: watch::Receiver<Fleet>,
    pub(crate) revoked: RevokedNodes,
    /// Time after the expiry of its certificate in which a machine may still renew it.
    pub(crate) dormancy: Duration,
    pub(crate) reviews: TokenReviews,
    /// Ends long-lived streams.
    pub(crate) stop: CancellationToken,
}

impl Backend for AgentService {
    async fn redeem(
        &self,
        token: PresentedToken,
        key_hash: Hash,
        from: Option<IpAddr>,
    ) -> Result<Caller, RedeemError> {
        let unavailable = |e: ProposeError| RedeemError::Unavailable(e.to_string());
        let now = (self.clock)();
        // The token is checked before the command is proposed, so that callers without a valid token write
        // nothing to the log.
        let mut view = self.raft.view().await.map_err(unavailable)?;
        if view.ca.check_redeem(&token, key_hash, from, now).is_err() {
            // The token may have been created on another member a moment ago. This member catches up before
            // it refuses.
            drop(view);
            self.raft.read_index().await.map_err(unavailable)?;
            view = self.raft.view().await.map_err(unavailable)?;
        }
        if view.ca.check_redeem(&token, key_hash, from, now)? == Redemption::Repeated
            && let Some(record) = view.ca.token(&token.id)
        {
            let identity = record.identity(self.authority().trust_domain()).map_err(RedeemError::from)?;
            return Ok(Caller::from_redeemed_token(identity, token.id));
        }
        drop(view);
        let command = Command::Ca(CaCommand::redeem(&token, key_hash, now));
        match self.raft.propose(&command).await.map_err(unavailable)? {
            (_, Outcome::Ca(CaOutcome::Redeemed { namespace, service_account, .. })) => {
                let identity =
                    SpiffeId::workload(self.authority().trust_domain(), &namespace, &service_account);
                Ok(Caller::from_redeemed_token(identity.map_err(ca::state::TokenRefused::from)?, token.id))
            }
            (_, Outcome::Ca(CaOutcome::Refused(reason))) => Err(reason.into()),
            (
                _,
                Outcome::Ca(CaOutcome::Changed | CaOutcome::Unchanged)
                | Outcome::Registry(_)
                | Outcome::Join { .. }
                | Outcome::Cluster(_)
                | Outcome::Access(_)
                | Outcome::Audit(_),
            ) => Err(RedeemError::Unavailable("unexpected outcome of the command".to_owned())),
        }
    }

    async fn review(&self, token: ServiceAccountToken, from: Option<IpAddr>) -> Result<Caller, ReviewError> {
        self.reviews.review(token, from, self.authority().trust_domain()).await
    }

    async fn admit(&self, caller: &Caller) -> Result<(), AdmissionError> {
        let Some(node) = caller.node() else { return Ok(()) };
        let revoked = if *caller.proof() == Proof::EndedCertificate {
            // The node may have been revoked while this member was behind.
            let unavailable = |e: ProposeError| AdmissionError::Unavailable(e.to_string());
            self.raft.read_index().await.map_err(unavailable)?;
            self.raft.view().await.map_err(unavailable)?.ca.revoked().get(&node).map(revoked::refusal_message)
        } else {
            self.revoked.borrow().get(&node).map(revoked::refusal_message)
        };
        revoked.map_or(Ok(()), |message| Err(AdmissionError::Revoked(message)))
    }

    async fn record(&self, caller: &Caller, not_after: SystemTime) -> Result<(), AdmissionError> {
        let issued = IssuedCertificate { caller, not_after, dormancy: self.dormancy, workload: None };
        issued.record(&self.raft, (self.clock)()).await
    }

    fn expired_renewal_window(&self) -> Duration {
        self.dormancy
    }

    fn authority(&self) -> Arc<Authority> {
        self.issuing.load_full()
    }
}

/// Returns namespace and service account of a workload's certificate.
fn workload_of(caller: &Caller) -> Result<(String, String), Status> {
    let parts = caller.identity().workload_parts();
    let (namespace, account) =
        parts.ok_or_else(|| Status::permission_denied("the certificate does not identify a workload"))?;
    Ok((namespace.to_owned(), account.to_owned()))
}

impl AgentService {
    /// Identifies the caller by its client certificate alone.
    fn authenticate<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        let peer = request.extensions().get::<PeerCertificates>();
        let peer = peer.ok_or_else(|| Status::unauthenticated("a client certificate is required"))?;
        Caller::from_certificate(peer.chain(), (self.clock)())
            .map_err(|e| Status::unauthenticated(e.to_string()))
    }

    /// Identifies a caller that manages registrations. Pods have none: their cluster lists them.
    fn machine<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        let caller = Some(self.authenticate(request)?).filter(|caller| !caller.is_pod());
        caller.ok_or_else(|| Status::permission_denied("a pod cannot register workloads; use a join token"))
    }

    /// Returns namespace and service account of the caller.
    fn workload<T>(&self, request: &Request<T>) -> Result<(String, String), Status> {
        workload_of(&self.authenticate(request)?)
    }

    /// Returns the registration of a workload, and the revision of the snapshot that has it.
    fn registered(&self, key: &WorkloadKey) -> (Option<Arc<Registration>>, u64) {
        let snapshot = self.snapshots.borrow();
        let registered = snapshot.workload(key).and_then(|workload| workload.registration.clone());
        (registered, snapshot.revision().0)
    }

    /// Returns the registration of a workload, and the revision of the snapshot that has it. If it is missing
    /// or of another session, this member first catches up, since another member may just have accepted it.
    async fn registered_by(
        &self,
        key: &WorkloadKey,
        session: &str,
    ) -> Result<(Arc<Registration>, u64), Status> {
        let with_revision =
            |(found, revision): (Option<Arc<Registration>>, u64)| found.map(|found| (found, revision));
        if let Some(found) = with_revision(self.registered(key)).filter(|(found, _)| found.session == session)
        {
            return Ok(found);
        }
        self.raft.read_index().await.map_err(|e| Status::unavailable(e.to_string()))?;
        with_revision(self.registered(key))
            .ok_or_else(|| Status::failed_precondition("this workload is not registered; register again"))
    }

    /// Returns whether all members read commands of this version.
    fn all_members_read(&self, version: u32) -> bool {
        self.raft.cluster().borrow().command_version().is_none_or(|level| level >= version)
    }

    async fn propose_change(&self, author: &str, change: Change) -> Result<(u64, CommandOutcome), Status> {
        let batch =
            Batch { time_ms: unix_ms((self.clock)()), author: author.to_owned(), commands: vec![change] };
        let committed = self.raft.propose(&Command::Registry(batch)).await;
        let (revision, outcome) = committed.map_err(|e| Status::unavailable(e.to_string()))?;
        let Outcome::Registry(outcome) = outcome else {
            return Err(Status::internal("unexpected outcome of the command"));
        };
        let outcome = outcome.commands.into_iter().next();
        Ok((revision.0, outcome.ok_or_else(|| Status::internal("unexpected outcome of the command"))?))
    }
}

/// Sends the members now and after each change. Ends with `UNAVAILABLE` when this member stops.
type MembersStream = Pin<Box<dyn Stream<Item = Result<Members, Status>> + Send>>;
/// Sends the DNS names now and after each change. Ends with `UNAVAILABLE` when this member stops.
type NamesStream = Pin<Box<dyn Stream<Item = Result<Names, Status>> + Send>>;

#[tonic::async_trait]
impl WorkloadService for AgentService {
    type WatchMembersStream = MembersStream;
    type WatchNamesStream = NamesStream;

    async fn watch_members(
        &self,
        request: Request<WatchMembersRequest>,
    ) -> Result<Response<MembersStream>, Status> {
        self.workload(&request)?;
        let (fleet, stop) = (self.fleet.clone(), self.stop.clone());
        let updates = futures::stream::unfold((fleet, Vec::new()), async |(mut fleet, sent)| {
            let changed =
                fleet.wait_for(|fleet| !fleet.addresses().eq(sent.iter().map(String::as_str))).await;
            let addresses: Vec<String> = changed.ok()?.addresses().map(str::to_owned).collect();
            Some((Ok(Members { addresses: addresses.clone() }), (fleet, addresses)))
        });
        let end = futures::stream::once(async { Err(Status::unavailable("the server is shutting down")) });
        Ok(Response::new(Box::pin(updates.take_until(stop.cancelled_owned()).chain(end))))
    }

    async fn watch_names(
        &self,
        request: Request<WatchNamesRequest>,
    ) -> Result<Response<NamesStream>, Status> {
        let (namespace, _) = self.workload(&request)?;
        let WatchNamesRequest { labels, loopback_block, cluster } = request.into_inner();
        let block =
            (!loopback_block.is_empty()).then(|| loopback_block.parse()).transpose().map_err(|_| {
                Status::invalid_argument(format!(
                    "loopback_block: `{loopback_block}` is not an address block such as 127.240.0.0/16"
                ))
            })?;
        let (labels, cluster) = (labels.into_iter().collect(), Some(cluster).filter(|name| !name.is_empty()));
        let scope = Arc::new(DnsScope { namespace, labels, loopback_block: block, cluster });
        let updates =
            futures::stream::unfold((self.snapshots.clone(), None), move |(mut snapshots, sent)| {
                let scope = Arc::clone(&scope);
                async move {
                    let (names, services) = next_names(&scope, &mut snapshots, sent).await?;
                    Some((Ok(names), (snapshots, Some(services))))
                }
            });
        let end = futures::stream::once(async { Err(Status::unavailable("the server is shutting down")) });
        Ok(Response::new(Box::pin(updates.take_until(self.stop.clone().cancelled_owned()).chain(end))))
    }

    async fn register(
        &self,
        request: Request<RegisterRequest>,
    ) -> Result<Response<RegisterResponse>, Status> {
        let caller = self.machine(&request)?;
        let not_after = request.extensions().get::<PeerCertificates>().and_then(PeerCertificates::not_after);
        let (namespace, service_account) = workload_of(&caller)?;
        let request = request.into_inner();
        check_claim("namespace", &request.namespace, &namespace)?;
        check_claim("service account", &request.service_account, &service_account)?;
        let mut join =
            parse_registration(request, namespace, service_account, self.liveness.lease_duration())?;
        let author = format!("agent {}/{}", join.namespace, join.workload);
        let snapshot = self.snapshots.borrow().clone();
        let group = find_group(&snapshot, &join)?;
        if let Some(group) = group {
            apply_group(group, &mut join)?;
        }
        let mut registration =
            vm::register(group, &join).map_err(|e| Status::invalid_argument(e.to_string()))?;
        let node = caller.node().map(|node| (NODE_ANNOTATION.to_owned(), node.to_string()));
        registration.annotations.extend(node);
        let same_account = snapshot.workloads().filter(|workload| {
            workload.key.namespace == join.namespace
                && workload.registration.as_ref().is_some_and(|r| r.service_account == join.service_account)
        });
        if snapshot.workload(&registration.key()).is_none()
            && same_account.count() >= MAX_WORKLOADS_PER_ACCOUNT
        {
            return Err(Status::resource_exhausted(format!(
                "service account `{}` already has {MAX_WORKLOADS_PER_ACCOUNT} registered workloads; use another \
                 service account for more",
                join.service_account
            )));
        }
        // A new registration starts unhealthy: its proxy gets its listeners from the registration, and
        // traffic follows when the agent reports healthy. A session that continues keeps its health.
        let (previous, _) = self.registered(&registration.key());
        let previous = previous.filter(|previous| previous.session == join.session);
        registration.healthy = previous.as_ref().is_some_and(|previous| previous.healthy);
        registration.reason = previous.map(|previous| previous.reason.clone()).unwrap_or_default();
        let readiness = Some(readiness::of_workload(&snapshot, &registration));
        let (name, healthy) = (registration.name.clone(), registration.healthy);
        let key = registration.key();
        let change = Change::RegisterWorkload { registration: Arc::new(registration) };
        let (revision, outcome) = self.propose_change(&author, change).await?;
        if outcome == CommandOutcome::Fenced {
            return Err(Status::permission_denied(format!(
                "the workload `{name}` is registered by another service account"
            )));
        }
        self.liveness.record_heartbeat(&key, &join.session);
        if let Some(not_after) = not_after {
            let issued = IssuedCertificate {
                caller: &caller,
                not_after,
                dormancy: self.dormancy,
                workload: Some(&name),
            };
            issued
                .record(&self.raft, (self.clock)())
                .await
                .map_err(|e| Status::unavailable(e.to_string()))?;
        }
        let lease = u64::try_from(self.liveness.lease_duration().as_millis()).unwrap_or(u64::MAX);
        Ok(Response::new(RegisterResponse { revision, name, lease_milliseconds: lease, healthy, readiness }))
    }

    async fn report_health(
        &self,
        request: Request<HealthRequest>,
    ) -> Result<Response<HealthResponse>, Status> {
        let (namespace, account) = workload_of(&self.machine(&request)?)?;
        let HealthRequest { name, namespace: claimed, session, healthy, reason } = request.into_inner();
        check_claim("namespace", &claimed, &namespace)?;
        let author = format!("agent {namespace}/{name}");
        let key = WorkloadKey { namespace, name };
        let (registered, revision) = self.registered_by(&key, &session).await?;
        check_claim("service account", &registered.service_account, &account)?;
        let fenced =
            || Status::failed_precondition("another session has registered this workload; register again");
        if registered.session != session {
            return Err(fenced());
        }
        self.liveness.record_heartbeat(&key, &session);
        let reason = if self.all_members_read(HEALTH_REASONS_VERSION) {
            readiness::short_reason(healthy, &reason)
        } else {
            String::new()
        };
        let readiness = Some(readiness::of_workload(&self.snapshots.borrow(), &registered));
        let unchanged = registered.healthy == healthy && registered.reason == reason;
        if unchanged && registered.presence == Presence::Heard {
            // Nothing changes, so the heartbeat stays in memory and the log is not written.
            return Ok(Response::new(HealthResponse { revision, readiness }));
        }
        let change = Change::WorkloadHealth { key, session, healthy, reason };
        let (revision, outcome) = self.propose_change(&author, change).await?;
        if outcome == CommandOutcome::Fenced {
            return Err(fenced());
        }
        Ok(Response::new(HealthResponse { revision, readiness }))
    }

    async fn deregister(
        &self,
        request: Request<DeregisterRequest>,
    ) -> Result<Response<DeregisterResponse>, Status> {
        let (namespace, account) = workload_of(&self.machine(&request)?)?;
        let DeregisterRequest { name, namespace: claimed, session } = request.into_inner();
        check_claim("namespace", &claimed, &namespace)?;
        let author = format!("agent {namespace}/{name}");
        let key = WorkloadKey { namespace, name };
        if let (Some(registered), _) = self.registered(&key) {
            check_claim("service account", &registered.service_account, &account)?;
        }
        self.liveness.release(&key, &session);
        // The endpoint is drained before the workload is removed, because its proxy needs the registration to
        // serve.
        let (workload, by) = (key.clone(), session.clone());
        let drain =
            Change::WorkloadHealth { key: workload, session: by, healthy: false, reason: String::new() };
        let (revision, _) = self.propose_change(&author, drain).await?;
        self.status.wait_for_connected(revision, Instant::now() + DRAIN_TIMEOUT).await;
        let (revision, _) = self.propose_change(&author, Change::RemoveWorkload { key, session }).await?;
        Ok(Response::new(DeregisterResponse { revision }))
    }
}

/// Waits until the names differ from those sent last. Returns `None` when this member ends.
async fn next_names(
    scope: &DnsScope,
    snapshots: &mut watch::Receiver<Arc<Snapshot>>,
    sent: Option<VisibleServices>,
) -> Option<(Names, VisibleServices)> {
    loop {
        let snapshot = Arc::clone(&snapshots.borrow_and_update());
        let services = scope.visible_services(&snapshot);
        if sent.as_ref() != Some(&services) {
            return Some((scope.names(&services, snapshot.domain_suffix()), services));
        }
        snapshots.changed().await.ok()?;
        // Changes come in bursts. The delay does no harm, since nobody could resolve the new name before.
        tokio::time::sleep(NAMES_DEBOUNCE).await;
    }
}

/// Checks that a value of the request matches the caller's certificate.
fn check_claim(name: &str, claimed: &str, certified: &str) -> Result<(), Status> {
    if claimed == certified {
        return Ok(());
    }
    Err(Status::permission_denied(format!(
        "the certificate has {name} `{certified}`, but the request has `{claimed}`"
    )))
}

/// Returns the `WorkloadGroup` whose template has the caller's service account. If there are several, the
/// name of the workload selects one.
fn find_group<'a>(snapshot: &'a Snapshot, join: &JoinRequest) -> Result<Option<&'a Object>, Status> {
    let groups = snapshot.objects_of(Kind::WorkloadGroup).filter(|object| {
        let template = object.get::<WorkloadGroup>().and_then(|group| group.template.as_ref());
        object.namespace == join.namespace
            && template.is_some_and(|template| template.service_account == join.service_account)
    });
    let groups: Vec<&Object> = groups.map(AsRef::as_ref).collect();
    match groups.as_slice() {
        [] => Ok(None),
        [group] => Ok(Some(group)),
        several => {
            let selected = several.iter().find(|group| group.name == join.workload);
            selected.map(|group| Some(*group)).ok_or_else(|| {
                Status::invalid_argument(format!(
                    "several WorkloadGroups have service account `{}`; give the workload the name of one of them",
                    join.service_account
                ))
            })
        }
    }
}

/// Applies the workload's group to its registration. The agent must send exactly the labels of the group,
/// because they also select the configuration of its proxy. Ports of the group replace those that the agent
/// sends.
fn apply_group(group: &Object, join: &mut JoinRequest) -> Result<(), Status> {
    let Some(spec) = group.get::<WorkloadGroup>() else { return Ok(()) };
    let (metadata, template) =
        (spec.metadata.clone().unwrap_or_default(), spec.template.clone().unwrap_or_default());
    let mut labels = template.labels;
    labels.extend(metadata.labels);
    let mut sent = std::mem::take(&mut join.labels);
    sent.retain(|key, _| key != WORKLOAD_NAME_LABEL || labels.contains_key(key));
    if sent != labels {
        let labels: Vec<_> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        return Err(Status::invalid_argument(format!(
            "labels: WorkloadGroup {}/{} requires {}",
            group.namespace,
            group.name,
            labels.join(",")
        )));
    }
    join.labels.insert(WORKLOAD_NAME_LABEL.to_owned(), group.name.clone());
    join.ports.retain(|name, _| !template.ports.contains_key(name));
    Ok(())
}

fn parse_registration(
    request: RegisterRequest,
    namespace: String,
    service_account: String,
    lease: Duration,
) -> Result<JoinRequest, Status> {
    let address: IpAddr = request.address.parse().map_err(|_| {
        Status::invalid_argument(format!("address: `{}` is not an IP address", request.address))
    })?;
    let port = |(name, port): (String, u32)| match u16::try_from(port) {
        Ok(port) if port > 0 => Ok((name, port)),
        Ok(_) | Err(_) => Err(Status::invalid_argument(format!("ports.{name}: {port} is not a valid port"))),
    };
    let mut labels = request.labels;
    labels.entry(WORKLOAD_NAME_LABEL.to_owned()).or_insert_with(|| request.name.clone());
    Ok(JoinRequest {
        namespace,
        service_account,
        workload: request.name,
        address,
        ports: request.ports.into_iter().map(port).collect::<Result<_, _>>()?,
        labels,
        network: request.network,
        locality: request.locality,
        cluster: String::new(),
        instance: address.to_string(),
        session: request.session,
        lease,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_must_match_the_certificate() {
        assert!(check_claim("namespace", "shop", "shop").is_ok());
        assert_eq!(
            check_claim("namespace", "bank", "shop").unwrap_err().code(),
            tonic::Code::PermissionDenied
        );
    }

    #[test]
    fn a_registration_needs_a_valid_address_and_valid_ports() {
        let request = |address: &str, port| RegisterRequest {
            name: "a".to_owned(),
            address: address.to_owned(),
            ports: [("http".to_owned(), port)].into(),
            ..RegisterRequest::default()
        };
        let parse = |request| {
            parse_registration(request, "default".to_owned(), "a".to_owned(), Duration::from_secs(60))
        };
        assert!(parse(request("10.0.0.1", 80)).is_ok());
        assert!(parse(request("localhost", 80)).is_err());
        assert!(parse(request("10.0.0.1", 0)).is_err());
        assert!(parse(request("10.0.0.1", 70_000)).is_err());
    }

    #[test]
    fn labels_and_ports_of_a_workload_come_from_its_group() {
        let spec = serde_json::json!({"template": {"serviceAccount": "a", "labels": {"app": "pay"}, "ports": {"http": 80}}});
        let group = Object::new(Kind::WorkloadGroup, "default", "pay", spec);
        let register = |labels: &[(&str, &str)]| {
            let request = RegisterRequest {
                name: "w".to_owned(),
                address: "10.0.0.1".to_owned(),
                labels: labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect(),
                ports: [("http".to_owned(), 81), ("grpc".to_owned(), 82)].into(),
                session: "s".to_owned(),
                ..RegisterRequest::default()
            };
            let account = ("default".to_owned(), "a".to_owned());
            let mut join =
                parse_registration(request, account.0, account.1, Duration::from_secs(60)).unwrap();
            apply_group(&group, &mut join).map(|()| vm::register(Some(&group), &join).unwrap())
        };
        let registered = register(&[("app", "pay")]).unwrap();
        assert_eq!(registered.ports, [("grpc".to_owned(), 82), ("http".to_owned(), 80)].into());
        assert_eq!((registered.labels["app"].as_str(), registered.group.as_str()), ("pay", "pay"));
        for labels in [&[("app", "bank")][..], &[], &[("app", "pay"), ("role", "admin")]] {
            let refused = register(labels).unwrap_err();
            assert!(refused.message().contains("default/pay requires app=pay"), "{refused}");
        }
    }
}
