//! DuraVIP on real kernels: each node is a network namespace with a real daemon, connected by a real network,
//! and a host outside the cluster probes every address continuously. The tests assert which node answers,
//! never how quickly.

mod admin_commands;
mod answers;
mod changes;
mod client;
mod crashes;
mod external_changes;
mod external_witness;
mod flapping;
mod former_member;
mod guides;
mod hooks;
mod identities;
mod interfaces;
mod layers;
mod mail_relay;
mod maintenance;
mod many_addresses;
mod minimal_changes;
mod network_faults;
mod network_restarts;
mod no_harm;
mod own_addresses;
mod ports;
mod prober;
mod ranking_checks;
mod saved_ruleset;
mod services;
mod slow_disks;
mod states_and_hooks;
mod surroundings;
mod two_members;
mod with_ecconfigd;
mod without_fence;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::process::Command;

use lab::addresses::Lab;
use lab::eventually;

/// A lease that a busy test machine can keep, and short waits.
pub const SETTINGS: &str = "dead_after = \"1500ms\"\nmature = \"500ms\"\n";

/// For tests that compare owners or counts, and in which no lease has to expire: on a machine that stands
/// still for seconds, none does.
pub const PATIENT: &str = "dead_after = \"6s\"\nmature = \"500ms\"\n";

/// The lease that users get by default. Only a machine without other work keeps it.
pub const HASTY: &str = "dead_after = \"300ms\"\nmature = \"500ms\"\n";

/// Configuration sections for this many IPv4 and IPv6 addresses.
pub fn vips(v4: usize, v6: usize) -> String {
    let mut text = String::new();
    for number in 0..v4 {
        let _ = writeln!(text, "[vip.\"{}\"]", v4_address(number));
    }
    for number in 0..v6 {
        let _ = writeln!(text, "[vip.\"fd77::1:{:x}\"]", number + 1);
    }
    text
}

pub fn v4_address(number: usize) -> IpAddr {
    IpAddr::from([10, 77, 1 + (number / 250) as u8, 1 + (number % 250) as u8])
}

/// The addresses owned by a node.
pub fn owned_by(owners: &BTreeMap<IpAddr, String>, name: &str) -> Vec<IpAddr> {
    owners.iter().filter(|(_, owner)| *owner == name).map(|(address, _)| *address).collect()
}

/// Addresses that moved although their owner was alive.
pub fn unnecessary_moves(
    before: &BTreeMap<IpAddr, String>,
    after: &BTreeMap<IpAddr, String>,
    gone: &str,
) -> Vec<IpAddr> {
    let needless = before.iter().filter(|(address, owner)| *owner != gone && after.get(address) != Some(owner));
    needless.map(|(address, _)| *address).collect()
}

pub const NONE: [IpAddr; 0] = [];

/// A shell command in a namespace.
pub fn shell(namespace: &str, line: &str) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", namespace, "sh", "-c", line]);
    command
}

/// Whether an address answers the host outside the cluster.
pub fn is_pinged(lab: &Lab, address: &str) -> bool {
    lab::needs(&[lab::Need::Tool("ping")]);
    shell(&lab.outside(), &format!("ping -c1 -W1 {address}")).output().unwrap().status.success()
}

/// Waits until the first address has this owner and this state.
#[track_caller]
pub fn wait_for_state(lab: &Lab, owner: &str, state: &str) {
    eventually(&format!("{state} on {owner}"), || {
        let vip = &lab.json(owner, "show")?["vips"][0];
        (vip["owner"] == owner && vip["state"] == state && vip["here"] == true).then_some(())
    });
}

/// Waits until a command on a node prints a text.
#[track_caller]
pub fn wait_for_text(lab: &Lab, name: &str, command: &str, text: &str) {
    eventually(&format!("{text:?} in {command}"), || {
        String::from_utf8_lossy(&lab.duravip(name, command).stdout).contains(text).then_some(())
    });
}

/// Waits until any node reports a symptom to the diagnosis, and returns its message.
#[track_caller]
pub fn wait_for_symptom(lab: &Lab, code: &str) -> String {
    let ask = |name: &String| -> Option<String> {
        let mut socket = UnixStream::connect(lab.file(name, "run/duravip.sock")).ok()?;
        socket.write_all(b"{\"command\":\"symptoms\"}\n").ok()?;
        let reply: serde_json::Value = serde_json::from_str(&BufReader::new(socket).lines().next()?.ok()?).ok()?;
        let symptom = reply["ok"].as_array()?.iter().find(|symptom| symptom["code"] == code)?;
        Some(symptom["message"].as_str()?.to_owned())
    };
    eventually(code, || lab.names().iter().find_map(ask))
}
