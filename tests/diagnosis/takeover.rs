//! Plays the section of the manual that delivers a dead node's logs and counts.

use lab::Program;
use lab::network::in_own_network;
use nix::sys::signal::Signal;

use super::fleet::{Fleet, wait};
use crate::first_steps::manual::page;

const GUIDE: &str = "docs/daemons/logs.md#a-dead-nodes-undelivered-lines";
const HUB: &str = "[node.n1]\nduravip = false\n[node.hub]\naddress = '192.0.2.2'\n";
const COUNTS: &str = "[servers]\nnodes = ['hub']\n[as_logger]\nlog_interval = '1s'\n";

/// The guide's text with the names of the fleet, whose `hub` is the manager and the CIDR server.
fn guide(fleet: &Fleet) -> String {
    let text = page(GUIDE).replace("https://n1.example", "https://127.0.0.1").replace("n1.example", "127.0.0.1");
    let text = text.replace("web1", "web").replace("n1", "hub");
    let text = text.replace("/san/", &format!("{}/", fleet.dir.path().display()));
    text.replace("/etc/eccluster/conf", &fleet.path("hub/conf").display().to_string())
}

/// The dead node `web` has a line and a count that it could not deliver.
fn fleet_with_a_dead_node() -> Fleet {
    let mut fleet = Fleet::start(1);
    fleet.sh("ip address add 192.0.2.2/32 dev lo");
    fleet.enroll("hub");
    fleet.restart("hub", "eccfg-agent");
    fleet.commit("global/cluster.toml", &format!("{HUB}[node.web]\naddress = '192.0.2.1'"));
    let logfile = fleet.path("archive/%{n}");
    fleet.commit("default/logd.toml", &format!("[log.mail]\n[managers.hub]\nlogfile = {logfile:?}"));
    fleet.commit_with("default/cidr.toml", COUNTS, "--wait");
    fleet.restart("web", "logd");
    fleet.restart("web", "cidr");
    for input in ["echo last words | $E logd send mail", "echo spam 203.0.113.7 3 | $E cidr add -"] {
        wait(input, || fleet.shell(input).output().unwrap().status.success().then_some(()));
    }
    let status = || serde_json::from_str::<serde_json::Value>(&fleet.sh("$E cidr status")).unwrap();
    wait("the window is stored", || status()["waiting"]["hub"].as_u64().filter(|records| *records > 0));
    ["logd", "cidr", "eccfg-agent"].iter().for_each(|unit| fleet.kill("web", unit));
    ["logd", "cidr"].iter().for_each(|unit| fleet.restart("hub", unit));
    fleet
}

/// Stops a daemon as `kill` does.
fn terminate(mut daemon: Program) {
    lab::signal(daemon.pid(), Signal::SIGTERM);
    wait("the daemon ends", || daemon.has_ended().then_some(()));
}

/// Gives the name `web` to a blank machine, and waits until its first line is delivered.
fn replace_node(fleet: &Fleet) {
    fleet.commit("global/cluster.toml", &format!("{HUB}[node.web]\naddress = '127.0.0.1'\nports = {{ logd = 14803 }}"));
    let options = "--node web --conf hub/conf --identity stand-in/identity --data blank --listen 0.0.0.0:14803";
    let daemon = Program::start(&mut fleet.shell(&format!("exec $E logd run {options}")));
    for command in ["echo first words | $E logd send mail", "$E logd logs | grep -E 'master +0 '"] {
        wait(command, || fleet.shell(command).output().unwrap().status.success().then_some(()));
    }
    terminate(daemon);
}

#[test]
#[ignore = "release tier"]
fn dead_nodes_data_arrives_under_its_name() {
    in_own_network(|| {
        let fleet = fleet_with_a_dead_node();
        let guide = guide(&fleet);
        let entry = guide.split("\n\n").find(|block| block.starts_with("    [node.web]")).unwrap();
        fleet.commit("global/cluster.toml", &format!("{HUB}{entry}"));
        let mut daemons = Vec::new();
        fleet.sh("mkdir stand-in");
        let in_terminal = |command: &str| {
            let setup = "cd ~/stand-in; export ECCLUSTER_RUN=$PWD/run; logd() { exec $E logd \"$@\"; }
                cidr() { exec $E cidr \"$@\"; }";
            fleet.shell(&format!("{setup}\n{command}"))
        };
        for command in guide.lines().filter_map(|line| line.strip_prefix("    $ ")) {
            match command.strip_suffix(" &") {
                Some(daemon) => daemons.push(Program::start(&mut in_terminal(daemon))),
                None if command.starts_with("kill ") => daemons.drain(..).for_each(terminate),
                None if command.contains("| grep") => {
                    wait(command, || in_terminal(command).output().unwrap().status.success().then_some(()));
                }
                None => drop(lab::ok(&mut in_terminal(command))),
            }
        }
        assert_eq!(fleet.sh("cat archive/web"), "last words\n");
        let counts = fleet.sh("ECCLUSTER_RUN=hub/run $E cidr query 'show count for all in spam node web'");
        assert_eq!(counts.split_whitespace().collect::<Vec<_>>(), ["203.0.113.7/32", ":", "3"]);

        replace_node(&fleet);
        assert_eq!(fleet.sh("cat archive/web"), "last words\nfirst words\n");
        let notes = fleet.sh("ECCLUSTER_RUN=hub/run $E logd logs 2>&1");
        assert!(!notes.contains("lost or replaced"), "the take-over was complete: {notes}");
    });
}
