//! Applies the [rules by effect](config_plan::control::by_effect) to proposed trees.
//!
//! `control` belongs to paths, so one commit may have changes with it and without it. The changes without it must
//! make no difference to the tree that has the others. That must also hold in the states that the cluster can reach
//! by itself: a pin could otherwise activate a variable that was unused when it was committed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use config_documents::files::MAX_DOCUMENT_BYTES;
use config_documents::{Files, Mounted, Overlay};
use config_plan::Comparison;
use config_plan::control::Verdict;
use config_plan::control::by_effect::{self, Effect};
use config_plan::gate::{self, Mistake};
use config_plan::reading::{Reading, check_reading};
use ec_wire::text::printable;
use repos::{Change, Oid, Reader};

use super::build::BatchBuilder;
use super::gate_check::Proposed;
use super::verdict::Recorder;
use crate::entry::RepoName;
use crate::error::{Error, Result};
use crate::state::Action;
use crate::tree_files::{LazyFiles, TreeFiles, in_repository, in_working_copy};

/// Judges proposed trees for the builder's client.
pub(super) struct Authority<'a> {
    pub(super) builder: &'a BatchBuilder,
    pub(super) proposed: &'a BTreeMap<RepoName, Proposed<'a>>,
    pub(super) recorder: &'a Recorder,
}

/// The files of a subcluster's repository and of `global`.
type Both<'a> = [Box<dyn Files + 'a>; 2];

pub(super) fn mounted<'a>([subcluster, global]: &'a Both<'a>) -> Mounted<&'a dyn Files, &'a dyn Files> {
    Mounted { subcluster: &**subcluster, global: &**global }
}

