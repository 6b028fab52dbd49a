//! What in a repository takes more than the permission to commit: it acts on the machines of the nodes.
//!
//! Commands in documents run as the user of their daemon, usually root. A request reaches servers that the committer
//! does not, and may be a command there. A file that a daemon writes may be one that starts programs, and one that it
//! reads as a log may hold keys. `.rollout.toml` decides which nodes get a change at all. What feeds cidr's firewall
//! can lock any client out.
//!
//! Non-goals: the files of services, which the other rules judge. Checks with `tcp` only connect.

use std::collections::BTreeMap;

use crate::gate::cidr::{FEEDING_KEYS, FIREWALL_LISTS, firewall_series, names_firewall};
use config_documents::{Document, DocumentKind, Effective, Table, Value};
use ec_wire::GLOBAL;

/// The rings of a subcluster's rollouts.
const ROLLOUT: &str = ".rollout.toml";

/// Where logs belong, and the sockets of their writers. A committer may name any file there.
const LOGS: [&str; 2] = ["/var/log/", "/run/eccluster/log/"];

/// The inputs of logs that name a file. An input with a socket replaces one that is there.
const FILE_INPUTS: [&str; 4] = ["file:", "fifo:", "unix:", "syslog:unix:"];

/// Which changes of a file need the `control` permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Controls {
    Nothing,
    /// Those for which [`controlled_change`] returns a key.
    SomeKeys(DocumentKind),
    Everything,
}

/// Keys of a document that need the `control` permission.
struct Rule {
    document: DocumentKind,
    /// `*` stands for any name.
    path: &'static [&'static str],
    values: Values,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Values {
    /// Also their removal.
    All,
    /// Paths of files that are not below [`LOGS`].
    OtherFiles,
}

const RULES: &[Rule] = &[
    Rule { document: DocumentKind::Duravip, path: &["hook"], values: Values::All },
    Rule { document: DocumentKind::Duravip, path: &["hooks"], values: Values::All },
    Rule { document: DocumentKind::Duravip, path: &["check", "*", "exec"], values: Values::All },
    Rule { document: DocumentKind::Duravip, path: &["check", "*", "http"], values: Values::All },
    Rule { document: DocumentKind::Logd, path: &["sinks", "*", "url"], values: Values::All },
    Rule { document: DocumentKind::Logd, path: &["log", "*", "input"], values: Values::OtherFiles },
    Rule { document: DocumentKind::Logd, path: &["log", "*", "text"], values: Values::OtherFiles },
    Rule { document: DocumentKind::Logd, path: &["managers", "*", "logfile"], values: Values::OtherFiles },
    Rule { document: DocumentKind::Cidr, path: &["as_logger", "base_dir"], values: Values::OtherFiles },
    Rule { document: DocumentKind::Cidr, path: &["blocked", "firewall"], values: Values::All },
];

/// Which changes of a file need the `control` permission. The path is relative to the repository's root.
pub fn controls(repo: &str, path: &[u8]) -> Controls {
    // No program reads a file with another name.
    let Ok(path) = std::str::from_utf8(path) else { return Controls::Nothing };
    if path == ROLLOUT || path == config_templates::RULES_FILE {
        return Controls::Everything;
    }
    if config_documents::secrets::name_at(path).is_some() {
        return Controls::Everything;
    }
    let in_layer = if repo == GLOBAL { path } else { path.split_once('/').map_or("", |(_, inner)| inner) };
    if is_firewall_list(in_layer) {
        return Controls::Everything;
    }
    let rule = RULES.iter().find(|rule| rule.document.file_name() == in_layer);
    rule.map_or(Controls::Nothing, |rule| Controls::SomeKeys(rule.document))
}

/// Also true for the directories above the lists, which a link could replace.
fn is_firewall_list(in_layer: &str) -> bool {
    in_layer.starts_with(FIREWALL_LISTS)
        || FIREWALL_LISTS.strip_prefix(in_layer).is_some_and(|rest| rest.starts_with('/'))
}

/// The first key of a document that needs the `control` permission and differs between two versions.
pub fn controlled_change(document: DocumentKind, before: Option<&[u8]>, after: Option<&[u8]>) -> Option<String> {
    let (before, mut after) = (controlled_values(document, before), controlled_values(document, after));
    let changed = before.into_iter().find(|(key, value)| after.remove(key).as_ref() != Some(value));
    changed.or_else(|| after.pop_first()).map(|(key, _)| key)
}

/// Whether a key that needs the `control` permission differs between two effective documents of a node.
pub(crate) fn controlled_effect(kind: DocumentKind, before: Option<&Effective>, after: &Effective) -> bool {
    let values = |document: &Effective| {
        let mut found = ruled_values(kind, document.root());
        // All layers are known here, so only the series that do feed the firewall count.
        if let Some(series) = firewall_series(document.root()).filter(|_| kind == DocumentKind::Cidr) {
            let feeds =
                |key: &str| key == "blocked" || series.iter().any(|name| key.starts_with(&format!("series.{name}.")));
            found.extend(feeding_values(document.root()).into_iter().filter(|(key, _)| feeds(key)));
        }
        found
    };
    before.map(values).unwrap_or_default() != values(after)
}

