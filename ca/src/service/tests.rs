use std::sync::Mutex;
use std::time::SystemTime;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Code;
use tonic::transport::{Channel, Server};

use super::pb::istio_certificate_service_client::IstioCertificateServiceClient as Client;
use super::*;
use crate::authn::{Secret, TokenBinding};
use crate::client::{
    CertificateIssuer as _, CertificateSource, PodIssuer, RemoteIssuer, RequestCredential, RequestError,
    bootstrap_tls,
};
use crate::fixtures::{Ca, HOUR, ca, domain, now, reviews};
use crate::identity::SpiffeId;
use crate::keystore::KeyStore;
use crate::node::{IssuedNode, Revocation};
use crate::state::{CaCommand, CaOutcome, CaState, TokenRecord, unix_seconds};
use crate::svid::{Identity, PrivateKey};
use crate::tls::accept::incoming;
use crate::tls::{self, ClientAuth, ExpectedIdentities, ServerContext};

/// Backend with the state of a single member.
struct OneMember {
    authority: Arc<Authority>,
    state: Mutex<CaState>,
    clock: Clock,
}

impl Backend for OneMember {
    async fn redeem(
        &self,
        token: PresentedToken,
        key_hash: Hash,
        from: Option<IpAddr>,
    ) -> Result<Caller, RedeemError> {
        self.state.lock().unwrap().check_redeem(&token, key_hash, from, (self.clock)())?;
        let command = CaCommand::redeem(&token, key_hash, (self.clock)());
        match self.state.lock().unwrap().apply(command).outcome {
            CaOutcome::Redeemed { namespace, service_account, .. } => {
                let id = SpiffeId::workload(self.authority.trust_domain(), &namespace, &service_account);
                Ok(Caller::from_redeemed_token(id.map_err(TokenRefused::from)?, token.id))
            }
            CaOutcome::Refused(reason) => Err(reason.into()),
            CaOutcome::Changed | CaOutcome::Unchanged => Err(RedeemError::Unavailable("?".to_owned())),
        }
    }

    async fn review(&self, token: ServiceAccountToken, _: Option<IpAddr>) -> Result<Caller, ReviewError> {
        if token == ServiceAccountToken::new("token-of-reviews", Some("east")) {
            Ok(Caller::from_reviewed_token(reviews(), "east"))
        } else {
            Err(ReviewError::Invalid("unknown".to_owned()))
        }
    }

    async fn admit(&self, caller: &Caller) -> Result<(), AdmissionError> {
        let state = self.state.lock().unwrap();
        match caller.node().and_then(|node| state.revoked().get(&node)) {
            Some(revocation) => Err(AdmissionError::Revoked(format!("revoked: {}", revocation.reason))),
            None => Ok(()),
        }
    }

    async fn record(&self, caller: &Caller, not_after: SystemTime) -> Result<(), AdmissionError> {
        let (Some(node), Some((namespace, service_account))) =
            (caller.node(), caller.identity().workload_parts())
        else {
            return Ok(());
        };
        let node = IssuedNode {
            node,
            namespace: namespace.to_owned(),
            service_account: service_account.to_owned(),
            since: unix_seconds((self.clock)()),
            until: unix_seconds(not_after),
            workloads: Vec::new(),
        };
        self.state.lock().unwrap().apply(CaCommand::RecordNode(node));
        Ok(())
    }

    fn expired_renewal_window(&self) -> Duration {
        HOUR
    }

    fn authority(&self) -> Arc<Authority> {
        Arc::clone(&self.authority)
    }
}

struct Fixture {
    ca: Ca,
    backend: Arc<OneMember>,
    address: String,
    skew: Arc<Mutex<Duration>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

async fn start() -> Fixture {
    let ca = ca();
    let skew = Arc::new(Mutex::new(Duration::ZERO));
    let clock: Clock = {
        let skew = Arc::clone(&skew);
        Arc::new(move || now() + *skew.lock().unwrap())
    };
    let state = Mutex::new(CaState::default());
    let authority = Arc::clone(&ca.authority);
    let backend = Arc::new(OneMember { authority, state, clock: Arc::clone(&clock) });
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (_, own) = watch::channel(ca.control_plane());
    let config = tls::server_config_with_roots(own, ClientAuth::Optional, &[b"h2"]).unwrap();
    let connections = incoming(listener, ServerContext::from(config), &tasks, stop.clone());
    let service = CertificateService::new(Arc::clone(&backend), clock).into_server();
    let stopped = stop.clone().cancelled_owned();
    tasks.spawn(async move {
        let router = Server::builder().add_service(service);
        router.serve_with_incoming_shutdown(connections, stopped).await.unwrap();
    });
    Fixture { ca, backend, address, skew, tasks, stop }
}

impl Fixture {
    fn token(&self, uses: u32) -> JoinToken {
        self.token_for(uses, &[])
    }

