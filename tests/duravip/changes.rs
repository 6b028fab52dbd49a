//! An operator's changes with real daemons. The simulation in `duravip/core` plays their races.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use lab::addresses::Lab;
use lab::{eventually, ok};

use crate::duravip::{PATIENT, SETTINGS, shell, vips, wait_for_state, wait_for_symptom, wait_for_text};

const WWW: &str = "[vip.'10.77.1.1']\nname = 'www'\npreference = 'n1'\n";

/// A check that leaves a file with this name when it starts, and passes once there is a file `go-NAME`.
/// The check outlives a killed daemon, so it also ends when the lab's directory is removed.
fn gated_check(check: &str, name: &str) -> String {
    let script = format!(
        "cd $ECCLUSTER_RUN; touch {name}; until [ -e go-{name} ]; do [ -e {name} ] || exit 1; sleep 0.05; done"
    );
    format!("[check.{check}]\nexec = ['sh', '-c', '{script}']\ninterval = '100ms'\ntimeout = '10m'\n")
}

fn wait_for_file(lab: &Lab, file: &str) {
    eventually(file, || lab.names().iter().all(|name| lab.file(name, file).exists()).then_some(()));
}

#[test]
#[ignore = "release tier"]
fn new_and_edited_checks_release_nothing() {
    let mut lab = Lab::new(3, &format!("{PATIENT}{WWW}"));
    lab.start_all();
    wait_for_state(&lab, "n1", "safe");
    let released = lab.metric("n1", "duravip_released_total");

    lab.configure(&format!("{PATIENT}{WWW}checks = ['app']\n{}", gated_check("app", "new")));
    wait_for_file(&lab, "run/new");
    wait_for_text(&lab, "n2", "show --json", "undecided_checks");
    wait_for_text(&lab, "n1", "explain www", "n2: candidate\n");
    wait_for_state(&lab, "n1", "safe");
    lab.names().iter().for_each(|name| fs::write(lab.file(name, "run/go-new"), "").unwrap());
    for name in lab.names() {
        eventually("a pass", || (lab.json(&name, "show")?["checks"]["app"] == true).then_some(()));
    }

    let renamed = WWW.replace("www", "shop");
    lab.configure(&format!("{PATIENT}{renamed}checks = ['app']\n{}", gated_check("app", "edited")));
    wait_for_file(&lab, "run/edited");
    wait_for_text(&lab, "n1", "show", "shop");
    wait_for_text(&lab, "n1", "explain shop", "n2: candidate\n");
    lab.wait_settled();
    assert_eq!(lab.metric("n1", "duravip_released_total"), released);
}

