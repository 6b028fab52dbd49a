//! Which services stay behind with those that have failed.
//!
//! A held service holds:
//! * the services that one of its waiting commits changes too, so that a commit arrives whole or not at all;
//! * the services that name it in `after`, and those that exchange a path or share a unit with it in one update;
//! * the working copy, if it reads that or is blocked by edits. `eccfg adopt` merges an edit from the revisions of the
//!   working copy. Edits do not hold a copy that an operator has pulled. The working copy in turn holds all its readers.
//!
//! A service that was never installed has no waiting commit, so only `after` ties it to others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ec_wire::FailureCause;
use ec_wire::changes::{ChangesRequest, CommitEffect, NodeChanges, WORKING_COPY};
use ec_wire::report::HeldService;
use serde::{Deserialize, Serialize};

use crate::{Heads, NodeRevisions, Refusal, Service};

/// What ties the services of a node together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Survey {
    pub(crate) changes: NodeChanges,
    /// The services of the accepted plan and of the target, by name.
    pub(crate) services: BTreeMap<String, ServiceTies>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServiceTies {
    pub(crate) after: BTreeSet<String>,
    /// The services with which it exchanges a path or shares a unit. Known only to an update that has compared the files.
    pub(crate) partners: BTreeSet<String>,
    pub(crate) reads_working_copy: bool,
    /// False if the accepted revisions were accepted without its declaration, as before a machine became managed.
    pub(crate) is_planned: bool,
}

/// The part of a target that a node can take.
#[derive(Debug)]
pub(crate) struct Split {
    pub(crate) revisions: NodeRevisions,
    /// False if nothing would change on the machine. The working copy is held then, too.
    pub(crate) has_gain: bool,
    /// The commits that stay out.
    pub(crate) held_commits: Vec<CommitEffect>,
}

/// The ties on the way to one target.
#[derive(Clone, Copy)]
pub(crate) struct Ties<'a> {
    /// What the services run now.
    pub(crate) running: &'a NodeRevisions,
    /// What is [due](NodeRevisions::due) for them.
    pub(crate) target: &'a NodeRevisions,
    pub(crate) survey: &'a Survey,
    /// An operator has moved the working copy to the target. A service that is blocked by edits does not move it back.
    pub(crate) is_tree_ahead: bool,
}

/// By service.
pub(crate) type Refusals<'a> = BTreeMap<String, &'a Refusal>;

/// Returns the question for all commits between the target and anything that the node runs.
pub(crate) fn request(running: &NodeRevisions, target: &NodeRevisions) -> ChangesRequest {
    let mut request = ChangesRequest { from: target.revisions.clone(), to: target.revisions.clone() };
    for (repo, head) in running.distinct().into_iter().chain(target.pins.values()).flatten() {
        if request.from.get(repo).is_none_or(|lowest| head.revision < lowest.revision) {
            request.from.insert(repo.clone(), head.clone());
        }
        if request.to.get(repo).is_none_or(|highest| head.revision > highest.revision) {
            request.to.insert(repo.clone(), head.clone());
        }
    }
    request
}

