//! What a ring proves, and how its rollout ends, on a node with a real agent.

use std::process::Command;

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

fn shows(node: &Node, words: &str) {
    eventually(words, || ok(&mut eccfg(node, &["rollout"])).contains(words).then_some(()));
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
    shows(
        &node,
        &format!("Revision {revision} of default is stopped: ring canary: n1: during the hold, verify of web failed"),
    );
    eventually("the former file", || (node.content("web") == "first").then_some(()));
}

#[test]
fn abort_takes_the_revision_that_it_names() {
    let node = node_with_ring("n1", "1h");
    let running = node.commit(&[("web", "second")]);
    node.wait_healthy(running);
    ok(&mut eccfg(&node, &["rollout", "pause"]));
    let waiting = node.server.commit("default", "Waits", &[("default/motd", "one\n")]).unwrap().revision;
    let aborted = ok(&mut eccfg(&node, &["rollout", "abort", &waiting.to_string()]));
    assert!(aborted.contains(&format!("no node keeps r{waiting} of default")), "{aborted}");
    assert!(ok(&mut eccfg(&node, &["rollout", &waiting.to_string()])).contains("is stopped: aborted by admin"));
    assert!(ok(&mut eccfg(&node, &["rollout", &running.to_string()])).contains("is paused"));
    assert!(fails(&mut eccfg(&node, &["rollout", "abort", "2"])).contains("revert --commit"));
}

#[test]
fn rollout_names_the_changes_that_go_on() {
    let node = node_with_ring("n1", "1h");
    let first = node.commit(&[("web", "second")]);
    node.wait_healthy(first);
    ok(&mut eccfg(&node, &["rollout", "pause"]));
    let commit = |path: &str| node.server.commit("default", "Waits", &[(path, "one\n")]).unwrap().revision;
    // Only a program that no service declares may read these, so they are tied by the working copies.
    let [second, third] = ["default/motd", "default/issue"].map(commit);
    let unused = commit("README");
    ok(&mut eccfg(&node, &["rollout", "promote"]));
    ok(&mut eccfg(&node, &["rollout", "resume"]));
    shows(&node, &format!("brings r{second}, r{third}, r{unused}\n"));
    let aborted = ok(&mut eccfg(&node, &["rollout", "abort", &third.to_string()]));
    assert!(aborted.contains(&format!("no node keeps r{second} of default, r{third} of default")), "{aborted}");
    shows(&node, &format!("Revision {unused} of default is done"));
}

#[test]
fn aborted_commit_waits_for_a_retry() {
    let node = node_with_ring("n1", "1h");
    node.wait_healthy(node.commit(&[("web", "second")]));
    ok(&mut eccfg(&node, &["rollout", "abort"]));
    node.commit(&[("web", "third")]);
    let said = fails(&mut eccfg(&node, &["wait"]));
    assert!(said.contains("aborted by admin") && said.contains("`eccfg rollout retry`"), "{said}");
    assert_eq!(node.content("web"), "first");
    assert!(fails(&mut eccfg(&node, &["rollout", "retry", "mail"])).contains("mail is not pinned in default"));
    ok(&mut eccfg(&node, &["rollout", "retry", "web"]));
    ok(&mut eccfg(&node, &["wait", "--first-ring"]));
    assert_eq!(node.content("web"), "third");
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
    ok(&mut eccfg(&node, &["rollout", "pause"]));
    let bad = node.server.commit("default", "Waits", &[("default/motd", "one\n")]).unwrap().revision;
    let revert = ["revert", "--commit", &bad.to_string(), "--skip-holds", "--wait", "--timeout", "1s"];
    let said = fails(&mut eccfg(&node, &revert));
    let expected = format!("the rollout of default {running} comes first; `eccfg rollout promote --repo default`");
    assert!(said.contains(&expected), "{said}");
}
