//! Tests of identities with real TLS handshakes: enrolment, renewal, reload, and invalid certificates.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use ec_daemon::client::{ApiClient, Credentials};
use ec_daemon::enroll::{Renewer, enroll, renew};
use ec_daemon::identity::{
    Ca, DEFAULT_VALIDITY, Identity, IdentityError, JoinToken, KeyRequest, NodeCert, NodeRole, Peer, ReloadingIdentity,
    tls,
};
use ec_wire::{EnrollRequest, EnrollResponse, RenewRequest, RenewResponse};
use jiff::Timestamp;
use rustls::{HandshakeKind, NamedGroup};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::sync::CancellationToken;

use crate::common;
use crate::common::{Trust, within_deadline};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The endpoints of ecconfigd for enrolment and renewal, with a one-time token.
fn enrolling(trust: &Trust, token: &JoinToken) -> Router {
    let ca = Arc::new(Ca::from_pem(trust.ca.certificate_pem(), &trust.ca.key_pem()).unwrap());
    let (secret, used, renewing) = (token.secret().sha256(), Arc::new(AtomicUsize::new(0)), ca.clone());
    let enroll = async move |Json(request): Json<EnrollRequest>| {
        let token: JoinToken = request.token.parse().unwrap();
        if !token.is_valid_for(&request.node, &secret) || used.fetch_add(1, Ordering::SeqCst) > 0 {
            return Err(axum::http::StatusCode::FORBIDDEN);
        }
        let cert = NodeCert::new(&request.node, "east", NodeRole::Client);
        let chain = ca.issue(&request.csr_pem, &cert, DEFAULT_VALIDITY).unwrap();
        let (subcluster, cluster) = ("east".into(), ca.cluster_name());
        Ok(Json(EnrollResponse { certificate_pem: chain.pem, ca_pem: chain.ca_pem, subcluster, cluster, note: None }))
    };
    let renew = async move |Extension(peer): Extension<Option<Peer>>, Json(request): Json<RenewRequest>| {
        let peer = peer.ok_or(axum::http::StatusCode::UNAUTHORIZED)?;
        let cert = NodeCert::new(&peer.node, &peer.subcluster, peer.role);
        let chain = renewing.issue(&request.csr_pem, &cert, 2 * DEFAULT_VALIDITY).unwrap();
        Ok::<_, axum::http::StatusCode>(Json(RenewResponse { certificate_pem: chain.pem, ca_pem: chain.ca_pem }))
    };
    Router::new()
        .route("/api/v1/enroll", post(enroll))
        .route("/api/v1/renew", post(renew))
        .route("/whoami", get(whoami))
        .route("/certificate", get(certificate))
}

async fn certificate(Extension(peer): Extension<Option<Peer>>) -> Json<Option<String>> {
    Json(peer.map(|peer| peer.fingerprint.to_string()))
}

async fn whoami(Extension(peer): Extension<Option<Peer>>) -> Json<Option<(String, String, NodeRole)>> {
    Json(peer.map(|peer| (peer.node, peer.subcluster, peer.role)))
}

type Who = Option<(String, String, NodeRole)>;

#[tokio::test]
async fn token_enrolls_once_and_certificate_renews() {
    let trust = Trust::new();
    let token = JoinToken::generate(trust.ca.fingerprint());
    let server = trust.serve("n1", enrolling(&trust, &token)).await;
    let servers = vec![common::dead_server(), server.url()];

    let identity = within_deadline("enrolling", enroll(servers.clone(), &token, "web1")).await.unwrap();
    assert_eq!(
        (identity.node(), &*identity.peer().subcluster, identity.peer().role),
        ("web1", "east", NodeRole::Client)
    );
    assert_eq!(identity.peer().cluster_id, trust.ca.cluster_id());
    let dir = trust.dir_of("web1");
    identity.store(&dir).unwrap();

    let again = enroll(servers.clone(), &token, "web2").await.unwrap_err();
    let IdentityError::Request { source, .. } = again else { panic!("{again}") };
    assert_eq!(source.status(), Some(403));

    let identity = ReloadingIdentity::load(&dir).unwrap();
    let client = ApiClient::as_node(servers, identity.clone()).unwrap();
    let me: Who = client.get_json("/whoami").await.unwrap();
    assert_eq!(me, Some(("web1".into(), "east".into(), NodeRole::Client)));

    let before = identity.current().peer().clone();
    let fresh = renew(&client, &identity.current()).await.unwrap();
    identity.replace(&fresh).unwrap();
    let after = identity.current().peer().clone();
    assert!(after.not_after > before.not_after && after.fingerprint != before.fingerprint);
    assert_eq!(Identity::load(&dir).unwrap().peer(), &after);
    let me: Who = client.get_json("/whoami").await.unwrap();
    assert_eq!(me.unwrap().0, "web1");
    // The existing connection was made with the old certificate; new requests must not use it.
    let shown: Option<String> = client.get_json("/certificate").await.unwrap();
    assert_eq!(shown, Some(after.fingerprint.to_string()));
}