impl Ties<'_> {
    /// `affected` are the services whose files would have changed. Commits are not the only cause of that. Returns `None`
    /// if the servers cannot tell which commit has changed what.
    pub(crate) fn split(&self, refusals: &Refusals<'_>, affected: &BTreeSet<String>) -> Option<Split> {
        let commits = self.survey.changes.commits.as_deref()?;
        let mut causes = self.causes(refusals, commits);
        let (held_commits, free): (Vec<_>, Vec<_>) =
            commits.iter().filter(|commit| self.is_waiting(commit)).partition(|commit| {
                commit.services.iter().any(|name| causes.contains_key(name) && self.lacks(name, commit))
            });
        let mut others = self.survey.services.keys().filter(|name| !causes.contains_key(*name));
        let has_gain =
            self.running.is_empty() || !free.is_empty() || others.any(|name| self.has_changes(name, affected, &[]));

        let tree_cause = causes.remove(WORKING_COPY).or_else(|| causes.values().next().filter(|_| !has_gain).cloned());
        // A service without changes runs the target as much as its accepted plan.
        causes.retain(|name, _| refusals.contains_key(name) || self.has_changes(name, affected, commits));
        if let Some(cause) = tree_cause.filter(|_| self.running.tree() != self.target.due(WORKING_COPY)) {
            causes.insert(WORKING_COPY.to_owned(), cause);
        }
        // Nothing waits for a service that moves. That would be an interim, and no interim follows a refusal.
        for (name, refusal) in refusals {
            if let Some(giver) = refusal.behind.as_ref().filter(|giver| !causes.contains_key(*giver)) {
                causes.values_mut().filter(|cause| *cause == giver).for_each(|cause| cause.clone_from(name));
            }
        }
        let held = causes.into_iter().map(|(name, cause)| (name.clone(), self.held(&name, cause, refusals))).collect();
        let revisions = NodeRevisions { held, ..self.target.clone() };
        Some(Split { revisions, has_gain, held_commits: held_commits.into_iter().cloned().collect() })
    }

    /// Puts the services that hold each other side by side, after all others that hold them. Otherwise the order stays.
    pub(crate) fn in_groups(&self, mut services: Vec<Arc<Service>>) -> Vec<Arc<Service>> {
        let commits = self.survey.changes.commits.as_deref().unwrap_or_default();
        let mut held_by = BTreeMap::new();
        for Service { name, .. } in services.iter().map(Arc::as_ref) {
            held_by
                .insert(name.clone(), self.with_tied([(name.clone(), name.clone())].into(), &Refusals::new(), commits));
        }
        let holds = |one: &Service, other: &Service| held_by[&one.name].contains_key(&other.name);
        let mut ordered = Vec::new();
        while let Some(first) =
            services.iter().find(|one| services.iter().all(|other| !holds(other, one) || holds(one, other))).cloned()
        {
            ordered.extend(services.extract_if(.., |other| holds(other, &first)));
        }
        ordered
    }

    /// Returns all that is tied to a failed service, each with that service.
    fn causes(&self, refusals: &Refusals<'_>, commits: &[CommitEffect]) -> BTreeMap<String, String> {
        let mut causes: BTreeMap<String, String> = BTreeMap::new();
        for (name, refusal) in refusals {
            causes.insert(name.clone(), refusal.behind.as_ref().unwrap_or(name).clone());
        }
        self.with_tied(causes, refusals, commits)
    }

    /// Adds all that these services hold, also through further ones.
    fn with_tied(
        &self,
        mut causes: BTreeMap<String, String>,
        refusals: &Refusals<'_>,
        commits: &[CommitEffect],
    ) -> BTreeMap<String, String> {
        let mut open: Vec<String> = causes.keys().cloned().collect();
        while let Some(name) = open.pop() {
            let cause = causes[&name].clone();
            for tied in self.tied_to(&name, refusals, commits) {
                if !causes.contains_key(tied) {
                    causes.insert(tied.to_owned(), cause.clone());
                    open.push(tied.to_owned());
                }
            }
        }
        causes
    }

    /// Returns what one held service holds directly.
    fn tied_to<'s>(&'s self, held: &str, refusals: &Refusals<'_>, commits: &'s [CommitEffect]) -> Vec<&'s str> {
        let mut tied = Vec::new();
        for commit in commits.iter().filter(|commit| self.lacks(held, commit)) {
            tied.extend(commit.services.iter().filter(|other| self.lacks(other, commit)).map(String::as_str));
        }
        for (name, ties) in &self.survey.services {
            let reads_it = held == WORKING_COPY && ties.reads_working_copy;
            if reads_it || ties.after.contains(held) || ties.partners.contains(held) {
                tied.push(name.as_str());
            }
        }
        if self.needs_former_tree(held, refusals) {
            tied.push(WORKING_COPY);
        }
        tied
    }

    fn needs_former_tree(&self, held: &str, refusals: &Refusals<'_>) -> bool {
        let is_reader = self.survey.services.get(held).is_some_and(|ties| ties.reads_working_copy);
        let is_edited = refusals.get(held).is_some_and(|one| one.failure.cause().cause == FailureCause::Edits);
        (is_reader || (is_edited && !self.is_tree_ahead)) && self.runs(held).is_some()
    }

    /// Returns the revisions of a service, unless it was never installed.
    fn runs(&self, name: &str) -> Option<&Heads> {
        let is_planned = self.survey.services.get(name).is_none_or(|ties| ties.is_planned);
        Some(self.running.of(name)).filter(|runs| is_planned && !runs.is_empty())
    }

    /// Whether a commit changes a service on its way to the target.
    fn lacks(&self, name: &str, commit: &CommitEffect) -> bool {
        commit.services.contains(name)
            && self.runs(name).is_some_and(|runs| commit.lies_between(runs, self.target.due(name)))
    }

    /// Whether a commit has yet to reach the node. One that changes no service only has to reach the working copy.
    fn is_waiting(&self, commit: &CommitEffect) -> bool {
        if commit.services.is_empty() {
            return commit.lies_between(self.running.tree(), self.target.due(WORKING_COPY));
        }
        commit.services.iter().any(|name| self.lacks(name, commit))
    }

    /// Whether one of these commits, or the machine itself, gives a service other files.
    fn has_changes(&self, name: &str, affected: &BTreeSet<String>, commits: &[CommitEffect]) -> bool {
        self.runs(name).is_none() || affected.contains(name) || commits.iter().any(|one| self.lacks(name, one))
    }

    fn held(&self, name: &str, cause: String, refusals: &Refusals<'_>) -> HeldService {
        let runs = self.runs(name).cloned().unwrap_or_default();
        match refusals.get(name).filter(|_| cause == name) {
            Some(Refusal { failure, .. }) => {
                HeldService { runs, behind: None, failure: Some(failure.cause()), reason: failure.message.clone() }
            }
            None => HeldService { runs, behind: Some(cause), failure: None, reason: String::new() },
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ec_wire::NodeFailure;
    use ec_wire::changes::{CommitPart, UndoneSpan};

    use super::*;
    use crate::revisions::heads;

    /// The services that each commit changes.
    type Commits = &'static [&'static [&'static str]];

    /// The services are `web`, `mail`, `app` after `web`, and the readers `one` and `two`. The commits are r2, r3, and so on.
    fn survey(commits: Commits) -> Survey {
        let mut survey = Survey::default();
        for name in ["web", "mail", "app", "one", "two"] {
            let after = if name == "app" { ["web".to_owned()].into() } else { BTreeSet::new() };
            let reads_working_copy = ["one", "two"].contains(&name);
            let ties = ServiceTies { after, reads_working_copy, is_planned: true, ..ServiceTies::default() };
            survey.services.insert(name.to_owned(), ties);
        }
        let mut effects = Vec::new();
        for (revision, services) in (2..).zip(commits) {
            let parts = vec![CommitPart { repo: "default".into(), revision, undone: None }];
            effects.push(CommitEffect { parts, services: services.iter().map(|name| (*name).to_owned()).collect() });
        }
        survey.changes.commits = Some(effects);
        survey
    }

    /// Returns the held services after one has failed.
    fn held(running: &NodeRevisions, survey: &Survey, failed: &str) -> Vec<String> {
        let cause = NodeFailure { service: Some(failed.to_owned()), ..FailureCause::Change.into() };
        let refusal = Refusal::new("no".into(), cause);
        let refusals = &BTreeMap::from([(failed.to_owned(), &refusal)]);
        let target = &NodeRevisions::whole(heads(1 + survey.changes.commits.as_ref().unwrap().len() as u64));
        Ties { running, target, survey, is_tree_ahead: false }
            .split(refusals, &BTreeSet::new())
            .unwrap()
            .revisions
            .held
            .into_keys()
            .collect()
    }

    #[test]
    fn failed_service_holds_only_its_ties() {
        let cases: [(Commits, &str, &[&str]); 7] = [
            (&[&["web"], &["mail"]], "web", &["web"]),
            (&[&["web"]], "web", &["web", WORKING_COPY]),
            (&[&["web"], &[]], "web", &["web"]),
            (&[&["mail"], &["mail", "web"], &["app"], &["one"]], "mail", &["app", "mail", "web"]),
            (&[&["web"], &["app"]], "app", &["app"]),
            (&[&["one"], &["two"], &["mail"]], "one", &["one", "two", WORKING_COPY]),
            (&[&["web", WORKING_COPY], &["two"], &["mail"]], "web", &["two", "web", WORKING_COPY]),
        ];
        for (commits, failed, expected) in cases {
            assert_eq!(held(&NodeRevisions::whole(heads(1)), &survey(commits), failed), expected, "{commits:?}");
        }
    }

    #[test]
    fn tied_services_load_side_by_side() {
        let cases: [(Commits, &str); 3] = [
            (&[&["mail"], &["web"], &["app"]], "mail web app"),
            (&[&["mail", "app"], &["web"]], "web mail app"),
            (&[&["mail", "web", "app"]], "mail web app"),
        ];
        for (commits, expected) in cases {
            let services =
                ["mail", "web", "app"].map(|name| Arc::new(Service { name: name.into(), ..Service::default() }));
            let running = &NodeRevisions::whole(heads(1));
            let ties = Ties {
                running,
                target: &NodeRevisions::whole(heads(1 + commits.len() as u64)),
                survey: &survey(commits),
                is_tree_ahead: false,
            };
            let names: Vec<String> = ties.in_groups(services.into()).iter().map(|one| one.name.clone()).collect();
            assert_eq!(names.join(" "), expected, "{commits:?}");
        }
    }

    #[test]
    fn reverted_commit_ties_nothing() {
        let mut survey = survey(&[&["web", "mail"], &["web", "mail"], &["web"], &["mail"]]);
        for commit in &mut survey.changes.commits.as_mut().unwrap()[..2] {
            commit.parts[0].undone = Some(UndoneSpan { first: 2, revert: 3 });
        }
        assert_eq!(held(&NodeRevisions::whole(heads(1)), &survey, "web"), ["web"]);
    }

    #[test]
    fn only_after_ties_on_a_new_node() {
        let survey = survey(&[&["web", "mail", "one"]]);
        assert_eq!(held(&NodeRevisions::default(), &survey, "web"), ["app", "web"]);
        assert_eq!(held(&NodeRevisions::default(), &survey, "one"), ["one"]);
    }
}
