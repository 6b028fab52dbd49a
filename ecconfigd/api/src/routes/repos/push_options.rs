//! What `git push -o OPTION` asks for, and what a push with `wait` reports.

use std::sync::Arc;
use std::time::Duration;

use config_documents::hint;
use ec_wire::released_texts::NOTE;
use ec_wire::remedies::remedy_for;
use ec_wire::units::HumanDuration;
use ec_wire::{Rollout, verdict};
use ecconfigd_replica::entry::RepoName;

use crate::accounts::Caller;
use crate::app::App;
use crate::routes::nodes::rollouts::{show_running, until_done};
use crate::routes::repos::commits::hand_edit_notes;

/// How long `wait` waits without a value, and at most.
const WAIT: Duration = Duration::from_hours(24);
/// Of an option in a message.
const SHOWN_CHARS: usize = 100;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PushOptions {
    /// `try`: the nodes are asked, and nothing is pushed.
    pub(super) is_trial: bool,
    /// `wait` or `wait=DURATION`.
    pub(super) wait: Option<Duration>,
    /// `confirm=DURATION`.
    pub(super) confirm: Option<Duration>,
    /// A note for each of the others.
    pub(super) notes: Vec<String>,
}

impl PushOptions {
    /// An error says what is wrong. A push whose `confirm` is not understood must not become final.
    pub(super) fn parse(options: &[String]) -> Result<Self, String> {
        let mut parsed = Self::default();
        for option in options {
            let shown: String = option.escape_debug().take(SHOWN_CHARS).collect();
            let duration = |name: &str, text: &str| {
                let duration =
                    text.parse::<HumanDuration>().ok().map(HumanDuration::get).filter(|time| !time.is_zero());
                duration.ok_or_else(|| format!("the push option “{shown}” needs a time, such as {name}=10m"))
            };
            match option.split_once('=').map_or((option.as_str(), None), |(name, value)| (name, Some(value))) {
                ("try", None) => parsed.is_trial = true,
                ("wait", None) => parsed.wait = Some(WAIT),
                ("wait", Some(text)) => parsed.wait = Some(duration("wait", text)?.min(WAIT)),
                ("confirm", text) => parsed.confirm = Some(duration("confirm", text.unwrap_or_default())?),
                _ if resembles_a_safeguard(option) => {
                    return Err(format!(
                        "the push option “{shown}” is not understood; write -o try, or -o confirm=10m"
                    ));
                }
                _ => parsed.notes.push(format!("{NOTE}the push option “{shown}” has no effect here")),
            }
        }
        Ok(parsed)
    }

    /// Follows a push that has made a revision.
    pub(super) async fn follow(&self, app: &Arc<App>, caller: &Caller, repo: &RepoName, revision: u64) -> Followed {
        let mut is_live = true;
        let mut lines = Vec::new();
        if let Some(within) = self.confirm.map(HumanDuration::from) {
            lines.push(format!(
                "the nodes roll r{revision} back after {within}; `eccfg confirm {revision} --repo {repo}` keeps it"
            ));
        }
        lines.extend(hand_edit_notes(app, caller, repo, revision).await.into_iter().map(|note| note.message));
        if let Some(timeout) = self.wait {
            match until_done(app, caller, repo, revision, timeout).await {
                Ok(rollout) => {
                    lines.extend(verdict::lines(&rollout));
                    lines.extend(decision(&rollout).or_else(|| verdict::duty(&rollout)));
                    is_live = verdict::is_live(&rollout, self.confirm.is_some());
                }
                Err(error) => {
                    lines.push(format!("cannot follow r{revision} on the nodes: {}", error.problem().detail));
                    is_live = false;
                }
            }
        } else {
            lines.extend(queue_notes(app, caller, repo, revision).await);
        }
        if !is_live {
            lines.push(format!("the push itself is stored as r{revision}; `git fetch` shows it"));
        }
        Followed { lines: lines.into_iter().map(|line| format!("{NOTE}{line}")).collect(), is_live }
    }
}

pub(super) struct Followed {
    /// What the user reads. They are notes, because a script's git shows no other lines.
    pub(super) lines: Vec<String>,
    /// False if the push has waited for its revision in vain.
    pub(super) is_live: bool,
}

/// Names the commands for the first node that waits for a decision.
fn decision(rollout: &Rollout) -> Option<String> {
    let mut nodes = rollout.nodes.iter();
    let (name, node) = nodes.find(|(_, node)| verdict::needs_decision(node.state, node.failure.as_ref()))?;
    Some(remedy_for(node.failure.as_ref()?, name, node.reason.as_deref()))
}

/// Says whose commits a pushed revision waits for. A failure only costs the notes.
async fn queue_notes(app: &App, caller: &Caller, repo: &RepoName, revision: u64) -> Vec<String> {
    app.core.rollouts().await_queue(repo).await;
    let core = app.core.clone();
    let name = repo.clone();
    let stages = app.blocking(move || Ok(core.rollouts().stages(&name, revision)?)).await.unwrap_or_default();
    let mut stages: Vec<_> = stages.into_values().collect();
    stages.iter_mut().for_each(|stage| show_running(app, caller, stage));
    verdict::queue_notes(repo.as_str(), revision, &stages)
}

/// Whether the user may have meant `try` or `confirm`, as with `try=n2`, `wait,confirm=1m` or `confrim=1m`. Ignoring that
/// would make a change final.
fn resembles_a_safeguard(option: &str) -> bool {
    let option = option.to_ascii_lowercase();
    let name = option.split('=').next().unwrap_or_default();
    let mut words = name.split([',', ' ', ':']).map(|word| word.trim_start_matches('-'));
    words.any(|word| word == "try" || word.starts_with("confirm") || hint::nearest(word, ["confirm"]).is_some())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn confirmation_without_a_time_is_refused() {
        let parse = |options: &[&str]| PushOptions::parse(&options.iter().map(|&text| text.into()).collect::<Vec<_>>());
        let both = parse(&["wait", "confirm=10m", "ci.skip"]).unwrap();
        assert_eq!((both.wait, both.confirm, both.notes.len()), (Some(WAIT), Some(Duration::from_secs(600)), 1));
        for bad in ["try=n2", "try,wait", "wait,confirm=1m", "confirm 5s", "confrim=1m", "--Confirm=1m"] {
            assert!(parse(&[bad]).unwrap_err().contains("is not understood"), "{bad}");
        }
        assert!(parse(&["merge_request.title=try to confirm"]).is_ok());
        for bad in ["confirm", "confirm=", "confirm=soon", "confirm=0s", "wait=long"] {
            assert!(parse(&[bad]).unwrap_err().contains("needs a time"), "{bad}");
        }
    }
}