/// The values that need the permission, in a form without locations. A document with mistakes has none: no daemon uses
/// it.
fn controlled_values(kind: DocumentKind, data: Option<&[u8]>) -> BTreeMap<String, String> {
    let Some(document) = data.and_then(|data| Document::parse(kind.file_name(), data).ok()) else {
        return BTreeMap::new();
    };
    let mut found = ruled_values(kind, &document.root);
    if kind == DocumentKind::Cidr && names_firewall(&document.root) {
        found.extend(feeding_values(&document.root));
    }
    found
}

fn ruled_values(kind: DocumentKind, root: &Table) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for rule in RULES.iter().filter(|rule| rule.document == kind) {
        rule.find(root, rule.path, "", &mut found);
    }
    // An empty table runs nothing.
    found.retain(|_, value| value != "{}");
    found
}

/// Empty tables count here: an empty alarm blocks.
fn feeding_values(root: &Table) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for path in FEEDING_KEYS {
        Rule { document: DocumentKind::Cidr, path, values: Values::All }.find(root, path, "", &mut found);
    }
    found
}

impl Rule {
    /// Adds the values of a table at `path`, whose own name is `at`, and what it removes from other layers there.
    fn find(&self, table: &Table, path: &[&str], at: &str, found: &mut BTreeMap<String, String>) {
        let Some((wanted, rest)) = path.split_first() else { return };
        let is_wanted = |key: &str| *wanted == "*" || *wanted == key;
        if self.values == Values::All {
            let removed = table.unset.iter().filter(|(key, _)| is_wanted(key));
            found.extend(removed.map(|(key, _)| (format!("{at}{key}"), "removed".to_owned())));
        }
        for (key, item) in table.entries.iter().filter(|(key, _)| is_wanted(key)) {
            let name = format!("{at}{key}");
            if rest.is_empty() {
                if self.values == Values::All || is_other_file(&item.value) {
                    // Behind its removal: a layer may remove what others have, and have a value of its own.
                    found.entry(name).or_default().push_str(&plain(&item.value));
                }
            } else if let Value::Table(inner) = &item.value {
                self.find(inner, rest, &format!("{name}."), found);
            }
        }
    }
}

/// Whether a value names a file, or an input with one, outside of [`LOGS`].
fn is_other_file(value: &Value) -> bool {
    let Value::String(text) = value else { return false };
    let path = FILE_INPUTS.iter().find_map(|kind| text.strip_prefix(kind)).unwrap_or(text);
    let is_log = LOGS.iter().any(|directory| path.starts_with(directory));
    path.starts_with('/') && (!is_log || path.split('/').any(|part| part == ".."))
}

