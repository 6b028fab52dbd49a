//! What a restored cluster makes of the certificates of the lost one, and what its diagnosis says.

use std::io::Cursor;
use std::time::Duration;

use config_documents::schema::ecconfigd::Limits;
use ec_daemon::backup::{Decryption, new_key};
use ec_daemon::enroll::{enroll, renew};
use ec_daemon::identity::{Ca, Identity, KeyRequest, NodeCert, NodeRole};
use ecconfigd::setup::restore::{Options, RestoredCa, restore_with};
use reqwest::Method;
use serde_json::{Value, json};

use crate::authority::{ROTATION, client, is_accepted, refusal, reissued, rotation, stored, until, use_key};
use crate::support::{self, TestServer};

struct Backup {
    file: Vec<u8>,
    key: Decryption,
}

async fn back_up(server: &TestServer) -> Backup {
    let (key, recipient) = new_key();
    let key_file = server.dir.path().join("backup.key");
    std::fs::write(&key_file, key.as_bytes()).unwrap();
    let response = server.post("/api/v1/backup", &json!({"recipients": [recipient]})).await;
    assert_eq!(response.status(), 200);
    Backup { file: response.bytes().await.unwrap().to_vec(), key: Decryption::from_key_file(&key_file).unwrap() }
}

/// Stops a server, and starts one of the same name from the backup.
async fn restored(lost: TestServer, backup: Backup, ca: RestoredCa) -> TestServer {
    let password = lost.password.clone();
    let dir = lost.stop().await;
    let data = dir.path().join("data");
    std::fs::remove_dir_all(&data).unwrap();
    let options = Options {
        data: data.clone(),
        node: "n1".into(),
        listen: vec!["127.0.0.1:0".parse().unwrap()],
        advertise: None,
        subcluster: None,
        decryption: backup.key,
        config: None,
    };
    restore_with(options, ca, Cursor::new(backup.file)).await.unwrap();
    std::fs::write(data.join("admin-password"), password).unwrap();
    TestServer::run(dir, Limits::default()).await
}

/// A certificate for a new key that no backup has on record, and that expires within a second.
fn short_lived(server: &TestServer, node: &str, role: NodeRole) -> Identity {
    let key = KeyRequest::generate(node).unwrap();
    let contents = NodeCert::new(node, "default", role);
    let chain = Ca::load(&server.data()).unwrap().issue(key.csr_pem(), &contents, Duration::from_secs(1)).unwrap();
    key.into_identity(&chain.pem, &chain.ca_pem).unwrap()
}

