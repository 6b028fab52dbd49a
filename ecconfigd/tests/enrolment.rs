//! What a join token admits, and which role and names a certificate gets.

use std::sync::Arc;

use config_documents::schema::ecconfigd::Limits as Settings;
use ec_daemon::client::ApiClient;
use ec_daemon::enroll::{enroll_with_names, renew};
use ec_daemon::identity::{Identity, JoinToken, NodeRole, ReloadingIdentity};
use ec_wire::error::Chain;
use ecconfigd::setup::init;
use ecconfigd::setup::join::join;
use reqwest::Method;
use serde_json::{Value, json};

use crate::access::git;
use crate::join::{members, options, run};
use crate::support::{PASSWORD, TestServer, init_options};

async fn token(server: &TestServer, request: Value) -> JoinToken {
    let answer: Value = server.post("/api/v1/node-tokens", &request).await.json().await.unwrap();
    answer["token"].as_str().unwrap().parse().unwrap()
}

async fn enrol(
    server: &TestServer,
    token: &JoinToken,
    node: &str,
    names: &[&str],
) -> Result<Arc<ReloadingIdentity>, String> {
    let names = names.iter().map(ToString::to_string).collect();
    let enrolled = enroll_with_names(vec![server.url("").parse().unwrap()], token, node, names).await;
    let (identity, _) = enrolled.map_err(|error| Chain(&error).to_string())?;
    let dir = server.dir.path().join(token.id());
    identity.store(&dir).unwrap();
    Ok(ReloadingIdentity::load(dir).unwrap())
}

async fn renewed(server: &TestServer, identity: &Arc<ReloadingIdentity>) -> Identity {
    let client = ApiClient::as_node(vec![server.url("").parse().unwrap()], identity.clone()).unwrap();
    let fresh = renew(&client, &identity.current()).await.unwrap();
    identity.replace(&fresh).unwrap();
    fresh
}

/// Those of the next certificate, beyond the node's own name and the loopback names.
async fn further_names(server: &TestServer, identity: &Arc<ReloadingIdentity>) -> Vec<String> {
    renewed(server, identity).await.names().split_off(4)
}

async fn reset_status(server: &TestServer, identity: &Arc<ReloadingIdentity>) -> u16 {
    let request = server.client_of(identity.clone()).put(server.url("/api/v1/users/admin/password"));
    request.json(&json!({"password": server.password})).send().await.unwrap().status().as_u16()
}

