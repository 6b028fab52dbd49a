//! Commands to nodes over HTTP: what is refused before it is sent, and how silent nodes are named.

use reqwest::Method;
use serde_json::{Value, json};

use crate::support::{TestServer, problem};

#[tokio::test]
async fn wrong_commands_are_refused_with_a_hint() {
    let server = TestServer::start().await;
    for (body, detail, hint) in [
        (json!({"command": "duravip shwo"}), "no command shwo", "did you mean duravip show?"),
        (json!({"command": "sh -c reboot"}), "called sh", "a command begins with"),
        (json!({"command": "version", "nodes": ["n2"]}), "no node n2", "did you mean n1?"),
        (json!({"command": "version", "subcluster": "east"}), "no node is selected", "eccfg node list"),
        (json!({"command": "version", "label": "rack-a"}), "no node is selected", "eccfg node list"),
        (json!({"command": "agent update"}), "no node is selected", "set nodes, subcluster, label or all"),
        (json!({"command": "version", "timeout": "0s"}), "timeout must be", ""),
    ] {
        let refused = problem(server.post("/api/v1/commands", &body).await).await;
        assert_eq!(refused["status"], 422, "{body}: {refused}");
        assert!(refused["detail"].as_str().unwrap().contains(detail), "{body}: {refused}");
        assert!(refused["hint"].as_str().unwrap_or_default().contains(hint), "{body}: {refused}");
    }
    for id in ["1-0-00000000", "9-0-00000000", "nonsense"] {
        assert_eq!(problem(server.get(&format!("/api/v1/commands/{id}")).await).await["status"], 404, "{id}");
    }
}

#[tokio::test]
async fn silent_node_is_named_at_the_deadline() {
    let server = TestServer::start().await;
    let request = json!({"command": "agent update", "all": true, "timeout": "200ms"});
    let response = server.request(Method::POST, "/api/v1/commands").header("prefer", "wait=60").json(&request);
    let response = response.send().await.unwrap();
    assert_eq!(response.status(), 201);
    let location = response.headers()["location"].to_str().unwrap().to_owned();
    let sent: Value = response.json().await.unwrap();
    assert_eq!((&sent["state"], &sent["failed"]), (&json!("done"), &json!(["n1"])));
    assert_eq!(sent["answers"]["n1"]["code"], "silent", "{sent}");
    assert_eq!(server.json(&location).await, sent);

    let stream = server.request(Method::GET, &location).header("accept", "text/event-stream").send().await.unwrap();
    let text = stream.text().await.unwrap();
    assert!(text.contains("id: 1\nevent: answer\ndata: {\"node\":\"n1\",\"error\":"), "{text}");
    assert!(text.contains("event: end\n"), "{text}");

    let after_all = server.request(Method::GET, &location).header("last-event-id", "999999");
    let text = after_all.header("accept", "text/event-stream").send().await.unwrap().text().await.unwrap();
    assert!(text.contains("event: end\n") && !text.contains("event: answer\n"), "{text}");

    // It changes something, so its record outlasts the answers.
    assert_eq!(server.request(Method::DELETE, "/api/v1/commands").send().await.unwrap().status(), 204);
    let listed = server.json("/api/v1/commands?command=agent%20update&node=n1").await;
    assert_eq!((&listed[0]["state"], &listed[0]["user"]), (&json!("forgotten"), &json!("admin")));
    assert_eq!(server.json(&location).await["state"], "forgotten");
    let audited = &server.json("/api/v1/audit?action=command").await[0];
    let facts = ["user", "on", "detail"].map(|fact| audited[fact].as_str().unwrap_or_default());
    assert_eq!(facts, ["admin", "n1", "agent update"]);
}
