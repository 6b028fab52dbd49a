//! The pages for operations: questions before changes, long lists, and unknown addresses.

use serde_json::json;

use super::Browser;
use crate::support::{PASSWORD, TestServer};

#[tokio::test]
async fn command_runs_only_as_it_was_shown() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    let mut send = async |agreed: &str| {
        browser.submit("/commands", "/commands", &[("command", "agent update"), ("agreed", agreed)]).await
    };
    let question = send("").await;
    question.has(200, &["Send the command?", "On 1 node<"]);
    server.enroll("n2").await;
    let again = send(&question.value("agreed")).await;
    again.has(200, &["the effect has changed", "On 2 nodes"]);
    assert_eq!(server.json("/api/v1/commands").await, json!([]));
    send(&again.value("agreed")).await.has(303, &[]);
    assert_eq!(server.json("/api/v1/commands").await[0]["nodes"], json!(["n1", "n2"]));
    browser.submit("/", "/nodes/n1/retry", &[]).await.has(200, &["Retry the update of n1?"]);
}

#[tokio::test]
async fn blocking_from_afar_needs_control() {
    let server = TestServer::start().await;
    for (name, control, status) in [("dev", false, 403_u16), ("ops", true, 201)] {
        server.add_account(name, json!({ "role": "committer", "control": control })).await;
        for command in ["cidr block 198.51.100.7", "cidr unblock 198.51.100.7"] {
            let request = server.anonymous(reqwest::Method::POST, "/api/v1/commands").basic_auth(name, Some(PASSWORD));
            let response = request.json(&json!({ "command": command, "all": true })).send().await.unwrap();
            assert_eq!(response.status(), status, "{name}: {command}");
        }
    }
}

#[tokio::test]
async fn unknown_and_empty_pages_explain_themselves() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    for address in ["/nowhere", "/nodes/n1/x", "/logs/x", "/addresses/192.0.2.1", "/rollouts/x", "/secrets/default/x"] {
        browser.get(address).await.has(404, &["<h1>Not found</h1>", "Go to "]);
    }
    browser.get("/logout").await.has(405, &["<h1>"]);
    browser.get("/api/v1/nowhere").await.has(404, &["\"not_found\""]);
    for (address, hint) in [("/services", "services.toml"), ("/blocks", "cidr.toml"), ("/secrets", "eccfg secret set")]
    {
        browser.get(address).await.has(200, &[hint]);
    }
}

#[tokio::test]
async fn long_lists_have_pages() {
    let server = TestServer::start().await;
    let nodes: String = (100..250).map(|number| format!("[node.web{number}]\n")).collect();
    server.commit("global", &[("cluster.toml", &format!("[node.n1]\n{nodes}"))]).await;
    let mut browser = Browser::logged_in(&server).await;
    browser.get("/nodes?find=web").await.has(200, &["1 to 100 of 150", "?find=web&amp;page=2", "web199"]);
    let last = browser.get("/nodes?page=9&find=web").await;
    last.has(200, &["101 to 150 of 150", "?find=web&amp;page=1", "web200"]);
    assert!(!last.text.contains("web199"));

    for revision in 2..=27 {
        server.commit("default", &[("default/motd", &revision.to_string())]).await;
    }
    browser.get("/rollouts/default").await.has(200, &[">r27<", ">r3<", "?upto=2\""]);
    browser.get("/rollouts/default?upto=2").await.has(200, &[">r2<", ">r1<"]);
    browser.get("/rollouts/default/2").await.has(200, &["History of default"]);
}
