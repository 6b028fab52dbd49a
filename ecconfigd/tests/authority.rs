//! Keys on record: renewals after an expiry, and the rotation of the CA against a holder of the old key.

use std::sync::Arc;
use std::time::Duration;

use ec_daemon::client::{ApiClient, Call, node_connection};
use ec_daemon::enroll::reissue::reissue;
use ec_daemon::enroll::{fetch_trust, refusal_hint, renew};
use ec_daemon::identity::{Ca, Identity, IdentityError, KeyRequest, NodeCert, NodeRole, ReloadingIdentity};
use ec_wire::authority::{CaRotation, RotationStep, X_PROGRAMS};
use ec_wire::error::Chain;
use ecconfigd::server::renew_now;
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::certificates::certificate_record;
use futures::FutureExt as _;
use jiff::Timestamp;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::join;
use crate::support::{DEADLINE, TestServer, problem};

const DAY: Duration = Duration::from_secs(24 * 3600);
pub const ROTATION: &str = "/api/v1/ca/rotation";

pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(DEADLINE, waiting).await.expect(what);
}

pub fn client(server: &TestServer, identity: &Arc<ReloadingIdentity>) -> ApiClient {
    ApiClient::as_node(vec![server.url("").parse().unwrap()], identity.clone()).unwrap()
}

pub fn stored(server: &TestServer, identity: &Identity) -> Arc<ReloadingIdentity> {
    let dir = server.dir.path().join(identity.peer().fingerprint.to_string());
    identity.store(&dir).unwrap();
    ReloadingIdentity::load(dir).unwrap()
}

pub async fn is_accepted(server: &TestServer, identity: &Arc<ReloadingIdentity>) -> bool {
    client(server, identity).get_json::<Value>("/api/v1/whoami").await.is_ok()
}

/// Authenticates with an identity, and waits until that is on record.
pub async fn use_key(server: &TestServer, identity: &Arc<ReloadingIdentity>) {
    let authority = server.server.app().core.authority();
    let is_recorded = async || {
        assert!(is_accepted(server, identity).await);
        !authority.is_use_unrecorded(identity.current().peer())
    };
    until("the key on record", is_recorded).await;
}

/// The same key with a certificate that expired so many days ago, as the newest on record.
async fn expired(server: &TestServer, identity: &Identity, days: u32) -> Identity {
    let key = identity.request_with_same_key().unwrap();
    let contents = NodeCert::new(identity.node(), "default", NodeRole::Client);
    let issued = Timestamp::now() - DAY * (days + 90);
    let chain = Ca::load(&server.data()).unwrap().issue_at(key.csr_pem(), &contents, DAY * 90, issued).unwrap();
    let record = certificate_record(&chain.pem, chain.not_after).unwrap();
    let node = identity.node().parse().unwrap();
    server.server.app().core.nodes().certificate_issued(&Actor::Server, &node, record).await.unwrap();
    key.into_identity(&chain.pem, &chain.ca_pem).unwrap()
}

pub async fn reissued(server: &TestServer, identity: &Identity) -> Result<Identity, String> {
    reissue(vec![server.url("").parse().unwrap()], identity).await.map_err(|error| refusal(&error))
}

/// The text of a refusal for good, which has to advise a new enrolment.
pub fn refusal(error: &IdentityError) -> String {
    assert!(refusal_hint(error).is_some_and(|hint| hint.contains("eccfg node enroll --replace")), "{error:?}");
    Chain(error).to_string()
}

/// What a holder of a CA's key can make: any name and role, for a key of its own.
fn forged(server: &TestServer, ca: &Ca, node: &str, role: NodeRole, trusted: &str) -> Arc<ReloadingIdentity> {
    let key = KeyRequest::generate(node).unwrap();
    let chain = ca.issue(key.csr_pem(), &NodeCert::new(node, "default", role), DAY).unwrap();
    stored(server, &key.into_identity(&chain.pem, trusted).unwrap())
}

/// Whether the server accepts the hello of another server with this identity.
async fn is_peer(server: &TestServer, identity: &Arc<ReloadingIdentity>) -> bool {
    let address = server.server.addresses()[0].to_string();
    let connecting = node_connection::connect_to_server(identity, "n1", &address, ecconfigd_replica::peer::ALPN);
    let Ok(mut stream) = connecting.await else { return false };
    let hello = br#"{"from":1,"to":1,"lane":"calls","build":""}"#;
    let length = u32::try_from(hello.len()).unwrap().to_le_bytes();
    let mut answer = Vec::new();
    let exchange = async {
        stream.write_all(&[&b"ECPEER\x01\x00"[..], &length, hello].concat()).await?;
        stream.shutdown().await?;
        stream.read_to_end(&mut answer).await
    };
    drop(exchange.await);
    let answer = String::from_utf8_lossy(&answer);
    answer.contains("build") && !answer.contains("refused")
}

