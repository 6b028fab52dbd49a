//! The servers' own commits to `global/cluster.toml`.

use ec_daemon::enroll::enroll_with_note;
use ec_daemon::identity::{JoinToken, KeyRequest};
use ecconfigd::setup::join;
use ecconfigd_replica::actor::Actor;
use reqwest::Method;
use serde_json::{Value, json};

use crate::support::{DEADLINE, TestServer};

async fn token(server: &TestServer) -> JoinToken {
    let answer: Value = server.post("/api/v1/node-tokens", &json!({"client": false})).await.json().await.unwrap();
    answer["token"].as_str().unwrap().parse().unwrap()
}

async fn document(server: &TestServer) -> String {
    server.get("/api/v1/repos/global/files/cluster.toml").await.text().await.unwrap()
}

/// Enrols a node and returns what is left to the operator.
async fn enroll(server: &TestServer, node: &str) -> Option<String> {
    // Bound, because some nodes enrol twice.
    let answer: Value = server.post("/api/v1/node-tokens", &json!({"node": node})).await.json().await.unwrap();
    let token: JoinToken = answer["token"].as_str().unwrap().parse().unwrap();
    enroll_with_note(vec![server.url("").parse().unwrap()], &token, node).await.unwrap().1
}

async fn join(server: &TestServer, node: &str, learner: bool) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let options = join::Options {
        data: dir.path().to_owned(),
        node: node.into(),
        listen: vec!["10.0.0.2:2027".parse().unwrap()],
        advertise: None,
        servers: vec![server.url("").parse().unwrap()],
        token: token(server).await,
        learner,
        config: None,
    };
    join::join(&options).await.unwrap().notes
}

async fn remove(server: &TestServer, node: &str) {
    let removed = server.request(Method::DELETE, &format!("/api/v1/nodes/{node}")).send().await.unwrap();
    assert_eq!(removed.status(), 204);
}

/// An entry as the server writes it.
fn entry(node: &str, keys: &str) -> String {
    format!("\n[node.{node}]    # added by eccluster\n{keys}")
}

const CLIENT: &str = "subcluster = \"default\"\nduravip = false\n";

