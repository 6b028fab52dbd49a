//! `eccfg node maintain` and `--wait` with a real server, agents and members. Each test is a function of `maintenance.sh`.

use std::process::Command;

use lab::addresses::Lab;

use crate::duravip::ports::{FIREWALL, Service};

fn play(story: &str) {
    let lab = Lab::new(3, "");
    let _services = ["n1", "n2", "n3"].map(|name| Service::start(&lab, name));
    let dir = tempfile::tempdir().unwrap();
    let script = format!(
        "for file in first_steps/helpers managed/site duravip/maintenance; do . \"$0/$file.sh\"; done; {story}"
    );
    let mut bash = Command::new("ip");
    bash.args(["netns", "exec", &lab.outside(), "bash", "-ec", &script]).arg(tiers::checkout().join("tests"));
    bash.env("FIREWALL", FIREWALL);
    for (node, machine) in ["a", "b", "c"].iter().zip(&lab.machines) {
        bash.env(format!("NAMESPACE_{node}"), &machine.namespace);
    }
    lab::ok(bash.env("E", lab::binary()).env("LISTEN", "10.77.0.1:2027").current_dir(dir.path()));
}

#[test]
#[ignore = "release tier"]
fn blocked_port_stops_the_maintenance() {
    play("blocked_port_stops_the_maintenance");
}

#[test]
#[ignore = "release tier"]
fn only_an_aborted_drain_is_a_finding() {
    play("only_an_aborted_drain_is_a_finding");
}

#[test]
#[ignore = "release tier"]
fn first_commit_waits_for_its_members() {
    play("first_commit_waits_for_its_members");
}
