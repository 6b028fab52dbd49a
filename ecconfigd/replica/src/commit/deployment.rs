//! Builds deployments, and keeps other commits out of a repository with a source.
//!
//! [`crate::source`] has the rules. They read the applied state, so a deployment has a batch to itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ec_wire::{Mistake, REVERTS_TRAILER};
use repos::{Change, Oid, Signature};

use super::build::{BatchBuilder, Candidate, Decision, answer, apply_error};
use super::types::{CommitAnswer, CommitRequest, RepoChange};
use super::verdict::Verdict;
use crate::actor::Actor;
use crate::entry::{Author, DeploymentRecord, IdempotencyKey, Op, RepoName, SourceChange};
use crate::error::{Error, Result};
use crate::request::{Deployment, Purpose};
use crate::source::{self, Case, Judgement, KEPT_ANCESTORS, Standing};

/// A deployment that has been built, and that the gate has not seen.
pub(super) struct Prepared {
    standing: Standing,
    pub(super) candidate: Candidate,
    pub(super) message: String,
    pub(super) judgement: Judgement,
}

impl BatchBuilder {
    /// Refuses a change of `main` that only the account of the repository's source may make.
    pub(super) fn check_writer(
        &self,
        repo: &RepoName,
        author: &Author,
        purpose: &Purpose,
        changes: &[Change],
    ) -> Result<()> {
        let Some(account) = self.state.source(repo)?.and_then(|source| source.account) else { return Ok(()) };
        let user = self.client.user();
        if user == account || author.is_cluster() || self.client.actor == Actor::Server {
            return Ok(());
        }
        let is_owned = |change: &Change| source::is_owned(repo, &change.path.to_string());
        let refusal = format!("{user} may not commit to {repo}, which only {account} deploys from its source");
        match purpose {
            Purpose::Emergency { .. } => Ok(()),
            Purpose::Direct if !changes.is_empty() && changes.iter().all(is_owned) => Ok(()),
            Purpose::Direct => Err(Error::UseTheSource(refusal)),
            Purpose::Deployment(_) => Err(Error::Forbidden(refusal)),
        }
    }

    /// Adds the reason of an emergency to the batch, for each repository that its commit moves.
    pub(super) fn record_emergency(&mut self, reason: &str, commits: BTreeMap<RepoName, Oid>) {
        for (repo, commit) in commits {
            self.push_source_change(SourceChange::Emergency { repo, commit, reason: reason.to_owned() });
        }
    }

    pub(super) fn deploy(
        &mut self,
        request: &CommitRequest,
        deployment: &Deployment,
        key: Option<IdempotencyKey>,
        verdict: Option<&Arc<Verdict>>,
    ) -> Result<Decision<CommitAnswer>> {
        if !self.changes.is_empty() {
            return Ok(Decision::Deferred);
        }
        let (repo, change) = only_part(request)?;
        self.check_writer(repo, &request.author, &request.purpose, &[])?;

        let Prepared { standing, candidate, message, judgement } =
            self.prepare(repo, change, &request.author, deployment)?;
        let Judgement { objections, mut notes, overridden, lateness } = judgement;
        if let Some(facts) = lateness {
            return Err(standing.refusal_of_older(facts));
        }
        if !objections.is_empty() {
            return Err(Error::Refused { mistakes: objections });
        }
        let is_commit = !candidate.changes.is_empty();
        let record = self.deployment_record(&standing, deployment, &candidate);
        let candidates = BTreeMap::from([(repo.clone(), candidate)]);
        let Some(notes_of_gate) = self.ask_gate(&candidates, false, verdict)? else { return Ok(Decision::Stale) };
        notes.extend(notes_of_gate);

        let is_recorded = standing.newest().is_some_and(|newest| is_repeated(newest, &record));
        if is_recorded && self.state.source(repo)?.is_some() {
            let unchanged = BTreeMap::from([(repo.clone(), (record.head, false))]);
            return Ok(Decision::Answered(Ok(answer(unchanged, false, notes))));
        }
        let commit = record.head.commit;
        let dating = deployment.extension.committed_s.map(|committed_s| SourceChange::Dated {
            repo: repo.clone(),
            number: record.number,
            commit: record.commit,
            committed_s,
        });
        let decision = self.accept(&request.author, &message, key, candidates);
        let ancestors = deployment.ancestors.iter().take(KEPT_ANCESTORS).copied().collect();
        let recording = self.push_source_change(SourceChange::Deployed {
            repo: repo.clone(),
            record: Box::new(record),
            ancestors,
            is_commit,
        });
        if let Some(dating) = dating {
            self.push_source_change(dating);
        }
        if !overridden.is_empty() {
            let objections = summary(deployment, &overridden);
            self.push_source_change(SourceChange::Overridden { repo: repo.clone(), commit, objections });
        }
        self.sealed = true;
        // Without a commit, the outcome of the record is the answer.
        let number = if let Decision::Proposed(commit) = decision { commit } else { recording };
        self.notes.insert(number, notes);
        Ok(Decision::Proposed(number))
    }

