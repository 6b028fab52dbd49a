#![allow(clippy::unwrap_used)]

use repos::TreeChange;

use super::*;
use crate::core::tests::{name, put, reopened, request, started};
use crate::entry::{Cause, Stop};
use crate::in_process::set_stops;
use crate::rollout;

const REFERENCE: &str = ".secrets/pw.ref.toml";

fn node() -> NodeName {
    "n1".parse().unwrap()
}

fn version(digit: &str) -> String {
    digit.repeat(VERSION_DIGITS)
}

fn reference(digit: &str, services: &str) -> TreeChange {
    put(REFERENCE, &format!("version = \"{}\"\nservices = {services}\nnodes = [\"n1\"]\n", version(digit)))
}

/// Returns when the commit has been rolled out.
async fn commit(core: &Core, changes: Vec<TreeChange>) {
    let base = core.repos().head(&name("default")).unwrap().revision;
    core.commit(&Actor::Server, request(base, changes)).await.unwrap();
    while rollout::needs_nodes(&core.view(), &name("default")) {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

/// `web` and `db` use the secret `pw`. It has had version a, at which `web` is pinned, and has version b.
async fn with_pin(data: &std::path::Path) -> Core {
    let core = started(data).await;
    let mut changes = vec![reference("a", r#"["web", "db"]"#)];
    changes.extend(["web", "db"].map(|service| put(&format!("default/{service}/pw.j2"), "{{ secret('pw') }}")));
    commit(&core, changes).await;
    let pin = [(name("default"), core.repos().head(&name("default")).unwrap())].into();
    commit(&core, vec![reference("b", r#"["web", "db"]"#)]).await;
    let mut stop = Stop::new(Cause::Upgrade, [(name("default"), 2)].into());
    stop.pins.hold("web", &node(), &pin);
    replace_stops(&core, &[stop]).await;
    core
}

async fn replace_stops(core: &Core, stops: &[Stop]) {
    let op = set_stops(&core.view(), &name("default"), stops);
    core.replicated().propose_simple(&Actor::Server, op, "subcluster", "default").await.unwrap();
}

fn permit(core: &Core, service: &str, digit: &str) -> std::result::Result<String, String> {
    let request =
        SecretFetch { name: "pw".into(), version: version(digit), service: service.into(), from: service.into() };
    core.secrets().permit(&node(), false, &request).map(|id| id.version).map_err(|error| error.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn service_gets_the_version_of_its_pin() {
    let dir = tempfile::tempdir().unwrap();
    with_pin(dir.path()).await.shutdown().await;
    let core = reopened(dir.path()).await;
    for (service, own, other) in [("web", "a", "b"), ("db", "b", "a")] {
        assert_eq!(permit(&core, service, own), Ok(version(own)));
        assert!(permit(&core, service, other).unwrap_err().contains("does not use this version"));
    }
    let used = core.secrets().in_use(&core.view(), &name("default")).unwrap();
    assert_eq!(Vec::from_iter(used.into_iter().map(|id| id.version)), [version("a"), version("b")]);
    core.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pin_gives_no_grant_back() {
    let dir = tempfile::tempdir().unwrap();
    let core = with_pin(dir.path()).await;
    let delete = |path: &str| TreeChange::Delete { path: path.parse().unwrap() };
    // A commit to the pinned service ends the pin once it is rolled out.
    let stops = core.view().rollouts[&name("default")].stops.clone();
    commit(&core, vec![reference("b", r#"["db"]"#), delete("default/web/pw.j2")]).await;
    replace_stops(&core, &stops).await;
    let refusal = permit(&core, "web", "a").unwrap_err();
    assert!(refusal.contains("not granted"), "{refusal}");

    commit(&core, vec![delete(REFERENCE), delete("default/db/pw.j2")]).await;
    replace_stops(&core, &stops).await;
    let refusal = permit(&core, "web", "a").unwrap_err();
    assert!(refusal.contains("the secret pw was removed"), "{refusal}");
    core.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn value_of_a_pin_stays_lost_although_the_secret_is_set_again() {
    let dir = tempfile::tempdir().unwrap();
    let core = with_pin(dir.path()).await;
    let propose = |op| core.replicated().propose_simple(&Actor::Server, op, "subcluster", "default");
    propose(Op::BeginEpoch { after: 0, renumbers: false }).await.unwrap();
    let id = SecretId { repo: name("default"), name: "pw".into(), version: version("b") };
    let record = SecretRecord { id, index: 0, time_ms: now_ms() + 1, author: "admin".into(), expires_ms: None };
    propose(Op::Secret(SecretChange::Store { record, sealed: Vec::new() })).await.unwrap();

    let held = vec![ec_wire::HeldSecret { name: "pw".into(), version: version("a") }];
    assert_eq!(core.secrets().lost(node(), held.clone()).await.unwrap(), held);
    replace_stops(&core, &[]).await;
    assert_eq!(core.secrets().lost(node(), held).await.unwrap(), []);
    core.shutdown().await;
}
