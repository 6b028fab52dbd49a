//! Validates a change before its turn in the queue, against the state of that moment, while other commits go on.
//!
//! The gate's result depends on the change and on the files that it reads. So when the change's turn comes,
//! the Committer only has to compare: the verdict holds unless others have changed one of these files
//! meanwhile. If they have, the change is validated again beside the queue, and only for what both changes
//! affect. After a few such attempts it is validated in the queue, so that a stream of other commits cannot keep
//! it out.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use config_documents::FileKind;
use config_plan::gate::{self, Files, FilesError, Mistake};
use repos::{Oid, Reader};

use super::authority::Authority;
use super::build::BatchBuilder;
use super::gate_check::{self, Proposed};
use super::pool_entries;
use crate::entry::RepoName;
use crate::error::{Error, Result};
use crate::state::{Permissions, View};

/// How often a change is validated beside the queue. If four are validated concurrently and affect each other, the
/// last one passes with its fourth verdict.
const MAX_ATTEMPTS: u32 = 4;

/// Changed paths by repository.
type Paths = BTreeMap<String, Vec<String>>;

/// What is known about a change from validating it.
pub(crate) struct Verdict {
    /// The state that it was validated on.
    view: Arc<View>,
    /// Those of the client then; `None` for all.
    permissions: Option<Arc<Permissions>>,
    /// `None` if the gate was not asked.
    report: Option<gate::Report>,
    /// What the gate has read, by repository.
    reads: BTreeMap<String, Reads>,
    attempts: u32,
    /// For a push: all its objects were checked, with the references of `view`.
    pub(super) is_push_checked: bool,
}

impl Verdict {
    /// For a change about which the gate was not asked.
    pub(super) fn without_gate(view: &Arc<View>) -> Self {
        Self {
            view: view.clone(),
            permissions: None,
            report: None,
            reads: BTreeMap::new(),
            attempts: 0,
            is_push_checked: false,
        }
    }

    /// Whether the objects of a push were checked with the references that its repository has in `view`.
    pub(crate) fn has_checked_push(&self, view: &View, repo: &RepoName) -> bool {
        let both = self.view.repos.get(repo).zip(view.repos.get(repo));
        self.is_push_checked && both.is_some_and(|(then, now)| Arc::ptr_eq(&then.refs, &now.refs))
    }

    /// The gate's refusal.
    pub(super) fn refusal(&self) -> Option<&gate::Report> {
        self.report.as_ref().filter(|report| !report.is_pass())
    }

    /// What the gate accepts and is probably a mistake.
    pub(super) fn notes(&self) -> &[Mistake] {
        self.report.as_ref().map_or(&[], |report| &report.notes)
    }

    /// Whether the gate has found that no node of a subcluster gets another plan.
    pub(super) fn leaves_plans_of(&self, subcluster: &RepoName) -> bool {
        self.report.as_ref().is_some_and(|report| report.unaffected.contains(subcluster.as_str()))
    }

    /// Whether the gate is certainly not asked in the queue.
    pub(super) fn spares_queue(&self) -> bool {
        self.report.is_some() && self.attempts < MAX_ATTEMPTS
    }

    /// What others have changed since. `None` if nodes or repositories have come or gone, or their reports
    /// differ.
    fn meanwhile(&self, builder: &BatchBuilder) -> Result<Option<Paths>> {
        let (then, now) = (&self.view, &builder.view);
        let permissions = builder.client.permissions.as_ref();
        let is_judged_alike = permissions
            .is_none_or(|permissions| self.permissions.as_ref().is_some_and(|former| former.is_same(permissions)));
        let is_same = then.version == now.version
            && is_judged_alike
            && Arc::ptr_eq(&then.nodes, &now.nodes)
            && Arc::ptr_eq(&then.declarations, &now.declarations)
            && then.repos.keys().eq(now.repos.keys())
            && builder.pending.keys().all(|name| now.repos.contains_key(name));
        if !is_same {
            return Ok(None);
        }
        let mut paths = Paths::new();
        for (name, repo) in now.repos.iter() {
            let then = then.repos[name].record.head.commit;
            let changed = match builder.pending.get(name) {
                Some(pending) if pending.head.commit != then => changed_paths(&pending.draft, then, pending.tree),
                None if repo.record.head.commit != then => {
                    let reader = repo.store.reader().map_err(Error::internal)?;
                    let tree = reader.tree_of(repo.record.head.commit).map_err(Error::internal)?;
                    changed_paths(&reader, then, tree)
                }
                _ => continue,
            };
            paths.insert(name.to_string(), changed.map_err(Error::internal)?);
        }
        Ok(Some(paths))
    }

    fn has_read(&self, paths: &Paths) -> bool {
        let has_read = |(repo, paths): (&String, &Vec<String>)| {
            self.reads.get(repo).is_some_and(|reads| paths.iter().any(|path| reads.contains(path)))
        };
        paths.iter().any(has_read)
    }
}

/// Whether others have changed a file that the change writes. After a merge the change may be another one,
/// with files that the gate has not read.
fn is_merged(proposed: &BTreeMap<RepoName, Proposed<'_>>, paths: &Paths) -> bool {
    proposed.iter().filter(|(_, repo)| !repo.changes.is_empty()).any(|(name, repo)| {
        let others: HashSet<&[u8]> = paths.get(name.as_str()).into_iter().flatten().map(String::as_bytes).collect();
        !others.is_empty() && repo.changes.iter().any(|change| others.contains(change.path.as_bytes()))
    })
}