    fn token_for(&self, uses: u32, cidrs: &[&str]) -> JoinToken {
        let binding = TokenBinding {
            namespace: "default".to_owned(),
            service_account: "reviews".to_owned(),
            trust_domain: domain(),
        };
        let root = Hash::of(&self.ca.root.roots()[0]);
        let token = JoinToken::generate(binding, vec![self.address.clone()], root).unwrap();
        let mut record = TokenRecord::of(&token, now() + Duration::from_secs(600), uses, "test");
        record.cidrs = cidrs.iter().map(|cidr| cidr.parse().unwrap()).collect();
        self.backend.state.lock().unwrap().apply(CaCommand::AddJoinToken(record));
        token
    }

    async fn channel(&self, config: Arc<rustls::ClientConfig>) -> Channel {
        crate::client::connect(&self.address, config).await.unwrap()
    }

    async fn anonymous(&self) -> Client<Channel> {
        let root = Hash::of(&self.ca.root.roots()[0]);
        Client::new(self.channel(bootstrap_tls(root, &domain()).unwrap()).await)
    }

    async fn with_certificate(&self, identity: Arc<Identity>) -> Client<Channel> {
        let (_, source) = watch::channel(identity);
        let expected = ExpectedIdentities::one(SpiffeId::control_plane(&domain()));
        Client::new(self.channel(tls::client_config(source, expected, &[b"h2"]).unwrap()).await)
    }

