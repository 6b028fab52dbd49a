//! Parts that several pages share: states, times, commits, differences, source text.

mod axes;
mod code;
mod concern;
mod fields;
mod invisible;
mod patch;
mod picture;
mod source;
mod syntax;

use std::time::Duration;

use ec_blocks::Block;
use ec_daemon::client::{escape, escape_path};
use ec_wire::timestamps;
use ec_wire::units::HumanDuration;
use ec_wire::verdict::{self, NodeOutcome};
use ec_wire::{Head, LogEntry, NodeHealth, NodeInfo, Rollout, RolloutNode};
use jiff::Timestamp;
use maud::{Html, html};

pub(super) use axes::{DAY, HOUR, utc};
pub(super) use code::{command, with_code, without_backticks};
pub(super) use concern::Concern;
pub(super) use ec_wire::text::names;
pub(super) use fields::{choice, search_field};
pub(super) use invisible::revealed;
pub(super) use patch::{differing_words, is_shown_whole, marked, patch, patch_among};
pub(super) use picture::{TimeSeries, bars, courses, histogram, owners};
pub(super) use source::{Excerpt, colored, highlighted, lines, source};
pub(super) use syntax::Syntax;

/// How much a state matters. The style has a color and a symbol for each, and the text says the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Tone {
    Bad,
    Warn,
    Busy,
    Good,
    Plain,
}

impl Tone {
    pub(super) fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warn => "warn",
            Self::Busy => "busy",
            Self::Good => "good",
            Self::Plain => "plain",
        }
    }
}

impl From<NodeHealth> for Tone {
    fn from(health: NodeHealth) -> Self {
        match health {
            NodeHealth::Healthy => Self::Good,
            NodeHealth::Pending => Self::Busy,
            NodeHealth::Degraded | NodeHealth::Failed | NodeHealth::Silent => Self::Bad,
            NodeHealth::Unknown | NodeHealth::Pinned => Self::Warn,
            NodeHealth::Manual => Self::Plain,
        }
    }
}

pub(super) fn badge(tone: Tone, text: &str) -> Html {
    html! { span class={ "badge " (tone.class()) } { (text) } }
}

/// The tone and the word for the state of a node.
fn health(health: NodeHealth, degraded: bool) -> (Tone, String) {
    (if degraded { Tone::Bad } else { health.into() }, health.to_string())
}

/// The same for a node whose state may be absent.
pub(super) fn state_of(node: &NodeInfo) -> (Tone, String) {
    match node.health {
        Some(state) if verdict::needs_decision(state, node.failure.as_ref()) => decision(),
        Some(state) => health(state, node.degraded),
        None => (Tone::Plain, if node.hidden { "hidden" } else { "not joined" }.to_owned()),
    }
}

/// The same for a revision on a node.
pub(super) fn state_in(rollout: &Rollout, node: &RolloutNode) -> (Tone, String) {
    let blocker = node.failure.as_ref().and_then(|failure| failure.blocker_of(&rollout.repo, rollout.revision));
    let is_undone = |stage: &ec_wire::SubclusterRollout| stage.state.is_lost() && stage.stop.is_none();
    match node.state {
        state if verdict::needs_decision(state, node.failure.as_ref()) => decision(),
        NodeHealth::Failed if node.failure.is_none() && rollout.subclusters.iter().any(is_undone) => {
            (Tone::Plain, "does not run it".to_owned())
        }
        NodeHealth::Failed if blocker.is_some() || node.outcome == Some(NodeOutcome::Blocked) => {
            (Tone::Warn, "blocked".to_owned())
        }
        NodeHealth::Silent if verdict::is_unchanged(node) => (Tone::Plain, "silent, but not affected".to_owned()),
        state => health(state, node.degraded),
    }
}

fn decision() -> (Tone, String) {
    (Tone::Warn, verdict::WAITS_FOR_DECISION.to_owned())
}

pub(super) fn state_badge((tone, word): (Tone, String)) -> Html {
    badge(tone, &word)
}

/// What a revision has done on its healthy nodes, as the command line says it.
pub(super) fn results(rollout: &Rollout) -> Html {
    let lines = verdict::node_lines(&verdict::Tally::of(rollout).healthy);
    html! { @if !lines.is_empty() { pre tabindex="0" { (with_code(&lines.join("\n"))) } } }
}

/// How long ago a time of the API was, with the time itself.
pub(super) fn ago(time: &str) -> Html {
    let Some(then) = timestamps::parse(time) else { return html! { (time) } };
    let age = Timestamp::now().duration_since(then);
    // A time of the future would look new until its date.
    if -age.as_millis() >= i128::from(ec_wire::clock::WRONG_MS) {
        return html! { time datetime=(time) { (time) } };
    }
    let seconds = age.as_secs().max(0);
    html! { time datetime=(time) title=(time) { (words_for(seconds.unsigned_abs())) } }
}

/// The same with the time of day, to be compared with logs.
pub(super) fn moment(time: &str) -> Html {
    let clock: String = time.chars().skip("2026-12-24T".len()).take("00:00:00".len()).collect();
    html! { (ago(time)) " " span.reason { (clock) @if time.ends_with('Z') { " UTC" } } }
}

