//! Every kind of finding, with its code, severity and remedy. A released code is never renamed.
//!
//! The tables in `docs/reference/findings.md` are made from these:
//! `UPDATE_REFERENCE=1 tests/run reference`.

mod addresses;
mod blocks;
mod changes;
mod daemons;
mod logs;
mod nodes;
mod restores;
mod servers;

use std::time::Duration;

use ec_wire::Level;

pub use self::addresses::named::*;
pub use self::blocks::named::*;
pub use self::changes::named::*;
pub use self::daemons::named::*;
pub use self::logs::named::*;
pub use self::nodes::named::*;
pub use self::restores::named::*;
pub use self::servers::named::*;

const SECTIONS: [(&str, &[&Kind]); 8] = [
    ("Servers", servers::ALL),
    ("Changes", changes::ALL),
    ("Nodes", nodes::ALL),
    ("Daemons", daemons::ALL),
    ("Virtual addresses", addresses::ALL),
    ("Logs", logs::ALL),
    ("Counts and blocks", blocks::ALL),
    ("Restores and copies", restores::ALL),
];

#[derive(Debug)]
pub struct Kind {
    pub code: &'static str,
    pub(crate) level: Level,
    pub(crate) topic: Topic,
    pub(crate) title: &'static str,
    /// With the placeholders `{NODE}`, `{SUBJECT}`, `{REPO}` and `{REV}`.
    pub(crate) remedy: &'static str,
    pub(crate) onset: Onset,
    /// `None` if no symptom may have this code.
    pub(crate) reporter: Option<Reporter>,
    /// Its subject is another node, on which this daemon is missed.
    pub(crate) peer: Option<&'static str>,
}

/// How long a finding has to last.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Onset {
    /// It is shown at once, and sent to the webhook if it outlasts an ordinary restart.
    SentAfter(Duration),
    /// For a shorter time, it is part of ordinary work.
    ShownAfter(Duration),
}

/// Whose symptom a finding is made of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reporter {
    Node,
    /// Whichever node leads a group. The finding belongs to no node.
    Group,
    Server,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Topic {
    /// The name of the check in `eccfg doctor`.
    pub check: &'static str,
    pub audience: Audience,
}

/// Who may see the details of a finding.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Audience {
    All,
    /// Those who may read what it can quote: a node's reports, or a repository.
    Readers,
    Administrators,
}

mod topic {
    use super::Audience::{Administrators, All, Readers};
    use super::Topic;

    pub(super) const LEADER: Topic = Topic { check: "leader", audience: All };
    pub(super) const REACHABLE: Topic = Topic { check: "reachable", audience: All };
    pub(super) const READY: Topic = Topic { check: "ready", audience: All };
    pub(super) const VOTERS: Topic = Topic { check: "voters", audience: All };
    pub(super) const VERSION: Topic = Topic { check: "version", audience: All };
    pub(super) const SERVER_DISK: Topic = Topic { check: "disk", audience: Administrators };
    pub(super) const SYNC: Topic = Topic { check: "sync", audience: Administrators };
    pub(super) const SETTINGS: Topic = Topic { check: "settings", audience: Administrators };
    pub(super) const CLOCK: Topic = Topic { check: "clock", audience: Administrators };
    pub(super) const REPLICAS: Topic = Topic { check: "replicas", audience: Administrators };
    pub(super) const OBJECTS: Topic = Topic { check: "objects", audience: Administrators };
    pub(super) const BACKUP: Topic = Topic { check: "backup", audience: Administrators };
    pub(super) const AUDIT: Topic = Topic { check: "audit", audience: Administrators };
    pub(super) const WEBHOOK: Topic = Topic { check: "webhook", audience: Administrators };
    pub(super) const TOKENS: Topic = Topic { check: "tokens", audience: Administrators };
    pub(super) const IDENTITY: Topic = Topic { check: "identity", audience: Administrators };
    pub(super) const CERTIFICATE: Topic = Topic { check: "certificate", audience: Administrators };
    pub(super) const ROLLOUT: Topic = Topic { check: "rollout", audience: Readers };
    pub(super) const TARGET: Topic = Topic { check: "target", audience: Readers };
    pub(super) const EDITS: Topic = Topic { check: "edits", audience: Readers };
    pub(super) const SERVICES: Topic = Topic { check: "services", audience: Readers };
    pub(super) const DISK: Topic = Topic { check: "disk", audience: Readers };
    pub(super) const DAEMONS: Topic = Topic { check: "daemons", audience: Readers };
    pub(super) const ADDRESSES: Topic = Topic { check: "addresses", audience: Readers };
    pub(super) const LOGS: Topic = Topic { check: "logs", audience: Readers };
    pub(super) const BLOCKS: Topic = Topic { check: "blocks", audience: Readers };
}

