//! Mistyped checks and failed moves leave an address where it is served.

use std::fs;

use lab::addresses::Lab;
use lab::eventually;

use crate::duravip::{SETTINGS, wait_for_state, wait_for_symptom, wait_for_text};

pub const WWW: &str = "[vip.'10.77.1.1']\nname = 'www'\npreference = 'n1'\n";

/// A configuration whose check runs this test in the node's directory.
fn checked(test: &str) -> String {
    let check = format!("exec = ['sh', '-c', 'cd $ECCLUSTER_RUN; test {test}']\ninterval = '100ms'\ntimeout = '20s'");
    format!("{SETTINGS}{WWW}checks = ['app']\n[check.app]\n{check}\n")
}

fn restart_all(lab: &mut Lab) {
    for name in lab.names() {
        lab.stop(&name);
        lab.start(&name);
    }
}

#[test]
#[ignore = "release tier"]
fn changed_check_counts_once_it_has_passed() {
    let mut lab = Lab::new(3, &checked("! -e broken"));
    lab.start_all();
    wait_for_state(&lab, "n1", "safe");
    let released = lab.metric("n1", "duravip_released_total");
    lab.configure(&checked("-e ready"));
    assert!(wait_for_symptom(&lab, "check-never-passed").contains("app is ignored"));
    assert_eq!(lab.metric("n1", "duravip_released_total"), released);

    // The former version still decides after a restart.
    restart_all(&mut lab);
    for name in ["n1", "n2"] {
        fs::write(lab.file(name, "run/broken"), "").unwrap();
    }
    wait_for_state(&lab, "n3", "safe");

    fs::write(lab.file("n2", "run/ready"), "").unwrap();
    wait_for_state(&lab, "n2", "safe");
    wait_for_text(&lab, "n2", "explain www", "n3: fails the check app");
    lab.stop("n3");
    lab.kill("n2");
    lab.start("n3");
    wait_for_text(&lab, "n3", "explain www", "no member may have it");
    assert!(lab.json("n3", "show").unwrap()["unpassed_checks"].is_null());
}

#[test]
#[ignore = "release tier"]
fn failed_move_leaves_the_pin_as_it_was() {
    let hook =
        "[hook]\nrequired = true\nattempts = 1\ntimeout = '2s'\nacquired = ['sh', '-c', 'test $EC_VIP_NODE != n2']\n";
    let mut lab = Lab::new(3, &format!("{SETTINGS}{WWW}{hook}"));
    lab.start_all();
    wait_for_state(&lab, "n1", "safe");
    for is_pinned in [false, true] {
        assert_eq!(lab.duravip("n3", "move www to n2").status.code(), Some(1));
        wait_for_state(&lab, "n1", "safe");
        eventually("the former pin", || (lab.json("n1", "show")?["vips"][0]["pinned"] == is_pinned).then_some(()));
        if is_pinned {
            wait_for_text(&lab, "n1", "explain www", "moved there by an operator");
        }
        lab.run_command("n3", "move www to n1");
    }
}