fn is_bound(server: &TestServer, node: &str) -> bool {
    server.server.app().core.nodes().enrolment(&node.parse().unwrap()).unwrap().unwrap().bound
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_token_admits_no_server() {
    let server = TestServer::start().await;
    for (node, request) in [("web1", json!({})), ("web2", json!({"node": "web2"}))] {
        let token = token(&server, request).await;
        for learner in [false, true] {
            let mut options = options(&server, &server.dir.path().join(node), node, &token);
            options.learner = learner;
            let refused = Chain(&join(&options).await.unwrap_err()).to_string();
            assert!(refused.contains("admits no server"), "{refused}");
        }
        enrol(&server, &token, node, &[]).await.unwrap();
        assert_eq!(server.post(&format!("/api/v1/nodes/{node}/promote"), &json!({})).await.status(), 404);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn enrolling_again_needs_bound_token_and_ends_certificates() {
    let server = TestServer::start().await;
    let status = async |identity: &Arc<ReloadingIdentity>| {
        server.client_of(identity.clone()).get(server.url("/api/v1/whoami")).send().await.unwrap().status().as_u16()
    };
    let first = server.enroll("web1").await;
    let refused = enrol(&server, &token(&server, json!({})).await, "web1", &[]).await.unwrap_err();
    assert!(refused.contains("--node web1"), "{refused}");
    assert_eq!((status(&first).await, is_bound(&server, "web1")), (200, false));
    let second = enrol(&server, &token(&server, json!({"node": "web1"})).await, "web1", &[]).await.unwrap();
    assert_eq!((status(&first).await, status(&second).await, is_bound(&server, "web1")), (403, 200, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn server_on_another_machine_ends_nodes_certificate() {
    let server = TestServer::start().await;
    let former = server.enroll("n2").await;
    let token = token(&server, json!({"node": "n2", "client": false})).await;
    let mut options = options(&server, &server.dir.path().join("server"), "n2", &token);
    options.learner = true;
    join(&options).await.unwrap();
    assert_eq!(server.client_of(former).get(server.url("/api/v1/whoami")).send().await.unwrap().status(), 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_present_voter_resets_passwords() {
    let first = TestServer::start().await;
    let former_client = first.enroll("n2").await;
    let data = first.dir.path().join("n2");
    // The machine of that client becomes the server, so it keeps its identity.
    let config = first.dir.path().join("etc");
    former_client.current().store(&config.join("identity")).unwrap();
    let mut options = options(&first, &data, "n2", &token(&first, json!({"node": "n2", "client": false})).await);
    options.config = Some(config);
    join(&options).await.unwrap();
    let second = run(&data).await;
    members(&first, &[("n1", "voter"), ("n2", "voter")]).await;
    let identity = second.app().identity.clone();
    assert_eq!(reset_status(&first, &identity).await, 204);

    assert_eq!(renewed(&first, &former_client).await.peer().role, NodeRole::Client);
    assert_eq!(reset_status(&first, &former_client).await, 403);
    assert!(!is_bound(&first, "n2"), "the client has chosen its name, and still has a certificate");

    assert_eq!(first.post("/api/v1/nodes/n2/demote", &json!({})).await.status(), 204);
    members(&first, &[("n1", "voter"), ("n2", "learner")]).await;
    assert_eq!(reset_status(&first, &identity).await, 403);
    // Root of a learner still sees the findings for administrators.
    let findings = first.client_of(identity).get(first.url("/api/v1/findings?fresh=true")).send().await.unwrap();
    let findings = findings.text().await.unwrap();
    assert!(findings.contains("backup") && !findings.contains("hidden"), "{findings}");
    let _ = second.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_gets_no_name_of_others() {
    // The server also renews by itself, and then keeps only the names of its settings.
    let dir = tempfile::tempdir().unwrap();
    let advertise = Some("config.example:2027".parse().unwrap());
    init::init(&init::Options { advertise, ..init_options(&dir.path().join("data")) }).await.unwrap();
    let server = TestServer::run(dir, Settings::default()).await;
    let vip = |address| format!("[topology.\"192.0.2.0/24\"]\ninterface = \"eth0\"\n[vip.\"{address}\"]\n");
    server.commit("global", &[("cluster.toml", "[node.n1]\naddress = \"192.0.2.1\"\n")]).await;
    server.commit("default", &[("default/duravip.toml", &vip("192.0.2.100"))]).await;
    ecconfigd::server::renew_now(server.server.app(), &["config.example".into()]).await.unwrap();
    assert!(server.server.app().identity.current().covers(&["192.0.2.1".into()]));
    let web1 = enrol(&server, &token(&server, json!({})).await, "web1", &["Web1.example", "192.0.2.7"]).await.unwrap();
    assert_eq!(web1.current().names()[4..], ["192.0.2.7", "web1.example"]);

    let token = token(&server, json!({"client": true})).await;
    for (node, name, reason) in [
        ("web2", "*.example", "neither a host name"),
        ("web2", "0.0.0.0", "one machine"),
        ("web2", "::ffff:192.0.2.100", "virtual address"),
        ("web2", "CONFIG.example", "the server n1"),
        ("web2", "192.0.2.1", "the server n1"),
        ("web2", "web1", "another node"),
        ("web2", "web1.example", "the node web1"),
        ("config.example", "web2", "the server n1"),
    ] {
        let refused = enrol(&server, &token, node, &[name]).await.unwrap_err();
        assert!(refused.contains(reason), "{name}: {refused}");
    }
    enrol(&server, &token, "web2", &["localhost"]).await.unwrap();

    server.commit("default", &[("default/duravip.toml", &vip("192.0.2.7"))]).await;
    assert_eq!(further_names(&server, &web1).await, ["web1.example"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn address_counts_only_if_set_with_control() {
    let server = TestServer::start().await;
    let web1 = server.enroll("web1").await;
    server.add_account("plain", json!({"role": "committer"})).await;
    server.add_account("trusted", json!({"role": "committer", "control": true})).await;
    let document = |address: &str, note: &str| format!("# {note}\n[node.web1]\naddress = \"{address}\"\n");
    let commit = async |user: &str, address: &str| {
        let base = server.head("global").await;
        let changes = json!([{"path": "cluster.toml", "content": document(address, user)}]);
        let request = server.anonymous(Method::POST, "/api/v1/repos/global/commits");
        let request =
            request.basic_auth(user, Some(PASSWORD)).json(&json!({"base": base, "message": "m", "changes": changes}));
        assert_eq!(request.send().await.unwrap().status(), 201);
    };
    let counts = async |address: &str| match &further_names(&server, &web1).await[..] {
        [] => false,
        [only] if only == address => true,
        other => panic!("{other:?} in place of {address}"),
    };
    // Who changes something else in the document does not matter.
    for (user, address, expected) in [
        ("trusted", "a.example", true),
        ("plain", "a.example", true),
        ("plain", "b.example", false),
        ("trusted", "b.example", false),
        ("plain", "a.example", false),
        ("trusted", "n1", false),
    ] {
        commit(user, address).await;
        assert_eq!(counts(address).await, expected, "{user} {address}");
    }
    for (user, address, expected) in [("plain", "192.0.2.5", false), ("trusted", "192.0.2.6", true)] {
        push(&server, user, "global", ("cluster.toml", &document(address, user)));
        assert_eq!(counts(address).await, expected, "a push of {user}");
    }
}

/// Pushes a file with git, whose author is Ada.
pub fn push(server: &TestServer, user: &str, repo: &str, (path, text): (&str, &str)) {
    let clone = tempfile::tempdir().unwrap();
    let run = |args: &[&str]| {
        let (is_ok, output) = tokio::task::block_in_place(|| git(clone.path(), server, args));
        assert!(is_ok, "{output}");
    };
    run(&["clone", &format!("https://{user}:{PASSWORD}@{}/{repo}.git", server.address), "."]);
    std::fs::write(clone.path().join(path), text).unwrap();
    run(&["add", path]);
    run(&["commit", "-m", "pushed"]);
    run(&["push"]);
}
