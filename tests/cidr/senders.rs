//! Whose lines block or spare an address, from the inputs that can name a line's sender.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use lab::Need::{Root, Tool};
use lab::logs::Lab;
use lab::{needs, ok};
use nix::sys::signal::Signal;
use serde_json::json;

use super::{Node, write, write_conf};

const ROOT: u32 = 0;
const NOBODY: u32 = 65_534;
const SERIES: &str = "[series.ssh]\nlog = 'system'\nuse = 'sshd'\nalarm.count = 1\n";

fn failed(host: u8) -> String {
    format!("Failed password for ann from 198.51.100.{host} port 4 ssh2")
}

fn accepted(host: u8) -> String {
    format!("Accepted password for ann from 198.51.100.{host} port 4 ssh2")
}

/// Starts a cidr that reads the journals of the lab's node `n1`.
fn start_reader(top: &Path, conf: &Path, lab: &Lab) -> Node {
    let mut node = Node::new(top, conf, "n1");
    std::os::unix::fs::symlink(lab.path("n1/data/journal"), node.home.join("logs")).unwrap();
    node.spawn();
    node
}

#[test]
fn only_real_logins_spare_clients_on_all_nodes() {
    let top = tempfile::tempdir().unwrap();
    write(top.path(), "key", &"5a".repeat(32));
    let mut lab = Lab::new(&["n1"], "[log.system]\ninput = 'journald'\n");
    let conf = write_conf(&top, &[("default/cidr.toml", SERIES)]);
    let mut nodes = [start_reader(top.path(), &conf, &lab), Node::start(top.path(), &conf, "n2")];
    let mut cluster = String::new();
    for node in &nodes {
        cluster += &format!("[node.{}]\naddress = '127.0.0.1'\nports.cidr = {}\n", node.name, node.port());
    }
    write(&conf, "global/cluster.toml", &cluster);
    nodes[1].add("ssh 198.51.100.1\nssh 198.51.100.2\n");
    nodes[0].wait_for_blocks(&["198.51.100.1/32", "198.51.100.2/32"]);

    let lines = [(ROOT, accepted(1)), (NOBODY, accepted(2)), (NOBODY, failed(3)), (ROOT, failed(1)), (ROOT, failed(4))];
    let mut entries = String::new();
    for (number, (user, message)) in (1..).zip(lines) {
        let cursor = format!("s=1;i={number}");
        let entry = json!({ "__CURSOR": cursor, "_UID": user.to_string(), "_COMM": "sshd", "MESSAGE": message });
        entries += &format!("{entry}\n");
    }
    write(
        top.path(),
        "journalctl",
        &format!("#!/bin/sh\ncat <<'END'\n{entries}END\nexec tail -f --pid=$PPID /dev/null\n"),
    );
    std::fs::set_permissions(top.path().join("journalctl"), Permissions::from_mode(0o755)).unwrap();
    lab.start_with("n1", &[("PATH", &format!("{}:/usr/bin:/bin", top.path().display()))]);
    nodes.iter().for_each(|node| node.wait_for_blocks(&["198.51.100.2/32", "198.51.100.4/32"]));

    // The other node remembers the login by itself.
    nodes.iter_mut().for_each(|node| node.stop(Signal::SIGTERM));
    nodes[1].spawn();
    nodes[1].add("ssh 198.51.100.1\nssh 198.51.100.5\n");
    nodes[1].wait_for_blocks(&["198.51.100.2/32", "198.51.100.4/32", "198.51.100.5/32"]);
}

#[test]
#[ignore = "system tier"]
fn other_users_forge_no_line_through_sockets() {
    needs(&[Root, Tool("logger")]);
    let top = tempfile::tempdir().unwrap();
    let mut lab = Lab::new(&["n1"], "[log.system]\ninput = 'syslog:unix:{dir}/log'\n");
    std::fs::set_permissions(lab.path(""), Permissions::from_mode(0o755)).unwrap();
    lab.start("n1");
    let node = start_reader(top.path(), &write_conf(&top, &[("default/cidr.toml", SERIES)]), &lab);
    let log = |user: u32, socket: &Path, message: String| {
        let mut logger = Command::new("logger");
        ok(logger.args(["--socket-errors=on", "--tag=sshd", "--socket"]).arg(socket).arg(message).uid(user));
    };
    for (socket, host) in [(lab.path("log"), 10), (lab.socket("n1", "system"), 20)] {
        log(NOBODY, &socket, failed(host));
        log(NOBODY, &socket, accepted(host + 1));
        log(ROOT, &socket, failed(host + 1));
    }
    lab::eventually("all lines are read", || (node.status()["logs"]["ssh"]["lines"] == 6).then_some(()));
    node.wait_for_blocks(&["198.51.100.11/32", "198.51.100.21/32"]);
    let report = &node.status()["logs"]["ssh"];
    assert_eq!((&report["wrong_sender"], &report["wrong_sender_example"]), (&2.into(), &"nobody".into()));
}
