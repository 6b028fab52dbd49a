//! Joining, promoting, demoting, replacing and removing members.

use ec_wire::NodeRole;
use lab::servers::Lab;
use lab::{assert_success, eventually};

use crate::cluster::commits::{commit, wait_for_head};

fn roles(lab: &Lab) -> Vec<(String, NodeRole)> {
    let mut roles: Vec<_> =
        lab.cluster_info().unwrap().members.into_iter().map(|member| (member.node, member.role)).collect();
    roles.sort_by(|a, b| a.0.cmp(&b.0));
    roles
}

#[test]
#[ignore = "system tier"]
fn a_cluster_grows_shrinks_and_replaces_members() {
    let mut lab = Lab::cluster(1);
    let first = commit(&lab, &["n1"], "alone");
    for (count, name) in [(2, "n2"), (3, "n3"), (4, "n4"), (5, "n5")] {
        lab.join(name, &[]);
        lab.wait_voters(count);
        wait_for_head(&lab, name, &first);
    }
    // A demotion is idempotent.
    lab.eccfg_ok(&["node", "demote", "n5"]);
    lab.eccfg_ok(&["node", "demote", "n5"]);
    lab.wait_voters(4);
    assert_eq!(roles(&lab).iter().filter(|(_, role)| *role == NodeRole::Learner).count(), 1);
    let head = commit(&lab, &["n5"], "through the learner");
    wait_for_head(&lab, "n5", &head);
    lab.eccfg_ok(&["node", "promote", "n5"]);
    lab.wait_voters(5);

    // A node is lost and removed, and a new one joins with the same name.
    lab.discard("n2");
    let list = String::from_utf8(lab.eccfg(&["node", "list"]).stdout).unwrap();
    assert!(list.lines().any(|line| line.starts_with("n2") && line.contains("does not answer")), "{list}");
    lab.eccfg_ok(&["node", "remove", "n2"]);
    let repeated = lab.eccfg(&["node", "remove", "n2"]);
    assert_eq!(repeated.status.code(), Some(1), "a repeated removal must fail without an effect");
    lab.join("n2", &[]);
    lab.wait_voters(5);
    wait_for_head(&lab, "n2", &head);
    // A node loses its data, and is replaced without a removal.
    lab.wipe("n3");
    let token = lab.replacement_token("n3");
    lab.join_with("n3", &token, &[]);
    lab.start("n3");
    lab.wait_ready("n3");
    lab.wait_voter("n3");
    wait_for_head(&lab, "n3", &head);

    for (remaining, name) in [(4, "n5"), (3, "n4"), (2, "n3"), (1, "n2")] {
        // One of them is down during its removal, and restarts later.
        let is_down = name == "n4";
        if is_down {
            lab.kill(name);
        }
        lab.eccfg_ok(&["node", "remove", name]);
        lab.wait_voters(remaining);
        if is_down {
            lab.start(name);
        }
        eventually("the removed node reports its removal", || {
            let ready = lab.with_client(&[name], |client| async move { client.get_bytes("/readyz", 1 << 16).await });
            ready.err().filter(|error| error.to_string().contains("no longer a member of the cluster"))
        });
        assert!(lab.head_at(name, "default").is_err(), "a removed node must not serve requests");
        if is_down {
            let log = || lab.machine(name).log();
            eventually("it stops asking", || log().contains("this server stops calling them").then_some(()));
        }
        // Clients that still know its address continue at the next server.
        assert_success(&lab.eccfg_command(&[name, "n1"], &["log", "--repo", "default"]).output().unwrap());
        lab.discard(name);
        commit(&lab, &["n1"], &format!("without {name}"));
    }
    assert_eq!(roles(&lab), [("n1".to_owned(), NodeRole::Voter)]);
}

#[test]
#[ignore = "release tier"]
fn a_join_token_admits_only_one_node() {
    let mut lab = Lab::cluster(1);
    let token = lab.join_token();
    lab.add("n2");
    lab.join_with("n2", &token, &["--learner"]);
    // A repeated join is refused without an effect: the directory already belongs to a member.
    let repeated = lab.try_join("n2", &token, &["--learner"]);
    assert_eq!(repeated.status.code(), Some(3), "{}", String::from_utf8_lossy(&repeated.stderr));
    lab.add("n3");
    let without_port = format!("https://{}", lab.machine("n1").address);
    let mut eccfg = lab.eccfg_command(&["n1"], &["node", "list", "--server", &without_port]);
    let refused = String::from_utf8(eccfg.output().unwrap().stderr).unwrap();
    assert!(refused.contains(&format!("is {without_port}:2027 meant?")), "{refused}");
    let refused = lab.try_join("n3", &token, &[]);
    assert_eq!(refused.status.code(), Some(1), "{}", String::from_utf8_lossy(&refused.stderr));
    lab.start("n2");
    lab.wait_ready("n2");
    let members = roles(&lab);
    assert_eq!(members, [("n1".to_owned(), NodeRole::Voter), ("n2".to_owned(), NodeRole::Learner)]);
}

/// While another voter is down, the group needs the vote of a removed node until that voter returns. `eccfg
/// node remove` must not report success before the node can be switched off.
#[test]
#[ignore = "release tier"]
fn a_removal_waits_until_the_vote_is_dispensable() {
    let mut lab = Lab::cluster(3);
    let leader = lab.leader();
    let others: Vec<&str> = ["n1", "n2", "n3"].into_iter().filter(|name| *name != leader).collect();
    let (dead, removed) = (others[0], others[1]);
    lab.kill(dead);
    let remove =
        |wait: &str| lab.eccfg_command(&[&leader], &["node", "remove", removed, "--wait", wait]).output().unwrap();
    for wait in ["1s", "2s"] {
        let output = remove(wait);
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(stderr.contains("the servers still need this node's vote"), "{stderr}");
    }
    let is_member = |lab: &Lab| lab.cluster_info().unwrap().members.iter().any(|member| member.node == removed);
    assert!(is_member(&lab));
    lab.start(dead);
    lab.wait_voters(2);
    assert!(!is_member(&lab));
    lab.kill(removed);
    lab.wait_ready(dead);
    let head = commit(&lab, &[&leader], "without it");
    wait_for_head(&lab, dead, &head);
}

#[test]
#[ignore = "release tier"]
fn the_last_voter_cannot_be_demoted() {
    let lab = Lab::cluster(3);
    for name in ["n2", "n3"] {
        lab.eccfg_ok(&["node", "demote", name]);
        lab.wait_role(name, NodeRole::Learner);
    }
    let refused = lab.eccfg(&["node", "demote", "n1"]);
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(3), "{stderr}");
    assert!(stderr.starts_with("error: n1 is the last voter"), "{stderr}");
}
