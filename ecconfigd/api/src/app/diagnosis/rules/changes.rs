//! Commits that do not reach the nodes, or that the cluster takes back.

use std::time::Duration;

use config_documents::schema::outbound::AlertEvent;
use ec_wire::name_lists::many_names;
use ec_wire::source::SourceStatus;
use ecconfigd_replica::entry::{ConfirmationRecord, RepoName, RevertRecord, Rollout};
use ecconfigd_replica::revisions::was_unconfirmed;
use ecconfigd_replica::rollout::{Pause, TakenAlong, why_blocked};
use ecconfigd_replica::verdict::evidence::coarse;

use crate::app::diagnosis::facts::{Facts, RepoFacts};
use crate::app::diagnosis::findings::{Found, Verdicts, codes};

pub(super) fn judge(facts: &Facts, verdicts: &mut Verdicts) {
    facts.repos.iter().for_each(|repo| repository(facts, repo, verdicts));
    verdicts.found.extend(facts.repos.iter().filter_map(differs_from_source));
    verdicts.found.extend(facts.repos.iter().filter_map(lacks_writer));
    verdicts.found.extend(facts.owed_reverts.iter().filter_map(blocked));
    for (subcluster, pause) in &facts.pauses {
        let running = facts.rollouts.get(subcluster).and_then(running_revision);
        verdicts.add(paused(subcluster, pause, running));
    }
    verdicts.found.extend(facts.taken_along.iter().map(taken_along));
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
    // Those have a finding of their own, with another remedy.
    let is_taken_along = |revision| facts.taken_along.iter().any(|one| one.repo == *name && one.revision == revision);
    for stop in stops.iter().filter(|stop| !is_taken_along(stop.revision)) {
        let kind = if was_unconfirmed(stop) { &codes::CONFIRMATION_EXPIRED } else { &codes::CHANGE_REVERTED };
        let message =
            format!("r{} of {name} was reverted: {} (a commit of {})", stop.revision, stop.reason, stop.author);
        let mut found = Found::new(kind, &message).about_revision(name.as_str(), stop.revision);
        if !has_rings {
            found = found.sent_as(AlertEvent::RolloutStopped, name.as_str(), &message);
        }
        verdicts.add(found);
    }
}

/// Its subject has no revision, so that it is one finding for as long as the trees differ.
fn differs_from_source(RepoFacts { name, source, .. }: &RepoFacts) -> Option<Found> {
    let message = match source {
        Ok(status) => {
            let causes = status.as_ref().map(SourceStatus::causes).filter(|causes| !causes.is_empty())?;
            format!("{name} does not have the tree of its source: {}", causes.join("; "))
        }
        Err(why) => format!("{name} cannot be compared with its source: {why}"),
    };
    Some(Found::new(&codes::SOURCE_DIFFERS, message).about_repo(name.as_str()))
}

fn lacks_writer(RepoFacts { name, source, .. }: &RepoFacts) -> Option<Found> {
    let Ok(Some(status)) = source else { return None };
    Some(Found::new(&codes::SOURCE_LACKS_WRITER, status.writer_warning()?).about_repo(name.as_str()))
}

fn blocked(revert: &RevertRecord) -> Option<Found> {
    let message = why_blocked(revert)?;
    let (repo, (_, upto)) = revert.ranges.first_key_value()?;
    let found = Found::new(&codes::REVERT_BLOCKED, &message).about_revision(repo.as_str(), *upto);
    Some(found.sent_as(AlertEvent::RolloutStopped, repo.as_str(), &message))
}

/// Returns the revision by which a rollout is known, unless it has ended.
fn running_revision(rollout: &Rollout) -> Option<(&RepoName, u64)> {
    let (repo, head) = rollout.target.repos.iter().find(|(repo, head)| rollout.brings(repo, head.revision))?;
    rollout.is_running().then_some((repo, head.revision))
}

/// `running` is the revision of the paused rollout. It is `None` if the pause has outlasted that rollout.
fn paused(subcluster: &RepoName, pause: &Pause, running: Option<(&RepoName, u64)>) -> Found {
    let what = match running {
        Some((repo, revision)) => format!("the rollout of r{revision} of {repo} in {subcluster}"),
        None => format!("the rollouts in {subcluster}"),
    };
    let found = if pause.silent.is_empty() {
        Found::new(&codes::ROLLOUT_PAUSED, format!("{} has paused {what}", pause.by))
    } else {
        let silent: Vec<&str> = pause.silent.iter().map(|node| node.as_str()).collect();
        let message = format!("the cluster has paused {what}, because {} fell silent", many_names(&silent));
        Found::new(&codes::ROLLOUT_LOST_NODES, message)
    };
    match running {
        Some((repo, revision)) if pause.silent.is_empty() => found.about_revision(repo.as_str(), revision),
        // Each subcluster has its own silent nodes, also in a rollout of `global`.
        Some(_) => found.about_repo(subcluster.as_str()),
        None => {
            let remedy = format!("No rollout begins until you run `eccfg rollout resume --repo {subcluster}`.");
            Found { own_remedy: Some(remedy), ..found.about_repo(subcluster.as_str()) }
        }
    }
}

fn taken_along(TakenAlong { repo, revision, author }: &TakenAlong) -> Found {
    let message = format!("r{revision} of {repo} by {author} was reverted only because another commit had to be");
    Found::new(&codes::CHANGE_TAKEN_ALONG, message).about_revision(repo.as_str(), *revision)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_without_a_rollout_offers_only_resume() {
        let east: RepoName = "east".parse().unwrap();
        let found = paused(&east, &Pause { by: "alice".into(), silent: Vec::new() }, None);
        assert_eq!(found.id(), "rollout-paused//east");
        assert_eq!(found.message, "alice has paused the rollouts in east");
        assert_eq!(found.own_remedy.unwrap(), "No rollout begins until you run `eccfg rollout resume --repo east`.");
    }

    #[test]
    fn pause_names_the_silent_nodes() {
        let east: RepoName = "east".parse().unwrap();
        let pause = Pause { by: "the cluster".into(), silent: vec!["web1".parse().unwrap(), "web2".parse().unwrap()] };
        let found = paused(&east, &pause, Some((&RepoName::global(), 7)));
        assert_eq!(found.id(), "rollout-lost-nodes//east");
        assert!(found.message.ends_with("r7 of global in east, because web1 and web2 fell silent"), "{found:?}");
        for command in ["`eccfg rollout abort --repo east`", "`eccfg rollout resume --repo east`"] {
            assert!(found.remedy().contains(command), "{}", found.remedy());
        }
    }

    #[test]
    fn commit_taken_along_can_be_silenced_alone() {
        let found = taken_along(&TakenAlong { repo: "east".parse().unwrap(), revision: 7, author: "bob".into() });
        assert_eq!(found.id(), "change-taken-along//east:r7");
        for command in ["`eccfg redo r7 --repo east`", "`eccfg silence change-taken-along --subject east:r7 "] {
            assert!(found.remedy().contains(command), "{}", found.remedy());
        }
    }
}
