//! Nodes that move to another subcluster, and permissions that end with theirs.

use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::support::{PASSWORD, TestServer};

const MOVE: &str = "/api/v1/nodes/web/move";

async fn create_east(server: &TestServer) {
    assert_eq!(server.post("/api/v1/repos", &json!({"name": "east"})).await.status(), 201);
}

async fn token(server: &TestServer, request: &Value) -> String {
    let created: Value = server.post("/api/v1/tokens", request).await.json().await.unwrap();
    created["token"].as_str().unwrap().to_owned()
}

async fn move_to(server: &TestServer, subcluster: &str) -> Response {
    server.post(MOVE, &json!({"subcluster": subcluster})).await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_unlimited_administrators_move_nodes() {
    let server = TestServer::start().await;
    create_east(&server).await;
    let node = server.client_of(server.enroll("web").await);
    server.add_account("ops", json!({"role": "committer", "control": true})).await;
    let limited = token(&server, &json!({"name": "limited", "role": "committer"})).await;
    for request in [
        server.anonymous(Method::POST, MOVE).basic_auth("ops", Some(PASSWORD)),
        server.anonymous(Method::POST, MOVE).bearer_auth(limited),
        node.post(server.url(MOVE)),
    ] {
        assert_eq!(request.json(&json!({"subcluster": "east"})).send().await.unwrap().status(), 403);
    }
    assert_eq!(move_to(&server, "global").await.status(), 422);
    assert_eq!(move_to(&server, "west").await.status(), 404);

    let moved: Value = move_to(&server, "east").await.json().await.unwrap();
    assert_eq!(moved, json!({"node": "web", "from": "default", "to": "east"}));
    let document = server.get("/api/v1/repos/global/files/cluster.toml").await.text().await.unwrap();
    assert!(document.ends_with("subcluster = \"east\"\nduravip = false\n"), "{document}");
    let audit = server.json("/api/v1/audit").await.to_string();
    assert!(audit.contains("node.move") && audit.contains("to east"), "{audit}");

    // Its certificate still says default.
    let trust: Value = node.get(server.url("/api/v1/trust")).send().await.unwrap().json().await.unwrap();
    assert_eq!(trust["renew"], true);
    for (repo, status) in [("default", 403), ("east", 200)] {
        let head = node.get(server.url(&format!("/api/v1/repos/{repo}/head"))).send().await.unwrap();
        assert_eq!(head.status(), status, "{repo}");
    }
}

/// What an agent sends that has not noticed the move of its node.
#[tokio::test(flavor = "multi_thread")]
async fn program_left_behind_needs_no_new_epoch() {
    let server = TestServer::start().await;
    create_east(&server).await;
    let node = server.client_of(server.enroll("web").await);
    let repos = server.json("/api/v1/nodes/web/target").await["repos"].clone();
    assert_eq!(move_to(&server, "east").await.status(), 200);
    let post =
        |route: &str, body: Value| node.post(server.url(&format!("/api/v1/nodes/web/{route}"))).json(&body).send();

    let asked = post("continuity", json!({"program": "agent", "serial": 900, "repos": repos})).await.unwrap();
    assert_eq!(asked.status(), 422);
    assert!(!server.has_finding("servers-went-back", "web").await);
    assert!(server.has_finding("node-moved", "web").await);
    let report =
        json!({"program": "agent", "serial": 1, "state": "healthy", "version": ec_wire::version::of_program()});
    assert_eq!(post("report", report).await.unwrap().status(), 204);
    assert!(!server.has_finding("node-moved", "web").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn permissions_end_with_their_subcluster() {
    let server = TestServer::start().await;
    create_east(&server).await;
    let group = json!({"role": "reader", "paths": ["east:**"]});
    assert_eq!(server.request(Method::PUT, "/api/v1/groups/east").json(&group).send().await.unwrap().status(), 204);
    server.add_account("only", json!({"role": "reader", "paths": ["east:**"]})).await;
    server.add_account("member", json!({"role": "reader", "paths": ["default:**"], "groups": ["east"]})).await;
    let limited = token(&server, &json!({"name": "east", "role": "reader", "read": ["east:**"]})).await;
    let readers_of = async |repo: &str| {
        let get = || server.anonymous(Method::GET, &format!("/api/v1/repos/{repo}/head"));
        let mut allowed = Vec::new();
        for request in [
            get().basic_auth("only", Some(PASSWORD)),
            get().basic_auth("member", Some(PASSWORD)),
            get().bearer_auth(&limited),
        ] {
            allowed.push(request.send().await.unwrap().status().is_success());
        }
        allowed
    };
    assert_eq!(readers_of("east").await, [true, true, true]);

    assert_eq!(server.request(Method::DELETE, "/api/v1/repos/east").send().await.unwrap().status(), 204);
    create_east(&server).await;
    assert_eq!(readers_of("east").await, [false, false, false]);
    assert_eq!(readers_of("default").await, [false, true, false], "limits without a pattern would allow everything");
}
