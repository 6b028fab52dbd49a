//! Soft checks, checks of the owner alone, checks that ask the agent, and the agent's order to give way.

use std::fs;
use std::sync::{Arc, Mutex};

use ec_daemon::control::{Router, Server, ServerOptions};
use ec_daemon::os::node_orders::Order;
use lab::addresses::Lab;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::duravip::{PATIENT, SETTINGS, wait_for_state, wait_for_symptom, wait_for_text};

const CHECKED: &str =
    "[vip.'10.77.1.1']\npreference = 'n1'\nchecks = ['c']\n[check.c]\ninterval = '50ms'\ntimeout = '20s'\n";

fn break_service(lab: &Lab, name: &str) {
    fs::write(lab.file(name, "run/broken"), "").unwrap();
}

#[test]
#[ignore = "release tier"]
fn a_soft_check_leaves_an_owner() {
    let mut lab = Lab::new(
        3,
        &format!("{PATIENT}{CHECKED}soft = true\nexec = ['sh', '-c', '! test -e $ECCLUSTER_RUN/broken']\n"),
    );
    lab.start_all();
    break_service(&lab, "n1");
    break_service(&lab, "n2");
    wait_for_state(&lab, "n3", "safe");
    break_service(&lab, "n3");
    wait_for_state(&lab, "n1", "safe");
    wait_for_text(&lab, "n2", "explain 10.77.1.1", "n1: candidate if there is no better one: fails the soft check c");
}

#[test]
#[ignore = "release tier"]
fn a_service_may_start_with_its_address() {
    let rest = "owner_only = true\ngrace = '1m'\nexec = ['sh', '-c', 'cd $ECCLUSTER_RUN; test -e up -a ! -e broken && touch passed']\n\
                [hook]\nacquired = ['sh', '-c', 'sleep 1; touch $ECCLUSTER_RUN/up']\nreleased = ['sh', '-c', 'rm -f $ECCLUSTER_RUN/up']\n";
    let mut lab = Lab::new(3, &format!("{PATIENT}{CHECKED}{rest}"));
    lab.witness("n3");
    lab.start_all();
    for name in ["n1", "n2"] {
        wait_for_state(&lab, name, "safe");
        assert!(lab.file(name, "run/passed").exists(), "safe before the check has passed");
        break_service(&lab, name);
    }
    assert!(wait_for_symptom(&lab, "address-check-failing").contains("n2: failed the check c as the owner"));
    fs::remove_file(lab.file("n1", "run/broken")).unwrap();
    lab.run_command("n2", "rebalance");
    wait_for_state(&lab, "n1", "safe");
}

#[test]
#[ignore = "release tier"]
fn a_check_that_cannot_run_says_why() {
    let mut lab = Lab::new(1, &format!("{SETTINGS}{CHECKED}exec = ['/nonexistent']\n"));
    lab.start("n1");
    wait_for_text(&lab, "n1", "show", "/nonexistent cannot be run: No such file");
    lab::eventually("a line in the log", || lab.log("n1").contains("the check fails").then_some(()));
}

/// The test answers at the agent's socket, to give each verdict at a chosen moment.
#[test]
#[ignore = "release tier"]
fn the_agents_last_verdict_stands() {
    let mut lab = Lab::new(1, &format!("{PATIENT}{CHECKED}service = 'web'\nfall = 1\n"));
    let (runtime, verdict) = (tokio::runtime::Runtime::new().unwrap(), Arc::new(Mutex::new("failing")));
    let router = Router::new().command("health", "", {
        let verdict = verdict.clone();
        move |_: Value, _| std::future::ready(Ok(json!({"state": *verdict.lock().unwrap()})))
    });
    let options = ServerOptions::new("agent", "n1").at(lab.file("n1", "run/agent.sock"));
    runtime.spawn(async move { Server::bind(&options).unwrap().serve(router, CancellationToken::new()).await });
    lab.start("n1");
    assert!(wait_for_symptom(&lab, "address-unowned").contains("fails the check c"));
    *verdict.lock().unwrap() = "healthy";
    wait_for_state(&lab, "n1", "safe");
    *verdict.lock().unwrap() = "unknown";
    wait_for_text(&lab, "n1", "show", "does not know the health of the service web");
    drop(runtime);
    wait_for_text(&lab, "n1", "show", "the agent does not answer");
    assert_eq!(lab.json("n1", "show").unwrap()["checks"]["c"], true);
}

/// One commit may stop a service on all nodes at once.
#[test]
#[ignore = "release tier"]
fn members_that_give_way_leave_an_owner() {
    let mut lab = Lab::new(3, &format!("{PATIENT}[vip.'10.77.1.1']\npreference = 'n1'\n"));
    lab.witness("n3");
    lab.start_all();
    wait_for_state(&lab, "n1", "safe");
    let order = |name: &str| Order::give_way(&lab.file(name, "etc"), name);
    order("n1").set(Some("the agent stops web")).unwrap();
    wait_for_state(&lab, "n2", "safe");
    order("n2").set(Some("the agent stops web")).unwrap();
    wait_for_text(&lab, "n2", "explain 10.77.1.1", "n2: candidate if there is no better one");
    wait_for_state(&lab, "n2", "safe");
    order("n1").set(None).unwrap();
    wait_for_state(&lab, "n1", "safe");
}