#[test]
#[ignore = "release tier"]
fn move_says_what_has_moved_where() {
    let mut lab = Lab::new(3, &format!("{PATIENT}{WWW}[vip.'10.77.1.2']\nfollow = 'www'\n"));
    lab.start_all();
    wait_for_state(&lab, "n1", "safe");
    let said =
        |command: &str| String::from_utf8(lab.duravip("n3", command).stdout).unwrap().replace("is moving", "has moved");
    assert_eq!(
        said("move www to n2"),
        "10.77.1.1 has moved from n1 to n2, and is pinned there\n10.77.1.2 has moved from n1 to n2, and is pinned there\n"
    );
    lab.wait_settled();
    assert!(said("move www to n2").starts_with("10.77.1.1 stays on n2"));

    for node in ["n1", "n3"] {
        assert!(!said(&format!("drain {node}")).contains("warning"));
    }
    let on_terminal = |option: &str, answer: &str| {
        let command = format!("{} duravip drain n2 {option}", lab::binary());
        let mut script = Command::new("sh");
        script.args(["-c", r#"echo "$0" | script --quiet --return --command "$1" /dev/null"#, answer, &command]);
        script.env("ECCLUSTER_RUN", lab.file("n3", "run")).output().unwrap()
    };
    lab.wait_settled();
    let declined = on_terminal("", "");
    let screen = String::from_utf8_lossy(&declined.stdout);
    assert!(screen.contains("No other node can serve 10.77.1.1 and 1 more. Drain n2 all the same?"), "{screen}");
    assert_eq!(declined.status.code(), Some(1));
    assert_eq!(lab.json("n3", "show").unwrap()["vips"][0]["owner"], "n2");
    for (option, answer) in [("", "y"), ("--yes", "")] {
        let screen = String::from_utf8(on_terminal(option, answer).stdout).unwrap();
        assert!(screen.contains("no other member may own 10.77.1.1"), "{screen}");
        assert!(lab.duravip("n3", "undrain n2").status.success());
        wait_for_state(&lab, "n2", "safe");
    }

    assert!(said("drain n2").contains("warning: no other member may own 10.77.1.1"));
}

#[test]
#[ignore = "release tier"]
fn a_deleted_member_says_that_it_is_needed() {
    let mut lab = Lab::new(3, &format!("no_quorum = 'stop'\n{PATIENT}{WWW}"));
    lab.start_all();
    wait_for_state(&lab, "n1", "safe");
    lab.kill("n3");
    lab.remove_member("n2");
    wait_for_text(&lab, "n2", "show --json", "is_needed");
    lab.start("n3");
    wait_for_text(&lab, "n2", "show", "this node is no voter");
    assert!(!String::from_utf8(lab.duravip("n2", "show --json").stdout).unwrap().contains("is_needed"));
}

#[test]
#[ignore = "release tier"]
fn a_deleted_leader_hands_everything_over() {
    let mut lab = Lab::new(2, &format!("{SETTINGS}no_quorum = 'stop'\n[vip.'10.77.1.1']\n[vip.'10.77.1.2']\n"));
    lab.start_all();
    let leader = lab.leader();
    let other = lab.names().into_iter().find(|name| *name != leader).unwrap();
    lab.remove_member(&leader);
    wait_for_text(&lab, &leader, "show", "this node is no voter");
    lab.kill(&leader);
    lab.wait_settled_with("all on the other", |owners| owners.values().all(|owner| *owner == other));
}

#[test]
#[ignore = "release tier"]
fn the_last_member_recovers_on_command() {
    let fences = "[hook]\nacquired = ['sh', '-c', 'echo $EC_VIP_FENCE > $ECCLUSTER_RUN/fence']\n";
    let mut lab = Lab::new(3, &format!("{SETTINGS}{WWW}{fences}"));
    lab.start_all();
    wait_for_state(&lab, "n1", "safe");
    let fence = |lab: &Lab, name| fs::read_to_string(lab.file(name, "run/fence")).ok()?.trim().parse::<u64>().ok();
    let before = eventually("the first number", || fence(&lab, "n1"));
    let refused = |lab: &Lab, command: &str, why: &str| {
        eventually(why, || {
            let output = lab.duravip("n3", command);
            assert_eq!(output.status.code(), Some(1), "{command}");
            String::from_utf8_lossy(&output.stderr).contains(why).then_some(())
        })
    };
    refused(&lab, "recover --yes", "have a majority");

    lab.names().iter().for_each(|name| lab.kill(name));
    for lost in ["n1", "n2"] {
        ok(Command::new("cp").arg("-r").arg(lab.conf()).arg(lab.file(lost, "conf")));
    }
    fs::write(lab.conf().join("global/cluster.toml"), "[node.n3]\naddress = '10.77.0.13'\n").unwrap();
    lab.start("n3");
    wait_for_text(&lab, "n3", "show", "no majority is reachable: n1 and n2 missing");
    assert!(wait_for_symptom(&lab, "duravip-no-leader").contains("waits for n1 and n2"));
    refused(&lab, "recover", "wiped before booting");

    // A member with certificates shows no other sign of life than this port.
    let listener = lab.on("n2", || TcpListener::bind("10.77.0.12:4803").unwrap());
    refused(&lab, "recover --yes", "n2 still answers");
    drop(listener);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| lab.duravip("n3", "recover --yes"));
        wait_for_text(&lab, "n3", "history", "an operator has declared");
        let _listener = lab.on("n2", || TcpListener::bind("10.77.0.12:4803").unwrap());
        let said = String::from_utf8(waiting.join().unwrap().stderr).unwrap();
        assert!(said.contains("n2 still answers"), "a member that boots during the wait ends it: {said}");
    });
    eventually("the recovery", || lab.json("n3", "recover --yes"));
    wait_for_state(&lab, "n3", "safe");
    eventually("a far higher number", || fence(&lab, "n3").filter(|now| now / 1000 > before));

    // The lost ones boot without having been wiped, and have a majority of the old voters.
    lab.start("n1");
    lab.start("n2");
    for name in ["n1", "n2"] {
        wait_for_text(&lab, name, "history", "the other members recovered without this node");
    }
    let held = lab.held();
    assert_eq!(held.values().flatten().collect::<Vec<_>>(), ["n3"]);
}

