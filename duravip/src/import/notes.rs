//! What the operator has to know about a translation.

use std::collections::BTreeSet;

use super::syntax::Statement;

/// Keywords that only matter to VRRP, or that DuraVIP does by itself.
const NEEDLESS: &[&str] = &[
    "virtual_router_id",
    "version",
    "debug",
    "garp_master_delay",
    "garp_master_repeat",
    "garp_master_refresh",
    "garp_master_refresh_repeat",
    "garp_lower_prio_delay",
    "garp_lower_prio_repeat",
    "garp_interval",
    "gna_interval",
    "mcast_src_ip",
    "native_ipv6",
    "strict_mode",
    "higher_prio_send_advert",
    "lower_prio_no_advert",
    "kernel_rx_buf_size",
    "old_unicast_checksum",
    "linkbeat_use_polling",
    "router_id",
    "lvs_id",
    "vrrp_version",
    "vrrp_skip_check_adv_addr",
    "vrrp_mcast_group4",
    "vrrp_mcast_group6",
    "vrrp_garp_interval",
    "vrrp_gna_interval",
    "init_fail",
    "accept",
];

pub(super) const USER: &str = "checks and hooks run as the user of duravip; use runuser in the command";

#[derive(Debug, Default)]
pub(super) struct Notes {
    lines: Vec<String>,
    needless: BTreeSet<String>,
}

impl Notes {
    pub(super) fn add(&mut self, line: String) {
        if !self.lines.contains(&line) {
            self.lines.push(line);
        }
    }

    pub(super) fn about(&mut self, statement: &Statement, text: &str) {
        let secret = statement.words.iter().position(|word| word.contains("auth_pass") || word == "password");
        let words = &statement.words[..secret.map_or(statement.words.len(), |at| at + 1)];
        self.add(format!("{}: {}: {text}", statement.at, words.join(" ")));
    }

    /// Notes the words of a line that are not translated, if there are any.
    pub(super) fn rest(&mut self, statement: &Statement, words: &[String]) {
        if !words.is_empty() {
            self.about(statement, &format!("`{}` has no counterpart, and is left out", words.join(" ")));
        }
    }

    /// The only parameter of a statement.
    pub(super) fn value<'a>(&mut self, statement: &'a Statement) -> &'a str {
        self.rest(statement, statement.words.get(2..).unwrap_or_default());
        statement.value()
    }

    /// The parameter, if `parse` accepts it.
    pub(super) fn parsed<T>(&mut self, statement: &Statement, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let parsed = parse(self.value(statement));
        if parsed.is_none() {
            self.about(statement, "this value cannot be used, and the default applies");
        }
        parsed
    }

    /// Notes a statement of which nothing is translated.
    pub(super) fn untranslated(&mut self, statement: &Statement) {
        let text = match statement.keyword() {
            keyword if NEEDLESS.contains(&keyword) && statement.words.len() <= 2 => {
                self.needless.insert(keyword.to_owned());
                return;
            }
            "advert_int" => "dead_after decides when another node takes over; its default of 300ms applies",
            "authentication" => "members authenticate with their node identities, or with --cluster-key FILE",
            "dont_track_primary" => "an address leaves a node whose interface is down",
            "net_namespace" | "instance" => {
                "start duravip in that namespace, with ECCLUSTER_RUN for its control socket"
            }
            "script_user" | "user" => USER,
            "track_file" | "vrrp_track_file" => "write a check whose command reads the file",
            "unicast_peer" | "unicast_src_ip" => "each member has its address in global/cluster.toml",
            "use_vmac" => "addresses move with announcements, not with a hardware address",
            "virtual_routes" | "virtual_rules" => "add them in the hook acquired, and delete them in released",
            "virtual_server" | "virtual_server_group" => {
                "IPVS load balancing is not part of DuraVIP; keep keepalived for it, or use a proxy"
            }
            keyword if keyword.starts_with("include") => "no file has this name",
            keyword if keyword.starts_with("smtp_") || keyword.starts_with("notification_email") => {
                "no mail is sent; [hook] state runs a command for every change"
            }
            _ => "no counterpart",
        };
        self.about(statement, text);
    }

    pub(super) fn into_lines(mut self) -> Vec<String> {
        if !self.needless.is_empty() {
            self.lines.push(format!("not needed without VRRP: {}", Vec::from_iter(self.needless).join(", ")));
        }
        self.lines
    }
}
