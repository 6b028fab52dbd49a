//! The reasons against a deployment, beside permissions and the gate.
//!
//! All objections are reported together, so that a user who overrides one has seen the others.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::Mistake;
use repos::{Draft, MergeMode, Oid};

use super::history::History;
use super::lineage::Lineage;
use super::owned::{differences, is_owned};
use super::standing::{Standing, deployed_commit};
use crate::entry::{DeploymentRecord, RepoName, RevisionRecord};
use crate::error::{Error, Result};
use crate::request::Deployment;
use crate::state::{State, View};
use crate::{cluster_toml, revisions};

/// A deployment, and the repository that it meets.
pub(crate) struct Case<'a> {
    pub(crate) state: &'a State,
    pub(crate) view: &'a View,
    pub(crate) repo: &'a RepoName,
    pub(crate) standing: &'a Standing,
    pub(crate) deployment: &'a Deployment,
    /// The tree of the repository's head.
    pub(crate) present: Oid,
    /// The tree that the source has.
    pub(crate) source: Oid,
    /// The tree that the deployment would commit.
    pub(crate) deployed: Oid,
}

#[derive(Default)]
pub(crate) struct Judgement {
    /// Any of them refuses the deployment.
    pub(crate) objections: Vec<Mistake>,
    /// What the user should know. This includes the objections that were overridden.
    pub(crate) notes: Vec<Mistake>,
    /// The objections that were overridden, for the audit log.
    pub(crate) overridden: Vec<Mistake>,
    /// Why the commit is late. That refuses its deployment, but not its preview: the merge of a pull request makes a
    /// newer commit.
    pub(crate) lateness: Option<String>,
}

impl Judgement {
    fn add(&mut self, objections: impl IntoIterator<Item = Mistake>, is_overridden: bool) {
        if is_overridden {
            for objection in objections {
                self.notes.push(Mistake { hint: None, ..objection.clone() });
                self.overridden.push(objection);
            }
        } else {
            self.objections.extend(objections);
        }
    }
}

