//! Members whose addresses change: the others find them again.

use lab::eventually;
use lab::servers::Lab;

use crate::cluster::commits::{commit, wait_for_head};

#[test]
#[ignore = "system tier"]
fn members_announce_their_new_address() {
    let mut lab = Lab::cluster(3);
    lab.join("n4", &["--learner"]);
    // The leader and a learner restart at addresses that no other node knows.
    let leader = lab.leader();
    for name in [leader.as_str(), "n4"] {
        lab.terminate(name);
        lab.change_address(name);
        lab.start(name);
        lab.wait_ready(name);
        let address = format!("{}:2027", lab.machine(name).address);
        eventually("the cluster knows the address", || {
            let info = lab.cluster_info().ok()?;
            info.members.iter().any(|member| member.node == name && member.address == address).then_some(())
        });
        // Clients verify the server's address, so its certificate must contain the new one.
        let head = commit(&lab, &[name], &format!("through {name} at its new address"));
        for other in ["n1", "n2", "n3", "n4"] {
            wait_for_head(&lab, other, &head);
        }
    }
}

/// No member finds another one at its known address, until one of them gets addresses with `--peer`.
#[test]
#[ignore = "release tier"]
fn one_node_with_peers_reconnects_all_moved_members() {
    let mut lab = Lab::cluster(3);
    let head = commit(&lab, &["n1"], "before the move");
    let names = ["n1", "n2", "n3"];
    // n3 gets the addresses, and n1 leads: so n3 has to pass them on.
    lab.eccfg_ok(&["subcluster", "override", "default", "n1"]);
    names.iter().for_each(|name| lab.kill(name));
    names.iter().for_each(|name| lab.change_address(name));
    let peers = ["n1", "n2"].map(|name| format!("{name}={}:2027", lab.machine(name).address));
    let options: Vec<&str> = peers.iter().flat_map(|peer| ["--peer", peer]).collect();
    lab.start("n1");
    lab.start_with("n3", &options);
    eventually("n1 leads", || (lab.cluster_info().ok()?.leader? == "n1").then_some(()));
    // n2 starts when there is a leader already, which knows only its old address.
    lab.start("n2");
    names.iter().for_each(|name| lab.wait_ready(name));
    let all_addresses_known = |lab: &Lab| {
        let info = lab.cluster_info().ok()?;
        let address_of = |name: &str| format!("{}:2027", lab.machine(name).address);
        info.members.iter().all(|member| member.address == address_of(&member.node)).then_some(())
    };
    eventually("the cluster knows all addresses", || all_addresses_known(&lab));
    // The addresses are stored: the next start needs no `--peer`.
    names.iter().for_each(|name| lab.kill(name));
    names.iter().for_each(|name| lab.start(name));
    names.iter().for_each(|name| lab.wait_ready(name));
    assert_eq!(lab.head_at("n3", "default").unwrap().revision, head.revision);
    let head = commit(&lab, &["n3"], "after the move");
    names.iter().for_each(|name| wait_for_head(&lab, name, &head));
    lab.eccfg_ok(&["subcluster", "resume", "default", "n1"]);
}
