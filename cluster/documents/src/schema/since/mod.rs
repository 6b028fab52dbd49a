//! Keys that were added after the first release.
//!
//! Programs refuse documents with keys that they do not know, so the gate accepts a new key only once the
//! cluster has reached the [version](cluster_api::version) that every program with that key has.

mod cidr;
mod duravip;
mod logd;
mod services;

pub use self::services::check_services;
use super::DocumentKind;
use crate::location::{KeyPath, Location};
use crate::tree::{Table, Value};
use crate::{Document, Finding, Findings};
use cluster_api::version::{Feature, Reached};

struct NewKey {
    document: DocumentKind,
    /// `*` stands for every key of a table and every element of an array.
    path: &'static [&'static str],
    feature: Feature,
}

const NEW_KEYS: &[NewKey] = &[
    NewKey { document: DocumentKind::Cluster, path: &["node", "*", "duravip"], feature: Feature::DuravipKey },
    NewKey { document: DocumentKind::Cluster, path: &["node", "*", "pool"], feature: Feature::Pools },
    NewKey { document: DocumentKind::Cluster, path: &["node", "*", "ready"], feature: Feature::Pools },
];

/// Refuses the keys of one layer that programs of the cluster may not know yet.
pub fn check(kind: DocumentKind, document: &Document, reached: &Reached) -> Findings {
    let mut findings = match kind {
        DocumentKind::Cidr => cidr::check_values(document, reached),
        DocumentKind::Duravip => duravip::check_interfaces(document, reached),
        DocumentKind::Logd => logd::check_values(document, reached),
        _ => Findings::new(),
    };
    let new_keys = NEW_KEYS.iter().chain(cidr::NEW_KEYS).chain(duravip::NEW_KEYS).chain(logd::NEW_KEYS);
    for new in new_keys.filter(|new| new.document == kind && new.feature.version() > reached.version) {
        visit(&document.root, &KeyPath::ROOT, new.path, &mut |path, location| {
            let key = new.path.last().copied().unwrap_or_default();
            findings.push(too_new(key, new.feature, reached, location).with_key(path));
        });
    }
    findings
}

fn too_new(name: &str, feature: Feature, reached: &Reached, location: &Location) -> Finding {
    let (needed, now) = (feature.version(), reached.version);
    let message = format!("\"{name}\" needs cluster version {needed}, and the cluster is at {now}");
    let hint = match &reached.obstacle {
        Some(obstacle) => obstacle.to_string(),
        None => "the cluster version rises by itself within seconds".to_owned(),
    };
    Finding::at_location(location, message).with_hint(hint)
}

/// Calls `found` with every key that the pattern matches, whether it is set or removed.
fn visit(table: &Table, at: &KeyPath, pattern: &[&str], found: &mut dyn FnMut(&KeyPath, &Location)) {
    let Some((first, rest)) = pattern.split_first() else { return };
    let matches = |key: &String| *first == "*" || first == key;
    for (key, item) in table.entries.iter().filter(|(key, _)| matches(key)) {
        visit_value(&item.value, &at.key(key), &item.location(), rest, found);
    }
    if rest.is_empty() {
        table.unset.iter().filter(|(key, _)| matches(key)).for_each(|(key, location)| found(&at.key(key), location));
    }
}

fn visit_value(
    value: &Value,
    at: &KeyPath,
    location: &Location,
    rest: &[&str],
    found: &mut dyn FnMut(&KeyPath, &Location),
) {
    match value {
        _ if rest.is_empty() => found(at, location),
        Value::Table(table) => visit(table, at, rest, found),
        Value::Array(items) if rest[0] == "*" => {
            for (index, item) in items.iter().enumerate() {
                visit_value(&item.value, &at.index(index), &item.location(), &rest[1..], found);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn new_values_of_old_keys_wait_too() {
        let text = "[managers.m1]\nlogfile = \"/a/%{m}\"\n[sinks.a]\nurl = \"s3+http://a/b\"\nevery = \"1m\"\n[sinks.b]\nurl = \"nats://a:1\"\n";
        let document = Document::parse("default/logd.toml", text.as_bytes()).unwrap();
        let at = |version| {
            let reached = Reached { version, obstacle: None };
            let findings = check(DocumentKind::Logd, &document, &reached);
            findings.into_iter().map(|finding| finding.key).collect::<Vec<_>>()
        };
        assert_eq!(at(1), ["managers.m1.logfile", "sinks.a.url", "sinks.a.every"]);
        assert_eq!(at(2), [""; 0]);
    }

    #[test]
    fn below_waits_for_version_6() {
        let document = Document::parse("default/cidr.toml", b"[series.a.alarm]\nbelow = 1\n").unwrap();
        let at = |version| {
            let findings = check(DocumentKind::Cidr, &document, &Reached { version, obstacle: None });
            findings.into_iter().map(|finding| finding.key).collect::<Vec<_>>()
        };
        assert_eq!(at(5), ["series.a.alarm.below"]);
        assert_eq!(at(6), [""; 0]);
    }

    #[test]
    fn wider_blocks_wait_for_version_4() {
        let text = "[series.a]\nuse = \"sshd-keys\"\n[series.b]\nuse = \"sshd\"\n[blocked]\ndrop_open = true\n";
        let document = Document::parse("default/cidr.toml", text.as_bytes()).unwrap();
        let at = |version| {
            let findings = check(DocumentKind::Cidr, &document, &Reached { version, obstacle: None });
            findings.into_iter().map(|finding| finding.key).collect::<Vec<_>>()
        };
        assert_eq!(at(3), ["series.a.use", "blocked.drop_open"]);
        assert_eq!(at(4), [""; 0]);
    }
}