fn plain(value: &Value) -> String {
    match value {
        Value::Table(table) => {
            let entries: BTreeMap<&String, String> =
                table.entries.iter().map(|(key, item)| (key, plain(&item.value))).collect();
            let removed: Vec<&String> = table.unset.iter().map(|(key, _)| key).collect();
            if entries.is_empty() && removed.is_empty() { "{}".into() } else { format!("{entries:?}{removed:?}") }
        }
        Value::Array(items) => format!("{:?}", items.iter().map(|item| plain(&item.value)).collect::<Vec<_>>()),
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_run_commands_are_known() {
        for (repo, path, expected) in [
            ("default", ".rollout.toml", Controls::Everything),
            ("default", "default/.rollout.toml", Controls::Nothing),
            ("default", "default/duravip.toml", Controls::SomeKeys(DocumentKind::Duravip)),
            ("default", "n1/duravip.toml", Controls::SomeKeys(DocumentKind::Duravip)),
            ("global", "duravip.toml", Controls::SomeKeys(DocumentKind::Duravip)),
            ("default", "default/logd.toml", Controls::SomeKeys(DocumentKind::Logd)),
            ("default", "default/cluster.toml", Controls::Nothing),
            ("default", "default/cidr/lists/drop", Controls::Nothing),
            ("default", "n1/cidr/firewall/drop", Controls::Everything),
            ("global", "cidr/firewall", Controls::Everything),
        ] {
            assert_eq!(controls(repo, path.as_bytes()), expected, "{repo}:{path}");
        }
    }

    #[test]
    fn keys_that_need_control_are_named() {
        let duravip = "[check.smtp]\nexec = [\"/bin/check\"]\n[hook]\nacquired = [\"/bin/hook\"]\n";
        let logd = "[log.app]\ninput = \"file:/srv/app.log\"\n";
        let hook = "[hook]\nacquired = [\"/bin/hook\"]\n";
        let (other, connected, removed) = (
            format!("[check.smtp]\nexec = [\"/bin/other\"]\n{hook}"),
            format!("[check.smtp]\ntcp = \"[::1]:25\"\n{hook}"),
            format!("unset = [\"hook\"]\n{duravip}"),
        );
        for (before, after, expected) in [
            // Written in another way, with another key that needs none.
            (
                duravip,
                "mature = \"1s\"\n[hook]\nacquired = [ '/bin/hook' ]\n[check.smtp]\nexec = ['/bin/check']\nrise = 3\n",
                None,
            ),
            (duravip, other.as_str(), Some("check.smtp.exec")),
            (duravip, "[check.smtp]\nexec = [\"/bin/check\"]\n", Some("hook")),
            (duravip, removed.as_str(), Some("hook")),
            (duravip, connected.as_str(), Some("check.smtp.exec")),
            (duravip, "", Some("check.smtp.exec")),
            ("", duravip, Some("check.smtp.exec")),
            ("", "unset = [\"hook\"]\n", Some("hook")),
            ("", "[hooks.cloud]\nacquired = [\"/bin/hook\"]\n", Some("hooks")),
            ("", "unset = [\"check\"]\n", Some("check")),
            ("", "[check]\nunset = [\"smtp\"]", Some("check.smtp")),
            ("", "[check.smtp]\nunset = [\"exec\"]", Some("check.smtp.exec")),
            ("", "[hook]\n[vip.\"10.1.1.1\"]\nname = \"a\"\n", None),
            ("", "[check.web]\nhttp = \"http://10.0.0.9/restart\"\n", Some("check.web.http")),
            ("", "[check.web]\ntcp = \"10.0.0.9:80\"\n", None),
        ] {
            let found = controlled_change(DocumentKind::Duravip, Some(before.as_bytes()), Some(after.as_bytes()));
            assert_eq!(found.as_deref(), expected, "{before} -> {after}");
        }
        for (before, after, expected) in [
            (logd, "[log.app]\ninput = \"file:/srv/app.log\"\nkeep = \"1d\"\n", None),
            (logd, "[log.app]\ninput = \"file:/etc/shadow\"\n", Some("log.app.input")),
            ("", "[log.app]\ninput = \"file:/var/log/app/*.log\"\ntext = \"/var/log/copy\"\n", None),
            ("", "[log.app]\ninput = \"syslog:udp://0.0.0.0:514\"\n", None),
            ("", "[log.app]\ninput = \"unix:/run/eccluster/log/app\"\n", None),
            ("", "[log.app]\ninput = \"unix:/run/other.sock\"\n", Some("log.app.input")),
            ("", "[log.app]\ninput = \"syslog:unix:/dev/log\"\n", Some("log.app.input")),
            ("", "[log.app]\ntext = \"/etc/cron.d/app\"\n", Some("log.app.text")),
            ("", "[log.app]\ntext = \"/var/log/../../etc/cron.d/app\"\n", Some("log.app.text")),
            ("", "[managers.n1]\nlogfile = \"/etc/%{l}\"\n", Some("managers.n1.logfile")),
            ("", "[sinks.s]\nurl = \"otlp+http://10.0.0.9/\"\n", Some("sinks.s.url")),
            ("", "[log]\nunset = [\"app\"]\n", None),
        ] {
            let found = controlled_change(DocumentKind::Logd, Some(before.as_bytes()), Some(after.as_bytes()));
            assert_eq!(found.as_deref(), expected, "{before} -> {after}");
        }
        let found = controlled_change(DocumentKind::Cidr, None, Some(b"[as_logger]\nbase_dir = \"/etc\"\n"));
        assert_eq!(found.as_deref(), Some("as_logger.base_dir"));
    }

    #[test]
    fn firewall_and_what_feeds_it_need_control() {
        const ON: &str = "[blocked]\nfirewall = true\n";
        let with = |text: &str| format!("{ON}{text}");
        for (before, after, expected) in [
            ("", with(""), Some("blocked")),
            (ON, String::new(), Some("blocked")),
            ("", "unset = [\"blocked\"]".into(), Some("blocked")),
            (ON, with("never = [\"0.0.0.0/0\"]"), Some("blocked")),
            (ON, with("[series.a.alarm]"), Some("series.a.alarm")),
            (ON, with("[series.a]\npattern = '(?P<ip>.*)'"), Some("series.a.pattern")),
            (ON, with("[series.a]\nmonitor = \"60,5\"\n[maintain]\nretention = 9"), None),
            ("", "[series.a.alarm]\n[blocked]\nnftables = \"filter\"".into(), None),
        ] {
            let found = controlled_change(DocumentKind::Cidr, Some(before.as_bytes()), Some(after.as_bytes()));
            assert_eq!(found.as_deref(), expected, "{before} -> {after}");
        }
    }
}
