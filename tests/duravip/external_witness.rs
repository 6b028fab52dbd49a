//! Two members, and a witness that belongs to another subcluster.

use std::process::Command;
use std::time::{Duration, Instant};

use lab::addresses::Lab;
use lab::eventually;

use crate::duravip::prober::Prober;
use crate::duravip::{SETTINGS, owned_by, vips};

/// On its first start such a witness is quiet for a minute, since it cannot know the others' lease duration.
/// This limit is far longer.
const TIMEOUT: Duration = Duration::from_secs(150);

#[test]
#[ignore = "release tier"]
fn an_external_witness_provides_the_quorum() {
    let mut lab = Lab::new(4, &format!("{SETTINGS}{}", vips(3, 1)));
    lab.external_witness("n3");
    lab.issue_identities(&["n1", "n2", "n3", "n4"]);
    lab.remove_member("n4");
    // Its own subcluster has a rollout of its own, which brings no later change.
    assert!(Command::new("cp").arg("-r").args([lab.conf(), lab.file("n3", "conf")]).status().unwrap().success());
    for name in ["n3", "n1", "n2"] {
        lab.start(name);
    }
    let start = Instant::now();
    while !is_present(&lab, "n3") {
        assert!(start.elapsed() < TIMEOUT, "the witness is not there");
        std::thread::sleep(Duration::from_millis(200));
    }
    let both = |after: &lab::addresses::Owners| ["n1", "n2"].iter().all(|name| !owned_by(after, name).is_empty());
    let prober = Prober::start(&lab, lab.wait_settled().keys().copied());
    prober.wait_settled(&lab, "all three", both);

    // The leader crashes, which requires the vote of the witness; then the witness restarts with its durable
    // state.
    for victim in [lab.leader(), "n2".to_owned(), "n1".to_owned()] {
        let victim = if victim == "n3" { "n1".to_owned() } else { victim };
        let survivor = if victim == "n1" { "n2" } else { "n1" };
        lab.kill(&victim);
        prober.wait_settled(&lab, "the survivor", |after| owned_by(after, survivor).len() == after.len());
        lab.start(&victim);
        prober.wait_settled(&lab, "both", both);
        lab.kill("n3");
        lab.start("n3");
        prober.wait_settled(&lab, "the witness's restart", both);
    }

    // The witness also votes for a member that its files do not name.
    lab.replace_member("n2", "n4");
    lab.start("n4");
    lab.stop("n2");
    prober.wait_settled(&lab, "the new member", |after| !owned_by(after, "n4").is_empty());
    eventually("the new member is known to the witness", || {
        String::from_utf8_lossy(&lab.duravip("n3", "history").stdout).contains("10.77.0.14").then_some(())
    });
    lab.kill("n1");
    prober.wait_settled(&lab, "the new member alone", |after| owned_by(after, "n4").len() == after.len());
    let members = lab.json("n3", "members").unwrap();
    assert!(lab.held().values().all(|on| !on.contains("n3")), "a witness has addresses: {members}");
}

/// Whether this node is present as a witness in the leader's view. Without a leader, n1 shows whom it hears.
fn is_present(lab: &Lab, name: &str) -> bool {
    let members = lab.json("n1", "members").unwrap_or_default();
    let members: Vec<_> = members["members"].as_array().into_iter().flatten().collect();
    let is_witness = |member: &&&serde_json::Value| member["name"] == name && member["witness"] == true;
    members.iter().any(|member| member["leader"] == true)
        && members.iter().find(is_witness).is_some_and(|member| member["present"] == true)
}
