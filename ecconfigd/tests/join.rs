//! A second and a third server join the first, over HTTP and the peer protocol on one port.

use std::net::Ipv4Addr;
use std::path::Path;

use config_documents::schema::ecconfigd::Limits as Settings;
use ec_daemon::identity::JoinToken;
use ecconfigd::server::{Options, Server};
use ecconfigd::setup::SetupError;
use ecconfigd::setup::join;
use reqwest::Method;
use serde_json::{Value, json};

use crate::support;
use crate::support::{DEADLINE, TestServer, reserve_port};

pub async fn token(server: &TestServer) -> JoinToken {
    let answer = server.post("/api/v1/node-tokens", &json!({"client": false})).await;
    let answer: Value = answer.json().await.unwrap();
    answer["token"].as_str().unwrap().parse().unwrap()
}

pub fn options(first: &TestServer, data: &Path, node: &str, token: &JoinToken) -> join::Options {
    join::Options {
        data: data.to_owned(),
        node: node.into(),
        listen: vec![reserve_port(Ipv4Addr::LOCALHOST).to_string().parse().unwrap()],
        advertise: None,
        servers: vec![first.url("").parse().unwrap()],
        token: token.clone(),
        learner: false,
        config: None,
    }
}

pub async fn run(data: &Path) -> Server {
    let server = Server::start(Options { data: data.to_owned(), ..Options::default() }).await.unwrap();
    server.app().core.wait_ready(DEADLINE).await.unwrap();
    server
}