async fn examination(server: &TestServer) -> String {
    server.get("/api/v1/doctor").await.text().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_certificate_newer_than_the_backup_renews() {
    let lost = TestServer::start().await;
    let of_backup = lost.enroll("web1").await;
    use_key(&lost, &of_backup).await;
    lost.enroll("web2").await;
    let backup = back_up(&lost).await;
    let copy = short_lived(&lost, "web1", NodeRole::Client);
    let present = short_lived(&lost, "web1", NodeRole::Client);
    let removed = short_lived(&lost, "web2", NodeRole::Client);
    let enrolled_later = short_lived(&lost, "web3", NodeRole::Client);
    let lost_server = short_lived(&lost, "n1", NodeRole::Voter);

    let server = restored(lost, backup, RestoredCa::OfBackup).await;
    assert_eq!(server.request(Method::DELETE, "/api/v1/nodes/web2").send().await.unwrap().status(), 204);
    until("the expiry", async || lost_server.peer().has_expired()).await;
    let back = stored(&server, &reissued(&server, &present).await.unwrap());
    assert!(is_accepted(&server, &back).await);
    assert!(reissued(&server, &enrolled_later).await.is_err(), "the lost cluster may have removed it");

    let refused = renew(&client(&server, &of_backup), &of_backup.current()).await.unwrap_err();
    assert!(refusal(&refused).contains("has used a newer key"), "{refused:?}");
    assert!(reissued(&server, &copy).await.unwrap_err().contains("not among the newest"));
    assert!(reissued(&server, &removed).await.unwrap_err().contains("was removed"));
    assert!(reissued(&server, &lost_server).await.unwrap_err().contains("not among the newest"));
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_readmits_no_copy_or_removed_machine() {
    let lost = TestServer::start().await;
    // So shortly before the backup that its date does not tell.
    let removed = lost.enroll("web2").await;
    assert_eq!(lost.request(Method::DELETE, "/api/v1/nodes/web2").send().await.unwrap().status(), 204);
    let first = lost.enroll("web1").await;
    let backup = back_up(&lost).await;
    let copy = stored(&lost, &renew(&client(&lost, &first), &first.current()).await.unwrap());
    let present = stored(&lost, &renew(&client(&lost, &copy), &copy.current()).await.unwrap());

    let server = restored(lost, backup, RestoredCa::OfBackup).await;
    assert!(is_accepted(&server, &present).await);
    assert!(!is_accepted(&server, &copy).await);
    assert!(!is_accepted(&server, &removed).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_ca_cuts_off_nodes_until_they_enrol() {
    let lost = TestServer::start().await;
    let web = lost.enroll("web1").await;
    let backup = back_up(&lost).await;
    let server = restored(lost, backup, RestoredCa::New).await;

    assert!(server.has_finding("node-cut-off", "web1").await);
    let said = examination(&server).await;
    for once in ["node-cut-off", "it is valid for"] {
        assert_eq!(said.matches(once).count(), 1, "{once}: {said}");
    }
    assert!(!said.contains("certificate-expired"), "{said}");
    assert!(said.contains("no backup is on record"), "the restored one has the old CA: {said}");
    let refused = renew(&client(&server, &web), &web.current()).await.unwrap_err();
    assert!(refusal(&refused).contains("UnknownIssuer"), "{refused:?}");

    let request = json!({"subcluster": "default", "node": "web1", "client": true});
    let answer: Value = server.post("/api/v1/node-tokens", &request).await.json().await.unwrap();
    let token = answer["token"].as_str().unwrap().parse().unwrap();
    enroll(vec![server.url("").parse().unwrap()], &token, "web1").await.unwrap();
    until("the end of the finding", async || !server.has_finding("node-cut-off", "web1").await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_backup_counts_after_a_rotation() {
    let mut lost = TestServer::start().await;
    assert_eq!(lost.request(Method::POST, ROTATION).send().await.unwrap().status(), 200);
    let both = rotation(&lost).await.ca_pem;
    lost.client = support::client(&both, None, None);
    let finish = format!("{ROTATION}/finish");
    until("the end of the old CA", async || lost.post(&finish, &json!({})).await.status() == 200).await;
    until("the finding", async || examination(&lost).await.contains("backup-has-old-ca")).await;
    until("the new key in its place", async || !lost.data().join("ca-next-key.pem").exists()).await;

    let backup = back_up(&lost).await;
    let said = examination(&restored(lost, backup, RestoredCa::OfBackup).await).await;
    assert!(said.contains("the newest is of"), "{said}");
    assert!(!said.contains("backup-has-old-ca") && !said.contains("no-backup"), "{said}");
}

/// It may have been used since the backup.
#[tokio::test(flavor = "multi_thread")]
async fn restore_revives_no_invitation() {
    use crate::invitations::{INVITATION, accept, created};
    let lost = TestServer::start().await;
    lost.add_account("ann", json!({"role": "reader"})).await;
    let invitation = created(lost.request(Method::POST, INVITATION)).await;
    let backup = back_up(&lost).await;
    let server = restored(lost, backup, RestoredCa::OfBackup).await;
    assert_eq!(accept(&server, &invitation).await, 403);
    assert_eq!(server.json("/api/v1/tokens").await, json!([]));
}