/// The libraries choose the algorithms, and have changed them in minor releases.
#[tokio::test]
async fn handshake_is_post_quantum_without_retry() {
    let trust = Trust::new();
    let server = tls::server_config(trust.identity("n1"), trust.ca.certificate_pem()).unwrap();
    let client = tls::client_config(trust.ca.certificate_pem(), Some(trust.identity("n2"))).unwrap();
    let (near, far) = tokio::io::duplex(1 << 16);
    let connect = TlsConnector::from(Arc::new(client)).connect("n1".try_into().unwrap(), near);
    let (connected, _accepted) = tokio::try_join!(connect, TlsAcceptor::from(Arc::new(server)).accept(far)).unwrap();

    let (_, connection) = connected.get_ref();
    assert_eq!(connection.negotiated_key_exchange_group().unwrap().name(), NamedGroup::X25519MLKEM768);
    assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Full));
    let ca_key = rcgen::KeyPair::from_pem(&trust.ca.key_pem()).unwrap();
    assert_eq!(ca_key.algorithm(), &rcgen::PKCS_ECDSA_P384_SHA384);
}

/// A server with any certificate chain and key. Returns its address, and the result of the handshake with the
/// plain text that it received.
async fn impostor(
    versions: Versions<'_>,
    chain: Vec<CertificateDer<'static>>,
    key_pem: &str,
) -> (String, tokio::task::JoinHandle<Result<Vec<u8>, String>>) {
    // Unlike a real server, this does not check that certificate and key match.
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).unwrap();
    let key = ec_daemon::identity::tls::provider().key_provider.load_private_key(key).unwrap();
    let certified = rustls::sign::CertifiedKey::new(chain, key);
    let mut config = rustls::ServerConfig::builder_with_provider(ec_daemon::identity::tls::provider())
        .with_protocol_versions(versions)
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(certified)));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("https://{}", listener.local_addr().unwrap());
    let received = tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await.map_err(|error| error.to_string())?;
        let mut plain = vec![0; 1 << 16];
        let count = stream.read(&mut plain).await.map_err(|error| error.to_string())?;
        plain.truncate(count);
        Ok(plain)
    });
    (address, received)
}

/// A leaf with its key, and the CA's certificate.
fn leaf(ca: &Ca, cert: &NodeCert) -> (CertificateDer<'static>, String, CertificateDer<'static>) {
    let key = rcgen::KeyPair::generate().unwrap();
    let csr = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
    let chain = ca.issue(&csr, cert, DEFAULT_VALIDITY).unwrap();
    let mut certificates = CertificateDer::pem_slice_iter(chain.pem.as_bytes()).map(Result::unwrap);
    (certificates.next().unwrap(), key.serialize_pem(), certificates.next().unwrap())
}