pub async fn rotation(server: &TestServer) -> CaRotation {
    serde_json::from_value(server.json(ROTATION).await).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_certificate_renews_only_the_present_key() {
    let server = TestServer::start().await;
    let first = server.enroll("web1").await;
    use_key(&server, &first).await;
    let too_old = expired(&server, &first.current(), 370).await;
    assert!(reissued(&server, &too_old).await.unwrap_err().contains("certificate_grace"));

    let away = expired(&server, &first.current(), 360).await;
    assert!(!is_accepted(&server, &stored(&server, &away)).await, "it is good for nothing else");
    let back = stored(&server, &reissued(&server, &away).await.unwrap());
    let audit = server.get("/api/v1/audit").await.text().await.unwrap();
    assert!(audit.contains("node.renew-expired"), "{audit}");
    assert!(fetch_trust(&client(&server, &back), &back).await.unwrap().unwrap().renew, "a new key is due");
    back.replace(&renew(&client(&server, &back), &back.current()).await.unwrap()).unwrap();
    use_key(&server, &back).await;
    assert!(reissued(&server, &away).await.unwrap_err().contains("has a newer key"));

    let away = expired(&server, &back.current(), 1).await;
    assert_eq!(server.request(Method::DELETE, "/api/v1/nodes/web1").send().await.unwrap().status(), 204);
    assert!(reissued(&server, &away).await.unwrap_err().contains("was removed"));
    server.enroll("web1").await;
    assert!(reissued(&server, &away).await.unwrap_err().contains("not among the newest"));
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_that_are_never_stored_keep_the_key() {
    let server = TestServer::start().await;
    let identity = server.enroll("web1").await;
    for _ in 0..12 {
        renew(&client(&server, &identity), &identity.current()).await.unwrap();
    }
    assert!(is_accepted(&server, &identity).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_former_key_renews_nothing() {
    let server = TestServer::start().await;
    let identity = server.enroll("web1").await;
    let copied = stored(&server, &identity.current());
    identity.replace(&renew(&client(&server, &identity), &identity.current()).await.unwrap()).unwrap();
    use_key(&server, &identity).await;
    let refused = renew(&client(&server, &copied), &copied.current()).await.unwrap_err();
    assert!(refusal(&refused).contains("has used a newer key"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_with_a_former_key_renews_nothing() {
    let voter = TestServer::start().await;
    let dir = tempfile::tempdir().unwrap();
    let options = join::options(&voter, dir.path(), "n2", &join::token(&voter).await);
    ecconfigd::setup::join::join(&ecconfigd::setup::join::Options { learner: true, ..options }).await.unwrap();
    let learner = join::run(dir.path()).await;
    let former = learner.app().identity.current();
    // The learner's own task may hold the lock of renewals.
    until("a renewal", async || renew_now(learner.app(), &[]).await.is_ok()).await;
    let authority = voter.server.app().core.authority();
    until("the use of the new key", async || authority.view().is_superseded(former.peer())).await;
    let _ = learner.shutdown().await;

    former.store(&dir.path().join("identity")).unwrap();
    let copy = join::run(dir.path()).await;
    let is_refused =
        async || renew_now(copy.app(), &[]).await.unwrap_err().to_string().contains("has used a newer key");
    until("the refusal", is_refused).await;
    let _ = copy.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_waits_only_for_programs_that_report() {
    let server = TestServer::start().await;
    let former = server.enroll("former").await;
    let web = server.enroll("web1").await;
    let sibling = ReloadingIdentity::load(web.dir()).unwrap();
    let old = web.current().ca_fingerprint().to_string();
    let report = async |logd: &[&str]| {
        let programs = json!([{"program": "logd", "cas": logd}]).to_string();
        client(&server, &web).send(Call::get("/api/v1/trust").header(X_PROGRAMS, &programs)).await.unwrap();
    };
    let behind = async || rotation(&server).await.behind.iter().map(ToString::to_string).collect::<Vec<_>>();
    use_key(&server, &former).await;
    use_key(&server, &web).await;
    report(&[&old]).await;

    assert_eq!(server.request(Method::POST, ROTATION).send().await.unwrap().status(), 200);
    until("the new certificate of the server", async || rotation(&server).await.lacking == ["former", "web1"]).await;
    for node in [&former, &web] {
        node.replace(&renew(&client(&server, node), &node.current()).await.unwrap()).unwrap();
        use_key(&server, node).await;
    }
    assert!(is_accepted(&server, &sibling).await, "a program that is refused reloads at once");
    let new = web.current().ca_fingerprint().to_string();
    for without_new_certificate in [vec![old.as_str()], vec![old.as_str(), new.as_str()]] {
        report(&without_new_certificate).await;
        until("logd alone is behind", async || behind().await == ["logd on web1"]).await;
    }
    report(&[&new, &old]).await;
    assert_eq!(behind().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn old_key_forges_nothing_once_a_rotation_begins() {
    let server = TestServer::start().await;
    let stolen = Ca::load(&server.data()).unwrap();
    let web = server.enroll("web1").await;
    let off = server.enroll("web2").await;
    use_key(&server, &off).await;
    let copied = stored(&server, &web.current());
    assert!(is_peer(&server, &forged(&server, &stolen, "n1", NodeRole::Voter, &server.ca_pem)).await);
    let token: Value = server.post("/api/v1/node-tokens", &json!({})).await.json().await.unwrap();

    assert_eq!(server.request(Method::POST, ROTATION).send().await.unwrap().status(), 200);
    let both = rotation(&server).await.ca_pem;
    assert!(!is_peer(&server, &forged(&server, &stolen, "n1", NodeRole::Voter, &both)).await);
    assert!(!is_accepted(&server, &forged(&server, &stolen, "web1", NodeRole::Client, &both)).await);
    let token = token["token"].as_str().unwrap().parse().unwrap();
    assert!(ec_daemon::enroll::enroll(vec![server.url("").parse().unwrap()], &token, "web3").await.is_err());

    until("the new certificate of the server", async || rotation(&server).await.lacking == ["web1", "web2"]).await;
    assert!(is_accepted(&server, &off).await, "a node that knows only the old CA still works");
    assert!(fetch_trust(&client(&server, &web), &web).await.unwrap().unwrap().renew);
    let is_refused_by_daemons = |other: &ReloadingIdentity| web.until_distrusted(other.current().peer()).now_or_never();
    assert!(is_refused_by_daemons(&forged(&server, &stolen, "web2", NodeRole::Client, &both)).is_some());
    assert!(is_refused_by_daemons(&off).is_none());
    web.replace(&renew(&client(&server, &web), &web.current()).await.unwrap()).unwrap();
    use_key(&server, &web).await;
    assert!(!is_accepted(&server, &copied).await, "its successor was used");

    until("the secrets", async || rotation(&server).await.secrets_encrypted).await;
    let finish = format!("{ROTATION}/finish");
    let way_back = || server.server.app().core.upgrade().way_back().unwrap();
    assert!(way_back().is_some());
    let refused = problem(server.post(&finish, &json!({})).await).await;
    assert_eq!(refused["detail"], "this would cut off web2");
    let finished: CaRotation = server.post(&finish, &json!({"cut_off": ["web2"]})).await.json().await.unwrap();
    assert_eq!((finished.step, &finished.accounts[..]), (RotationStep::Finished, &["admin".to_owned()][..]));
    assert_eq!(way_back(), None, "a backup from before an upgrade has the old CA");
    assert!(!is_accepted(&server, &off).await);
    let view = server.server.app().core.authority().view();
    let cut_off = view.nodes.values().filter(|node| view.is_cut_off(node));
    assert_eq!(cut_off.map(|node| node.name.as_str()).collect::<Vec<_>>(), ["web2"]);
    let has_new_files = async || Ca::load(&server.data()).is_ok_and(|ca| ca.certificate_pem() == finished.ca_pem);
    until("the new ca.pem and key", has_new_files).await;
    assert!(!server.data().join("ca-next-key.pem").exists());
    assert!(!is_peer(&server, &forged(&server, &stolen, "n1", NodeRole::Voter, &both)).await);
    fetch_trust(&client(&server, &web), &web).await.unwrap();
    assert_eq!(web.current().ca_pem(), finished.ca_pem);
    assert!(is_accepted(&server, &web).await);
}
