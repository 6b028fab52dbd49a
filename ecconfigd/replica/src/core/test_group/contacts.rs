//! Agents that are connected to one server, as another one sees them.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::fleet::Retried;
use crate::verdict::evidence::Contacts;

/// Waits until a server knows this of the agents: a busy one may not answer the others in time.
async fn wait_known(core: &Core, what: &str, is: impl Fn(&Contacts) -> bool) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let contacts = core.agents().contacts().await;
        if is(&contacts) {
            return;
        }
        assert!(tokio::time::Instant::now() < deadline, "{what}: {contacts:?}");
    }
}

async fn wait_retried(core: &Core, node: &crate::entry::NodeName, expected: Retried) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let retried = core.agents().retry_target(node).await.unwrap();
        if retried == expected {
            return;
        }
        assert!(tokio::time::Instant::now() < deadline, "{retried:?} instead of {expected:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_server_reaches_an_agent_of_another() {
    let group = Group::start(3).await;
    let (first, second) = (group.members[0].core(), group.members[1].core());
    let node = "n3".parse().unwrap();
    wait_retried(second, &node, Retried::NotConnected).await;
    assert!(!second.agents().contacts().await.ago.contains_key(&node));

    let watch = first.agents().open_watch(&node, None);
    wait_retried(second, &node, Retried::Asked).await;
    tokio::time::timeout(TIMEOUT, watch.retry_requested()).await.expect("the agent is asked");
    wait_known(second, "the agent", |contacts| contacts.ago.contains_key(&node)).await;

    // The time outlives the connection, and the server that had it.
    drop(watch);
    wait_retried(second, &node, Retried::NotConnected).await;
    let mut group = group;
    group.members[0].kill().await;
    let contacts = group.members[1].core().agents().contacts().await;
    assert!(contacts.ago.contains_key(&node), "{contacts:?}");
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_has_heard_the_agent_of_a_stored_report() {
    let group = Group::start(3).await;
    let node: crate::entry::NodeName = "n3".parse().unwrap();
    let follower = group.members.iter().map(|member| member.core()).find(|core| !core.is_leader()).unwrap();
    let report = crate::entry::ReportRecord { node: node.clone(), program: "agent".into(), json: b"{}".to_vec() };
    follower.reports().store(report).await.unwrap();

    // The leader may have changed since.
    let mut known = group.members.iter().map(|member| member.core().agents().with_own_contacts(Contacts::default()));
    assert!(known.any(|contacts| contacts.ago.contains_key(&node)));
    group.stop().await;
}
