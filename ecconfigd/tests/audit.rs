//! The audit log over HTTP: what requests leave in it, and that it can be verified.

use std::time::{Duration, Instant};

use ec_wire::audit;
use ecconfigd_replica::actor::Actor;
use reqwest::Method;
use serde_json::{Value, json};

use crate::support::{DEADLINE, TestServer};

/// Waits for an entry with these texts, which is written a moment after its request.
pub async fn find(server: &TestServer, query: &str, texts: &[&str]) -> Value {
    let begun = Instant::now();
    loop {
        let entries = server.json(&format!("/api/v1/audit?{query}")).await;
        let found = entries.as_array().unwrap().iter().find(|entry| {
            let entry = entry.to_string();
            texts.iter().all(|text| entry.contains(text))
        });
        if let Some(found) = found {
            return found.clone();
        }
        assert!(begun.elapsed() < 3 * DEADLINE, "no entry with {texts:?}: {entries}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_recorded_with_their_result() {
    let server = TestServer::start().await;
    let revision = server.commit("default", &[("default/a", "a")]).await;
    let commit = find(&server, "action=commit", &["\"user\":\"admin\"", "\"from\":\"127.0.0.1\""]).await;
    assert_eq!((&commit["on"], &commit["revisions"]), (&json!("default"), &json!({"default": revision})));
    assert_eq!(commit["result"], "done");
    find(&server, "action=login&result=done", &["admin", "with a password"]).await;

    let account = json!({"role": "committer", "paths": ["default:web"], "password": "correct horse"});
    assert_eq!(server.post("/api/v1/users/alice", &account).await.status(), 201);
    let as_alice = |method, path: &str| server.anonymous(method, path).basic_auth("alice", Some("correct horse"));
    let token = as_alice(Method::POST, "/api/v1/tokens").json(&json!({"name": "t"})).send().await.unwrap();
    let token: Value = token.json().await.unwrap();
    let with_token = |method, path: &str| server.anonymous(method, path).bearer_auth(token["token"].as_str().unwrap());
    assert_eq!(with_token(Method::DELETE, "/api/v1/nodes/n1").send().await.unwrap().status(), 403);
    let denied = find(&server, "result=denied&user=alice", &["DELETE /api/v1/nodes/n1", "may not manage nodes"]).await;
    assert_eq!(denied["token"], token["id"], "{denied}");
    let change = json!({"base": revision, "message": "m", "changes": [{"path": "default/a", "content": "b"}]});
    let refused = as_alice(Method::POST, "/api/v1/repos/default/commits").json(&change).send().await.unwrap();
    assert_eq!(refused.status(), 403);
    find(&server, "result=denied&action=commit", &["alice may not change default:default/a"]).await;
    for _ in 0..3 {
        let guess = server.anonymous(Method::GET, "/api/v1/whoami").basic_auth("mallory", Some("guess guess"));
        assert_eq!(guess.send().await.unwrap().status(), 401);
    }
    find(&server, "action=login&result=denied", &["\"on\":\"(no account)\"", "\"user\":\"\""]).await;
    let all = server.json("/api/v1/audit?limit=1000").await.to_string();
    for secret in [&server.password, "correct horse", "mallory", "guess guess", token["token"].as_str().unwrap()] {
        assert!(!all.contains(secret), "a secret is in the audit log: {all}");
    }

    // The chain, and its parts, are intact.
    let export = async |after: u64| {
        let text = server.get(&format!("/api/v1/audit/export?after={after}")).await.text().await.unwrap();
        audit::verify(&mut text.as_bytes(), |_| {}).unwrap()
    };
    let (whole, rest) = (export(0).await, export(2).await);
    assert!(whole.begin.number == 0 && whole.entries() >= 8, "{whole:?}");
    assert!(rest.begin.number == 2 && rest.end.number >= whole.end.number, "{rest:?}");
    assert_eq!(server.get("/api/v1/audit/export?after=1000000").await.status(), 404);
    assert_eq!(as_alice(Method::GET, "/api/v1/audit").send().await.unwrap().status(), 403);
    assert_eq!(as_alice(Method::GET, "/api/v1/audit/export").send().await.unwrap().status(), 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_with_its_record_is_one_log_entry() {
    let server = TestServer::start().await;
    let applied = || server.server.app().core.group().applied;
    // Other entries, such as the cluster's clock, may come in between.
    for number in 0..20 {
        let before = (applied(), server.json("/api/v1/audit?limit=1").await[0]["number"].as_u64());
        server.commit("default", &[("default/a", &number.to_string())]).await;
        let newest = server.json("/api/v1/audit?action=commit&limit=1").await[0]["number"].as_u64();
        assert!(newest > before.1, "the commit is not recorded");
        if applied() == before.0 + 1 {
            return;
        }
    }
    panic!("every commit costs more than one entry");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_login_names_only_accounts() {
    let server = TestServer::start().await;
    let form = server.anonymous(Method::POST, "/login").header("content-type", "application/x-www-form-urlencoded");
    assert_eq!(form.body("username=hunter2&password=x").send().await.unwrap().status(), 401);
    for user in ["hunter2", "token hunter2", "admin"] {
        let guess = server.anonymous(Method::GET, "/api/v1/whoami").basic_auth(user, Some("wrong"));
        assert_eq!(guess.send().await.unwrap().status(), 401);
    }
    find(&server, "action=login&result=denied", &["\"on\":\"admin\""]).await;
    let all = server.json("/api/v1/audit").await.to_string();
    assert!(all.contains("(no account)") && !all.contains("hunter2"), "{all}");
}

#[tokio::test(flavor = "multi_thread")]
async fn flushes_and_stops_are_recorded() {
    let server = TestServer::start().await;
    assert_eq!(server.request(Method::DELETE, "/api/v1/commands").send().await.unwrap().status(), 204);
    let change = json!({"base": 1, "message": "m", "changes": [{"path": "default/a", "content": "a"}]});
    assert_eq!(server.post("/api/v1/repos/default/commits?confirm=1s", &change).await.status(), 201);
    find(&server, "action=command.flush", &["\"user\":\"admin\""]).await;
    let stop = find(&server, "action=rollout.stop", &["r2 of default: it was not confirmed within 1s"]).await;
    assert_eq!((&stop["user"], &stop["on"]), (&json!("eccluster"), &json!("default")));
    assert_eq!(server.json("/api/v1/audit?action=rollout.stop").await.as_array().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release tier"]
async fn list_searches_the_whole_log() {
    let server = TestServer::start().await;
    server.add_account("alice", json!({"role": "reader"})).await;
    let noise = Actor::anonymous([192, 0, 2, 1].into()).event("login", "");
    for _ in 0..201 {
        server.server.app().core.audit().record(vec![noise.clone(); 1000]).await.unwrap();
    }
    assert_eq!(server.json("/api/v1/audit?action=user").await[0]["on"], "alice");
}