    async fn end(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

fn request(csr: &str, bearer: Option<&str>) -> Request<IstioCertificateRequest> {
    let mut request =
        Request::new(IstioCertificateRequest { csr: csr.to_owned(), validity_duration: 0, metadata: None });
    if let Some(bearer) = bearer {
        request.metadata_mut().insert("authorization", format!("Bearer {bearer}").parse().unwrap());
    }
    request
}

fn csr() -> String {
    PrivateKey::generate().unwrap().request().unwrap().pem().unwrap()
}

#[track_caller]
fn code<T>(result: Result<T, Status>) -> Code {
    result.map_or_else(|status| status.code(), |_| Code::Ok)
}

#[tokio::test]
async fn a_token_gives_a_certificate_that_can_be_renewed() {
    let fixture = start().await;
    let token = fixture.token(1);
    let mut remote = RemoteIssuer::with_token(token);
    let key = PrivateKey::generate().unwrap();
    let csr = key.request().unwrap();
    let chain = remote.request(csr.der(), &RequestCredential::Initial, Some(HOUR)).await.unwrap();
    let first = Arc::new(Identity::new(chain, key, now()).unwrap());
    assert_eq!(first.spiffe_id, reviews());
    assert!(first.not_after <= now() + HOUR);
    let key = PrivateKey::generate().unwrap();
    let csr = key.request().unwrap();
    let mut remote = RemoteIssuer::renew_only(vec![fixture.address.clone()]);
    let chain = remote.request(csr.der(), &RequestCredential::Certificate(first), None).await.unwrap();
    assert_eq!(Identity::new(chain, key, now()).unwrap().spiffe_id, reviews());
    fixture.end().await;
}

#[tokio::test]
async fn a_token_is_redeemed_only_from_its_addresses() {
    let fixture = start().await;
    let mut client = fixture.anonymous().await;
    let elsewhere = fixture.token_for(1, &["10.0.0.0/8", "::1/128"]).to_text();
    let refused = client.create_certificate(request(&csr(), Some(&elsewhere))).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    assert!(refused.message().contains("cannot be used from 127.0.0.1"), "{refused}");
    let here = fixture.token_for(1, &["10.0.0.0/8", "127.0.0.1/32"]).to_text();
    assert_eq!(code(client.create_certificate(request(&csr(), Some(&here))).await), Code::Ok);
    fixture.end().await;
}

#[tokio::test]
async fn a_token_serves_one_key_repeatedly() {
    let fixture = start().await;
    let token = fixture.token(1).to_text();
    let mut client = fixture.anonymous().await;
    let first = csr();
    assert_eq!(code(client.create_certificate(request(&first, Some(&token))).await), Code::Ok);
    assert_eq!(code(client.create_certificate(request(&first, Some(&token))).await), Code::Ok);
    assert_eq!(code(client.create_certificate(request(&csr(), Some(&token))).await), Code::PermissionDenied);
    fixture.end().await;
}

#[tokio::test]
async fn istio_agents_renew_although_they_send_their_token_with_new_keys() {
    let fixture = start().await;
    let token = fixture.token(1);
    let names = [reviews().as_str().to_owned()];
    let request_for = |key: &PrivateKey| {
        let mut params = rcgen::CertificateParams::default();
        params.subject_alt_names =
            names.iter().map(|n| rcgen::SanType::URI(n.as_str().try_into().unwrap())).collect();
        let csr = params.serialize_request(&key.key_pair().unwrap()).unwrap().pem().unwrap();
        request(&csr, Some(&token.to_text()))
    };
    let identity = |reply: Response<IstioCertificateResponse>, key: PrivateKey| {
        let chain = crate::svid::Chain::from_reply(&reply.into_inner().cert_chain).unwrap();
        Arc::new(Identity::new(chain, key, now()).unwrap())
    };
    let key = PrivateKey::generate().unwrap();
    let mut client = fixture.anonymous().await;
    let mut current = identity(client.create_certificate(request_for(&key)).await.unwrap(), key);
    let node = x509::CertificateInfo::parse(&current.chain[0]).unwrap().node();
    for _ in 0..2 {
        let key = PrivateKey::generate().unwrap();
        let mut client = fixture.with_certificate(Arc::clone(&current)).await;
        current = identity(client.create_certificate(request_for(&key)).await.unwrap(), key);
        assert_eq!(
            x509::CertificateInfo::parse(&current.chain[0]).unwrap().node(),
            node,
            "the node id must not change"
        );
    }
    // This also works after the token has expired.
    *fixture.skew.lock().unwrap() = Duration::from_secs(601);
    let mut client = fixture.with_certificate(Arc::clone(&current)).await;
    assert_eq!(
        code(client.create_certificate(request_for(&PrivateKey::generate().unwrap())).await),
        Code::Ok
    );
    *fixture.skew.lock().unwrap() = Duration::ZERO;
    // Without the certificate, the token still serves only one key.
    assert_eq!(
        code(
            fixture.anonymous().await.create_certificate(request_for(&PrivateKey::generate().unwrap())).await
        ),
        Code::PermissionDenied
    );
    // A revoked machine gets nothing, whatever it sends.
    let revocation = Revocation {
        node: node.unwrap(),
        namespace: String::new(),
        service_account: String::new(),
        at: 0,
        by: String::new(),
        reason: "stolen".to_owned(),
        until: u64::MAX,
    };
    fixture.backend.state.lock().unwrap().apply(CaCommand::RevokeNode(revocation));
    let mut client = fixture.with_certificate(current).await;
    assert_eq!(
        code(client.create_certificate(request_for(&PrivateKey::generate().unwrap())).await),
        Code::PermissionDenied
    );
    fixture.end().await;
}

#[tokio::test]
async fn certificates_take_precedence_except_over_tokens_for_another_identity() {
    let fixture = start().await;
    let ratings = SpiffeId::workload(&domain(), "default", "ratings").unwrap();
    let mut client = fixture.with_certificate(fixture.ca.issue_at(&ratings, now(), HOUR)).await;
    let leaf = |reply: Response<IstioCertificateResponse>| {
        let chain = crate::svid::Chain::from_reply(&reply.into_inner().cert_chain).unwrap();
        x509::spiffe_id(&chain.leaf).unwrap()
    };
    let reply = client.create_certificate(request(&csr(), Some("eyJhbGciOiJSUzI1NiJ9.e30.x"))).await.unwrap();
    assert_eq!(leaf(reply), ratings);
    let token = fixture.token(1).to_text();
    assert_eq!(leaf(client.create_certificate(request(&csr(), Some(&token))).await.unwrap()), reviews());
    assert_eq!(code(client.create_certificate(request(&csr(), Some(&token))).await), Code::PermissionDenied);
    fixture.end().await;
}

#[tokio::test]
async fn invalid_credentials_get_specific_status_codes() {
    let fixture = start().await;
    let mut client = fixture.anonymous().await;
    assert_eq!(code(client.create_certificate(request(&csr(), None)).await), Code::Unauthenticated);
    assert_eq!(code(client.create_certificate(request(&csr(), Some("ey.a.b"))).await), Code::Unauthenticated);
    let damaged = "istio-join.v1.xx";
    assert_eq!(code(client.create_certificate(request(&csr(), Some(damaged))).await), Code::Unauthenticated);
    let mut wrong = fixture.token(1);
    wrong.secret = Secret::random().unwrap();
    let result = client.create_certificate(request(&csr(), Some(&wrong.to_text()))).await;
    assert_eq!(code(result), Code::Unauthenticated);
    let token = fixture.token(1);
    *fixture.skew.lock().unwrap() = Duration::from_secs(601);
    let result = client.create_certificate(request(&csr(), Some(&token.to_text()))).await;
    assert_eq!(code(result), Code::PermissionDenied);
    fixture.end().await;
}

#[tokio::test]
async fn a_malformed_request_does_not_use_the_token() {
    let fixture = start().await;
    let token = fixture.token(1).to_text();
    let mut client = fixture.anonymous().await;
    for bad in ["", "x", "-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----\n"] {
        let result = client.create_certificate(request(bad, Some(&token))).await;
        assert_eq!(code(result), Code::InvalidArgument);
    }
    let huge = "x".repeat(MAX_REQUEST + 1);
    let result = client.create_certificate(request(&huge, Some(&token))).await;
    assert_eq!(code(result), Code::OutOfRange);
    assert_eq!(code(client.create_certificate(request(&csr(), Some(&token))).await), Code::Ok);
    fixture.end().await;
}

/// A certificate request with these names.
fn csr_for(names: &[&str]) -> String {
    let mut params = rcgen::CertificateParams::default();
    params.subject_alt_names =
        names.iter().map(|name| rcgen::SanType::URI((*name).try_into().unwrap())).collect();
    params.serialize_request(&rcgen::KeyPair::generate().unwrap()).unwrap().pem().unwrap()
}

#[tokio::test]
async fn a_request_for_another_identity_does_not_use_the_token() {
    let fixture = start().await;
    let token = fixture.token(1).to_text();
    let mut client = fixture.anonymous().await;
    let foreign = csr_for(&["spiffe://cluster.local/ns/default/sa/ratings"]);
    let refused = client.create_certificate(request(&foreign, Some(&token))).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    let expected = "names that do not belong to `spiffe://cluster.local/ns/default/sa/reviews`: \
                URI:spiffe://cluster.local/ns/default/sa/ratings";
    assert!(refused.message().contains(expected), "{refused}");
    // Another identity in the text of the token only invalidates the token.
    let mut changed = JoinToken::parse(&token).unwrap();
    changed.service_account = "ratings".to_owned();
    let refused = client.create_certificate(request(&foreign, Some(&changed.to_text()))).await.unwrap_err();
    assert!(refused.message().contains(expected), "{refused}");
    let own = csr_for(&[reviews().as_str()]);
    let other = fixture.token(1).to_text();
    assert_eq!(code(client.create_certificate(request(&own, Some(&other))).await), Code::Ok);
    fixture.end().await;
}

#[tokio::test]
async fn expired_certificates_are_renewed_until_revocation_or_timeout() {
    let fixture = start().await;
    let old = fixture.ca.issue_at(&reviews(), now() - HOUR / 2, HOUR / 4);
    let node = x509::CertificateInfo::parse(&old.chain[0]).unwrap().node().unwrap();
    let mut remote = RemoteIssuer::renew_only(vec![fixture.address.clone()]);
    let request = old.key.request().unwrap();
    let credential = RequestCredential::Expired(Arc::clone(&old));
    let chain = remote.request(request.der(), &credential, None).await.unwrap();
    assert_eq!(
        x509::CertificateInfo::parse(&chain.leaf).unwrap().node(),
        Some(node),
        "the node id must not change"
    );
    Identity::new(chain, old.key.clone(), now()).unwrap();

    let other = PrivateKey::generate().unwrap().request().unwrap();
    let wrong_key = remote.request(other.der(), &credential, None).await.unwrap_err().to_string();
    assert!(wrong_key.contains("not signed by the key of the expired certificate"), "{wrong_key}");
    *fixture.skew.lock().unwrap() = HOUR;
    let late = remote.request(request.der(), &credential, None).await.unwrap_err().to_string();
    assert!(late.contains("can only be renewed within 60 minutes after expiry; create a token"), "{late}");
    *fixture.skew.lock().unwrap() = Duration::ZERO;
    let revocation = Revocation {
        node,
        namespace: String::new(),
        service_account: String::new(),
        at: 0,
        by: String::new(),
        reason: "stolen".to_owned(),
        until: u64::MAX,
    };
    fixture.backend.state.lock().unwrap().apply(CaCommand::RevokeNode(revocation));
    let revoked = remote.request(request.der(), &credential, None).await.unwrap_err();
    assert!(matches!(&revoked, RequestError::Refused(why) if why.contains("revoked: stolen")), "{revoked}");
    fixture.end().await;
}

#[tokio::test]
async fn a_connection_cannot_renew_after_its_certificate_has_expired() {
    let fixture = start().await;
    let identity = fixture.ca.issue_at(&reviews(), now(), HOUR);
    let mut client = fixture.with_certificate(identity).await;
    assert_eq!(code(client.create_certificate(request(&csr(), None)).await), Code::Ok);
    *fixture.skew.lock().unwrap() = HOUR * 2;
    assert_eq!(code(client.create_certificate(request(&csr(), None)).await), Code::Unauthenticated);
    fixture.end().await;
}

#[tokio::test]
async fn the_service_never_issues_the_control_planes_identity() {
    let fixture = start().await;
    let mut client = fixture.with_certificate(fixture.ca.control_plane()).await;
    assert_eq!(code(client.create_certificate(request(&csr(), None)).await), Code::PermissionDenied);
    fixture.end().await;
}

#[tokio::test]
async fn connection_errors_name_the_address_and_the_cause() {
    let fixture = start().await;
    let tls = bootstrap_tls(Hash::of(b"another root"), &domain()).unwrap();
    let text = crate::client::connect(&fixture.address, tls).await.unwrap_err().to_string();
    assert!(text.starts_with(&fixture.address) && text.contains("expected fingerprint"), "{text}");
    // Joining is not retried, because this is not the control plane that created the token.
    let mut token = fixture.token(1);
    token.root_sha256 = Hash::of(b"another root");
    let csr = PrivateKey::generate().unwrap().request().unwrap();
    let refused = RemoteIssuer::with_token(token)
        .request(csr.der(), &RequestCredential::Initial, None)
        .await
        .unwrap_err();
    assert!(matches!(refused, RequestError::Refused(_)), "{refused}");
    fixture.end().await;
}

#[tokio::test]
async fn connection_errors_advise_on_plaintext_servers_and_wrong_clocks() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let ca = ca();
    let failure = async |address: String| {
        let tls = bootstrap_tls(Hash::of(&ca.root.roots()[0]), &domain()).unwrap();
        crate::client::connect(&address, tls).await.unwrap_err().to_string()
    };
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    let plain = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = plain.local_addr().unwrap().to_string();
    let answered = async {
        let (mut socket, _) = plain.accept().await.unwrap();
        assert!(socket.read(&mut [0; 4096]).await.unwrap() > 0);
        socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        socket
    };
    let (error, _socket) = tokio::join!(failure(address), answered);
    assert!(error.contains("does not answer with TLS") && error.contains("15012"), "{error}");

    let early = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = early.local_addr().unwrap().to_string();
    let (_, own) = watch::channel(ca.control_plane_at(now() + HOUR));
    let config = tls::server_config_with_roots(own, ClientAuth::Optional, &[b"h2"]).unwrap();
    let _connections = incoming(early, ServerContext::from(config), &tasks, stop.clone());
    let error = failure(address).await;
    assert!(error.contains("check the clocks of this machine and of the control plane"), "{error}");
    stop.cancel();
}

#[tokio::test]
async fn invalid_tls_ends_only_its_own_connection() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let fixture = start().await;
    let mut socket = TcpStream::connect(&fixture.address).await.unwrap();
    socket.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    // The server may send an alert or reset the connection. In both cases the connection ends.
    drop(socket.read_to_end(&mut answer).await);
    let token = fixture.token(1).to_text();
    let mut client = fixture.anonymous().await;
    assert_eq!(code(client.create_certificate(request(&csr(), Some(&token))).await), Code::Ok);
    fixture.end().await;
}

fn source(
    fixture: &Fixture,
    remote: RemoteIssuer,
    store: KeyStore,
    lifetime: Duration,
) -> CertificateSource<RemoteIssuer> {
    let skew = Arc::clone(&fixture.skew);
    let clock: Clock = Arc::new(move || -> SystemTime { now() + *skew.lock().unwrap() });
    CertificateSource {
        issuer: remote,
        clock,
        store: Some(store),
        lifetime: Some(lifetime),
        expected: Some(reviews()),
        rng: fastrand::Rng::with_seed(1),
    }
}

#[tokio::test]
async fn a_joined_workload_renews_over_the_wire_with_its_certificate() {
    let fixture = start().await;
    let dir = tempfile::tempdir().unwrap();
    let store = KeyStore::open(dir.path()).unwrap();
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    // The token serves one key only, so the second key is certified because of the first certificate.
    let joined = source(&fixture, RemoteIssuer::with_token(fixture.token(1)), store, Duration::from_secs(6));
    let mut identities = joined.start(&tasks, stop.clone()).await.unwrap();
    let first = Arc::clone(&identities.borrow());
    let renewed = identities.wait_for(|identity| !Arc::ptr_eq(identity, &first));
    let renewed = Arc::clone(&tokio::time::timeout(Duration::from_secs(20), renewed).await.unwrap().unwrap());
    assert_ne!(renewed.key, first.key, "each certificate has a key of its own");
    stop.cancel();
    tasks.close();
    tasks.wait().await;
    fixture.end().await;
}

#[tokio::test]
async fn a_restarted_workload_needs_no_token() {
    let fixture = start().await;
    let dir = tempfile::tempdir().unwrap();
    let store = KeyStore::open(dir.path()).unwrap();
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    let token = fixture.token(1);
    let joined = source(&fixture, RemoteIssuer::with_token(token.clone()), store.clone(), HOUR);
    let first = joined.start(&tasks, stop.clone()).await.unwrap();
    let again = source(&fixture, RemoteIssuer::renew_only(vec![fixture.address.clone()]), store, HOUR);
    let second = again.start(&tasks, stop.clone()).await.unwrap();
    assert_eq!(first.borrow().chain, second.borrow().chain);
    stop.cancel();
    tasks.close();
    tasks.wait().await;
    // A copy of the token is useless afterwards.
    let mut stranger = RemoteIssuer::with_token(token);
    let csr = PrivateKey::generate().unwrap().request().unwrap();
    let result = stranger.request(csr.der(), &RequestCredential::Initial, None).await;
    assert!(matches!(result, Err(RequestError::Refused(_))));
    fixture.end().await;
}

#[tokio::test]
async fn a_pod_needs_its_token_for_every_certificate_and_is_not_recorded() {
    let (fixture, folder) = (start().await, tempfile::tempdir().unwrap());
    let mut issuer = PodIssuer {
        endpoint: fixture.address.clone(),
        token_file: folder.path().join("token"),
        roots_file: folder.path().join("roots"),
        cluster: "east".to_owned(),
        trust_domain: domain(),
    };
    std::fs::write(&issuer.token_file, "token-of-reviews\n").unwrap();
    std::fs::write(&issuer.roots_file, x509::certificates_to_pem(fixture.ca.root.roots())).unwrap();
    let key = PrivateKey::generate().unwrap();
    let csr = key.request().unwrap();
    let chain = issuer.request(csr.der(), &RequestCredential::Initial, Some(100 * HOUR)).await.unwrap();
    let identity = Arc::new(Identity::new(chain, key, now()).unwrap());
    assert!(identity.not_after <= now() + 24 * HOUR, "a pod gets at most the default lifetime");
    let caller = Caller::from_certificate(&identity.chain, now()).unwrap();
    assert_eq!((caller.identity(), caller.is_pod(), caller.node()), (&reviews(), true, None));
    assert!(fixture.backend.state.lock().unwrap().nodes().is_empty());

    let current = RequestCredential::Certificate(Arc::clone(&identity));
    issuer.request(csr.der(), &current, None).await.unwrap();
    let mut without_token = RemoteIssuer::renew_only(vec![fixture.address.clone()]);
    for credential in [current.clone(), RequestCredential::Expired(Arc::clone(&identity))] {
        let refused = without_token.request(csr.der(), &credential, None).await.unwrap_err();
        assert!(refused.to_string().contains("only renewed with its service account token"), "{refused}");
    }
    let mut client = fixture.with_certificate(identity).await;
    let result = client.create_certificate(request(&csr.pem().unwrap(), Some("revoked"))).await;
    assert_eq!(code(result), Code::Unauthenticated);
    std::fs::write(&issuer.token_file, "revoked").unwrap();
    assert!(matches!(issuer.request(csr.der(), &current, None).await, Err(RequestError::Refused(_))));
    drop(client);
    fixture.end().await;
}