/// A time of the API in seconds since 1970.
pub(super) fn second(time: &str) -> Option<i64> {
    timestamps::parse(time).map(Timestamp::as_second)
}

/// A time of the API with its day and zone.
pub(super) fn instant(time: &str) -> Html {
    html! { time datetime=(time) { (second(time).map_or_else(|| time.to_owned(), utc)) } }
}

/// The day of a time of the API.
pub(super) fn day(time: &str) -> Html {
    html! { time datetime=(time) title=(time) { (time.split('T').next().unwrap_or(time)) } }
}

fn words_for(seconds: u64) -> String {
    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;
    match seconds {
        0..MINUTE => "just now".into(),
        MINUTE..HOUR => format!("{} min ago", seconds / MINUTE),
        HOUR..DAY => format!("{} h ago", seconds / HOUR),
        _ => match seconds / DAY {
            1 => "yesterday".into(),
            days => format!("{days} days ago"),
        },
    }
}

/// `1 node`, `2 nodes`.
pub(super) fn counted(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

pub(super) fn node_link(name: &str) -> Html {
    html! { a href={ "/nodes/" (escape(name)) } { (name) } }
}

/// A single address has no prefix length.
pub(super) fn block_name(block: Block) -> String {
    let text = block.to_string();
    match text.split_once('/') {
        Some((address, _)) if block.length() == block.family().bits() => address.to_owned(),
        _ => text,
    }
}

/// When an agent was last heard.
pub(super) fn heard(heard: Option<HumanDuration>) -> String {
    match heard {
        None => "never".to_owned(),
        Some(ago) if ago.get() < Duration::from_secs(2) => "just now".to_owned(),
        Some(ago) => format!("{ago} ago"),
    }
}

/// The author of a commit, and the account that has pushed it if that differs: a pushed commit may claim any author.
pub(super) fn authorship(commit: &LogEntry) -> String {
    let author = person(&commit.author);
    match commit.pushed_by.as_deref().filter(|account| *account != commit.author) {
        None => author.to_owned(),
        Some(account) if person(account) == author => format!("{author}, pushed by {account}"),
        Some(account) => format!("{author}, pushed by {}", person(account)),
    }
}

/// The name in `Name <mail>`.
fn person(author: &str) -> &str {
    author.split(" <").next().unwrap_or(author)
}

/// The end of a long output, where errors are.
pub(super) fn end_of(text: &str, chars: usize) -> String {
    match text.char_indices().nth_back(chars) {
        Some((cut, c)) => format!("…{}", &text[cut + c.len_utf8()..]),
        None => text.to_owned(),
    }
}

/// The first line of a message.
pub(super) fn subject(message: &str) -> &str {
    message.trim_start().lines().next().unwrap_or_default()
}

/// The address of a page about a repository.
pub(super) fn repo_address(repo: &str, page: &str) -> String {
    format!("/configuration/{}/{page}", escape(repo))
}

/// The address of a page about a file.
pub(super) fn file_address(repo: &str, page: &str, path: &str) -> String {
    format!("{}/{}", repo_address(repo, page), escape_path(path.as_bytes()))
}

/// What a commit is called: its revision, if `main` was ever at it.
pub(super) fn commit_name(commit: &LogEntry) -> String {
    commit.revision.map_or_else(|| commit.commit.chars().take(10).collect(), |revision| format!("r{revision}"))
}

pub(super) fn commit_link(repo: &str, commit: &LogEntry) -> Html {
    let name = commit_name(commit);
    html! { a href=(repo_address(repo, &format!("commit/{name}"))) { (name) } }
}

/// A revision with a link to its commit.
pub(super) fn revision(repo: &str, head: &Head) -> Html {
    html! {
        (repo) " "
        @if head.revision > 0 {
            a href=(repo_address(repo, &format!("commit/{}", head.revision))) { "r" (head.revision) }
        } @else { "empty" }
    }
}

/// The path of a file, each directory with a link.
pub(super) fn breadcrumbs(repo: &str, path: &str, query: &str) -> Html {
    let parents = path.match_indices('/').map(|(end, _)| &path[..end]).filter(|parent| !parent.is_empty());
    let name = path.rsplit('/').next().unwrap_or_default();
    html! {
        nav.path aria-label="Directories" {
            a href="/configuration" { "repositories" } " / "
            @if path.is_empty() { b { (repo) } } @else {
                a href={ "/configuration/" (escape(repo)) (query) } { (repo) }
                @for parent in parents {
                    " / " a href={ (file_address(repo, "tree", parent)) (query) } {
                        (revealed(parent.rsplit('/').next().unwrap_or_default()))
                    }
                }
                " / " b { (revealed(name)) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_said_in_words() {
        for (seconds, words) in [
            (0, "just now"),
            (59, "just now"),
            (60, "1 min ago"),
            (3_599, "59 min ago"),
            (7_200, "2 h ago"),
            (86_400, "yesterday"),
            (259_200, "3 days ago"),
        ] {
            assert_eq!(words_for(seconds), words);
        }
        assert_eq!(ago("<b>").into_string(), "&lt;b&gt;");
    }

    #[test]
    fn long_output_keeps_its_end() {
        assert_eq!((end_of("äöü", 3), end_of("äöü", 2)), ("äöü".to_owned(), "…öü".to_owned()));
    }
}
