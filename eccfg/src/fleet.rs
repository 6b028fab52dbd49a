//! How nodes and their progress are put into words, the same in every command.

use std::collections::BTreeMap;

use ec_wire::units::HumanDuration;
use ec_wire::verdict::with_reason;
use ec_wire::{Head, NodeHealth, NodeInfo, revision_ranges};

/// Shorter silence means nothing: it is the time that a lost connection takes to return.
const NOW: HumanDuration = HumanDuration::from_secs(5);

/// When an agent was last heard: `now`, `40s ago`, or `-` if that is not known.
pub fn heard(ago: Option<HumanDuration>) -> String {
    match ago {
        None => "-".to_owned(),
        Some(ago) if ago.get() < NOW.get() => "now".to_owned(),
        Some(ago) => format!("{ago} ago"),
    }
}

/// Revisions, such as `default 48, global 12`; the node's own subcluster is first.
pub fn revisions(subcluster: &str, heads: &BTreeMap<String, Head>) -> String {
    by_repo(subcluster, heads, |head| head.revision.to_string())
}

/// What a node runs, such as `default 45 to 48, global 12` if its services differ. `None` if that is not known.
pub fn runs(node: &NodeInfo) -> Option<String> {
    let ranges = revision_ranges(node);
    let text = by_repo(&node.subcluster, &ranges, |range| match (range.start(), range.end()) {
        (oldest, newest) if oldest == newest => newest.to_string(),
        (oldest, newest) => format!("{oldest} to {newest}"),
    });
    (!ranges.is_empty()).then_some(text)
}

/// Lists a value for each repository. The node's own subcluster is first.
pub fn by_repo<T>(subcluster: &str, values: &BTreeMap<String, T>, show: impl Fn(&T) -> String) -> String {
    let (own, others): (Vec<_>, Vec<_>) = values.iter().partition(|(repo, _)| *repo == subcluster);
    let text = own.into_iter().chain(others).map(|(repo, value)| format!("{repo} {}", show(value)));
    text.collect::<Vec<_>>().join(", ")
}

/// A node's state in one line, with its revisions where it is healthy. `None` for a node without an agent.
pub fn summary(node: &NodeInfo) -> Option<String> {
    let report = node.reports.iter().find(|report| report.program == "agent");
    let state = node.health.filter(|health| report.is_some() || *health == NodeHealth::Pending)?;
    let at = report.filter(|_| state.has_accepted()).map(|report| revisions(&node.subcluster, &report.repos));
    let at = at.map(|at| format!(" at {at}")).unwrap_or_default();
    let edited =
        if node.edited.is_empty() { String::new() } else { format!("; edited by hand: {}", node.edited.join(", ")) };
    let state = match state {
        NodeHealth::Healthy | NodeHealth::Degraded => state.to_string(),
        _ => with_reason(state, node.failure.as_ref(), node.reason.as_deref(), node.heard),
    };
    Some(format!("{state}{at}{edited}"))
}

/// The first line of a text, without control characters: it may be the output of a command.
pub fn one_line(text: &str) -> String {
    ec_wire::text::printable(text.trim().lines().next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_silence_is_now() {
        let minutes = Some(HumanDuration::from_secs(300));
        assert_eq!(heard(Some(HumanDuration::from_secs(4))), "now");
        assert_eq!(heard(minutes), "5m ago");
        assert_eq!(heard(None), "-");
    }
}