impl Case<'_> {
    /// Fails for an ancestor of the deployed commit, unless the deployment is forced.
    pub(crate) fn judge(&self, draft: &mut Draft) -> Result<Judgement> {
        let is_forced = self.deployment.is_forced;
        let mut judgement = Judgement::default();
        match self.standing.newest() {
            None => {
                judgement.add(self.first_deletions(draft)?, is_forced);
                self.judge_first_changes(draft, &mut judgement)?;
            }
            Some(newest) => {
                self.judge_lineage(newest, &mut judgement)?;
                judgement.add(self.other_directory(newest), is_forced);
                judgement.add(self.dropped_commits(draft)?, is_forced);
                self.judge_reverted_files(draft, newest, &mut judgement)?;
            }
        }
        judgement.add(self.empty_tree(draft)?, is_forced);
        judgement.objections.extend(self.untested()?);
        judgement.notes.extend(self.ignored_files(draft)?);
        Ok(judgement)
    }

    fn judge_lineage(&self, newest: &DeploymentRecord, judgement: &mut Judgement) -> Result<()> {
        let commit = self.commit();
        let deployed = deployed_commit(newest).name();
        let unknown = format!("whether {commit} is older than the deployed commit {deployed}");
        let lineage = Lineage::of(self.deployment, newest.commit, &self.state.source_ancestors(self.repo)?);
        let superseded = self.superseded(lineage)?;
        match lineage {
            Lineage::Contains => {}
            Lineage::Ancestor => {
                let facts = format!("{commit} is an ancestor of the deployed commit {deployed}");
                if !self.deployment.is_forced {
                    return Err(self.standing.refusal_of_older(facts));
                }
                judgement.add([self.note("", facts)], true);
            }
            Lineage::Diverged if superseded.is_none() && self.was_committed_before(newest)? => {
                let facts =
                    format!("{commit} does not contain the deployed commit {deployed}, and was committed before it");
                if self.deployment.is_forced {
                    judgement.add([self.note("", facts)], true);
                } else {
                    judgement.lateness = Some(facts);
                }
            }
            Lineage::Diverged => {
                judgement
                    .notes
                    .push(self.note("", format!("{commit} does not contain the deployed commit {deployed}")));
            }
            Lineage::Unknown if self.deployment.is_shallow => {
                let message = format!("the checkout is shallow, so it cannot tell {unknown}");
                let hint = "let the job check out the whole history: set `fetch-depth: 0` for actions/checkout or \
                            `GIT_DEPTH: 0` on GitLab, or run `git fetch --unshallow` first";
                judgement.add([self.objection("", message, hint)], self.deployment.is_forced);
            }
            Lineage::Unknown => {
                let message =
                    format!("the histories have no known commit in common, so the servers cannot tell {unknown}");
                let hint = "if this is the right project and commit, --force deploys it";
                judgement.add([self.objection("", message, hint)], self.deployment.is_forced);
            }
        }
        judgement.add(superseded, self.deployment.is_forced);
        Ok(())
    }

    /// False if one of the dates is not known.
    fn was_committed_before(&self, newest: &DeploymentRecord) -> Result<bool> {
        let deployed_s = self.state.deployment_details(self.repo, newest.number)?.committed_s;
        let dates = self.deployment.extension.committed_s.zip(deployed_s);
        Ok(dates.is_some_and(|(committed_s, deployed_s)| committed_s < deployed_s))
    }

    /// The job of a commit may run again after a forced push has withdrawn that commit. If the first job did not get as
    /// far as this repository, the earlier one knows.
    fn superseded(&self, lineage: Lineage) -> Result<Option<Mistake>> {
        let earlier = self.deployment.after.as_ref().filter(|_| lineage == Lineage::Diverged);
        for repo in [self.repo].into_iter().chain(earlier) {
            let history = History::read(self.state, self.view, repo)?;
            let Some(successor) = history.successor_of(self.deployment.commit) else { continue };
            let successor = deployed_commit(successor).name();
            let message = format!("{} was deployed to {repo} before, and {successor} has replaced it", self.commit());
            let hint = "run the job of the newest commit; if the branch has returned to this one, --force deploys it";
            return Ok(Some(self.objection("", message, hint)));
        }
        Ok(None)
    }

    /// The first deployment may be that of the wrong project, or of an incomplete copy.
    fn first_deletions(&self, draft: &Draft) -> Result<Vec<Mistake>> {
        let hint = "add these files to the source, or delete them with --force";
        let mut objections = Vec::new();
        for change in draft.changes(Some(self.present), self.source).map_err(Error::internal)? {
            let path = change.path.to_string();
            if change.new.is_some() || is_owned(self.repo, &path) {
                continue;
            }
            let is_document = self.repo.is_global() && path == cluster_toml::FILE;
            if !is_document || cluster_toml::has_settings_of_operator(draft, self.present)? {
                objections.push(self.objection(&path, "the first deployment deletes this file".into(), hint));
            }
        }
        Ok(objections)
    }

    /// A file that returns to an earlier content was probably copied to the source before its last change.
    fn judge_first_changes(&self, draft: &Draft, judgement: &mut Judgement) -> Result<()> {
        let differing = differences(draft, self.repo, self.present, self.deployed)?;
        let mut written = BTreeMap::new();
        for change in draft.changes(Some(self.present), self.source).map_err(Error::internal)? {
            let path = change.path.to_string();
            if change.new.is_some() && differing.contains(&path) {
                written.insert(path, change);
            }
        }

        let hint = "make the same change in the source, or drop it with --force";
        let newest = self.view.head(self.repo).map_or(0, |head| head.revision);
        for record in self.state.revisions(self.repo, 1, newest.max(1))?.iter().rev() {
            let RevisionRecord { revision, author, paths, .. } = record;
            if !record.paths_truncated && !paths.iter().any(|path| written.contains_key(path)) {
                continue;
            }
            let before = self.tree_at(draft, revision - 1)?;
            let after = self.tree_at(draft, *revision)?;
            for past in draft.changes(Some(before), after).map_err(Error::internal)? {
                let path = past.path.to_string();
                if written.get(&path).is_some_and(|change| change.new == past.old) {
                    written.remove(&path);
                    let message = format!("the source has this file as it was before r{revision} by {author}");
                    judgement.add([self.objection(&path, message, hint)], self.deployment.is_forced);
                }
            }
        }

        written.retain(|_, change| change.old.is_some());
        for path in written.keys() {
            judgement.notes.push(self.note(path, "the first deployment replaces this file".into()));
        }
        Ok(())
    }

    fn other_directory(&self, newest: &DeploymentRecord) -> Option<Mistake> {
        let former = &newest.directory;
        let directory = &self.deployment.directory;
        let message = format!("{} is deployed from the directory '{former}', and this is '{directory}'", self.repo);
        (former != directory).then(|| self.objection("", message, "if the files have moved, --force deploys them"))
    }

    fn empty_tree(&self, draft: &Draft) -> Result<Option<Mistake>> {
        let files = draft.list(self.source, None, true).map_err(Error::internal)?;
        let is_empty = files.iter().all(|file| is_owned(self.repo, &file.path.to_string()));
        let message =
            format!("the tree of {} is empty in the directory '{}'", self.commit(), self.deployment.directory);
        Ok(is_empty.then(|| self.objection("", message, "--force deploys an empty tree")))
    }

    /// A direct commit is kept if merging it into the deployed tree would change nothing.
    fn dropped_commits(&self, draft: &mut Draft) -> Result<Vec<Mistake>> {
        let direct = &self.standing.direct_commits;
        if direct.is_empty() {
            return Ok(Vec::new());
        }
        let mut without_them = self.present;
        for record in direct.iter().rev() {
            let with = self.tree_at(draft, record.revision)?;
            let without = self.tree_at(draft, record.revision - 1)?;
            without_them = merged(draft, with, without_them, without)?;
        }
        let with_them = merged(draft, without_them, self.deployed, self.present)?;

        let hint = "make the same change in the source, or drop it with --force";
        let mut objections = Vec::new();
        for change in draft.changes(Some(self.deployed), with_them).map_err(Error::internal)? {
            let path = change.path.to_string();
            let has_path = |record: &&RevisionRecord| record.paths_truncated || record.paths.contains(&path);
            let Some(RevisionRecord { revision, author, .. }) = direct.iter().rev().find(has_path) else { continue };
            let message = format!("the source lacks the change of the direct commit r{revision} by {author}");
            objections.push(self.objection(&path, message, hint));
        }
        Ok(objections)
    }

    /// Without this rule, an unrelated commit would bring a reverted change back. A change of any reverted file may be
    /// the correction, so the others get only a note.
    fn judge_reverted_files(&self, draft: &Draft, newest: &DeploymentRecord, judgement: &mut Judgement) -> Result<()> {
        let mut reverted_files = BTreeSet::new();
        for record in &self.standing.reverted {
            let Some(revision) = self.state.revision(self.repo, record.brought_by)? else { continue };
            reverted_files.extend(revisions::paths_of(self.state, self.view, &revision)?);
        }
        reverted_files.retain(|path| self.standing.differences.contains(path));
        let changed_since = differences(draft, self.repo, self.tree_at(draft, newest.head.revision)?, self.deployed)?;
        let commits: Vec<String> = self.standing.reverted.iter().map(|record| deployed_commit(record).name()).collect();
        let since = format!("unchanged since the cluster reverted {}", commits.join(" and "));
        if reverted_files.is_disjoint(&changed_since) {
            let hint = "correct or revert that commit in the source; if it was right, --retry deploys it again";
            let objections = reverted_files.iter().map(|path| self.objection(path, format!("it is {since}"), hint));
            judgement.add(objections, self.deployment.retries);
        } else {
            let returning = reverted_files.difference(&changed_since);
            judgement.notes.extend(returning.map(|path| self.note(path, format!("it returns, {since}"))));
        }
        Ok(())
    }

    fn untested(&self) -> Result<Option<Mistake>> {
        let Some(earlier) = &self.deployment.after else { return Ok(None) };
        if !self.view.repos.contains_key(earlier) {
            return Err(Error::no_repo(earlier));
        }
        let history = History::read(self.state, self.view, earlier)?;
        let Some(flaw) = history.why_unproven(self.deployment)? else { return Ok(None) };
        let message = format!("{} has not been healthy in {earlier}: {}", self.commit(), flaw.reason());
        Ok(Some(self.objection("", message, &flaw.remedy(earlier))))
    }

    fn ignored_files(&self, draft: &Draft) -> Result<Vec<Mistake>> {
        let mut notes = Vec::new();
        for change in draft.changes(Some(self.present), self.source).map_err(Error::internal)? {
            let path = change.path.to_string();
            if change.new.is_some() && is_owned(self.repo, &path) {
                notes.push(self.note(&path, "the cluster owns this file, so the source's copy is ignored".into()));
            }
        }
        Ok(notes)
    }

    fn tree_at(&self, draft: &Draft, revision: u64) -> Result<Oid> {
        revisions::tree_at(self.state, draft, self.repo, revision)
    }

    fn commit(&self) -> String {
        format!("{:.10}", self.deployment.commit.to_string())
    }

    /// `path` is empty for the deployment as a whole.
    fn note(&self, path: &str, message: String) -> Mistake {
        Mistake { repo: self.repo.to_string(), file: path.to_owned(), line: 0, column: 0, message, hint: None }
    }

    fn objection(&self, path: &str, message: String, hint: &str) -> Mistake {
        Mistake { hint: Some(hint.to_owned()), ..self.note(path, message) }
    }
}

/// Applies the change from `base` to `changed` to a tree. Where it conflicts, the change wins.
fn merged(draft: &mut Draft, base: Oid, tree: Oid, changed: Oid) -> Result<Oid> {
    let merge = draft.merge(Some(base), tree, changed, &MergeMode::Theirs).map_err(Error::internal)?;
    Ok(merge.tree.expect("only a merge that may refuse has no tree"))
}