fn changed_paths(reader: &Reader, commit: Oid, tree: Oid) -> repos::Result<Vec<String>> {
    let before = if commit.is_null() { None } else { Some(reader.tree_of(commit)?) };
    let changes = reader.changes(before, tree)?;
    // The gate reads no name that is not UTF-8.
    Ok(changes.iter().filter_map(|change| change.path.as_str().map(str::to_owned)).collect())
}

impl BatchBuilder {
    /// Asks the gate about proposed trees, unless a `former` verdict on the same change still holds. `None`
    /// if others have changed what the change depends on, so that it has to be validated again beside the
    /// queue. An error if the client lacks a permission for the effect of the change.
    pub(super) fn validate(
        &self,
        proposed: &BTreeMap<RepoName, Proposed<'_>>,
        former: Option<&Arc<Verdict>>,
    ) -> Result<Option<Arc<Verdict>>> {
        let former = former.filter(|former| former.report.is_some());
        let meanwhile = former.map(|former| former.meanwhile(self)).transpose()?.flatten();
        if let (Some(former), Some(paths)) = (former, &meanwhile)
            && !former.has_read(paths)
            && !is_merged(proposed, paths)
        {
            return Ok(Some(former.clone()));
        }
        let attempts = former.map_or(0, |former| former.attempts);
        if former.is_some() && !self.is_beside_queue && attempts < MAX_ATTEMPTS {
            return Ok(None);
        }
        // After a refusal everything is validated again: the mistakes may be gone.
        let former = former.filter(|former| meanwhile.is_some() && former.refusal().is_none());
        let meanwhile = meanwhile.filter(|_| former.is_some());
        let reads = Recorder::default();
        let authority = Authority { builder: self, proposed, recorder: &reads };
        let may_quote = authority.check_reading()?;
        let mut report = gate_check::run(self, proposed, meanwhile, &reads, may_quote)?;
        if report.is_pass() {
            report.mistakes = authority.check_secrets(Instant::now() + self.limits.render_time)?;
            report.mistakes.extend(pool_entries::check(self, proposed));
        }
        authority.conceal(&mut report)?;
        if report.is_pass() {
            let deadline = Instant::now() + self.limits.render_time;
            authority.check_effect(deadline)?;
            authority.check_pinned(deadline)?;
        }
        let mut reads = reads.0.into_inner();
        if let Some(former) = former {
            // What was not validated again is still known from then.
            for (repo, known) in &former.reads {
                reads.entry(repo.clone()).or_default().extend(known);
            }
            let older = former.notes().iter().filter(|note| !report.notes.contains(note)).cloned();
            let older: Vec<Mistake> = older.collect();
            report.notes.extend(older);
        }
        let (view, report, attempts) = (self.view.clone(), Some(report), attempts + 1);
        Ok(Some(Arc::new(Verdict {
            view,
            permissions: self.client.permissions.clone(),
            report,
            reads,
            attempts,
            is_push_checked: false,
        })))
    }
}

/// Paths that were read from a repository, whether they exist or not.
#[derive(Default)]
struct Reads {
    files: HashSet<String>,
    /// Directories that were listed with everything below them.
    directories: HashSet<String>,
}

impl Reads {
    fn contains(&self, path: &str) -> bool {
        let mut parents = path.match_indices('/').map(|(end, _)| &path[..end]).chain([""]);
        self.files.contains(path) || parents.any(|parent| self.directories.contains(parent))
    }

    fn extend(&mut self, other: &Reads) {
        self.files.extend(other.files.iter().cloned());
        self.directories.extend(other.directories.iter().cloned());
    }
}

/// Records what the gate reads.
#[derive(Default)]
pub(super) struct Recorder(RefCell<BTreeMap<String, Reads>>);

impl Recorder {
    pub(super) fn record<'a>(&'a self, repo: &RepoName, files: Box<dyn Files + 'a>) -> Box<dyn Files + 'a> {
        Box::new(RecordedFiles { repo: repo.to_string(), files, recorder: self })
    }
}

struct RecordedFiles<'a> {
    repo: String,
    files: Box<dyn Files + 'a>,
    recorder: &'a Recorder,
}

impl RecordedFiles<'_> {
    fn note(&self, path: &str, set: impl Fn(&mut Reads) -> &mut HashSet<String>) {
        let mut all = self.recorder.0.borrow_mut();
        if !all.contains_key(&self.repo) {
            all.insert(self.repo.clone(), Reads::default());
        }
        let known = all.get_mut(&self.repo).map(set).expect("it exists or was just inserted");
        if !known.contains(path) {
            known.insert(path.to_owned());
        }
    }
}

impl Files for RecordedFiles<'_> {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        self.note(path, |reads| &mut reads.files);
        self.files.read(path)
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        self.note(directory.trim_end_matches('/'), |reads| &mut reads.directories);
        self.files.list(directory)
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        self.note(path, |reads| &mut reads.files);
        self.files.kind(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_cover_files_and_listed_directories() {
        let set = |paths: &[&str]| paths.iter().map(|path| (*path).to_owned()).collect();
        let reads = Reads { files: set(&["n1/vars.toml"]), directories: set(&["default/nginx"]) };
        for (path, expected) in [
            ("n1/vars.toml", true),
            ("default/nginx/a", true),
            ("default/nginx/conf.d/a", true),
            ("default/nginx2/a", false),
            ("default/vars.toml", false),
            ("n1/vars.toml/x", false),
        ] {
            assert_eq!(reads.contains(path), expected, "{path}");
        }
        let all = Reads { files: set(&[]), directories: set(&[""]) };
        assert!(all.contains("anything") && all.contains("a/b"));
    }
}