type Versions<'a> = &'a [&'static rustls::SupportedProtocolVersion];

async fn send_token_to(
    versions: Versions<'_>,
    chain: Vec<CertificateDer<'static>>,
    key_pem: &str,
    token: &JoinToken,
) -> Result<Vec<u8>, String> {
    let (address, received) = impostor(versions, chain, key_pem).await;
    let result =
        within_deadline("enrolling at an impostor", enroll(vec![address.parse().unwrap()], token, "web1")).await;
    assert!(result.is_err(), "enrolled at an impostor");
    within_deadline("the impostor", received).await.unwrap()
}

#[tokio::test]
async fn token_is_sent_only_to_authenticated_server() {
    let (ours, theirs) = (Trust::new(), Trust::new());
    let token = JoinToken::generate(ours.ca.fingerprint());
    let cert = NodeCert::new("n1", "default", NodeRole::Voter);
    let (own_leaf, own_key, own_ca) = leaf(&ours.ca, &cert);
    let (other_leaf, other_key, other_ca) = leaf(&theirs.ca, &cert);
    let mut elsewhere = NodeCert::new("n9", "default", NodeRole::Voter);
    elsewhere.names = vec!["n9.example".into()];
    let (misnamed_leaf, misnamed_key, _) = leaf(&ours.ca, &elsewhere);

    for versions in [&[&rustls::version::TLS13][..], &[&rustls::version::TLS12]] {
        // Control: an authenticated server receives the token.
        let authentic = vec![own_leaf.clone(), own_ca.clone()];
        let received = send_token_to(versions, authentic, &own_key, &token).await.unwrap();
        let received = String::from_utf8_lossy(&received).into_owned();
        assert!(received.starts_with("POST /api/v1/enroll "), "{received}");

        for (what, chain, key) in [
            ("another CA", vec![other_leaf.clone(), other_ca.clone()], &other_key),
            ("another CA's leaf beside our public CA", vec![other_leaf.clone(), own_ca.clone()], &other_key),
            ("our leaf and CA with another key", vec![own_leaf.clone(), own_ca.clone()], &other_key),
            ("a leaf for another name", vec![misnamed_leaf.clone(), own_ca.clone()], &misnamed_key),
            ("our CA itself as the leaf", vec![own_ca.clone(), own_ca.clone()], &ours.ca.key_pem()),
        ] {
            let received = send_token_to(versions, chain, key, &token).await;
            assert!(received.is_err(), "{what}: the handshake succeeded and {received:?} arrived");
        }
    }
}

async fn request_whoami(
    trust: &Trust,
    url: &ec_wire::ServerUrl,
    client: Arc<ReloadingIdentity>,
) -> Result<Who, String> {
    let client = ApiClient::new(vec![url.clone()], trust.ca.certificate_pem(), Credentials::Identity(client)).unwrap();
    within_deadline("asking", client.get_json("/whoami")).await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn only_valid_certificates_of_own_ca_are_accepted() {
    let (trust, other) = (Trust::new(), Trust::new());
    let server = trust.serve("n1", Router::new().route("/whoami", get(whoami))).await;
    let url = server.url();

    let anonymous = ApiClient::new(vec![url.clone()], trust.ca.certificate_pem(), Credentials::None).unwrap();
    assert_eq!(anonymous.get_json::<Who>("/whoami").await.unwrap(), None);
    let me = request_whoami(&trust, &url, trust.identity("n2")).await.unwrap();
    assert_eq!(me.unwrap().0, "n2");

    let long_ago = Timestamp::now() - 3 * DAY;
    trust.issue("old", DAY, long_ago).store(&trust.dir_of("old")).unwrap();
    let expired = ReloadingIdentity::load(trust.dir_of("old")).unwrap();
    request_whoami(&trust, &url, expired).await.unwrap_err();
    request_whoami(&trust, &url, other.identity("n2")).await.unwrap_err();

    // Clients in turn refuse a server of another CA, or one with an expired certificate.
    let strange = ApiClient::new(vec![url.clone()], other.ca.certificate_pem(), Credentials::None).unwrap();
    let error = strange.get_json::<Who>("/whoami").await.unwrap_err();
    assert!(error.had_no_effect() && error.to_string().contains("UnknownIssuer"), "{error}");
    assert!(error.is_about_certificate(), "{error}");
    trust.issue("n1", DAY, long_ago).store(&trust.dir_of("n1")).unwrap();
    assert!(server.identity.reload().unwrap());
    let late = ApiClient::new(vec![url], trust.ca.certificate_pem(), Credentials::None).unwrap();
    let error = late.get_json::<Who>("/whoami").await.unwrap_err().to_string();
    assert!(error.contains("xpired"), "{error}");
}

async fn certificate_of(trust: &Trust, address: std::net::SocketAddr) -> Peer {
    let config = ec_daemon::identity::tls::client_config(trust.ca.certificate_pem(), None).unwrap();
    let stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let name = rustls_pki_types::ServerName::from(address.ip());
    let stream = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap();
    Peer::from_certificate(&stream.get_ref().1.peer_certificates().unwrap()[0]).unwrap()
}

#[tokio::test]
async fn replaced_certificate_is_used_without_restart() {
    let trust = Trust::new();
    let server = trust.serve("n1", Router::new().route("/whoami", get(whoami))).await;
    let stop = CancellationToken::new();
    let mut changes = server.identity.changes();
    let watching = tokio::spawn(server.identity.clone().watch(stop.clone()));

    let client = ApiClient::new(vec![server.url()], trust.ca.certificate_pem(), Credentials::None).unwrap();
    client.get_json::<Who>("/whoami").await.unwrap();
    let before = certificate_of(&trust, server.address).await;
    // Another process (`eccfg node enroll`, an administrator) replaces the files.
    let fresh = trust.issue("n1", 2 * DEFAULT_VALIDITY, Timestamp::now());
    fresh.store(&trust.dir_of("n1")).unwrap();
    within_deadline("the reload", changes.changed()).await.unwrap();
    let after = certificate_of(&trust, server.address).await;
    assert_ne!(before.fingerprint, after.fingerprint);
    assert_eq!(after.fingerprint, fresh.peer().fingerprint);
    client.get_json::<Who>("/whoami").await.expect("the existing connection remains open");

    // The identity of another node is refused.
    trust.issue("n2", DEFAULT_VALIDITY, Timestamp::now()).store(&trust.dir_of("n1")).unwrap();
    server.identity.reload().unwrap_err();
    assert_eq!(server.identity.current().node(), "n1");
    stop.cancel();
    within_deadline("the watch", watching).await.unwrap();
}

/// An identity of `n1` that a CA has issued, and that trusts these CAs.
fn issued_by(ca: &Ca, trusted: &[&Ca]) -> Identity {
    let key = KeyRequest::generate("n1").unwrap();
    let chain = ca.issue(key.csr_pem(), &NodeCert::new("n1", "default", NodeRole::Voter), DEFAULT_VALIDITY).unwrap();
    let ca_pem: String = trusted.iter().map(|ca| ca.certificate_pem()).collect();
    key.into_identity(&chain.pem, &ca_pem).unwrap()
}

#[tokio::test]
async fn identity_follows_its_path_through_replaced_directories() {
    let trust = Trust::new();
    let path = |name: &str| trust.dir_of(name);
    let first = issued_by(&trust.ca, &[&trust.ca]);
    first.store(&path("data/identity")).unwrap();
    std::fs::write(path("data/identity/refused"), "a rule\n").unwrap();
    std::os::unix::fs::symlink(path("data/identity"), path("link")).unwrap();
    let identity = ReloadingIdentity::load(path("link")).unwrap();
    let trusted = identity.trusted();
    tokio::spawn(identity.clone().watch(CancellationToken::new()));

    // While the directory is absent or half written, the identity and its refusals remain.
    std::fs::rename(path("data"), path("data.lost")).unwrap();
    identity.reload().unwrap_err();
    let restored_ca = trust.ca.successor().unwrap();
    let restored = issued_by(&restored_ca, &[&restored_ca]);
    std::fs::create_dir_all(path("data/identity")).unwrap();
    std::fs::copy(path("data.lost/identity/key.pem"), path("data/identity/key.pem")).unwrap();
    std::fs::write(path("data/identity/cert.pem"), restored.cert_pem()).unwrap();
    std::fs::write(path("data/identity/ca.pem"), restored.ca_pem()).unwrap();
    identity.reload().unwrap_err();
    assert_eq!(identity.trusted(), trusted);

    restored.store(&path("data/identity")).unwrap();
    within_deadline("the new directory", identity.until_distrusted(first.peer())).await;
    assert_eq!(identity.current().peer(), restored.peer());

    let linked_ca = trust.ca.successor().unwrap();
    issued_by(&linked_ca, &[&linked_ca]).store(&path("other")).unwrap();
    std::os::unix::fs::symlink(path("other"), path("link.new")).unwrap();
    std::fs::rename(path("link.new"), path("link")).unwrap();
    within_deadline("the exchanged link", identity.until_distrusted(restored.peer())).await;
}

#[tokio::test]
async fn connections_to_a_server_end_with_its_ca() {
    use ec_daemon::client::Incoming;
    let trust = Trust::new();
    let silent = || futures::stream::pending::<Result<String, std::io::Error>>();
    let events = async move || ([("content-type", "text/event-stream")], axum::body::Body::from_stream(silent()));
    let router = Router::new().route("/events", get(events)).route("/ping", get(async || "pong"));
    let server = trust.serve("n1", router).await;
    let new = trust.ca.successor().unwrap();
    let key = KeyRequest::generate("n2").unwrap();
    let contents = NodeCert::new("n2", "default", NodeRole::Client);
    let chains = [&new, &trust.ca].map(|ca| ca.issue(key.csr_pem(), &contents, DEFAULT_VALIDITY).unwrap().pem);
    let both = [trust.ca.certificate_pem(), new.certificate_pem()].concat();
    key.into_identity(&chains.concat(), &both).unwrap().store(&trust.dir_of("n2")).unwrap();
    let identity = ReloadingIdentity::load(trust.dir_of("n2")).unwrap();
    let client = ApiClient::as_node(vec![server.url()], identity.clone()).unwrap();
    client.get_bytes("/ping", 10).await.unwrap();
    let mut stream = client.events("/events", None);
    assert!(matches!(stream.next().await, Ok(Incoming::Connected)));

    std::fs::write(trust.dir_of("n2").join("ca.pem"), new.certificate_pem()).unwrap();
    assert!(identity.reload().unwrap());
    client.get_bytes("/ping", 10).await.unwrap_err();
    let after = tokio::time::timeout(common::DEADLINE / 2, stream.next()).await.expect("the stream has to end");
    assert!(matches!(after, Err(_) | Ok(Incoming::Lost(_))), "{after:?}");
}

#[tokio::test]
async fn certificate_is_renewed_once_when_due() {
    let trust = Trust::new();
    // More than two thirds of its validity have passed, but it has not expired.
    let due = trust.issue("n1", 8 * DAY, Timestamp::now() - 6 * DAY);
    assert!(due.peer().renewal_due() < Timestamp::now() && due.peer().not_after > Timestamp::now());
    due.store(&trust.dir_of("n1")).unwrap();
    let identity = ReloadingIdentity::load(trust.dir_of("n1")).unwrap();
    let mut changes = identity.changes();
    let asked = Arc::new(AtomicUsize::new(0));
    let (counter, stop) = (asked.clone(), CancellationToken::new());
    let ca = Ca::from_pem(trust.ca.certificate_pem(), &trust.ca.key_pem()).unwrap();
    let renewer = Renewer::new(identity.clone());
    let stopped = stop.clone();
    let renewing = async move {
        let issue = |present: Arc<Identity>| {
            counter.fetch_add(1, Ordering::SeqCst);
            let key = KeyRequest::generate(present.node()).unwrap();
            let cert = NodeCert::new("n1", "default", NodeRole::Voter);
            let chain = ca.issue(key.csr_pem(), &cert, DEFAULT_VALIDITY).unwrap();
            std::future::ready(key.into_identity(&chain.pem, &chain.ca_pem))
        };
        renewer.run_with(issue, stopped).await;
    };
    let waiting = async {
        within_deadline("the renewal", changes.changed()).await.unwrap();
        stop.cancel();
    };
    tokio::join!(renewing, waiting);
    assert_eq!(asked.load(Ordering::SeqCst), 1);
    assert!(identity.current().peer().renewal_due() > Timestamp::now() + 50 * DAY);
}

#[test]
fn concurrent_readers_and_writers_keep_key_and_certificate_together() {
    let trust = Trust::new();
    let now = Timestamp::now();
    let identities: Vec<_> = (1..=5).map(|days| trust.issue("n1", days * DAY, now)).collect();
    let dir = trust.dir_of("n1");
    identities[0].store(&dir).unwrap();
    let reloading = ReloadingIdentity::load(&dir).unwrap();
    std::thread::scope(|scope| {
        let write = || (0..20).for_each(|round| reloading.replace(&identities[round % 5]).unwrap());
        let writers = [(); 3].map(|()| scope.spawn(write));
        let mut loads = 0;
        // `load` fails if the three files do not match.
        while writers.iter().any(|writer| !writer.is_finished()) || loads == 0 {
            Identity::load(&dir).unwrap();
            loads += 1;
        }
    });
    assert_eq!(reloading.current().peer(), Identity::load(&dir).unwrap().peer());
    let generations = std::fs::read_dir(&dir)
        .unwrap()
        .filter(|entry| entry.as_ref().unwrap().file_name().to_string_lossy().starts_with("g-"));
    assert!(generations.count() <= 2, "old generations are removed");
}

#[test]
fn files_have_documented_paths_and_modes() {
    let trust = Trust::new();
    let dir = trust.dir_of("n1");
    trust.identity("n1");
    let mode = |path: &std::path::Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&dir.join("key.pem")), 0o600);
    assert_eq!(mode(&dir.join("cert.pem")), 0o644);
    assert_eq!(std::fs::read_to_string(dir.join("ca.pem")).unwrap(), trust.ca.certificate_pem());

    // A directory with three copied files works too; files of two identities do not.
    let plain = trust.dir_of("plain");
    std::fs::create_dir(&plain).unwrap();
    for file in ["key.pem", "cert.pem", "ca.pem"] {
        std::fs::copy(dir.join(file), plain.join(file)).unwrap();
    }
    assert_eq!(Identity::load(&plain).unwrap().node(), "n1");
    trust.identity("n2");
    std::fs::copy(trust.dir_of("n2").join("cert.pem"), plain.join("cert.pem")).unwrap();
    Identity::load(&plain).unwrap_err();
    assert!(matches!(Identity::load(&trust.dir_of("none")), Err(IdentityError::Missing { .. })));

    let ca_dir = trust.dir_of("ca");
    trust.ca.store(&ca_dir).unwrap();
    assert_eq!(mode(&ca_dir.join("ca-key.pem")), 0o600);
    let loaded = Ca::load(&ca_dir).unwrap();
    assert_eq!((loaded.fingerprint(), loaded.cluster_name()), (trust.ca.fingerprint(), "test".into()));
    Ca::from_pem(Ca::create("other").unwrap().certificate_pem(), &trust.ca.key_pem()).unwrap_err();
}

