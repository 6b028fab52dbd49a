//! Nodes whose certificate is not valid yet, because a clock was ahead when it was issued.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ec_daemon::client::ApiClient;
use ec_daemon::enroll::Renewer;
use ec_daemon::identity::{Ca, Identity, KeyRequest, NodeCert, NodeRole, ReloadingIdentity};
use ecconfigd::server::{Options, Server};
use ecconfigd::setup::join;
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::entry::CertificateRecord;
use jiff::Timestamp;
use reqwest::Method;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::support;
use crate::support::{DEADLINE, TestServer, problem};

const LIFE: Duration = Duration::from_secs(90 * 24 * 3600);

/// Replaces a registered node's identity by one that a server has issued with its clock 70 days ahead.
async fn issue_ahead(server: &TestServer, node: &str, role: NodeRole, dir: &Path) -> Identity {
    let key = KeyRequest::generate(node).unwrap();
    let ahead = Timestamp::now() + jiff::SignedDuration::from_hours(70 * 24);
    let contents = NodeCert::new(node, "default", role).with_address("10.9.8.7:2027");
    let chain = Ca::load(&server.data()).unwrap().issue_at(key.csr_pem(), &contents, LIFE, ahead).unwrap();
    let identity = key.into_identity(&chain.pem, &chain.ca_pem).unwrap();
    let record = CertificateRecord {
        serial: String::new(),
        fingerprint: identity.peer().fingerprint.to_string(),
        issued_time_ms: 0,
        not_after_time_ms: 0,
    };
    server.server.app().core.nodes().certificate_issued(&Actor::Server, &node.parse().unwrap(), record).await.unwrap();
    identity.store(dir).unwrap();
    assert!(identity.peer().is_of_the_future());
    identity
}

async fn wait_valid(identity: &ReloadingIdentity) {
    let mut changes = identity.changes();
    let valid = async {
        while identity.current().peer().is_of_the_future() {
            changes.changed().await.unwrap();
        }
    };
    tokio::time::timeout(DEADLINE, valid).await.expect("a new certificate");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_replaces_certificate_of_the_future() {
    let server = TestServer::start().await;
    server.enroll("web1").await;
    server.commit("global", &[("cluster.toml", "[node.web1]\naddress = \"10.9.8.6\"\n")]).await;
    let dir = server.dir.path().join("web1");
    let ahead = issue_ahead(&server, "web1", NodeRole::Client, &dir).await;
    let identity = ReloadingIdentity::load(&dir).unwrap();
    let client = ApiClient::as_node(vec![server.url("").parse().unwrap()], identity.clone()).unwrap();
    assert!(client.get_json::<Value>("/api/v1/whoami").await.is_err(), "TLS refuses the certificate");
    let stop = CancellationToken::new();
    let renewing = tokio::spawn(Renewer::new(identity.clone()).run(client.clone(), stop.clone()));
    wait_valid(&identity).await;
    stop.cancel();
    renewing.await.unwrap();
    assert_eq!(client.get_json::<Value>("/api/v1/whoami").await.unwrap()["name"], "web1");
    assert_eq!(identity.current().names()[4..], ["10.9.8.6"], "a client gets only the names on record");

    // Another key proves nothing, and a valid certificate needs no such request.
    let reissue = async |identity: &Identity| {
        let key = KeyRequest::generate("web1").unwrap();
        let body = json!({"certificate_pem": identity.cert_pem(), "csr_pem": key.csr_pem()});
        let refused = server.anonymous(Method::POST, "/api/v1/reissue").json(&body).send().await.unwrap();
        problem(refused).await
    };
    let refused = reissue(&ahead).await;
    assert_eq!(refused["status"], 403, "{refused}");
    assert!(refused["detail"].as_str().unwrap().contains("not signed with the certificate's key"), "{refused}");
    let servers = || vec![server.url("").parse().unwrap()];
    let refused = ec_daemon::enroll::reissue::reissue(servers(), &identity.current()).await.unwrap_err();
    let refused = ec_wire::error::Chain(&refused).to_string();
    assert!(refused.contains("is valid here since") && refused.contains("the clock of that machine"), "{refused}");
    // A removed node does not return this way.
    assert_eq!(server.request(Method::DELETE, "/api/v1/nodes/web1").send().await.unwrap().status(), 204);
    let refused = ec_daemon::enroll::reissue::reissue(servers(), &ahead).await.unwrap_err();
    let refused = ec_wire::error::Chain(&refused).to_string();
    assert!(refused.contains("was removed from this cluster"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_replaces_certificate_of_the_future() {
    let first = TestServer::start().await;
    let token: Value = first.post("/api/v1/node-tokens", &json!({"client": false})).await.json().await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let address = support::reserve_port(std::net::Ipv4Addr::LOCALHOST);
    let options = join::Options {
        data: dir.path().to_owned(),
        node: "n2".into(),
        listen: vec![address.to_string().parse().unwrap()],
        advertise: None,
        servers: vec![first.url("").parse().unwrap()],
        token: token["token"].as_str().unwrap().parse().unwrap(),
        learner: true,
        config: None,
    };
    join::join(&options).await.unwrap();
    let run = async || {
        let server = Server::start(Options { data: dir.path().to_owned(), ..Options::default() }).await.unwrap();
        server.app().core.wait_ready(DEADLINE).await.unwrap();
        server
    };
    // It knows the voters from then on.
    let _ = run().await.shutdown().await;
    issue_ahead(&first, "n2", NodeRole::Learner, &dir.path().join("identity")).await;
    let learner = run().await;
    let identity: Arc<ReloadingIdentity> = learner.app().identity.clone();
    wait_valid(&identity).await;
    let revision = first.commit("default", &[("default/x.txt", "x")]).await;
    learner.app().core.repos().wait_revision(&"default".parse().unwrap(), revision, DEADLINE).await.unwrap();
    let _ = learner.shutdown().await;
}
