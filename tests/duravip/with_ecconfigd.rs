//! The configuration comes from a real ecconfigd, and stays in use while ecconfigd is down.

use lab::addresses::Lab;
use lab::eventually;

use crate::duravip::prober::Prober;
use crate::duravip::{NONE, PATIENT, owned_by, unnecessary_moves, v4_address, vips};

#[test]
#[ignore = "release tier"]
fn failover_and_restart_work_without_ecconfigd() {
    let mut lab = Lab::new(3, &format!("{PATIENT}{}", vips(4, 2)));
    lab.start_ecconfigd();
    lab.start_all();
    let all_have_some =
        |after: &lab::addresses::Owners| ["n1", "n2", "n3"].iter().all(|name| !owned_by(after, name).is_empty());
    let prober = Prober::start(&lab, lab.wait_settled().keys().copied());
    let before = prober.wait_settled(&lab, "the start", all_have_some);
    let initial_config = config_of(&lab, "n1");

    lab.kill_server();
    let victim = lab.leader();
    lab.kill(&victim);
    let after = prober.wait_settled(&lab, "a crash without ecconfigd", |after| owned_by(after, &victim).is_empty());
    assert_eq!(unnecessary_moves(&before, &after, &victim), NONE, "only what {victim} had may move");
    lab.start(&victim);
    prober.wait_settled(&lab, "a start from the last good configuration", all_have_some);
    // A power failure: no member has a table, and no ecconfigd can be reached.
    for name in lab.names() {
        lab.kill(&name);
    }
    lab.start_all();
    prober.wait_settled(&lab, "all start from the last good configuration", all_have_some);
    for name in lab.names() {
        assert_eq!(config_of(&lab, &name), initial_config, "{name} has another configuration than the last good one");
    }

    let before = lab.wait_settled();
    lab.start_server();
    lab.back_up();
    let new = v4_address(100);
    lab.configure(&format!("{PATIENT}{}[vip.\"{new}\"]\n", vips(4, 2)));
    lab.commit();
    let after = prober.wait_settled(&lab, "the commit", |after| after.contains_key(&new));
    assert_eq!(unnecessary_moves(&before, &after, ""), NONE);
    for name in lab.names() {
        assert_ne!(config_of(&lab, &name), initial_config, "{name} still has the old configuration");
    }

    // The restored revisions are older than those that the members have.
    lab.restore();
    let after = prober.wait_settled(&lab, "the restored configuration", |after| !after.contains_key(&new));
    assert_eq!(unnecessary_moves(&before, &after, ""), NONE);
    for name in lab.names() {
        assert_eq!(config_of(&lab, &name), initial_config, "{name} has another configuration than the restored one");
    }
}

/// The configuration in a node's table.
fn config_of(lab: &Lab, name: &str) -> serde_json::Value {
    eventually("the configuration", || {
        Some(lab.json(name, "show")?["configuration"].clone()).filter(|known| !known.is_null())
    })
}