#[test]
#[ignore = "release tier"]
fn an_outage_ends_at_the_last_success() {
    let hook = "[hook]\nrequired = true\nbackoff = '20ms'\nacquired = ['sh', '-c', '! test -e $ECCLUSTER_RUN/down']\n";
    let mut lab = Lab::new(3, &format!("{PATIENT}{WWW}{hook}"));
    lab.start_all();
    for name in ["n1", "n2", "n3"] {
        lab.run_command(name, &format!("move www to {name}"));
        wait_for_state(&lab, name, "safe");
    }
    lab.names().iter().for_each(|name| fs::write(lab.file(name, "run/down"), "").unwrap());
    lab.stop("n3");
    lab.start("n3");
    for name in lab.names() {
        wait_for_text(&lab, "n3", "explain www", &format!("{name}: candidate if there is no better one"));
    }
    lab.wait_settled_with("the rest on n3", |owners| owners.values().all(|owner| owner == "n3"));
}

#[test]
#[ignore = "release tier"]
fn commands_fail_during_an_outage() {
    let hook = "[hook]\nrequired = true\nbackoff = '20ms'\nacquired = ['sh', '-c', '! test -e $ECCLUSTER_RUN/down']\n";
    let mut lab = Lab::new(3, &format!("{PATIENT}{WWW}{hook}"));
    lab.start_all();
    wait_for_state(&lab, "n1", "safe");
    lab.names().iter().for_each(|name| fs::write(lab.file(name, "run/down"), "").unwrap());
    let cases =
        [("move www to n2", "10.77.1.1 has not moved to n2"), ("drain n1", "no other node has taken 10.77.1.1")];
    for (command, message) in cases {
        let output = lab.duravip("n3", command);
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{command}");
        assert!(said.contains(message) && said.contains("hook failed for 10.77.1.1 on n2"), "{said}");
        wait_for_state(&lab, "n1", "failing");
    }

    lab.names().iter().for_each(|name| fs::remove_file(lab.file(name, "run/down")).unwrap());
    assert!(lab.duravip("n3", "drain n1").status.success());
    let shown = lab.json("n3", "show").unwrap();
    assert!(shown["vips"][0]["owner"] != "n1" && shown["vips"][0]["state"] == "safe", "{shown}");
}

#[test]
#[ignore = "release tier"]
fn reverting_plumb_restores_the_address() {
    let routed = "[topology.'203.0.113.0/24']\ninterface = 'lo'\n[vip.'203.0.113.10']\n";
    let mut lab = Lab::new(1, &format!("{SETTINGS}{routed}"));
    lab.start("n1");
    let list = "ip -o addr show to 203.0.113.10; ip route show table local proto 236";
    for (plumb, wanted) in [("auto", "inet"), ("route", "local"), ("auto", "inet")] {
        lab.configure(&format!("{SETTINGS}plumb = '{plumb}'\n{routed}"));
        eventually(plumb, || {
            let listed = ok(&mut shell(&lab.machine("n1").namespace, list));
            (listed.lines().count() == 1 && listed.contains(&format!("{wanted} 203.0.113.10"))).then_some(())
        });
    }
    assert_eq!(lab.metric("n1", "duravip_acquired_total"), 1);
}

#[test]
#[ignore = "release tier"]
fn correcting_reach_releases_nothing() {
    let document = format!("{PATIENT}{}", vips(3, 0));
    let mut lab = Lab::new(3, &document);
    lab.start_all_with(1);
    let released = |lab: &Lab| lab.names().iter().map(|name| lab.metric(name, "duravip_released_total")).sum::<u64>();
    let wait_for_states = |lab: &Lab, state: &str| {
        eventually(state, || {
            lab.json("n1", "show")?["vips"].as_array()?.iter().all(|vip| vip["state"] == state).then_some(())
        });
    };
    let before = released(&lab);
    for (lines, state) in [("reach = ['10.77.0.99']\n", "unreachable"), ("", "safe")] {
        lab.topology_lines = lines;
        lab.configure(&document);
        wait_for_states(&lab, state);
    }
    lab.wait_settled();
    assert_eq!(released(&lab), before);
}

#[test]
#[ignore = "release tier"]
fn an_orphaned_address_leaves_the_loopback() {
    let mut lab =
        Lab::new(1, &format!("{SETTINGS}[topology.'203.0.113.0/24']\ninterface = 'lo'\n[vip.'203.0.113.10']\n"));
    lab.start("n1");
    let listed = |lab: &Lab| ok(&mut shell(&lab.machine("n1").namespace, "ip -o addr show to 203.0.113.10"));
    for left in ["valid_lft 3sec", "valid_lft 4sec", "valid_lft 3sec", "valid_lft 4sec"] {
        eventually("a lifetime that is renewed", || listed(&lab).contains(left).then_some(()));
    }
    assert_eq!(lab.metric("n1", "duravip_acquired_total"), 1);
    lab.kill_with_guard("n1");
    eventually("the end of the address", || listed(&lab).is_empty().then_some(()));
}
