//! What was added to `cidr.toml` after the first release.

use super::{DocumentKind, NewKey, too_new, visit};
use crate::location::KeyPath;
use crate::schema::cidr::{captures_address, never_names};
use crate::schema::values::Pattern;
use crate::tree::Value;
use crate::{Document, Finding, Findings};
use cluster_api::units::HumanDuration;
use cluster_api::version::{Feature, Reached};

pub(super) const NEW_KEYS: &[NewKey] = &[
    NewKey { document: DocumentKind::Cidr, path: &["series", "*", "alarm"], feature: Feature::CidrKeys },
    NewKey { document: DocumentKind::Cidr, path: &["blocked"], feature: Feature::CidrKeys },
    cluster_blocks(&["series", "*", "use"]),
    cluster_blocks(&["series", "*", "patterns"]),
    cluster_blocks(&["series", "*", "timezone"]),
    cluster_blocks(&["series", "*", "alarm", "across"]),
    cluster_blocks(&["series", "*", "alarm", "max_block_for"]),
    cluster_blocks(&["series", "*", "alarm", "report_only"]),
    cluster_blocks(&["blocked", "max_watched"]),
    cluster_blocks(&["blocked", "firewall"]),
    cluster_blocks(&["blocked", "ports"]),
    NewKey { document: DocumentKind::Cidr, path: &["blocked", "drop_open"], feature: Feature::WiderBlocks },
    NewKey { document: DocumentKind::Cidr, path: &["blocked", "drop_forwarded"], feature: Feature::WiderBlocks },
    NewKey { document: DocumentKind::Cidr, path: &["series", "*", "alarm", "below"], feature: Feature::MissingLines },
];

const fn cluster_blocks(path: &'static [&'static str]) -> NewKey {
    NewKey { document: DocumentKind::Cidr, path, feature: Feature::ClusterBlocks }
}

/// Keys of `cidr.toml` that former programs know, but not with a number.
const DAYS: &[&[&str]] = &[
    &["maintain", "retention"],
    &["maintain", "condense"],
    &["maintain", "series", "*", "retention"],
    &["maintain", "series", "*", "condense"],
];

/// Refuses the values that programs of the cluster do not know, in keys that they do know.
pub(super) fn check_values(document: &Document, reached: &Reached) -> Findings {
    let mut findings = check_days(document, reached);
    findings.extend(check_ready_patterns(document, reached));
    if Feature::ProtectedAddresses.version() > reached.version {
        for (name, location) in never_names(&document.root) {
            let finding = too_new(name, Feature::ProtectedAddresses, reached, &location);
            findings.push(finding.with_key(&KeyPath::keys(["blocked", "never"])));
        }
        findings.extend(patterns_without_address(document, reached));
    }
    findings
}

fn patterns_without_address(document: &Document, reached: &Reached) -> Findings {
    let mut findings = Findings::new();
    let needed = Feature::ProtectedAddresses.version();
    let now = reached.version;
    let message =
        format!("a pattern without the group \"ip\" needs cluster version {needed}, and the cluster is at {now}");
    for keys in [&["series", "*", "pattern"][..], &["series", "*", "patterns", "*"]] {
        visit(&document.root, &KeyPath::ROOT, keys, &mut |path, location| {
            let Some(Value::String(text)) = document.root.get(path).map(|item| &item.value) else { return };
            if text.parse::<Pattern>().is_ok_and(|pattern| !captures_address(&pattern)) {
                findings.push(Finding::at_location(location, message.clone()).with_key(path));
            }
        });
    }
    findings
}

/// Refuses numbers of days while programs of the cluster expect `"30d"`, and zero in any notation.
fn check_days(document: &Document, reached: &Reached) -> Findings {
    let mut findings = Findings::new();
    let (needed, now) = (Feature::CidrKeys.version(), reached.version);
    let is_zero = |value: &Value| match value {
        Value::Integer(days) => *days == 0,
        Value::String(text) => text.parse::<HumanDuration>().is_ok_and(|age| age.as_millis() == 0),
        _ => false,
    };
    for pattern in DAYS.iter().filter(|_| needed > now) {
        visit(&document.root, &KeyPath::ROOT, pattern, &mut |path, location| {
            let message = match document.root.get(path).map(|item| &item.value) {
                Some(value) if is_zero(value) => {
                    format!("zero needs cluster version {needed}, and the cluster is at {now}")
                }
                Some(Value::Integer(days)) => {
                    format!("write \"{days}d\": older programs of the cluster do not read a number here")
                }
                _ => return,
            };
            findings.push(Finding::at_location(location, message).with_key(path));
        });
    }
    findings
}

/// Refuses the ready patterns that programs of the cluster do not know.
fn check_ready_patterns(document: &Document, reached: &Reached) -> Findings {
    let mut findings = Findings::new();
    let needed = Feature::WiderBlocks.version();
    visit(&document.root, &KeyPath::ROOT, &["series", "*", "use"], &mut |path, location| {
        let value = document.root.get(path).map(|item| &item.value);
        if needed > reached.version && matches!(value, Some(Value::String(name)) if name == "sshd-keys") {
            let message =
                format!("\"sshd-keys\" needs cluster version {needed}, and the cluster is at {}", reached.version);
            findings.push(Finding::at_location(location, message).with_key(path));
        }
    });
    findings
}