fn all() -> impl Iterator<Item = &'static Kind> {
    SECTIONS.iter().flat_map(|(_, kinds)| kinds.iter().copied())
}

pub(crate) fn by_code(code: &str) -> Option<&'static Kind> {
    all().find(|kind| kind.code == code)
}

/// The kinds that only this daemon reports.
pub(crate) fn of_daemon(daemon: &str) -> impl Iterator<Item = &'static Kind> {
    let topics = [("duravip", topic::ADDRESSES), ("logd", topic::LOGS), ("cidr", topic::BLOCKS)];
    let check = topics.iter().find(|(name, _)| *name == daemon).map(|(_, topic)| topic.check);
    all().filter(move |kind| Some(kind.topic.check) == check)
}

/// Declares kinds, and the list of them.
macro_rules! kinds {
    ($($name:ident = $kind:expr;)*) => {
        pub(super) mod named {
            use super::*;
            $(pub static $name: Kind = $kind;)*
        }
        pub(super) const ALL: &[&Kind] = &[$(&named::$name),*];
    };
}
use kinds;

const fn bad(code: &'static str, topic: Topic, title: &'static str, remedy: &'static str) -> Kind {
    let onset = Onset::SentAfter(Duration::ZERO);
    Kind { code, level: Level::Bad, topic, title, remedy, onset, reporter: None, peer: None }
}

const fn warn(code: &'static str, topic: Topic, title: &'static str, remedy: &'static str) -> Kind {
    Kind { level: Level::Warn, ..bad(code, topic, title, remedy) }
}

impl Kind {
    /// The level as a word.
    pub(crate) fn severity(&self) -> &'static str {
        if self.level == Level::Bad { "bad" } else { "warn" }
    }

    /// A finding that returns within this time has not ended. After a restart, logd takes a while to meet a fault again.
    pub(crate) fn ends_after(&self) -> Duration {
        Duration::from_secs(if self.topic.check == topic::LOGS.check { 30 } else { 3 })
    }

    const fn sent_after(self, seconds: u64) -> Self {
        Self { onset: Onset::SentAfter(Duration::from_secs(seconds)), ..self }
    }

    const fn shown_after(self, seconds: u64) -> Self {
        Self { onset: Onset::ShownAfter(Duration::from_secs(seconds)), ..self }
    }

    const fn reported(self) -> Self {
        self.reported_by(Reporter::Node)
    }

    const fn reported_by(self, reporter: Reporter) -> Self {
        Self { reporter: Some(reporter), ..self }
    }

    /// A daemon reports a peer after ten seconds. If the peer's machine is dead, `node-silent` comes within this further
    /// time, and is the only alert.
    const fn missing_peer(self, daemon: &'static str) -> Self {
        Self { peer: Some(daemon), ..self.sent_after(25) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_lists_all_codes() {
        let mut tables = String::new();
        for (section, kinds) in SECTIONS {
            tables +=
                &format!("\n## {section}\n\n| code | level | sent after | meaning | remedy |\n|---|---|---|---|---|\n");
            for kind in kinds {
                let (Onset::SentAfter(wait) | Onset::ShownAfter(wait)) = kind.onset;
                let wait = if wait.is_zero() { String::new() } else { format!("{} s ", wait.as_secs()) };
                let remedy = kind.remedy.replace(['{', '}'], "");
                tables += &format!("| `{}` | {} | {wait}| {}. | {remedy} |\n", kind.code, kind.severity(), kind.title);
            }
        }
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/findings.md");
        let page = std::fs::read_to_string(file).unwrap();
        let (introduction, listed) = page.split_at(page.find("\n## ").unwrap());
        if std::env::var_os("UPDATE_REFERENCE").is_some() {
            return std::fs::write(file, format!("{introduction}{tables}")).unwrap();
        }
        assert!(listed == tables, "docs/reference/findings.md is stale: run `UPDATE_REFERENCE=1 tests/run reference`");
    }
}
