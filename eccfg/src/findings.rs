//! Findings as text.

use std::collections::BTreeSet;

use ec_wire::Level;
use ec_wire::diagnosis::ClusterFinding;
use ec_wire::name_lists::many_names;
use ec_wire::text::printable;
use ec_wire::timeline::{TimelineCommit, TimelineEntry, TimelineFinding};

use crate::choices::choices;
use crate::output::{Style, Ui};

/// The lines of findings of one kind. The first one stands for the others.
pub(crate) fn lines(group: &[&ClusterFinding], ui: &Ui) -> Vec<String> {
    let Some((first, others)) = group.split_first() else { return Vec::new() };
    let label = label(first, ui);
    let mut lines = vec![format!("{label}  {}  {}: {}", place(first), first.check, printable(&first.message))];
    if !others.is_empty() {
        let others: Vec<&str> = others.iter().map(|other| other.node.as_deref().unwrap_or(&other.subject)).collect();
        lines.push(format!("      likewise {}; `eccfg doctor --all` lists them", printable(&many_names(&others))));
    }
    // Passed checks have no code.
    if !first.code.is_empty() {
        let advice = match &first.silenced {
            Some(silence) => format!("Silenced by {} until {}: {}", silence.by, silence.until, silence.reason),
            None => first.remedy.clone(),
        };
        lines.push(printable(&format!("      {} since {}", code_and_subject(first), first.since)));
        lines.extend(choices(&advice).iter().map(|choice| printable(&format!("      {choice}"))));
    }
    lines
}

/// One line for all nodes that have passed a check.
pub(crate) fn passed_line(passed: &[&ClusterFinding], ui: &Ui) -> Option<String> {
    let nodes: BTreeSet<&str> = passed.iter().copied().map(place).collect();
    let nodes = match Vec::from_iter(nodes) {
        few if few.len() <= 3 => few.join(","),
        many => format!("{} nodes", many.len()),
    };
    let messages: BTreeSet<&str> = passed.iter().map(|one| one.message.as_str()).collect();
    let more = if messages.len() > 3 { "; …" } else { "" };
    let messages = printable(&Vec::from_iter(messages.into_iter().take(3)).join("; "));
    Some(format!("{}  {nodes}  {}: {messages}{more}", ui.styled(Style::Green, "ok  "), passed.first()?.check))
}

/// The line of a finding or a commit, which begins with its time.
pub(crate) fn timeline_line(entry: &TimelineEntry, ui: &Ui) -> String {
    let (label, text) = match entry {
        TimelineEntry::Commit(TimelineCommit { repo, revision, pushed_by, title, .. }) => {
            (format!("r{revision:<3}"), format!("{repo}  {pushed_by}: {title}"))
        }
        TimelineEntry::Finding(entry) => {
            let TimelineFinding { finding, until } = &**entry;
            let until = until.as_deref().unwrap_or("now");
            let text = format!("{}  {} until {until}: {}", place(finding), code_and_subject(finding), finding.message);
            (label(finding, ui), text)
        }
    };
    format!("{}  {label}  {}", printable(entry.time()), printable(&text))
}

pub(crate) fn place(finding: &ClusterFinding) -> &str {
    finding.node.as_deref().unwrap_or("cluster")
}

fn label(finding: &ClusterFinding, ui: &Ui) -> String {
    match finding.level {
        _ if finding.silenced.is_some() => "mute".to_owned(),
        Level::Ok => ui.styled(Style::Green, "ok  "),
        Level::Warn => ui.styled(Style::Yellow, "warn"),
        Level::Bad => ui.styled(Style::Red, "BAD "),
    }
}

fn code_and_subject(finding: &ClusterFinding) -> String {
    if finding.subject.is_empty() { finding.code.clone() } else { format!("{} ({})", finding.code, finding.subject) }
}
