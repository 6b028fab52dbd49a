//! Commits that have to be confirmed, while the leader changes.

use std::time::{Duration, Instant};

use ec_wire::{ChangeRequest, CommitRequest, CommitResponse, Stop, StopCause};
use lab::eventually;
use lab::servers::Lab;

/// The change may have taken the leader down, and its author cannot reach the cluster any more.
#[test]
#[ignore = "system tier"]
fn next_leader_pins_what_is_not_confirmed() {
    const WITHIN: Duration = Duration::from_secs(4);
    let mut lab = Lab::cluster(3);
    let leader = lab.leader();
    let other = ["n1", "n2", "n3"].into_iter().find(|name| *name != leader).unwrap();
    let begun = Instant::now();
    let committed: CommitResponse = lab.with_client(&[other], |client| async move {
        let changes = vec![ChangeRequest::put("default/uplink", b"down\n".to_vec())];
        let request = CommitRequest { base: 1.into(), message: "New uplink".into(), changes };
        let path = format!("/api/v1/repos/default/commits?confirm={}s", WITHIN.as_secs());
        client.post_json(&path, &request).await.unwrap()
    });
    lab.kill(&leader);
    let stop = eventually("the stop", || {
        let stops = lab.with_client(&[other], |client| async move {
            client.get_json::<Vec<Stop>>("/api/v1/repos/default/stops").await
        });
        stops.ok()?.pop()
    });
    assert!(begun.elapsed() >= WITHIN, "{:?}", begun.elapsed());
    assert_eq!((stop.revision, stop.cause), (committed.revision, StopCause::Unconfirmed));
    assert_eq!(lab.head_at(other, "default").unwrap().revision, committed.revision);
}
