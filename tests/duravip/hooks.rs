//! Hooks as real processes: their order and numbers, crashes, and what operators see of failures. The simulation in
//! `duravip/core` plays the races.

use std::fs;

use lab::addresses::Lab;
use lab::eventually;
use nix::sys::signal::Signal;

use crate::duravip::{PATIENT, SETTINGS, wait_for_state, wait_for_symptom, wait_for_text};

const GROUP: &str = "[vip.\"10.77.1.1\"]\nname = \"db\"\npreference = \"n1\"\n[vip.\"fd77::1:1\"]\nfollow = \"db\"\n";

/// A cluster that gets hooks once n1 has the addresses. Each hook logs its run, and then runs its node's file with the
/// name of the event.
fn cluster(settings: &str, keys: &str, acquired_on_first: &str) -> Lab {
    let mut lab = Lab::new(3, &format!("{settings}{GROUP}"));
    lab.start_all();
    wait_for_state(&lab, "n1", "safe");
    fs::write(lab.file("n1", "acquired"), acquired_on_first).unwrap();
    let script = "cd $ECCLUSTER_RUN/..; echo $EC_VIP_FENCE $EC_VIP_NODE $EC_VIP_EVENT $EC_VIP_ADDRESSES >> ../n1/runs; \
                  if [ -e $EC_VIP_EVENT ]; then . ./$EC_VIP_EVENT; fi";
    let commands = ["acquired", "before_release", "released"].map(|key| format!("{key} = ['sh', '-c', '{script}']\n"));
    lab.configure(&format!(
        "{settings}rebalance = 'manual'\n{GROUP}[hook]\ngroup = true\n{keys}\n{}",
        commands.concat()
    ));
    wait_for_runs(&lab, &["n1 acquired"]);
    eventually("the hooks on all nodes", || {
        let shown = lab.json("n1", "show")?;
        let members = shown["members"].as_array()?;
        members.iter().all(|member| member["configuration"] == members[0]["configuration"]).then_some(())
    });
    lab
}

/// Waits until these runs have happened in this order, and returns their fencing numbers.
#[track_caller]
fn wait_for_runs(lab: &Lab, wanted: &[&str]) -> Vec<u64> {
    eventually(&format!("the runs {wanted:?}"), || {
        let log = fs::read_to_string(lab.file("n1", "runs")).ok()?;
        let mut lines = log.lines();
        let mut find = |run| lines.find_map(|line| line.strip_suffix(&format!(" {run} 10.77.1.1 fd77::1:1")));
        wanted.iter().map(|run| find(run)?.parse().ok()).collect()
    })
}

/// A hook that hangs in a child process.
const HANGS: &str = "sleep 600 & echo $! > child; wait";

fn hanging_child(lab: &Lab) -> u32 {
    eventually("the hook's child", || fs::read_to_string(lab.file("n1", "child")).ok()?.trim().parse().ok())
}

fn wait_for_end(pid: u32) {
    let runs = || fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "));
    eventually("the end of the hook's child", || (!runs()).then_some(()));
}

#[test]
#[ignore = "release tier"]
fn a_stop_waits_for_required_hooks() {
    let mut lab = cluster(PATIENT, "required = true\ntimeout = '2m'", "");
    lab.run_command("n1", "drain n3");
    fs::write(lab.file("n1", "released"), "until [ -e go ]; do sleep 0.05; done").unwrap();
    lab.signal("n1", Signal::SIGTERM);
    wait_for_runs(&lab, &["n1 before_release", "n1 released"]);
    wait_for_text(&lab, "n2", "show", "pending");
    assert!(lab.held().is_empty());
    fs::write(lab.file("n1", "go"), "").unwrap();
    wait_for_state(&lab, "n2", "safe");
    let numbers = wait_for_runs(&lab, &["n1 acquired", "n1 released", "n2 acquired"]);
    assert!(numbers[0] == numbers[1] && numbers[1] < numbers[2], "{numbers:?}");
    eventually("no open tenure", || (!lab.file("n1", "data/tenures").exists()).then_some(()));
    lab.kill("n1");
}

#[test]
#[ignore = "system tier"]
fn a_crash_ends_hooks_and_released_follows() {
    let mut lab = cluster(PATIENT, "required = true\ntimeout = '10m'", HANGS);
    lab.run_command("n1", "drain n3");
    wait_for_text(&lab, "n2", "members", "drained");
    wait_for_state(&lab, "n1", "pending");
    let child = hanging_child(&lab);
    lab.kill("n1");
    wait_for_end(child);
    wait_for_state(&lab, "n2", "safe");
    lab.start("n1");
    let numbers = wait_for_runs(&lab, &["n1 acquired", "n2 acquired", "n1 released", "n2 acquired"]);
    assert!(numbers[0] < numbers[1] && numbers[..2] == numbers[2..], "{numbers:?}");
}

#[test]
#[ignore = "release tier"]
fn hooks_of_a_hanging_daemon_time_out() {
    let lab = cluster(SETTINGS, "timeout = '4s'", HANGS);
    let child = hanging_child(&lab);
    lab.signal("n1", Signal::SIGSTOP);
    wait_for_end(child);
}

#[test]
#[ignore = "release tier"]
fn an_unmarked_hooks_failure_is_only_shown() {
    let lab = cluster(PATIENT, "", "exit 7");
    for (name, command) in [("n3", "show"), ("n2", "explain db"), ("n1", "history")] {
        wait_for_text(&lab, name, command, "sh ended with exit status: 7");
    }
    assert!(wait_for_symptom(&lab, "hook-failing").contains("hook.acquired"));
    wait_for_state(&lab, "n1", "safe");
    assert_eq!(lab.metric("n1", "duravip_hook_failures_total"), 1);
}

#[test]
#[ignore = "release tier"]
fn a_hook_that_fails_everywhere_is_diagnosed() {
    let lab = cluster(PATIENT, "required = true\nbackoff = '20ms'", "");
    wait_for_text(&lab, "n1", "history", "hook.acquired succeeded");
    lab.names().iter().for_each(|name| fs::write(lab.file(name, "acquired"), "exit 7").unwrap());
    assert_eq!(lab.duravip("n1", "move db to n2").status.code(), Some(1));
    wait_for_runs(&lab, &["n2 acquired", "n3 acquired", "n3 released", "n1 acquired"]);
    assert!(wait_for_symptom(&lab, "address-hook-failing").contains("(n1: hook.acquired: sh ended"));
    wait_for_text(&lab, "n3", "history -n 200", "n2: a required hook has failed");
    fs::remove_file(lab.file("n1", "acquired")).unwrap();
    wait_for_state(&lab, "n1", "safe");
}
