//! The chains of the daemon's own table, as commands of `nft`.
//!
//! They use no syntax that is newer than nft 0.9.0, which knows neither `th dport` nor the names of priorities.

use config_documents::schema::cidr::Blocked;

use super::TABLE;

/// A new TCP connection by its flags: connection tracking takes a connection that is older than itself for a new one.
const NEW_TCP: &str = "tcp flags & (syn | ack) == syn";
const NEW_UDP: &str = "ct state new";
/// All packets from the side that began a connection. Answers to this machine's own connections pass.
const OPEN: &str = "ct direction original";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Hook {
    Input,
    Forward,
}

/// Makes or replaces the chains.
pub fn script(blocked: &Blocked, cluster_ports: &[u16]) -> String {
    let mut script = String::new();
    for hook in ["input", "forward"] {
        script += &format!("add chain inet {TABLE} {hook} {{ type filter hook {hook} priority -5; policy accept; }}\n");
        script += &format!("flush chain inet {TABLE} {hook}\n");
    }
    script += &format!("add chain inet {TABLE} offenders\nflush chain inet {TABLE} offenders\n");
    let mut rules = vec!["input iifname \"lo\" accept".to_owned()];
    rules.extend(Hook::Input.rules(blocked, cluster_ports));
    if blocked.drop_forwarded {
        // A container that publishes one of the cluster's ports is not a program of the cluster.
        rules.extend(Hook::Forward.rules(blocked, &[]));
    } else {
        script += &format!("delete chain inet {TABLE} forward\n");
    }
    for set in ["blocked", "listed"] {
        rules.push(format!("offenders ip saddr @{set}_v4 counter drop"));
        rules.push(format!("offenders ip6 saddr @{set}_v6 counter drop"));
    }
    script.extend(rules.iter().map(|rule| format!("add rule inet {TABLE} {rule}\n")));
    script
}

/// The number of rules that a script makes.
pub fn count(script: &str) -> usize {
    script.lines().filter(|line| line.starts_with("add rule ")).count()
}

impl Hook {
    fn rules(self, blocked: &Blocked, exempt_ports: &[u16]) -> Vec<String> {
        let chain = if self == Self::Input { "input" } else { "forward" };
        let mut rules = Vec::new();
        for (protocol, new) in [("tcp", NEW_TCP), ("udp", NEW_UDP)] {
            let closed = self.destination(protocol, &blocked.ports);
            if !exempt_ports.is_empty() {
                rules.push(format!("{chain} {} accept", self.destination(protocol, exempt_ports)));
            }
            rules.push(format!("{chain} {closed} {new} jump offenders"));
            if blocked.drop_open {
                rules.push(format!("{chain} {closed} {OPEN} jump offenders"));
            }
        }
        rules
    }

    /// Matches the ports that the client connected to, or all. A container may have other ports behind them.
    fn destination(self, protocol: &str, ports: &[u16]) -> String {
        if ports.is_empty() {
            return format!("meta l4proto {protocol}");
        }
        let list = ports.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
        match self {
            Self::Input => format!("{protocol} dport {{ {list} }}"),
            Self::Forward => format!("meta l4proto {protocol} ct original proto-dst {{ {list} }}"),
        }
    }
}