#[test]
fn only_the_key_of_a_request_is_used() {
    let trust = Trust::new();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut greedy = rcgen::CertificateParams::new(vec!["evil.example".into()]).unwrap();
    greedy.distinguished_name.push(rcgen::DnType::CommonName, "n1");
    greedy.distinguished_name.push(rcgen::DnType::OrganizationalUnitName, "voter");
    greedy.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    let csr = greedy.serialize_request(&key).unwrap().pem().unwrap();
    let cert = NodeCert::new("web1", "default", NodeRole::Client)
        .with_address("web1.example:2027")
        .with_address("[fe80::1]:5")
        .with_address("0.0.0.0:2027");
    let chain = trust.ca.issue(&csr, &cert, DEFAULT_VALIDITY).unwrap();
    let leaf = CertificateDer::from_pem_slice(chain.pem.as_bytes()).unwrap();
    let peer = Peer::from_certificate(&leaf).unwrap();
    assert_eq!((&*peer.node, peer.role), ("web1", NodeRole::Client));
    assert!(peer.not_before < Timestamp::now() - Duration::from_secs(23 * 3600), "backdated for slow clocks");
    let text = format!("{:?}", x509_parser::parse_x509_certificate(&leaf).unwrap().1);
    assert!(!text.contains("evil.example") && !text.contains("key_cert_sign: true"), "{text}");
    let (_, parsed) = x509_parser::parse_x509_certificate(&leaf).unwrap();
    let names = format!("{:?}", parsed.subject_alternative_name().unwrap().unwrap().value);
    for name in ["web1.example", "localhost", "DNSName(\"web1\")", "IPAddress([127, 0, 0, 1])", "IPAddress([254, 128,"]
    {
        assert!(names.contains(name), "{names} lacks {name}");
    }
    assert!(!names.contains("[0, 0, 0, 0]") && !parsed.is_ca());

    let tampered = csr.replacen(&csr[40..44], "AAAA", 1);
    trust.ca.issue(&tampered, &cert, DEFAULT_VALIDITY).unwrap_err();
    for (node, subcluster) in [
        ("", "default"),
        ("N1", "default"),
        ("../x", "default"),
        ("global", "default"),
        ("n1", "global"),
        ("n1", "a/b"),
    ] {
        let cert = NodeCert::new(node, subcluster, NodeRole::Client);
        assert!(trust.ca.issue(&csr, &cert, DEFAULT_VALIDITY).is_err(), "{node:?} in {subcluster:?} was issued");
    }
    let mut wild = cert.clone();
    wild.names = vec!["*.example".into()];
    trust.ca.issue(&csr, &wild, DEFAULT_VALIDITY).unwrap_err();
}

