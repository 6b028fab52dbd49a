//! Admission: which callers are served, and what refused callers are told.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ec_daemon::identity::{Ca, NodeRole};

use super::{Client, Method, PeerError, RefusalCode, Target};
use crate::core::test_group::{Group, identity};

const WITHIN: Duration = Duration::from_secs(20);

async fn call(client: &Client, target: &Target) -> Result<Bytes, PeerError> {
    // An attempt during the backoff after a refusal fails with the same error.
    client.call(target, Method::READ_INDEX, Bytes::new(), WITHIN).await
}

fn error_message(result: Result<Bytes, PeerError>) -> String {
    result.expect_err("it must be refused").to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_members_of_the_same_version_are_served() {
    let group = Group::start(1).await;
    let target = group.members[0].target();
    let dir = tempfile::tempdir().unwrap();

    // A second process with n1's own identity is a member.
    let member = identity(&group.ca, "n1", NodeRole::Voter, dir.path());
    let client = Client::with_version(member.clone(), 1, None, BTreeMap::new(), super::VERSION);
    assert_eq!(call(&client, &target).await.unwrap().len(), 24);

    // An unknown method is refused, and the connection stays open.
    let unknown = client.call(&target, Method(999), Bytes::new(), WITHIN).await.unwrap_err();
    assert!(
        matches!(&unknown, PeerError::Refused { refusal, .. } if refusal.code == RefusalCode::UnknownMethod),
        "{unknown}"
    );
    assert!(call(&client, &target).await.is_ok());

    // Both sides report a version mismatch.
    let other = Client::with_version(member.clone(), 1, None, BTreeMap::new(), 9);
    let refused = error_message(call(&other, &target).await);
    assert!(refused.contains("version 1") && refused.contains('9'), "{refused}");

    // A recipient with another member id refuses the connection.
    let wrong = Target { raft_id: 7, ..target.clone() };
    let refused = error_message(call(&client, &wrong).await);
    assert!(refused.contains("member 1, not 7"), "{refused}");

    // A certificate of the cluster does not suffice …
    for role in [NodeRole::Client, NodeRole::Voter] {
        let dir = tempfile::tempdir().unwrap();
        let stranger = Client::with_version(
            identity(&group.ca, "stranger", role, dir.path()),
            5,
            None,
            BTreeMap::new(),
            super::VERSION,
        );
        let refused = error_message(call(&stranger, &target).await);
        assert!(refused.contains("stranger is not member 5"), "{refused}");
    }
    // … nor does that of a client which once had a member's name …
    let dir = tempfile::tempdir().unwrap();
    let namesake = identity(&group.ca, "n1", NodeRole::Client, dir.path());
    let namesake = Client::with_version(namesake, 1, None, BTreeMap::new(), super::VERSION);
    let refused = error_message(call(&namesake, &target).await);
    assert!(refused.contains("n1 is not member 1"), "{refused}");
    // … and the handshake rejects a certificate of another cluster.
    let dir = tempfile::tempdir().unwrap();
    let elsewhere = Ca::create("elsewhere").unwrap();
    let stranger = Client::with_version(
        identity(&elsewhere, "n1", NodeRole::Voter, dir.path()),
        1,
        None,
        BTreeMap::new(),
        super::VERSION,
    );
    assert!(matches!(call(&stranger, &target).await, Err(PeerError::Unreachable { .. })));
    group.stop().await;
}
