//! What a ring proves, and how its rollout ends, on a node with a real agent.

use std::process::Command;

use ec_daemon::client::Call;
use ec_wire::ReportState;
use lab::agents::Servers;
use lab::node::{Node, conf_path};
use lab::{eventually, fails, ok};

/// A node with the service `web`. The first ring has these nodes, and holds for a time.
fn node_with_ring(canary: &str, hold: &str) -> Node {
    let mut node = Node::new(&["web"]);
    node.start();
    // It has no agent, and makes a second ring.
    let servers = Servers { leader: node.server.client(), urls: vec![node.server.url().parse().unwrap()] };
    node.server.runtime.block_on(servers.enroll(0, &node.dir));
    let policy = format!("[[ring]]\nname = \"canary\"\nnodes = [\"{canary}\"]\nhold = \"{hold}\"\n");
    let revision = node.server.commit("default", "Rings", &[(".rollout.toml", &policy)]).unwrap().revision;
    node.wait_healthy(revision);
    node
}

fn eccfg(node: &Node, args: &[&str]) -> Command {
    let mut eccfg = node.server.eccfg(&node.agent.wc);
    eccfg.args(args);
    eccfg
}

/// Fails long before a hold is over.
fn wait_for_all_rings(node: &Node) {
    ok(&mut eccfg(node, &["wait", "--all-rings", "--timeout", "2m"]));
}

#[test]
fn ring_without_an_affected_node_gets_one() {
    let node = node_with_ring("n11", "1h");
    let revision = node.commit(&[("web", "second")]);
    node.wait_healthy(revision);
    let shown =
        eventually("the ring", || Some(ok(&mut eccfg(&node, &["rollout"]))).filter(|all| all.contains("1 of 1")));
    assert!(shown.contains("is running") && shown.contains("so n1 joins it"), "{shown}");
}

#[test]
#[ignore = "system tier"]
fn service_that_fails_during_the_hold_stops_the_rollout() {
    let node = node_with_ring("n1", "1h");
    let revision = node.commit(&[("web", "second")]);
    node.wait_healthy(revision);
    // What the service's `verify` reads.
    node.write(&conf_path("web"), "bad-verify");
    node.server.report("n1", revision + 1, &[ReportState::Healthy]);
    assert_eq!(node.content("web"), "first");
    let shown = ok(&mut eccfg(&node, &["rollout"]));
    assert!(shown.contains(&format!("Revision {revision} of default was stopped and reverted")), "{shown}");
}

#[test]
fn abort_takes_the_revision_that_it_names() {
    let node = node_with_ring("n1", "1h");
    let running = node.commit(&[("web", "second")]);
    node.wait_healthy(running);
    let waiting = node.server.commit("default", "Waits", &[("default/motd", "one\n")]).unwrap().revision;
    let aborted = ok(&mut eccfg(&node, &["rollout", "abort", &waiting.to_string()]));
    assert!(aborted.contains(&format!("reverts r{waiting} of default")), "{aborted}");
    eventually("the revert", || (node.server.head("default").revision > waiting).then_some(()));
    assert!(ok(&mut eccfg(&node, &["rollout", &running.to_string()])).contains("is running"));
    assert!(fails(&mut eccfg(&node, &["rollout", "abort", "2"])).contains("revert --commit"));
}

#[test]
fn rollout_names_the_changes_behind_a_revert() {
    let node = node_with_ring("n1", "1h");
    let first = node.commit(&[("web", "second")]);
    node.wait_healthy(first);
    let second = node.server.commit("default", "Waits", &[("default/motd", "one\n")]).unwrap().revision;
    let shows =
        |words: String| eventually(&words, || ok(&mut eccfg(&node, &["rollout"])).contains(&words).then_some(()));
    let third = node.server.commit("default", "Waits", &[("default/third", "one\n")]).unwrap().revision;
    let fourth = node.server.commit("default", "Waits", &[("default/issue", "one\n")]).unwrap().revision;
    ok(&mut eccfg(&node, &["rollout", "promote"]));
    shows(format!("brings r{second}, r{third}, r{fourth}\n"));
    ok(&mut eccfg(&node, &["rollout", "abort", &fourth.to_string()]));
    shows(format!("brings r{second}, r{third}\n"));
    assert!(fails(&mut eccfg(&node, &["rollout", "abort", &(fourth + 1).to_string()])).contains("without a revision"));
    ok(&mut eccfg(&node, &["rollout", "abort"]));
    shows(format!("Revision {third} of default was stopped and reverted"));
    assert!(!ok(&mut eccfg(&node, &["rollout", &(fourth + 1).to_string()])).contains("is reverted"));
}