#[test]
fn certificate_covers_only_its_names() {
    let trust = Trust::new();
    let key = ec_daemon::identity::KeyRequest::generate("n1").unwrap();
    let cert =
        NodeCert::new("n1", "default", NodeRole::Voter).with_address("Web1.example:2027").with_address("[fe80::1]:5");
    let chain = trust.ca.issue(key.csr_pem(), &cert, DEFAULT_VALIDITY).unwrap();
    let identity = key.into_identity(&chain.pem, &chain.ca_pem).unwrap();
    let covers = |names: &[&str]| identity.covers(&names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>());
    assert!(covers(&["web1.EXAMPLE", "[FE80:0::1]:2027", "0.0.0.0:2027", "127.0.0.1:1", "localhost", "n1"]));
    assert!(covers(&[]) && !covers(&["web1.example", "web2.example"]) && !covers(&["10.0.0.1:2027"]));
}

#[tokio::test]
async fn client_certificate_is_refused_as_a_server() {
    let trust = Trust::new();
    let server = trust.serve("n1", Router::new().route("/", get(async || "ok"))).await;
    let ca = trust.ca.certificate_pem();
    for (role, is_server) in [(NodeRole::Learner, true), (NodeRole::Client, false)] {
        let key = KeyRequest::generate("n1").unwrap();
        let chain = trust.ca.issue(key.csr_pem(), &NodeCert::new("n1", "default", role), DEFAULT_VALIDITY).unwrap();
        server.identity.replace(&key.into_identity(&chain.pem, &chain.ca_pem).unwrap()).unwrap();
        let trusting = ApiClient::new(vec![server.url()], ca, Credentials::None).unwrap();
        let (pinned, _) = ApiClient::pinned(vec![server.url()], trust.ca.fingerprint()).unwrap();
        for client in [trusting, pinned] {
            let refusal = client.get_bytes("/", 10).await.err().map(|error| ec_wire::error::Chain(&error).to_string());
            assert_eq!(refusal.is_none(), is_server, "{refusal:?}");
            assert!(refusal.as_ref().is_none_or(|why| why.contains("not a server's")), "{refusal:?}");
        }
        let address = server.address.to_string();
        let peer = ec_daemon::client::node_connection::connect_to_server(&server.identity, "n1", &address, b"h2").await;
        assert_eq!(peer.is_ok(), is_server);
        ApiClient::of_daemon(server.url(), ca, Credentials::None).unwrap().get_bytes("/", 10).await.unwrap();
    }
}