pub async fn members(first: &TestServer, wanted: &[(&str, &str)]) {
    let deadline = tokio::time::Instant::now() + DEADLINE;
    loop {
        let info = first.json("/api/v1/cluster").await;
        let found: Vec<(&str, &str)> = info["members"]
            .as_array()
            .unwrap()
            .iter()
            .map(|member| (member["node"].as_str().unwrap(), member["role"].as_str().unwrap()))
            .collect();
        if found == wanted {
            return;
        }
        assert!(tokio::time::Instant::now() < deadline, "{wanted:?} expected: {info}");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_join_change_roles_and_are_removed() {
    let first = TestServer::start().await;
    let dirs: Vec<_> = (0..2).map(|_| tempfile::tempdir().unwrap()).collect();
    let mut servers = Vec::new();
    for (dir, node) in dirs.iter().zip(["n2", "n3"]) {
        let options = options(&first, dir.path(), node, &token(&first).await);
        let report = join::join(&options).await.unwrap();
        assert_eq!((report.cluster.as_str(), report.subcluster.as_str()), ("test", "default"));
        assert!(matches!(join::join(&options).await, Err(SetupError::Done { .. })));
        servers.push(run(dir.path()).await);
    }
    members(&first, &[("n1", "voter"), ("n2", "voter"), ("n3", "voter")]).await;
    let revision = first.commit("default", &[("default/x.txt", "x")]).await;
    for server in &servers {
        let repo = "default".parse().unwrap();
        server.app().core.repos().wait_revision(&repo, revision, DEADLINE).await.unwrap();
    }
    let nodes = first.json("/api/v1/nodes").await;
    assert_eq!(nodes.as_array().unwrap().iter().filter(|node| node["role"] == "voter").count(), 3, "{nodes}");

    let status = |response: reqwest::Response| response.status().as_u16();
    assert_eq!(status(first.post("/api/v1/nodes/n3/demote", &json!({})).await), 204);
    members(&first, &[("n1", "voter"), ("n2", "voter"), ("n3", "learner")]).await;
    assert_eq!(status(first.post("/api/v1/nodes/n3/promote", &json!({})).await), 204);
    members(&first, &[("n1", "voter"), ("n2", "voter"), ("n3", "voter")]).await;
    assert_eq!(status(first.request(Method::DELETE, "/api/v1/nodes/n3").send().await.unwrap()), 204);
    members(&first, &[("n1", "voter"), ("n2", "voter")]).await;
    assert_eq!(status(first.post("/api/v1/nodes/n9/promote", &json!({})).await), 404);
    for server in servers {
        let _ = server.shutdown().await;
    }
}

async fn status(response: reqwest::Response) -> (u16, Value) {
    (response.status().as_u16(), response.json().await.unwrap_or_default())
}

/// A learner does not hold the CA's key, but accepts every request: it forwards those that need the key to a
/// voter.
#[tokio::test(flavor = "multi_thread")]
async fn learner_forwards_certificate_requests_to_a_voter() {
    let settings = Settings { certificate_life: "20s".parse().unwrap(), ..Settings::default() };
    let first = TestServer::with(settings).await;
    let dirs: Vec<_> = (0..2).map(|_| tempfile::tempdir().unwrap()).collect();
    let mut options_two = options(&first, dirs[0].path(), "n2", &token(&first).await);
    options_two.learner = true;
    join::join(&options_two).await.unwrap();
    let learner = run(dirs[0].path()).await;
    members(&first, &[("n1", "voter"), ("n2", "learner")]).await;
    let examined = first.get("/api/v1/doctor").await.text().await.unwrap();
    assert!(examined.contains("it is the only voter of 2 servers"), "{examined}");
    assert!(!dirs[0].path().join("ca-key.pem").exists());
    let identity = learner.app().identity.clone();
    let issued = identity.current().peer().fingerprint;
    let url = format!("https://{}", learner.addresses()[0]);

    // A client enrols and renews through the learner.
    let token_web = token(&first).await;
    let web = ec_daemon::enroll::enroll(vec![url.parse().unwrap()], &token_web, "web1").await.unwrap();
    let dir = first.dir.path().join("web1");
    web.store(&dir).unwrap();
    let web = ec_daemon::identity::ReloadingIdentity::load(dir).unwrap();
    let client = support::client(&first.ca_pem, Some(web.clone()), None);
    let key = ec_daemon::identity::KeyRequest::generate("web1").unwrap();
    let body = json!({"csr_pem": key.csr_pem()});
    let (code, answer) = status(client.post(format!("{url}/api/v1/renew")).json(&body).send().await.unwrap()).await;
    assert_eq!(code, 200, "{answer}");
    let pem = |name: &str| answer[name].as_str().unwrap().to_owned();
    let fresh = key.into_identity(&pem("certificate_pem"), &pem("ca_pem")).unwrap();
    assert_ne!(fresh.peer().fingerprint, web.current().peer().fingerprint);
    web.replace(&fresh).unwrap();
    let client = support::client(&first.ca_pem, Some(web), None);
    let (code, who) = status(client.get(format!("{url}/api/v1/whoami")).send().await.unwrap()).await;
    assert_eq!(
        (code, who["name"].as_str()),
        (200, Some("web1")),
        "the learner has the forwarded renewal's certificate on record: {who}"
    );
    // The voter's refusal is passed on unchanged.
    let again = ec_daemon::enroll::enroll(vec![url.parse().unwrap()], &token_web, "web2").await.unwrap_err();
    let again = ec_wire::error::Chain(&again).to_string();
    assert!(again.contains("used already"), "{again}");

    // A server joins through the learner.
    let mut options_three = options(&first, dirs[1].path(), "n3", &token(&first).await);
    options_three.servers = vec![url.parse().unwrap()];
    options_three.learner = true;
    join::join(&options_three).await.unwrap();
    let third = run(dirs[1].path()).await;
    members(&first, &[("n1", "voter"), ("n2", "learner"), ("n3", "learner")]).await;

    // The certificates live for seconds: the learners must renew theirs before they expire.
    let deadline = tokio::time::Instant::now() + DEADLINE;
    while identity.current().peer().fingerprint == issued {
        assert!(tokio::time::Instant::now() < deadline, "the learner's certificate is never renewed");
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    assert_eq!(identity.current().peer().role, ec_wire::NodeRole::Learner);
    let revision = first.commit("default", &[("default/y.txt", "y")]).await;
    let repo = "default".parse().unwrap();
    for server in [&learner, &third] {
        server.app().core.repos().wait_revision(&repo, revision, DEADLINE).await.unwrap();
    }
    for server in [learner, third] {
        let _ = server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release tier"]
async fn ten_learners_replicate_and_accept_writes() {
    let first = TestServer::start().await;
    let dirs: Vec<_> = (0..10).map(|_| tempfile::tempdir().unwrap()).collect();
    let mut learners = Vec::new();
    for (number, dir) in dirs.iter().enumerate() {
        let mut options = options(&first, dir.path(), &format!("l{number}"), &token(&first).await);
        options.learner = true;
        join::join(&options).await.unwrap();
        learners.push(run(dir.path()).await);
    }
    let names: Vec<String> = (0..10).map(|number| format!("l{number}")).collect();
    let mut wanted = vec![("n1", "voter")];
    wanted.extend(names.iter().map(|name| (name.as_str(), "learner")));
    members(&first, &wanted).await;
    // One write through each learner; all learners must have all of them.
    for (number, learner) in learners.iter().enumerate() {
        let url = format!("https://{}/api/v1/repos/default/commits", learner.addresses()[0]);
        let changes = json!([{"path": format!("default/{number}.txt"), "content": "x"}]);
        let body = json!({"base": first.head("default").await, "message": "through a learner", "changes": changes});
        let request = first.client.post(url).basic_auth("admin", Some(&first.password)).json(&body);
        let (code, answer) = status(request.send().await.unwrap()).await;
        assert_eq!(code, 201, "{answer}");
    }
    let (repo, head) =
        ("default".parse().unwrap(), first.server.app().core.repos().head(&"default".parse().unwrap()).unwrap());
    for learner in &learners {
        let core = &learner.app().core;
        core.repos().wait_revision(&repo, head.revision, DEADLINE).await.unwrap();
        assert_eq!(core.repos().head(&repo).unwrap(), head);
        assert!(core.repos().store(&repo).unwrap().reader().unwrap().contains(head.commit));
    }
    for learner in learners {
        let _ = learner.shutdown().await;
    }
}

/// Two voters are the hard case: without the moved one, the other cannot commit its new address.
#[tokio::test(flavor = "multi_thread")]
async fn member_with_new_address_is_found() {
    let first = TestServer::start().await;
    let dir = tempfile::tempdir().unwrap();
    join::join(&options(&first, dir.path(), "n2", &token(&first).await)).await.unwrap();
    let second = run(dir.path()).await;
    members(&first, &[("n1", "voter"), ("n2", "voter")]).await;
    let _ = second.shutdown().await;
    let address = reserve_port(Ipv4Addr::LOCALHOST);
    let moved = format!("listen = \"{address}\"\nadvertise = \"localhost:{}\"\n", address.port());
    std::fs::write(dir.path().join("ecconfigd.toml"), moved).unwrap();
    let second = run(dir.path()).await;
    let wanted = format!("localhost:{}", address.port());
    let deadline = tokio::time::Instant::now() + DEADLINE;
    loop {
        let info = first.json("/api/v1/cluster").await;
        let nodes = first.json("/api/v1/nodes").await;
        let is = |list: &Value, key: &str| {
            list.as_array().unwrap().iter().any(|one| one[key] == "n2" && one["address"] == wanted.as_str())
        };
        if is(&info["members"], "node") && is(&nodes, "name") {
            break;
        }
        assert!(tokio::time::Instant::now() < deadline, "{wanted} expected: {info} {nodes}");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    let revision = first.commit("default", &[("default/z.txt", "z")]).await;
    let repo = "default".parse().unwrap();
    second.app().core.repos().wait_revision(&repo, revision, DEADLINE).await.unwrap();
    let _ = second.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn join_is_idempotent_and_names_are_exclusive() {
    let first = TestServer::start().await;
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let token_one = token(&first).await;
    let options_one = options(&first, dir.path(), "n2", &token_one);
    // Killed after the cluster's response: only the last file is missing, and the key is still in its file.
    let key = dir.path().join("join.key");
    std::fs::create_dir_all(dir.path()).unwrap();
    ec_daemon::identity::KeyRequest::load_or_generate(&key, "n2").unwrap();
    let kept = std::fs::read(&key).unwrap();
    let before = join::join(&options_one).await.unwrap();
    assert!(!key.exists());
    std::fs::remove_file(dir.path().join("ecconfigd.toml")).unwrap();
    std::fs::write(&key, kept).unwrap();
    let again = join::join(&options_one).await.unwrap();
    assert_eq!(again.raft_id, before.raft_id);

    // No other node can use the token, and another token does not release the name …
    let refused = join::join(&options(&first, other.path(), "n4", &token_one)).await.unwrap_err();
    assert!(
        ec_wire::error::Chain(&refused).to_string().contains("used already"),
        "{}",
        ec_wire::error::Chain(&refused)
    );
    let fresh = token(&first).await;
    let refused = join::join(&options(&first, other.path(), "n2", &fresh)).await.unwrap_err();
    assert!(
        ec_wire::error::Chain(&refused).to_string().contains("member already"),
        "{}",
        ec_wire::error::Chain(&refused)
    );
    assert_eq!(std::fs::read_dir(other.path()).unwrap().count(), 0, "a refused join leaves nothing");
    // … but a replacement token does, under a new member id.
    let answer: Value = first.post("/api/v1/nodes/n2/replace", &json!({})).await.json().await.unwrap();
    let replace: JoinToken = answer["token"].as_str().unwrap().parse().unwrap();
    let replaced = join::join(&options(&first, other.path(), "n2", &replace)).await.unwrap();
    assert!(replaced.raft_id > before.raft_id);
    let server = run(other.path()).await;
    members(&first, &[("n1", "voter"), ("n2", "voter")]).await;
    let _ = server.shutdown().await;
}