#[tokio::test(flavor = "multi_thread")]
async fn added_nodes_are_named_and_removed_ones_not() {
    let server = TestServer::start().await;
    let written = "# ours\n[node.n1]   # the first\naddress = '127.0.0.1'\nlabels = [ \"a\",\n  \"b\" ]";
    server.commit("global", &[("cluster.toml", written)]).await;
    assert_eq!(enroll(&server, "web1").await, None);
    // A joined server would vote, so no second one can join a cluster that must go on without it.
    assert_eq!(join(&server, "n2", true).await, [""; 0]);
    let learner = entry("n2", "address = \"10.0.0.2\"\nsubcluster = \"default\"\nduravip = false\n");
    assert_eq!(document(&server).await, format!("{written}\n{}{learner}", entry("web1", CLIENT)));
    let newest = server.json("/api/v1/repos/global/log?limit=1").await;
    let newest = newest.to_string();
    assert!(newest.contains("Add n2 to cluster.toml") && newest.contains("eccluster <eccluster@test>"), "{newest}");

    // Only the entry that is as the server wrote it goes with its node.
    let edited = document(&server).await.replace("duravip = false\n\n", "duravip = false\ngroups = [\"web\"]\n\n");
    server.commit("global", &[("cluster.toml", &edited)]).await;
    remove(&server, "web1").await;
    remove(&server, "n2").await;
    assert_eq!(document(&server).await, edited.replace(&learner, ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_entries_and_deletions_stay() {
    let server = TestServer::start().await;
    let by_hand = "[node.n1]\n\n[node.web1]\naddress = \"web1.example.org\"\nduravip = false\n";
    server.commit("global", &[("cluster.toml", by_hand)]).await;
    assert_eq!(enroll(&server, "web1").await, None);
    assert_eq!((document(&server).await.as_str(), server.head("global").await), (by_hand, 2));
    enroll(&server, "web2").await;
    server.commit("global", &[("cluster.toml", by_hand)]).await;
    enroll(&server, "web3").await;
    assert_eq!(document(&server).await, format!("{by_hand}{}", entry("web3", CLIENT)), "web2 stays deleted");
    // A reinstalled machine is added once more.
    enroll(&server, "web2").await;
    assert!(document(&server).await.ends_with(&entry("web2", CLIENT)));
}

/// The operator has not seen the servers' commits.
#[tokio::test(flavor = "multi_thread")]
async fn operators_entry_replaces_the_servers() {
    let server = TestServer::start().await;
    let before = "# ours\n[node.n1]\naddress = \"10.0.0.1\"\n";
    let own = "\n[node.web1]\ngroups = [\"web\"]\nduravip = false\n";
    let commit = async |base: u64, text: &str| {
        let change = json!({"path": "cluster.toml", "content": text});
        server.post("/api/v1/repos/global/commits", &json!({"base": base, "message": "x", "changes": [change]})).await
    };
    // At the end, where the servers write, and before it, where the lines do not overlap.
    for edited in [format!("{before}{own}"), format!("{own}{before}")] {
        let base = server.commit("global", &[("cluster.toml", before)]).await;
        enroll(&server, "web1").await;
        enroll(&server, "web2").await;
        assert_eq!(commit(base, &edited).await.status(), 201);
        assert_eq!(document(&server).await, format!("{edited}{}", entry("web2", CLIENT)));
    }
    // The operator has seen the server's entry, and a script appends its own.
    let written = entry("web1", CLIENT);
    assert_eq!(commit(server.head("global").await, &format!("{before}{written}{own}")).await.status(), 201);
    assert_eq!(document(&server).await, format!("{before}{own}"));
    // An entry to which an operator has added something is not the server's.
    let both = format!("{before}{own}{written}labels = [\"a\"]\n");
    let refused = commit(server.head("global").await, &both).await;
    assert_eq!(refused.status(), 422);
    let refused = refused.text().await.unwrap();
    assert!(refused.contains("duplicate key") && refused.contains("delete that entry, and yours counts"), "{refused}");
}

/// Clusters of the first release have nodes that their document does not name.
#[tokio::test(flavor = "multi_thread")]
async fn first_commit_names_all_registered_nodes() {
    let server = TestServer::start().await;
    let core = &server.server.app().core;
    let record = core.nodes().get(&"n1".parse().unwrap()).unwrap().as_ref().clone();
    for name in ["old1", "old2"] {
        let record = ecconfigd_replica::entry::NodeRecord {
            name: name.parse().unwrap(),
            kind: ecconfigd_replica::entry::NodeKind::Client,
            address: None,
            ..record.clone()
        };
        core.nodes()
            .register(&Actor::Server, ecconfigd_replica::core::RegisterNode { record, token: None })
            .await
            .unwrap();
    }
    let before = document(&server).await;
    enroll(&server, "web1").await;
    let all: String = ["old1", "old2", "web1"].map(|node| entry(node, CLIENT)).concat();
    assert_eq!(document(&server).await, format!("{before}{all}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_nodes_do_not_vote_about_existing_addresses() {
    let server = TestServer::start().await;
    let vips = "[topology.\"10.1.1.0/24\"]\ninterface = \"eth1\"\n[vip.\"10.1.1.1\"]\n";
    server.commit("default", &[("default/duravip.toml", vips)]).await;
    join(&server, "n2", false).await;
    assert!(document(&server).await.ends_with(
        "[node.n2]    # added by eccluster\naddress = \"10.0.0.2\"\nsubcluster = \"default\"\nduravip = false\n"
    ));
}

/// A group has the name of the new node, so the gate refuses the entry.
#[tokio::test(flavor = "multi_thread")]
async fn refused_entry_comes_once_it_is_accepted() {
    let server = TestServer::start().await;
    server.commit("global", &[("cluster.toml", "[node.n1]\ngroups = [\"web\"]\n")]).await;
    let note = enroll(&server, "web").await.unwrap();
    let expected = "global/cluster.toml does not name web: cluster.toml:2: the group \"web\" has the name of a node \
                    (groups and nodes have their directories at the same level); the servers add this as soon as it is \
                    accepted:\n\n";
    assert_eq!(note, format!("{expected}{}", entry("web", CLIENT).trim_start()));
    assert_eq!(server.head("global").await, 2);
    assert_eq!(enroll(&server, "db").await, None, "the others are not affected");
    assert!(server.has_finding("node-unlisted", "web").await);

    let without_group = document(&server).await.replace("groups = [\"web\"]\n", "");
    server.commit("global", &[("cluster.toml", &without_group)]).await;
    let ended = async {
        while server.has_finding("node-unlisted", "web").await {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(DEADLINE, ended).await.expect("the finding ends");
    assert_eq!(document(&server).await, format!("{without_group}{}", entry("web", CLIENT)));
}

/// The connection comes from the loopback address, as from a load balancer on the server's machine.
#[tokio::test(flavor = "multi_thread")]
async fn entry_has_the_address_behind_a_balancer() {
    let server = TestServer::start().await;
    // The second machine claims the address of the first.
    for (node, keys) in [("web1", format!("address = \"10.0.0.4\"\n{CLIENT}")), ("web2", CLIENT.to_owned())] {
        let key = KeyRequest::generate(node).unwrap();
        let body = json!({"token": token(&server).await.expose().to_string(), "node": node, "csr_pem": key.csr_pem()});
        let request = server.anonymous(Method::POST, "/api/v1/enroll").header("x-node-addresses", "10.0.0.4");
        assert_eq!(request.json(&body).send().await.unwrap().status(), 200);
        assert!(document(&server).await.ends_with(&entry(node, &keys)), "{node}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_enrolments_share_commits() {
    let server = TestServer::start().await;
    let names: Vec<String> = (0..24).map(|number| format!("web{number}")).collect();
    let notes = futures::future::join_all(names.iter().map(|name| enroll(&server, name))).await;
    assert!(notes.iter().all(Option::is_none), "{notes:?}");
    let document: toml::Table = document(&server).await.parse().unwrap();
    assert!(names.iter().all(|name| document["node"].get(name).is_some()), "{document}");
    assert_eq!(document["node"].as_table().unwrap().len(), 25);
}

/// The server died after it had registered the node: the repeated request commits the entry.
#[tokio::test(flavor = "multi_thread")]
async fn repeated_join_completes_the_entry() {
    let server = TestServer::start().await;
    let before = document(&server).await;
    let key = KeyRequest::generate("n2").unwrap();
    let token = token(&server).await;
    let body = json!({"token": token.expose().to_string(), "node": "n2", "csr_pem": key.csr_pem(),
        "address": "10.0.0.2:2027", "learner": true});
    let request = || server.anonymous(Method::POST, "/api/v1/join").header("user-agent", agent()).json(&body).send();
    assert_eq!(request().await.unwrap().status(), 200);
    server.commit("global", &[("cluster.toml", &before)]).await;
    assert_eq!(request().await.unwrap().status(), 200);
    assert!(document(&server).await.contains("[node.n2]"));
}

fn agent() -> String {
    format!("eccluster/{}", ec_wire::version::of_program())
}
