//! States of addresses when members' configurations differ, the state hooks, and the history across a
//! restart.

use std::collections::BTreeMap;
use std::fs;

use lab::addresses::Lab;
use lab::eventually;

use crate::duravip::{SETTINGS, v4_address};

/// The states of all addresses as shown by a node.
fn states(lab: &Lab, name: &str) -> Option<BTreeMap<String, String>> {
    let shown = lab.json(name, "show")?;
    let vips = shown["vips"].as_array()?.iter();
    vips.map(|vip| Some((vip["address"].as_str()?.to_owned(), vip["state"].as_str()?.to_owned()))).collect()
}

#[test]
#[ignore = "release tier"]
fn differing_configurations_are_reported_to_hooks_and_history() {
    let [services, name, preference, agreed] = [0, 1, 2, 3].map(|number| v4_address(number).to_string());
    let mut lab = Lab::new(3, SETTINGS);
    let log = lab.file("n1", "hooks");
    let all = format!(
        "{SETTINGS}[vip.\"{services}\"]\n[vip.\"{name}\"]\nname = \"one\"\n[vip.\"{preference}\"]\npreference = \"n1\"\n\
         [vip.\"{agreed}\"]\n[hook]\nstate = [\"sh\", \"-c\", \"echo $EC_VIP_ADDRESS $EC_VIP_STATE >> {}\"]\n",
        log.display()
    );
    lab.configure(&all);
    let layer = format!(
        "[vip.\"{services}\"]\nservices = [\"smtp\"]\n[vip.\"{name}\"]\nname = \"other\"\n[vip.\"{preference}\"]\npreference = \"n2\"\n"
    );
    lab.layer("n2", &layer);
    for name in lab.names() {
        lab.start(&name);
    }
    let wanted: BTreeMap<String, String> =
        [(&services, "UNSAFE"), (&name, "BROKEN"), (&preference, "conflict"), (&agreed, "safe")]
            .map(|(address, state)| (address.clone(), state.to_owned()))
            .into();
    for machine in ["n1", "n2", "n3"] {
        eventually(&format!("states at {machine}"), || (states(&lab, machine)? == wanted).then_some(()));
    }
    let explained = lab.json("n3", &format!("explain {preference}")).unwrap();
    assert!(explained["difference"].as_str().unwrap().contains("prefer"), "{explained}");
    // An address with two names has no owner; all others are owned, whatever else differs.
    eventually("owners", || {
        let owners = lab.owners("n1")?;
        owners.iter().all(|(address, owner)| owner.is_none() == (address.to_string() == name)).then_some(())
    });
    lab.layer("n2", "");
    let safe: BTreeMap<String, String> = wanted.keys().map(|address| (address.clone(), "safe".to_owned())).collect();
    eventually("no differences", || (states(&lab, "n1")? == safe).then_some(()));
    lab.wait_settled();

    // The leader reports each change in order; after a change of the leader some may be repeated.
    eventually("the hooks", || {
        let lines = fs::read_to_string(&log).unwrap_or_default();
        let reported = |address: &String| -> Vec<&str> {
            let mut reported: Vec<&str> =
                lines.lines().filter_map(|line| line.strip_prefix(&format!("{address} "))).collect();
            reported.dedup();
            reported
        };
        let whole = wanted.iter().all(|(address, state)| match state.as_str() {
            "safe" => reported(address).is_empty(),
            state => reported(address).ends_with(&[state, "safe"]),
        });
        whole.then_some(())
    });

    let reported = |lab: &Lab| String::from_utf8(lab.duravip("n1", "history -n 500").stdout).unwrap();
    let before = reported(&lab);
    let acquired = before.lines().find(|line| line.contains("acquire")).expect("n1 has had an address").to_owned();
    lab.kill("n1");
    lab.start("n1");
    lab.wait_settled();
    let after = reported(&lab);
    assert!(after.contains(&acquired), "{acquired} is missing:\n{after}");
    assert!(after.len() > before.len(), "the new process appends to it");
}