/// Knows one key.
#[derive(Debug)]
struct OneKey(ec_daemon::identity::Fingerprint);

impl ec_daemon::identity::KnownKeys for OneKey {
    fn knows(&self, peer: &Peer) -> bool {
        peer.key == self.0
    }
}

#[tokio::test]
async fn dates_count_unless_the_key_is_known() {
    use ec_daemon::identity::{Admission, tls};
    let trust = Trust::new();
    let server = trust.serve("n1", Router::new()).await;
    let expired = trust.issue("n1", DAY, Timestamp::now() - 10 * DAY);
    server.identity.replace(&expired).unwrap();
    let client = trust.identity("n2");
    let connects = async |known: &Identity| {
        let admission = Admission::AlsoKnown(Arc::new(OneKey(known.peer().key)));
        let config = tls::node_client_config(client.clone(), admission).unwrap();
        ec_daemon::client::node_connection::connect_with(config, "n1", &server.address.to_string(), b"h2").await.is_ok()
    };
    assert!(connects(&expired).await);
    assert!(!connects(&client.current()).await);
    // A known key does not outlast the removal of its machine.
    std::fs::write(client.dir().join("refused"), format!("{}\n", expired.peer().key)).unwrap();
    client.reload().unwrap();
    assert!(!connects(&expired).await);
}
