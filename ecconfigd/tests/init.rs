//! `init` and start: the files that are written, repeated and interrupted runs, restarts.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use config_documents::schema::ecconfigd::Limits as Settings;
use ec_daemon::identity::{Ca, DEFAULT_VALIDITY, KeyRequest, NodeCert, NodeRole, ReloadingIdentity};
use ecconfigd::server::{Options, Server, StartError};
use ecconfigd::setup::SetupError;
use ecconfigd::setup::init::init;

use crate::support;
use crate::support::{TestServer, init_options};

#[tokio::test]
async fn init_writes_the_documented_files() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let report = init(&init_options(&data)).await.unwrap();
    assert_eq!((report.cluster.as_str(), report.node.as_str()), ("test", "n1"));
    assert!(fs::read_to_string(data.join("ca.pem")).unwrap().starts_with("-----BEGIN CERTIFICATE-----"));
    let password = fs::read_to_string(data.join("admin-password")).unwrap();
    assert!(password.trim().len() >= 20 && password.trim().bytes().all(|b| b.is_ascii_alphanumeric()));
    let mode = |name: &str| fs::metadata(data.join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("admin-password"), mode("ca-key.pem"), mode("identity/key.pem")), (0o600, 0o600, 0o600));
    assert_eq!(["raft", "repos", "uploads", "state.redb"].map(mode), [0o700, 0o700, 0o700, 0o600]);
    assert_eq!(mode("ca.pem"), 0o644, "the CA's certificate is public");
    assert_eq!(ec_daemon::identity::Identity::load(&data.join("identity")).unwrap().node(), "n1");

    let again = init(&init_options(&data)).await;
    assert!(matches!(again, Err(SetupError::Done { .. })), "{again:?}");
    assert_eq!(fs::read_to_string(data.join("admin-password")).unwrap(), password, "nothing was changed");
}

#[tokio::test]
async fn interrupted_init_can_be_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    init(&init_options(&data)).await.unwrap();
    // Killed before the last step …
    fs::remove_file(data.join("ecconfigd.toml")).unwrap();
    let unfinished = Server::start(Options { data: data.clone(), ..Options::default() }).await;
    assert!(matches!(unfinished, Err(StartError::NoCluster { .. })));
    init(&init_options(&data)).await.unwrap();
    // … and after writing only the password.
    let server = TestServer::run(dir, Settings::default()).await;
    assert_eq!(server.get("/api/v1/whoami").await.status(), 200);

    let early = tempfile::tempdir().unwrap();
    let data = early.path().join("data");
    fs::create_dir(&data).unwrap();
    fs::write(data.join("admin-password"), "fromBefore123456\n").unwrap();
    let ca_key = fs::read(server.data().join("ca-key.pem")).unwrap();
    fs::write(data.join("ca-key.pem"), &ca_key).unwrap();
    init(&init_options(&data)).await.unwrap();
    assert_eq!(fs::read(data.join("ca-key.pem")).unwrap(), ca_key);
    let server = TestServer::run(early, Settings::default()).await;
    assert_eq!(server.password, "fromBefore123456");
    assert_eq!(server.get("/api/v1/whoami").await.status(), 200);
}

#[tokio::test]
async fn invalid_names_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    for (node, subcluster, name) in
        [("N1", "default", "c"), ("n1", "global", "c"), ("default", "default", "c"), ("n1", "default", "a b")]
    {
        let mut options = init_options(&dir.path().join("data"));
        (options.node, options.subcluster, options.cluster) = (node.into(), subcluster.into(), name.into());
        assert!(matches!(init(&options).await, Err(SetupError::Name(_))), "{node} {subcluster} {name}");
    }
    assert!(!dir.path().join("data").exists(), "nothing was created");
}

#[tokio::test]
async fn named_subcluster_has_its_repository() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = init_options(&dir.path().join("data"));
    options.subcluster = "east".into();
    init(&options).await.unwrap();
    let server = TestServer::run(dir, Settings::default()).await;
    let target = server.json("/api/v1/nodes/n1/target").await;
    let names: Vec<_> = target["repos"].as_object().unwrap().keys().cloned().collect();
    assert_eq!(names, ["east", "global"]);
}

#[tokio::test]
async fn restart_keeps_repositories_and_revisions() {
    let server = TestServer::start().await;
    server.commit("default", &[("default/a", "kept\n")]).await;
    let dir = server.stop().await;
    let server = TestServer::run(dir, Settings::default()).await;
    assert_eq!(server.head("default").await, 2);
    assert_eq!(server.get("/api/v1/repos/default/files/default/a").await.text().await.unwrap(), "kept\n");
    assert_eq!(server.json("/api/v1/repos/default/watch?after=1").await["revision"], 2);
}

