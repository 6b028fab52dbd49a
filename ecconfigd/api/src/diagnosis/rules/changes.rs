//! Commits that do not reach the nodes, or that the cluster takes back.

use std::time::Duration;

use cluster_api::source::SourceStatus;
use cluster_documents::schema::outbound::AlertEvent;
use ecconfigd_replica::applied::coarse;
use ecconfigd_replica::entry::{ConfirmationRecord, Phase, RepoName, RevertRecord, Rollout};
use ecconfigd_replica::rollout::{was_unconfirmed, why_blocked};

use crate::diagnosis::facts::{Facts, RepoFacts};
use crate::findings::{Found, Verdicts, codes};

pub(super) fn judge(facts: &Facts, verdicts: &mut Verdicts) {
    facts.repos.iter().for_each(|repo| repository(facts, repo, verdicts));
    verdicts.found.extend(facts.repos.iter().filter_map(differs_from_source));
    verdicts.found.extend(facts.owed_reverts.iter().filter_map(blocked));
    verdicts.found.extend(facts.rollouts.iter().filter_map(paused));
    verdicts.found.extend(facts.confirmations.iter().filter_map(|waiting| awaited(waiting, facts.clock_ms)));
    template_rules(facts, verdicts);
}

/// Nothing is wrong with the basic rules, so this is no finding, and an upgrade raises no alert.
fn template_rules(facts: &Facts, verdicts: &mut Verdicts) {
    if facts.repos.iter().any(|repo| repo.lacks_template_rules) {
        let message = "a repository has no .templates.toml, so its templates keep the basic rules; to switch to Ansible's, \
                       commit that file with rules = \"ansible\"";
        verdicts.pass(&facts.own, "templates", message);
    }
}

fn repository(facts: &Facts, RepoFacts { name, record, stops, .. }: &RepoFacts, verdicts: &mut Verdicts) {
    if record.frozen {
        let found = Found::new(&codes::REPOSITORY_FROZEN, format!("{name} is in CONFLICT and takes no commits"));
        verdicts.add(found.about_revision(name.as_str(), record.head.revision));
    }
    // A rollout in rings sends `rollout_stopped` itself.
    let has_rings = facts.rollouts.keys().any(|subcluster| subcluster == name || name.is_global());
    for stop in stops {
        let kind = if was_unconfirmed(stop) { &codes::CONFIRMATION_EXPIRED } else { &codes::CHANGE_REVERTED };
        let message =
            format!("r{} of {name} was reverted: {} (a commit of {})", stop.revision, stop.reason, stop.author);
        let mut found = Found::new(kind, &message).about_revision(name.as_str(), stop.revision);
        if !has_rings {
            found = found.sent_as(AlertEvent::RolloutStopped, name.as_str(), format!("/r{}", stop.revision), &message);
        }
        verdicts.add(found);
    }
}

/// Its subject has no revision, so that it is one finding for as long as the trees differ.
fn differs_from_source(RepoFacts { name, record, source, .. }: &RepoFacts) -> Option<Found> {
    let message = match source {
        Ok(status) => {
            let causes = status.as_ref().map(SourceStatus::causes).filter(|causes| !causes.is_empty())?;
            format!("{name} does not have the tree of its source: {}", causes.join("; "))
        }
        Err(why) => format!("{name} cannot be compared with its source: {why}"),
    };
    Some(Found::new(&codes::SOURCE_DIFFERS, message).about_revision(name.as_str(), record.head.revision).about(name))
}

fn blocked(revert: &RevertRecord) -> Option<Found> {
    let message = why_blocked(revert)?;
    let (repo, (_, upto)) = revert.ranges.first_key_value()?;
    let found = Found::new(&codes::REVERT_BLOCKED, &message).about_revision(repo.as_str(), *upto);
    Some(found.sent_as(AlertEvent::RolloutStopped, repo.as_str(), format!("/revert/{upto}"), &message))
}

fn paused((subcluster, rollout): (&RepoName, &Rollout)) -> Option<Found> {
    let Phase::Paused { by } = &rollout.phase else { return None };
    let (repo, head) = rollout.target.repos.iter().find(|(repo, head)| rollout.brings(repo, head.revision))?;
    let message = format!("{by} has paused the rollout of r{} of {repo} in {subcluster}", head.revision);
    Some(Found::new(&codes::ROLLOUT_PAUSED, message).about_revision(repo.as_str(), head.revision))
}

fn awaited(waiting: &ConfirmationRecord, clock_ms: u64) -> Option<Found> {
    let (repo, revision) = waiting.revisions.first_key_value()?;
    if waiting.is_paused() {
        let message = format!("r{revision} of {repo} by {} was not confirmed yet in the restored state", waiting.user);
        return Some(Found::new(&codes::CONFIRMATION_PAUSED, message).about_revision(repo.as_str(), *revision));
    }
    let left = coarse(Duration::from_millis(waiting.deadline_clock_ms?.checked_sub(clock_ms)?));
    let message = format!("r{revision} of {repo} by {} is reverted in {left} unless it is confirmed", waiting.user);
    Some(Found::new(&codes::CONFIRMATION_AWAITED, message).about_revision(repo.as_str(), *revision))
}
