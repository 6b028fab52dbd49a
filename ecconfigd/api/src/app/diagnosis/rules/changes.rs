//! Commits that do not reach the nodes, or that wait for a confirmation.

use std::collections::BTreeMap;
use std::time::Duration;

use config_documents::schema::outbound::AlertEvent;
use ec_wire::Stop;
use ec_wire::name_lists::with_commas;
use ec_wire::source::SourceStatus;
use ecconfigd_replica::entry::{Confirmation, Deadline, RepoName, Rollout};
use ecconfigd_replica::verdict::evidence::coarse;

use crate::app::diagnosis::facts::{Facts, RepoFacts};
use crate::app::diagnosis::findings::{Found, Verdicts, codes};

pub(super) fn judge(facts: &Facts, verdicts: &mut Verdicts) {
    verdicts.found.extend(facts.repos.iter().filter_map(frozen));
    verdicts.found.extend(facts.repos.iter().filter_map(differs_from_source));
    verdicts.found.extend(facts.repos.iter().filter_map(lacks_writer));
    verdicts.found.extend(stopped(&facts.stops));
    verdicts.found.extend(facts.rollouts.iter().filter_map(|(subcluster, rollout)| paused(subcluster, rollout)));
    verdicts.found.extend(facts.confirmations.iter().map(|waiting| awaited(waiting, facts.clock_ms)));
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

fn frozen(RepoFacts { name, record, .. }: &RepoFacts) -> Option<Found> {
    let found = Found::new(&codes::REPOSITORY_FROZEN, format!("{name} is in CONFLICT and takes no commits"));
    record.frozen.then(|| found.about_revision(name.as_str(), record.head.revision))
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

/// A revision of `global` is one finding, however many subclusters it has stopped in.
fn stopped(stops: &[Stop]) -> Vec<Found> {
    let mut by_revision: BTreeMap<(&str, u64), Vec<&Stop>> = BTreeMap::new();
    // The next rollout ends the stop of a revert by itself.
    for stop in stops.iter().filter(|stop| stop.cause != ec_wire::StopCause::Reverted) {
        by_revision.entry((&stop.repo, stop.revision)).or_default().push(stop);
    }
    let mut all = Vec::new();
    for ((repo, revision), stops) in by_revision {
        let message = stops.iter().copied().map(describe).collect::<Vec<_>>().join(". ");
        let found = Found::new(&codes::ROLLOUT_STOPPED, &message).about_revision(repo, revision);
        let found = Found { own_remedy: Some(format!("To end it, {}.", stops[0].remedy)), ..found };
        all.push(found.sent_as(AlertEvent::RolloutStopped, &stops[0].subcluster, &message));
    }
    all
}

fn describe(stop: &Stop) -> String {
    let Stop { repo, revision, subcluster, reason, pinned, .. } = stop;
    let commits = with_commas(&stop.commits.iter().map(ToString::to_string).collect::<Vec<_>>());
    format!("the rollout of r{revision} of {repo} in {subcluster} has stopped: {reason}; {pinned}, without {commits}")
}

fn paused(subcluster: &RepoName, rollout: &Rollout) -> Option<Found> {
    let by = rollout.paused_by.as_ref()?;
    let (repo, revision) = rollout.revisions().pop_last()?;
    let message = format!("{by} has paused the rollout of r{revision} of {repo} in {subcluster}");
    Some(Found::new(&codes::ROLLOUT_PAUSED, message).about_revision(repo.as_str(), revision))
}

fn awaited(waiting: &Confirmation, clock_ms: u64) -> Found {
    let (repo, revision) = waiting.first_revision();
    let commit = format!("r{revision} of {repo} by {}", waiting.user);
    let left = coarse(Duration::from_millis(waiting.left_ms(clock_ms)));
    let found = if waiting.deadline == Deadline::Paused {
        Found::new(
            &codes::CONFIRMATION_PAUSED,
            format!("{commit} was not confirmed yet before a restore or an upgrade"),
        )
    } else {
        Found::new(&codes::CONFIRMATION_AWAITED, format!("{commit} is rolled back in {left} unless it is confirmed"))
    };
    found.about_revision(repo.as_str(), *revision)
}
