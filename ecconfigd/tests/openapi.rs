//! Compares the committed OpenAPI document with the one that the running server returns.

use std::path::PathBuf;

use crate::support::TestServer;

fn committed() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/openapi.json")
}

#[tokio::test]
async fn committed_document_equals_the_served_one() {
    if std::env::var_os("UPDATE_OPENAPI").is_some() {
        std::fs::write(committed(), ecconfigd_api::routes::openapi_json()).unwrap();
    }
    let server = TestServer::start().await;
    let response = server.anonymous(reqwest::Method::GET, "/api/v1/openapi.json").send().await.unwrap();
    assert_eq!(response.headers()["content-type"], "application/json");
    let served = response.text().await.unwrap();
    let committed = std::fs::read_to_string(committed()).unwrap_or_default();
    assert!(
        served == committed,
        "docs/openapi.json differs from the server's document; regenerate it with\n  UPDATE_OPENAPI=1 cargo test -p ecconfigd --test main openapi"
    );
}

#[test]
fn documented_operations_have_names_summaries_and_responses() {
    let document: serde_json::Value = serde_json::from_slice(&ecconfigd_api::routes::openapi_json()).unwrap();
    assert_eq!(document["openapi"], "3.1.0");
    let mut names = std::collections::BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        assert!(!path.contains('*'), "{path}");
        for (method, operation) in item.as_object().unwrap() {
            let name = operation["operationId"].as_str().unwrap_or_else(|| panic!("{method} {path}"));
            assert!(names.insert(name.to_owned()), "{name} occurs twice");
            assert!(!operation["responses"].as_object().unwrap().is_empty(), "{name}");
            assert!(operation["summary"].is_string(), "{name} has no summary");
        }
    }
    for wanted in ["commit", "commitSeveral", "watch", "getTarget", "getEffective", "enroll", "renew", "readyz"] {
        assert!(names.contains(wanted), "{wanted}");
    }
}
