//! What the page of a daemon shows while no node uses it: the smallest document that enables it.

use maud::{Html, html};

use super::visit::Visit;

const ADDRESS: &str = r#"[topology."192.0.2.0/24"]
interface = "eth0"

[vip."192.0.2.10"]
name = "www"
"#;

const LOG: &str = r#"[log.system]
input = "journald"
"#;

const SERIES: &str = r#"[series.ssh_fail]
use = "sshd"
log = "system"
"#;

const ALARM: &str = r#"[series.ssh_fail.alarm]
count = 5
within = "10m"
block_for = "1h"

[blocked]
firewall = true
"#;

pub(super) fn addresses() -> Html {
    html! {
        p { "These lines make an address that moves when its node fails. Put in your own network, interface and a free address." }
        (document("duravip", ADDRESS))
    }
}

pub(super) fn logs(visit: &Visit) -> Html {
    let manager = visit.console.app.node_name();
    html! {
        p { "These lines collect the system journal of all nodes on " (manager) "." }
        (document("logd", &format!("{LOG}\n[managers.\"{manager}\"]\nretention = \"90d\"\n")))
    }
}

pub(super) fn counters() -> Html {
    html! {
        p { "These lines count the failed SSH logins of each address. " (needs_log()) }
        (document("cidr", SERIES))
    }
}

pub(super) fn blocks() -> Html {
    html! {
        p { "These lines block an address for an hour after five failed SSH logins. " (needs_log()) " Each node needs nftables." }
        p.note { "Put the networks from which you work into " code { "never" } ". Otherwise five typing errors lock you out of all nodes." }
        (document("cidr", &format!("{SERIES}\n{ALARM}")))
    }
}

fn needs_log() -> Html {
    html! { "They read the log " code { "system" } ", so enable " a href="/logs" { "the logs" } " first." }
}

fn document(program: &str, text: &str) -> Html {
    html! {
        pre.message { (text) }
        p { "Add them to " code { "default/" (program) ".toml" } " in " a href="/configuration" { "the configuration" } "." }
        p.hint {
            "A managed node then starts " (program) " by itself. On other nodes, run "
            code.command { "systemctl enable --now " (program) } "."
        }
    }
}