impl Authority<'_> {
    /// Refuses a change through which the client could read hidden files. Returns whether the errors of templates may
    /// be shown to it.
    pub(super) fn check_reading(&self) -> Result<bool> {
        let (client, mut may_quote) = (&self.builder.client, true);
        for subcluster in self.subclusters().filter(|name| !client.reads_working_copy(name)) {
            let changed = self.paths(subcluster, |_, _| true);
            let before = self.both(subcluster, |repo| repo.before, MAX_DOCUMENT_BYTES)?;
            let after = self.both(subcluster, |repo| repo.tree, MAX_DOCUMENT_BYTES)?;
            let (before, after, nodes) = (&mounted(&before), &mounted(&after), &self.builder.view.specs(subcluster));
            let comparison = Comparison { subcluster: subcluster.as_str(), nodes, before, after, changed: &changed };
            match check_reading(comparison, &|path| client.reads_layer(subcluster, path)).map_err(Error::internal)? {
                Reading::Everything => {}
                Reading::Outcome => may_quote = false,
                Reading::Refused(path) => {
                    let (user, file) = (client.user(), self.shown(subcluster, &path));
                    return Err(Error::Forbidden(format!(
                        "{user} may not change {file}, because a template could then read variables or files that \
                         {user} may not read"
                    )));
                }
            }
        }
        Ok(may_quote)
    }

    /// Takes the names of hidden files out of the mistakes about readable ones.
    pub(super) fn conceal(&self, report: &mut gate::Report) -> Result<()> {
        let client = &self.builder.client;
        for subcluster in self.subclusters().filter(|name| !client.reads_working_copy(name)) {
            let files = self.both(subcluster, |repo| repo.tree, MAX_DOCUMENT_BYTES)?;
            let names_hidden = |mistake: &Mistake| {
                let text = mistake.to_string();
                let words = text.split(|c: char| c.is_whitespace() || ":,;()\"`".contains(c));
                let mut paths = words.filter(|word| word.contains('/') && !client.reads_layer(subcluster, word));
                paths.any(|path| !matches!(mounted(&files).kind(path), Ok(None)))
            };
            report.notes.retain(|note| !names_hidden(note));
            for mistake in report.mistakes.iter_mut().filter(|mistake| names_hidden(mistake)) {
                (mistake.message, mistake.hint) = ("this conflicts with a file that you may not read".into(), None);
            }
        }
        Ok(())
    }

    /// Refuses a change that needs `control` for what it does to the proposed trees.
    pub(super) fn check_effect(&self, deadline: Instant) -> Result<()> {
        for subcluster in self.subclusters() {
            let changed = self.paths(subcluster, |repo, change| !self.builder.client.controls(repo, change));
            if changed.is_empty() {
                continue;
            }
            let before = self.both(subcluster, |repo| repo.before, self.data_limit())?;
            let after = self.both(subcluster, |repo| repo.tree, self.data_limit())?;
            let without = Overlay::new(mounted(&after), mounted(&before), changed.iter().map(String::as_str));
            if let Some(effect) = self.effect(subcluster, [&without, &mounted(&after)], &changed, deadline)? {
                return Err(self.refusal(subcluster, &effect, ""));
            }
        }
        Ok(())
    }

    /// Refuses a change that would need `control` on a node that runs an earlier revision of the other repository. A pin holds
    /// only one repository back, and follows the newest revision of the other.
    pub(super) fn check_pinned(&self, deadline: Instant) -> Result<()> {
        let global = RepoName::global();
        for subcluster in self.subclusters() {
            for (side, other) in [subcluster, &global].into_iter().enumerate() {
                let changed =
                    self.paths(subcluster, |repo, change| repo != other && !self.builder.client.controls(repo, change));
                let Some(repo) = self.builder.view.repos.get(other).filter(|_| !changed.is_empty()) else { continue };
                let live = self.builder.view.live_heads(subcluster, other).into_values();
                for head in live.filter(|head| *head != repo.record.head) {
                    let mut before = self.both(subcluster, |repo| repo.before, self.data_limit())?;
                    let mut after = self.both(subcluster, |repo| repo.tree, self.data_limit())?;
                    for files in [&mut before[side], &mut after[side]] {
                        *files = Box::new(LazyFiles::new(repo.store.clone(), head.commit));
                    }
                    let without = Overlay::new(mounted(&after), mounted(&before), changed.iter().map(String::as_str));
                    if let Some(effect) = self.effect(subcluster, [&without, &mounted(&after)], &changed, deadline)? {
                        let when = format!("on nodes that run r{} of {other}, ", head.revision);
                        return Err(self.refusal(subcluster, &effect, &when));
                    }
                }
            }
        }
        Ok(())
    }

    fn effect(
        &self,
        subcluster: &RepoName,
        [before, after]: [&dyn Files; 2],
        changed: &BTreeSet<String>,
        deadline: Instant,
    ) -> Result<Option<Effect>> {
        let mut nodes = self.builder.view.specs(subcluster);
        // A node is root on its own machine anyway.
        nodes.retain(|spec| Some(spec.name.as_str()) != self.builder.client.node());
        let nodes = &nodes;
        let comparison = Comparison { subcluster: subcluster.as_str(), nodes, before, after, changed };
        match by_effect::judge(&by_effect::RULES, comparison, deadline).map_err(Error::internal)? {
            Verdict::Free => Ok(None),
            Verdict::NeedsControl(effect) => Ok(Some(effect)),
        }
    }

    fn refusal(&self, subcluster: &RepoName, effect: &Effect, when: &str) -> Error {
        let (user, file) = (self.builder.client.user(), self.shown(subcluster, &effect.file));
        let what = format!("what the service {} on {} gets from {file}", printable(&effect.service), effect.node);
        let why = match effect.doubt {
            None => format!("it changes {what}"),
            Some(doubt) => format!("it may change {what} ({doubt})"),
        };
        self.lacks_control(format!("{user} needs the permission control for this change: {when}{why}"))
    }

    /// Refuses the change, and names the command that grants `control` over its files.
    pub(super) fn lacks_control(&self, why: String) -> Error {
        let client = &self.builder.client;
        let mut actions = Vec::new();
        for (repo, proposed) in self.proposed {
            let lacking = proposed.changes.iter().filter(|change| !client.controls(repo, change));
            let readable = lacking.filter(|change| client.reads(repo, &change.path));
            actions.extend(readable.map(|change| Action::Control(repo, change.path.as_bytes())));
        }
        client.forbidden(why, &actions)
    }

    pub(super) fn shown(&self, subcluster: &RepoName, path: &str) -> String {
        if !self.builder.client.reads_layer(subcluster, path) {
            return "a hidden file".into();
        }
        let (repo, path) = in_repository(subcluster, path);
        format!("{repo}:{}", path.escape_debug())
    }

    /// A table or a zone may be larger than a document.
    fn data_limit(&self) -> u64 {
        self.builder.limits.file_bytes.max(MAX_DOCUMENT_BYTES)
    }

    /// The subclusters whose trees change. None for a client that may do everything.
    fn subclusters(&self) -> impl Iterator<Item = &RepoName> {
        let changes = |repo: &RepoName| self.proposed.get(repo).is_some_and(|repo| !repo.changes.is_empty());
        let is_judged = self.builder.client.is_limited() || self.builder.client.node().is_some();
        let all = self.builder.view.repos.keys().filter(move |name| is_judged && !name.is_global());
        all.filter(move |name| changes(name) || changes(&RepoName::global()))
    }

    /// Changed paths, as in a subcluster's working copy.
    pub(super) fn paths(&self, subcluster: &RepoName, counts: impl Fn(&RepoName, &Change) -> bool) -> BTreeSet<String> {
        let mut paths = BTreeSet::new();
        for (name, repo) in self.proposed.iter().filter(|(name, _)| name.is_global() || *name == subcluster) {
            let changes = repo.changes.iter().filter(|change| counts(name, change));
            paths.extend(changes.map(|change| in_working_copy(name, &change.path)));
        }
        paths
    }

    pub(super) fn both(
        &self,
        subcluster: &RepoName,
        side: fn(&Proposed<'_>) -> Oid,
        limit_bytes: u64,
    ) -> Result<Both<'_>> {
        let of = |name: &RepoName| -> Result<Box<dyn Files + '_>> {
            if let Some(repo) = self.proposed.get(name) {
                return Ok(self.tree(name, repo.reader, side(repo), limit_bytes));
            }
            let repo = self.builder.view.repos.get(name).ok_or_else(|| Error::no_repo(name))?;
            Ok(self.recorder.record(name, Box::new(LazyFiles::new(repo.store.clone(), repo.record.head.commit))))
        };
        Ok([of(subcluster)?, of(&RepoName::global())?])
    }

    fn tree<'r>(&'r self, name: &RepoName, reader: &'r Reader, tree: Oid, limit_bytes: u64) -> Box<dyn Files + 'r> {
        self.recorder.record(name, Box::new(TreeFiles::new(reader, tree).with_limit(limit_bytes)))
    }
}