#[tokio::test]
async fn second_server_cannot_lock_the_directory() {
    let server = TestServer::start().await;
    let second = Server::start(Options { data: server.data(), ..Options::default() }).await;
    match second {
        Err(StartError::Lock(error)) => assert!(error.to_string().contains("ecconfigd of node n1"), "{error}"),
        other => panic!("{:?}", other.err()),
    }
}

#[tokio::test]
async fn invalid_setting_is_reported_with_its_line() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    init(&init_options(&data)).await.unwrap();
    fs::write(data.join("ecconfigd.toml"), "listen = \"127.0.0.1:0\"\n[limits]\nwatcher = 3\n").unwrap();
    let error = Server::start(Options { data, ..Options::default() }).await.err().unwrap().to_string();
    assert!(error.contains("ecconfigd.toml:3") && error.contains("watcher"), "{error}");
}

/// The clock was ahead when the certificate was issued, once before the start and once while the server runs.
#[tokio::test(flavor = "multi_thread")]
async fn certificate_of_the_future_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    init(&init_options(&data)).await.unwrap();
    let identity = ReloadingIdentity::load(data.join("identity")).unwrap();
    let ca = Ca::load(&data).unwrap();
    let issue_ahead = |identity: &ReloadingIdentity| {
        let (key, now) = (KeyRequest::generate("n1").unwrap(), jiff::Timestamp::now());
        let contents = NodeCert::new("n1", "default", NodeRole::Voter);
        let ahead = ca
            .issue_at(key.csr_pem(), &contents, DEFAULT_VALIDITY, now + jiff::SignedDuration::from_hours(30 * 24))
            .unwrap();
        identity.replace(&key.into_identity(&ahead.pem, &ahead.ca_pem).unwrap()).unwrap();
    };
    issue_ahead(&identity);
    let server = TestServer::run(dir, Settings::default()).await;
    assert_eq!(server.get("/api/v1/whoami").await.status(), 200);
    let identity = server.server.app().identity.clone();
    issue_ahead(&identity);
    let deadline = tokio::time::Instant::now() + support::DEADLINE;
    loop {
        // Both valid and on record: with it the server's programs act as the node.
        let client = server.client_of(identity.clone());
        match client.get(server.url("/api/v1/whoami")).send().await {
            Ok(response) if response.status() == 200 => break,
            other => assert!(tokio::time::Instant::now() < deadline, "{other:?}"),
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}

/// Many containers have no IPv6.
#[tokio::test]
#[ignore = "release tier"]
async fn both_wildcards_are_served_together() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let port = support::reserve_port(std::net::Ipv6Addr::UNSPECIFIED).port();
    let mut options = init_options(&data);
    options.listen = ["[::]", "0.0.0.0"].map(|host| format!("{host}:{port}").parse().unwrap()).into();
    init(&options).await.unwrap();
    let client = support::client(&fs::read_to_string(data.join("ca.pem")).unwrap(), None, None);
    // As init wrote them, in the other order, and IPv6 alone, which accepts both.
    for listen in [vec![], vec![options.listen[1].clone(), options.listen[0].clone()], vec![options.listen[0].clone()]]
    {
        let server = Server::start(Options { data: data.clone(), listen, ..Options::default() }).await.unwrap();
        for host in ["127.0.0.1", "[::1]"] {
            let response = client.get(format!("https://{host}:{port}/healthz")).send().await.unwrap();
            assert_eq!(response.status(), 200);
        }
        let _ = server.shutdown().await;
    }
}

#[tokio::test]
async fn inherited_sockets_are_served() {
    assert_serves_inherited(["127.0.0.1:0", "127.0.0.1:0"]).await;
}

#[tokio::test]
#[ignore = "release tier"]
async fn inherited_sockets_of_both_families_are_served() {
    assert_serves_inherited(["127.0.0.1:0", "[::1]:0"]).await;
}

async fn assert_serves_inherited(listen: [&str; 2]) {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    init(&init_options(&data)).await.unwrap();
    let sockets = listen.map(|address| std::net::TcpListener::bind(address).unwrap());
    let addresses = sockets.each_ref().map(|socket| socket.local_addr().unwrap());
    let options = Options { data: data.clone(), inherited: sockets.into(), ..Options::default() };
    let server = Server::start(options).await.unwrap();
    let served = server.addresses();
    assert!(
        served.starts_with(&addresses) && served.len() > addresses.len(),
        "in addition to the configured address: {served:?}"
    );
    let client = support::client(&fs::read_to_string(data.join("ca.pem")).unwrap(), None, None);
    for address in addresses {
        assert_eq!(client.get(format!("https://{address}/healthz")).send().await.unwrap().status(), 200);
    }
    let _ = server.shutdown().await;
}
