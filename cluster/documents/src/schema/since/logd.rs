//! What was added to `logd.toml` after the first release.

use super::{DocumentKind, NewKey, visit};
use crate::location::KeyPath;
use crate::tree::Value;
use crate::{Document, Finding, Findings};
use cluster_api::version::{Feature, Reached};

pub(super) const NEW_KEYS: &[NewKey] = &[
    NewKey { document: DocumentKind::Logd, path: &["log", "*", "exclude"], feature: Feature::LogInputKeys },
    NewKey { document: DocumentKind::Logd, path: &["log", "*", "multiline"], feature: Feature::LogInputKeys },
    NewKey { document: DocumentKind::Logd, path: &["log", "*", "original"], feature: Feature::LogInputKeys },
    NewKey { document: DocumentKind::Logd, path: &["sinks", "*", "region"], feature: Feature::LogOutputs },
    NewKey { document: DocumentKind::Logd, path: &["sinks", "*", "every"], feature: Feature::LogOutputs },
    NewKey { document: DocumentKind::Logd, path: &["log", "*", "retention"], feature: Feature::LogRetention },
    NewKey { document: DocumentKind::Logd, path: &["log", "*", "max_quiet"], feature: Feature::LogRetention },
    NewKey { document: DocumentKind::Logd, path: &["log", "*", "max_connections"], feature: Feature::LogRetention },
    NewKey { document: DocumentKind::Logd, path: &["sinks", "*", "timeout"], feature: Feature::LogRetention },
    NewKey { document: DocumentKind::Logd, path: &["sinks", "*", "max_aside"], feature: Feature::LogRetention },
    NewKey { document: DocumentKind::Logd, path: &["log", "*", "origin"], feature: Feature::LogStorage },
    NewKey { document: DocumentKind::Logd, path: &["managers", "*", "max_size"], feature: Feature::LogStorage },
    NewKey { document: DocumentKind::Logd, path: &["log", "*", "container"], feature: Feature::ContainerLogs },
];

/// New texts in the values of older keys of `logd.toml`.
const LOGD_VALUES: &[(&[&str], &str)] = &[
    (&["managers", "*", "logfile"], "%{m}"),
    (&["sinks", "*", "url"], "s3+http"),
    (&["sinks", "*", "url"], "otlp+http"),
];

/// Refuses them while programs of the cluster do not know them.
pub(super) fn check_values(document: &Document, reached: &Reached) -> Findings {
    let mut findings = Findings::new();
    let (needed, now) = (Feature::LogOutputs.version(), reached.version);
    for (pattern, text) in LOGD_VALUES.iter().filter(|_| needed > now) {
        visit(&document.root, &KeyPath::ROOT, pattern, &mut |path, location| {
            if matches!(document.root.get(path).map(|item| &item.value), Some(Value::String(value)) if value.contains(text))
            {
                let message = format!("\"{text}\" needs cluster version {needed}, and the cluster is at {now}");
                findings.push(Finding::at_location(location, message).with_key(path));
            }
        });
    }
    findings
}
