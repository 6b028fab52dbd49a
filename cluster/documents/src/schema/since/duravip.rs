//! What was added to `duravip.toml` after the first release.

use super::{DocumentKind, NewKey, visit};
use crate::location::KeyPath;
use crate::tree::Value;
use crate::{Document, Finding, Findings};
use cluster_api::version::{Feature, Reached};

pub(super) const NEW_KEYS: &[NewKey] = &[
    NewKey { document: DocumentKind::Duravip, path: &["topology", "*", "reach"], feature: Feature::Reach },
    takeover(&["retry_after"]),
    takeover(&["hooks"]),
    takeover(&["vip", "*", "hooks"]),
    takeover(&["hook", "before_release"]),
    takeover(&["hook", "group"]),
    takeover(&["hook", "required"]),
    takeover(&["hook", "attempts"]),
    takeover(&["hook", "backoff"]),
    takeover(&["check", "*", "service"]),
    takeover(&["check", "*", "soft"]),
    takeover(&["check", "*", "weight"]),
    takeover(&["check", "*", "owner_only"]),
    takeover(&["check", "*", "grace"]),
    NewKey { document: DocumentKind::Duravip, path: &["vip", "*", "ports"], feature: Feature::AddressEvidence },
];

const fn takeover(path: &'static [&'static str]) -> NewKey {
    NewKey { document: DocumentKind::Duravip, path, feature: Feature::RequiredHooks }
}

/// Refuses long alternative names of interfaces while programs of the cluster would refuse the document.
pub(super) fn check_interfaces(document: &Document, reached: &Reached) -> Findings {
    let mut findings = Findings::new();
    let (needed, now) = (Feature::RequiredHooks.version(), reached.version);
    visit(&document.root, &KeyPath::ROOT, &["topology", "*", "interface"], &mut |path, location| {
        let value = document.root.get(path).map(|item| &item.value);
        if needed > now && matches!(value, Some(Value::String(name)) if name.len() > 15) {
            let message = format!("more than 15 characters need cluster version {needed}, and the cluster is at {now}");
            findings.push(Finding::at_location(location, message).with_key(path));
        }
    });
    findings
}