    pub(super) fn prepare(
        &mut self,
        repo: &RepoName,
        change: &RepoChange,
        account: &Author,
        deployment: &Deployment,
    ) -> Result<Prepared> {
        let state = self.state.clone();
        let view = self.view.clone();
        let standing = Standing::read(&state, &view, repo)?;
        let source = self.source_tree(repo, change)?;

        let pending = self.pending_repo(repo)?;
        let present = pending.tree;
        let deployed = source::deployed_tree(&mut pending.draft, &view, repo, source, present)?;
        let case =
            Case { state: &state, view: &view, repo, standing: &standing, deployment, present, source, deployed };
        let judgement = case.judge(&mut pending.draft)?;

        let revert = match standing.newest() {
            Some(newest) => source::new_revert(deployment, newest.commit, &state.source_ancestors(repo)?),
            None => None,
        };
        let message = message(deployment, revert);
        let committer = self.signature(account);
        let author = Signature {
            name: deployment.author_name.clone(),
            email: deployment.author_email.clone(),
            ..committer.clone()
        };
        let candidate = self.candidate_of_tree(repo, deployed, author, committer, &message)?;
        Ok(Prepared { standing, candidate, message, judgement })
    }

    /// Builds the tree that the source has, in the repository's draft.
    pub(super) fn source_tree(&mut self, repo: &RepoName, change: &RepoChange) -> Result<Oid> {
        let (_, base) = self.base(repo, &change.base)?;
        self.check_blobs(repo, base, &change.changes)?;
        self.pending_repo(repo)?.draft.apply(base, &change.changes).map_err(|error| apply_error(repo, error))
    }

    fn deployment_record(
        &self,
        standing: &Standing,
        deployment: &Deployment,
        candidate: &Candidate,
    ) -> DeploymentRecord {
        let brought_by = if candidate.changes.is_empty() { standing.last_change() } else { candidate.head.revision };
        DeploymentRecord {
            number: standing.newest().map_or(0, |newest| newest.number) + 1,
            commit: deployment.commit,
            title: deployment.title.clone(),
            author: deployment.author(),
            directory: deployment.directory.clone(),
            head: candidate.head,
            brought_by,
            time_ms: self.time_ms,
            was_healthy: false,
        }
    }

    /// Returns the number of the operation.
    fn push_source_change(&mut self, change: SourceChange) -> usize {
        self.changes.extend(self.by_client());
        self.changes.push(Op::Source(change));
        self.changes.len() - 1
    }
}

pub(super) fn only_part(request: &CommitRequest) -> Result<(&RepoName, &RepoChange)> {
    let only = request.repos.first_key_value().filter(|_| request.repos.len() == 1);
    only.ok_or_else(|| Error::Invalid("a deployment names one repository".into()))
}

/// Names each reason once, because the audit log truncates long texts.
fn summary(deployment: &Deployment, overridden: &[Mistake]) -> String {
    let reasons: BTreeSet<&str> = overridden.iter().map(|mistake| mistake.message.as_str()).collect();
    format!("source {}: {}", deployment.commit, reasons.into_iter().collect::<Vec<_>>().join("; "))
}

fn is_repeated(newest: &DeploymentRecord, record: &DeploymentRecord) -> bool {
    newest.commit == record.commit && newest.directory == record.directory && newest.head == record.head
}

/// `revert` is a commit of the source that calls itself a revert. The trees decide whether the revision is one.
fn message(deployment: &Deployment, revert: Option<Oid>) -> String {
    let Deployment { title, commit, .. } = deployment;
    let mut message = format!("{title}\n\nSource-Commit: {commit}\nSource-Author: {}\n", deployment.author());
    if let Some(revert) = revert {
        message.push_str(&format!("{REVERTS_TRAILER}as {revert} does in the source\n"));
    }
    message
}
