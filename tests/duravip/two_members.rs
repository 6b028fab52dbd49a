//! Two members without a witness: what each `no_quorum` policy guarantees.

use lab::addresses::Lab;
use lab::eventually;
use lab::network::ip;

use crate::duravip::prober::Prober;
use crate::duravip::{SETTINGS, owned_by, vips};

/// Two nodes with a gateway, which is the host outside the cluster.
fn two_nodes(no_quorum: &str) -> Lab {
    let mut lab = Lab::new(2, &format!("{SETTINGS}no_quorum = \"{no_quorum}\"\n{}", vips(3, 1)));
    for name in lab.names() {
        ip(&format!("-n {} route add default via 10.77.0.1 dev eth0", lab.machine(&name).namespace));
    }
    lab.start_all();
    lab
}

/// Waits until the node serves without a quorum.
fn wait_without_quorum(lab: &Lab, name: &str) {
    eventually(&format!("{name} on its own"), || {
        (lab.json(name, "members")?["two_owners_possible"] == true).then_some(())
    });
}

#[test]
#[ignore = "release tier"]
fn with_probe_the_survivor_acquires_only_unanswered_addresses() {
    let mut lab = two_nodes("probe");
    let both = |lab: &Lab| {
        let names = lab.names();
        move |after: &lab::addresses::Owners| names.iter().all(|name| !owned_by(after, name).is_empty())
    };
    let prober = Prober::start(&lab, lab.wait_settled().keys().copied());
    let before = prober.wait_settled(&lab, "the start", both(&lab));

    // They no longer receive each other's messages, but both still answer on the segment: neither acquires an
    // address.
    for name in ["n1", "n2"] {
        lab.drop_outgoing(name, true);
    }
    for name in ["n1", "n2"] {
        wait_without_quorum(&lab, name);
        eventually("a look at what the other has", || {
            let history = lab.duravip(name, "history");
            String::from_utf8_lossy(&history.stdout).contains("is answered for by").then_some(())
        });
    }
    let answers: Vec<_> = prober.answering().into_iter().collect();
    assert_eq!(answers, before.iter().map(|(at, owner)| (*at, Some(owner.clone()))).collect::<Vec<_>>());
    prober.assert_one_owner("two that do not hear each other");
    for name in ["n1", "n2"] {
        lab.drop_outgoing(name, false);
    }
    prober.wait_settled(&lab, "the end of the silence", both(&lab));

    // A node without a link reaches neither the other member nor clients, and releases everything.
    lab.set_link("n1", false);
    eventually("everything on n2", || {
        prober.answering().values().all(|who| who.as_deref() == Some("n2")).then_some(())
    });
    eventually("nothing on n1", || lab.held().values().all(|holders| !holders.contains("n1")).then_some(()));
    lab.set_link("n1", true);
    prober.wait_settled(&lab, "the cable's return", both(&lab));

    lab.kill("n1");
    prober.wait_settled(&lab, "the survivor", |after| owned_by(after, "n2").len() == after.len());
    lab.start("n1");
    prober.wait_settled(&lab, "the return", both(&lab));
}

#[test]
#[ignore = "release tier"]
fn with_serve_both_partitions_serve_until_healed() {
    let lab = two_nodes("serve");
    let many = lab.wait_settled().len();
    lab.isolate(&["n1", "n2"], true);
    for name in ["n1", "n2"] {
        wait_without_quorum(&lab, name);
        eventually(&format!("everything on {name}"), || {
            let held = lab.held();
            (held.values().filter(|holders| holders.contains(name)).count() == many).then_some(())
        });
        let shown = lab.duravip(name, "show");
        let shown = String::from_utf8_lossy(&shown.stdout);
        assert!(shown.contains("two owners possible"), "{shown}");
    }
    lab.isolate(&["n1", "n2"], false);
    // From now on there is one owner, which also made the last announcement.
    let owners = lab.wait_settled();
    let prober = Prober::start(&lab, owners.keys().copied());
    prober.wait_settled_and_announced(&lab, "the heal", |after| {
        ["n1", "n2"].iter().all(|name| !owned_by(after, name).is_empty())
    });
    assert_eq!(lab.json("n1", "show").unwrap()["two_owners_possible"], false);
}