#[test]
fn resume_keeps_no_revision_that_can_be_reverted() {
    let node = node_with_ring("n1", "1h");
    let first = node.commit(&[("web", "second")]);
    node.wait_healthy(first);
    let second = node.commit(&[("web", "third")]);
    let said = eccfg(&node, &["rollout", "abort", &first.to_string()]).output().unwrap().stderr;
    assert!(String::from_utf8_lossy(&said).contains("cannot be reverted"), "{said:?}");
    ok(&mut eccfg(&node, &["rollout", "abort", &second.to_string()]));
    fails(&mut eccfg(&node, &["rollout", "resume"]));
    wait_for_all_rings(&node);
    assert_eq!(node.content("web"), "first");
    assert!(fails(&mut eccfg(&node, &["rollout", "abort", &first.to_string()])).contains("is reverted already"));
}

#[test]
fn revert_stops_the_rollout_of_its_revision() {
    let node = node_with_ring("n1", "1h");
    let bad = node.commit(&[("web", "second")]);
    node.wait_healthy(bad);
    ok(&mut eccfg(&node, &["revert", "--commit", &bad.to_string()]));
    wait_for_all_rings(&node);
    assert_eq!(node.content("web"), "first");
}

#[test]
fn revert_skips_the_holds_on_request() {
    let node = node_with_ring("n1", "1h");
    let bad = node.commit(&[("web", "second")]);
    node.wait_healthy(bad);
    ok(&mut eccfg(&node, &["rollout", "promote"]));
    wait_for_all_rings(&node);
    ok(&mut eccfg(&node, &["revert", "--commit", &bad.to_string(), "--skip-holds"]));
    wait_for_all_rings(&node);
    assert_eq!(node.content("web"), "first");
}

#[test]
fn skip_holds_names_what_is_in_the_way() {
    let node = node_with_ring("n1", "1h");
    let running = node.commit(&[("web", "second")]);
    node.wait_healthy(running);
    let other = node.server.commit("default", "Other", &[("default/other", "one\n")]).unwrap().revision;
    let bad = node.server.commit("default", "Waits", &[("default/motd", "one\n")]).unwrap().revision;
    let revert = ["revert", "--commit", &bad.to_string(), "--skip-holds", "--wait", "--timeout", "1s"];
    let said = fails(&mut eccfg(&node, &revert));
    let expected = format!("the rollout of default {running} comes first; `eccfg rollout promote --repo default`");
    assert!(said.contains(&expected), "{said}");

    // The next rollout brings the revert together with the other commit.
    ok(&mut eccfg(&node, &["rollout", "promote", "--repo", "default"]));
    node.wait_healthy(bad + 1);
    let call = Call::post(&format!("/api/v1/repos/default/rollouts/{}/skip-holds", bad + 1));
    let Err(refusal) = node.server.runtime.block_on(node.server.client().send(call)) else { panic!("no refusal") };
    let said = format!("{refusal:?}");
    assert!(said.contains(&format!("`eccfg rollout abort {other} --repo default`")), "{said}");
}

#[test]
fn abort_keeps_a_neighbouring_variable() {
    let node = node_with_ring("n1", "1h");
    let running = node.commit(&[("web", "second")]);
    node.wait_healthy(running);
    let commit = |text: &str| node.server.commit("default", "Waits", &[("default/vars.yml", text)]).unwrap().revision;
    commit("pool: 5\ntitle: old\n");
    let pool = commit("pool: 0\ntitle: old\n");
    let title = commit("pool: 0\ntitle: new\n");
    ok(&mut eccfg(&node, &["rollout", "abort", &pool.to_string()]));
    eventually("the revert", || (node.server.head("default").revision > title).then_some(()));
    let shown = ok(&mut eccfg(&node, &["show", &(title + 1).to_string()]));
    assert!(shown.contains("-pool: 0\n+pool: 5\n title: new\n"), "{shown}");
}
