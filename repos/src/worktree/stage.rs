//! Stages an update in the spare tree, and exchanges the trees.
//!
//! ```text
//! lock → scan the live tree → plan → journal "staging" → patch the spare tree → .git → journal "ready"
//!      → sync → lock git's indexes → RENAME_EXCHANGE → (the caller goes on) → settle → sync → reinstate
//! ```
//! The live tree is only read before the exchange. If no file differs, the spare tree is left alone and the
//! metadata is moved in place by a redo log (see `metadata`).

use std::os::fd::OwnedFd;
use std::sync::Arc;

use super::compare::{ComparedSpare, Comparison};
use super::error::{At, Result, WorktreeError};
use super::fault;
use super::fs_at::{self, StatData};
use super::gitdir::{self, ConflictRecord, GitFiles, MountState};
use super::gitindex;
use super::gitlock::GitLocks;
use super::inner::{self, Inner, SPARE};
use super::journal::{self, Journal, Seen, Spare};
use super::lock::Lock;
use super::manifest::{Leaf, Manifest, PathKey};
use super::objects::write_blob;
use super::patch::{Patcher, Steps, steps};
use super::plan::{MountPlan, Planner};
use super::replaced;
use super::survey::Survey;
use super::sync::PendingSync;
use super::tree::Tree;
use super::treeindex::{index_bytes, patch_index};
use super::types::{Base, ConflictState, Durability, OnOverlap, SavedEdit, StageOptions, Targets};
use crate::{Content, Draft, NewCommit, Oid, RepoPath, Signature, TreeChange};

/// A staged update.
pub(crate) struct Prepared {
    pub inner: Arc<Inner>,
    pub lock: Lock,
    pub options: StageOptions,
    pub survey: Survey,
    pub plans: Vec<MountPlan>,
    pub kind: UpdateKind,
    pub changed: Vec<RepoPath>,
    pub conflicts: Vec<ConflictState>,
}

pub(crate) enum UpdateKind {
    Noop,
    /// No file differs: only metadata changes.
    MetadataOnly,
    Exchange(Box<StagedTree>),
}

/// The tree that is patched.
pub(crate) struct SpareTree {
    pub tree: Tree,
    /// The id of `manifests`.
    pub id: Option<String>,
    pub manifests: Vec<Manifest>,
    /// Its comparison with the live tree, if that is valid.
    pub comparison: Option<Vec<Comparison>>,
    /// It was live before this update, so processes still work in it.
    pub is_displaced: bool,
}

pub(crate) struct StagedTree {
    pub tree: Tree,
    /// It was live before this update, and the exchange reinstates it.
    pub is_displaced: bool,
    pub id: String,
    /// Its id before it was patched.
    pub old_id: Option<String>,
    pub manifests: Vec<Manifest>,
    /// The user's files in the live `.git` directories, when they were mirrored.
    pub git_seen: Vec<GitFiles>,
    /// The same files in the staged tree.
    pub git_staged: Vec<GitFiles>,
}

impl Inner {
    pub(crate) fn stage(self: &Arc<Self>, targets: &Targets, options: &StageOptions) -> Result<Prepared> {
        let lock = self.lock(options.lock_wait)?;
        fault::point("stage.locked");
        // An interrupted update may have left git's indexes locked and the spare tree half patched.
        self.recover()?;
        GitLocks::require_free(&self.live()?, options.git_lock_wait)?;
        self.sweep_replaced()?;
        self.check_spare()?;
        let mut survey = self.survey(options.scan.into())?;
        fault::point("stage.scanned");
        let bases = self.new_bases(&survey, targets, options)?;
        let mut compared_spare = self.compared_spare(&survey)?;
        let mut plans = self.plan(&mut survey, bases.clone(), options, compared_spare.as_ref())?;
        if compared_spare.is_some() && plans.iter().all(|plan| plan.changed.is_empty()) {
            // The trees are not exchanged, and updating the metadata needs the complete plan.
            compared_spare = None;
            plans = self.plan(&mut survey, bases, options, None)?;
        }
        fault::point("stage.planned");
        let changed = self.full_paths(plans.iter().map(|p| &p.changed));
        let conflicts = self.public_conflicts(&plans);
        let moves = plans.iter().any(|p| p.commit() != p.old_commit || p.old_main != p.branch.main || p.merges_branch);
        let restages = plans.iter().zip(&survey.states).any(|(p, s)| p.base != s.base);
        let kind = if changed.is_empty() && !moves && !restages {
            UpdateKind::Noop
        } else if changed.is_empty() && plans.iter().all(|p| p.discarded.is_empty()) {
            UpdateKind::MetadataOnly
        } else {
            let spare = self.spare_tree(compared_spare)?;
            UpdateKind::Exchange(Box::new(self.build(&survey, &plans, options, spare)?))
        };
        if matches!(kind, UpdateKind::MetadataOnly) {
            // `build` would have created the merge commits; without it they are created here.
            for (i, plan) in plans.iter_mut().enumerate() {
                plan.branch.main = self.branch_commit(i, plan)?;
                plan.merges_branch = false;
            }
        }
        Ok(Prepared {
            inner: Arc::clone(self),
            lock,
            options: options.clone(),
            survey,
            plans,
            kind,
            changed,
            conflicts,
        })
    }

    /// The new base of each mount.
    fn new_bases(&self, survey: &Survey, targets: &Targets, options: &StageOptions) -> Result<Vec<Option<Base>>> {
        for name in targets.keys() {
            self.mount_index(name)?;
        }
        let mut bases = Vec::new();
        for (i, mount) in self.mounts().iter().enumerate() {
            let old = survey.states[i].base.clone();
            let Some(target) = targets.get(&mount.name) else {
                bases.push(old);
                continue;
            };
            if old.as_ref().is_some_and(|b| (b.commit, b.revision) == (target.commit, target.revision)) {
                bases.push(old);
                continue;
            }
            survey.tree.mounts[i].require_main()?;
            let conflicts = &survey.unmerged[i];
            if !conflicts.is_empty() {
                return Err(WorktreeError::Unresolved {
                    paths: conflicts.iter().map(|p| self.full_path(i, p)).collect(),
                });
            }
            bases.push(Some(Base {
                repo: mount.name.clone(),
                revision: target.revision,
                commit: target.commit,
                server: options.server.clone(),
            }));
        }
        Ok(bases)
    }

    pub(crate) fn plan(
        &self,
        survey: &mut Survey,
        bases: Vec<Option<Base>>,
        options: &StageOptions,
        compared_spare: Option<&ComparedSpare>,
    ) -> Result<Vec<MountPlan>> {
        let reserved: Vec<String> = self.mounts().iter().filter(|m| !m.at.is_empty()).map(|m| m.at.clone()).collect();
        let mut plans = Vec::new();
        for (i, base) in bases.into_iter().enumerate() {
            let conflicts = unresolved(survey, i)?;
            let planner = Planner {
                tree: &survey.tree.mounts[i],
                reader: &survey.readers[i],
                live: &mut survey.manifests[i],
                branch: survey.branches[i].clone(),
                conflicts,
                ownership: self.settings.ownership,
                on_overlap: options.on_overlap,
                committed: &options.committed,
                comparison: compared_spare.map(|compared_spare| &compared_spare.comparison[i]),
                reserved: if self.mounts()[i].at.is_empty() { &reserved } else { &[] },
            };
            plans.push(planner.plan(survey.states[i].base.as_ref(), base)?);
        }
        if options.on_overlap == OnOverlap::Refuse {
            let paths = self.full_paths(plans.iter().map(|p| &p.overlap));
            if !paths.is_empty() {
                return Err(WorktreeError::Overlap { paths });
            }
        }
        Ok(plans)
    }

    pub(crate) fn full_paths<'a>(&self, lists: impl Iterator<Item = &'a Vec<PathKey>>) -> Vec<RepoPath> {
        let mut paths: Vec<_> =
            lists.enumerate().flat_map(|(i, list)| list.iter().map(move |p| self.full_path(i, p))).collect();
        paths.sort();
        paths
    }

    fn public_conflicts(&self, plans: &[MountPlan]) -> Vec<ConflictState> {
        let of = |(i, plan): (usize, &MountPlan)| {
            plan.conflicts.iter().map(|c| c.public(self.full_path(i, &c.path_bytes()))).collect::<Vec<_>>()
        };
        plans.iter().enumerate().filter(|(_, p)| p.commit() != p.old_commit).flat_map(of).collect()
    }

    /// Patches the spare tree according to the plans.
    pub(crate) fn build(
        &self,
        survey: &Survey,
        plans: &[MountPlan],
        options: &StageOptions,
        spare: SpareTree,
    ) -> Result<StagedTree> {
        let SpareTree { tree, id: old_id, manifests: spare, comparison, is_displaced } = spare;
        let comparison_of = |mount: usize| comparison.as_ref().map(|comparison| &comparison[mount]);
        let all_steps: Vec<Steps> =
            (0..plans.len()).map(|i| steps(&spare[i], &survey.manifests[i], &plans[i])).collect();
        let touched = all_steps
            .iter()
            .enumerate()
            .map(|(i, s)| s.touched(&plans[i], &spare[i]).into_iter().map(hex::encode).collect())
            .collect();
        let spare_before = Spare { id: old_id.clone(), touched, is_displaced };
        self.write_journal(&Journal::Staging(spare_before.clone()))?;
        fault::point("stage.journal-staging");
        self.cache().spare = None;
        let replaced_files = |i: usize| {
            replaced::manifest_of(all_steps[i].touched(&plans[i], &spare[i]), &spare[i], &survey.manifests[i])
        };
        let replaced = if is_displaced {
            Some(self.reset_replaced((0..plans.len()).map(replaced_files).collect())?)
        } else {
            None
        };
        let mut to_sync = PendingSync::default();
        let (id_file, ownership) = (tree.path.join(".git/eccfg/tree"), &self.settings.ownership);
        let put_id = |id: &str, to_sync: &mut PendingSync| {
            // Always the same length: overwriting in place then costs the file system no new block.
            let text = format!("{id:<47}\n");
            gitdir::write_private(&tree.mounts[0].git, b"eccfg/tree", text.as_bytes(), ownership, to_sync)
                .at("write", &id_file)
        };
        // Clear the id before the first change: from here on no manifest describes this tree.
        put_id("", &mut PendingSync::default())?;

        let mut manifests = Vec::new();
        let trash = self.trash();
        let (mut git_seen, mut git_staged) = (Vec::new(), Vec::new());
        for (i, (plan, old)) in plans.iter().zip(spare).enumerate() {
            let mut late = |path: &[u8], stat: &StatData, data: &[u8]| {
                let reason = "written to the previous tree through a handle from before an update";
                self.with_saved(|s| s.save(&self.full_path(i, path), stat.kind(), stat.perm(), Some(data), reason))
                    .map(|_| ())
            };
            let patcher = Patcher {
                spare: &tree.mounts[i],
                live: &survey.tree.mounts[i],
                reader: &survey.readers[i],
                late: &mut late,
                trash: &trash,
                replaced: replaced.as_ref().map(|replaced| &replaced.mounts[i]),
                to_sync: &mut to_sync,
            };
            let git = &tree.mounts[i].git;
            let git_path = tree.mounts[i].path.join(".git");
            // If the index still lists the base of that tree, patching a few entries is enough. With local commits it
            // lists those, even if the files are the base's.
            let is_at_base = gitdir::read_ref(git, gitdir::MAIN).at("read", &git_path)? == old.commit;
            let old_index = old.index_stat.filter(|_| is_at_base && comparison_of(i).is_some_and(|c| c.spare_is_clean));
            let mut manifest = patcher.apply(&all_steps[i], old, &survey.manifests[i], plan)?;
            fault::point("stage.patched");
            git_seen
                .push(gitdir::mirror(&survey.tree.mounts[i].git, git, &mut to_sync).at("copy metadata to", &git_path)?);
            fault::point("stage.git-mirrored");
            let old = (&survey.states[i], old_index);
            self.write_git(i, git, &git_path, plan, &mut manifest, old, options, &mut to_sync)?;
            git_staged.push(gitdir::user_files(git).at("list", &git_path)?);
            manifests.push(manifest);
        }
        let id = fs_at::unique_id();
        put_id(&id, &mut to_sync)?;
        if let (Some(watch), Some(old)) = (self.watch.get(), &spare_before.id) {
            watch.change_id(&tree, old, &id);
        }
        let seen = survey.manifests.iter().enumerate();
        let seen = seen.map(|(i, m)| comparison_of(i).map_or_else(|| journal::seen(m), |c| c.seen.clone())).collect();
        to_sync.push(self.write_journal(&journal_ready(survey, seen, plans, &id, spare_before))?);
        fault::point("stage.journal-ready");
        if options.durability == Durability::BeforeExchange {
            self.sync_all(to_sync)?;
        }
        fault::point("stage.synced");
        Ok(StagedTree { tree, is_displaced, id, old_id, manifests, git_seen, git_staged })
    }

    /// Makes the staged tree the live one. `settle` makes the exchange durable.
    pub(crate) fn exchange_trees(&self, staged_tree: &StagedTree) -> Result<()> {
        fault::point("exchange.before");
        fs_at::exchange(&self.parent_fd, &self.name, &self.state_fd, SPARE.as_bytes())
            .map_err(|err| exchange_error(&self.root, err))?;
        fault::point("exchange.after");
        let mut cache = self.cache();
        cache.live = Some(inner::CachedTree { id: staged_tree.id.clone(), manifests: staged_tree.manifests.clone() });
        cache.spare = None;
        Ok(())
    }

    /// Writes index, references and state of a mount whose files are patched.
    #[allow(clippy::too_many_arguments)]
    fn write_git(
        &self,
        mount: usize,
        git: &OwnedFd,
        git_path: &std::path::Path,
        plan: &MountPlan,
        manifest: &mut Manifest,
        (old, old_index): (&MountState, Option<StatData>),
        options: &StageOptions,
        to_sync: &mut PendingSync,
    ) -> Result<()> {
        let ownership = &self.settings.ownership;
        let main = self.branch_commit(mount, plan)?;
        let patched = patch_index(&mut self.cache().index_patcher, git, old_index, plan, manifest, to_sync);
        if !patched.at("write", &git_path.join("index"))? {
            let index = index_bytes(manifest, plan);
            gitdir::write_private(git, b"index", &index, ownership, to_sync).at("write", &git_path.join("index"))?;
        }
        manifest.index_stat = fs_at::try_lstat_at(git, b"index").at("examine", &git_path.join("index"))?;
        manifest.staged.clone_from(&plan.staged);
        // An index with conflicts is read every time, so that a resolution by git is noticed.
        if !plan.conflicts.is_empty() {
            manifest.index_stat = None;
        }
        fault::point("stage.index-written");
        for (name, value) in [(gitdir::MAIN, main), (gitdir::ORIGIN_MAIN, plan.origin_main)] {
            if let Some(value) = value {
                let text = format!("{value}\n");
                gitdir::write_private(git, name.as_bytes(), text.as_bytes(), ownership, to_sync)
                    .at("write", &git_path.join(name))?;
            }
        }
        if main.is_some() && main != plan.old_main {
            let (old, new) = (plan.old_main.unwrap_or(Oid::NULL), main.unwrap_or(Oid::NULL));
            gitdir::append_reflog(git, old, new, &options.reason, ownership, to_sync)
                .at("write", &git_path.join("logs/HEAD"))?;
        }
        fault::point("stage.refs-written");
        let state = new_state(plan, old);
        gitdir::write_private(git, b"eccfg/state", &gitdir::encode_state(&state), ownership, to_sync)
            .at("write", &git_path.join("eccfg/state"))?;
        fault::point("stage.base-written");
        Ok(())
    }

    /// The commit for `main`: the base, the local branch, or a merge commit of both, which is created here.
    fn branch_commit(&self, mount: usize, plan: &MountPlan) -> Result<Option<Oid>> {
        for data in plan.contents.values() {
            write_blob(&self.stores[mount], data)?;
        }
        let (Some(base), Some(ours), true) = (plan.commit(), plan.old_main, plan.merges_branch) else {
            return Ok(plan.branch.main);
        };
        let store = &self.stores[mount];
        let mut draft = Draft::new(store)?;
        let changes: Vec<TreeChange> = plan.branch.diff.iter().map(|(path, leaf)| tree_change(path, *leaf)).collect();
        // Deletions first, because a file may have become a directory.
        let (gone, put): (Vec<_>, Vec<_>) = changes.into_iter().partition(|c| matches!(c, TreeChange::Delete { .. }));
        let tree = draft.tree_of(base)?;
        let apply = |err: crate::ApplyError| WorktreeError::Damaged {
            path: self.root.clone(),
            reason: format!("local commits cannot be merged: {err}"),
        };
        let tree = draft.apply(tree, &gone).map_err(apply)?;
        let tree = draft.apply(tree, &put).map_err(apply)?;
        let signature = Signature {
            name: "eccfg".into(),
            email: "eccfg@localhost".into(),
            time_s: fs_at::now_ns() / 1_000_000_000,
            offset_min: 0,
        };
        let revision = plan.base.as_ref().map_or(0, |b| b.revision);
        let message = format!("Merge revision r{revision} of {}\n", self.mounts()[mount].name);
        let commit = draft.commit(&NewCommit {
            tree,
            parents: vec![ours, base],
            author: signature.clone(),
            committer: signature,
            message,
        })?;
        if let Some(pack) = draft.into_pack()? {
            store.install_pack(&pack)?;
        }
        Ok(Some(commit))
    }
}

/// The conflicts in the index of a mount: ours as recorded, those of plain git as the index has them.
fn unresolved(survey: &Survey, mount: usize) -> Result<Vec<ConflictRecord>> {
    let unmerged = &survey.unmerged[mount];
    if unmerged.is_empty() {
        return Ok(Vec::new());
    }
    let recorded = survey.states[mount].conflicts.iter().filter(|c| unmerged.contains(&c.path_bytes()));
    let mut conflicts: Vec<ConflictRecord> = recorded.cloned().collect();
    let tree = &survey.tree.mounts[mount];
    let index = gitindex::GitIndex::read(&tree.git, &tree.path.join(".git"))?;
    let known: Vec<String> = conflicts.iter().map(|c| c.path.clone()).collect();
    for entry in index.entries().filter(|e| e.stage != 0) {
        let path = hex::encode(entry.path);
        if known.contains(&path) {
            continue;
        }
        if conflicts.last().is_none_or(|c| c.path != path) {
            conflicts.push(ConflictRecord { path, what: "unmerged".into(), sides: [None, None, None] });
        }
        if let Some(last) = conflicts.last_mut() {
            last.sides[usize::from(entry.stage) - 1] = Some((entry.leaf.mode.to_string(), entry.leaf.oid));
        }
    }
    Ok(conflicts)
}

fn tree_change(path: &[u8], leaf: Option<Leaf>) -> TreeChange {
    let path = RepoPath::from_tree(path.to_vec());
    match leaf {
        Some(leaf) => TreeChange::Put { path, mode: Some(leaf.mode), content: Content::Blob(leaf.oid) },
        None => TreeChange::Delete { path },
    }
}

pub(crate) fn new_state(plan: &MountPlan, old: &MountState) -> MountState {
    let mut state = MountState { base: plan.base.clone(), conflicts: plan.conflicts.clone() };
    if state.base.as_ref().map(|b| (b.commit, b.revision)) == old.base.as_ref().map(|b| (b.commit, b.revision)) {
        state.base.clone_from(&old.base);
    }
    state
}

/// The journal entry for recovery between here and the end of `settle`.
fn journal_ready(survey: &Survey, seen: Vec<Vec<Seen>>, plans: &[MountPlan], id: &str, spare: Spare) -> Journal {
    Journal::Ready {
        staged: id.into(),
        live: Some(survey.id.clone()),
        seen,
        discarded: plans.iter().map(|p| p.discarded.iter().map(hex::encode).collect()).collect(),
        seen_ns: survey.manifests.iter().map(|m| m.taken_ns).min().unwrap_or(0),
        spare,
    }
}

/// Fails if plain git committed, staged or switched branches since the survey that the plans are based on.
pub(crate) fn require_unchanged(prepared: &Prepared) -> Result<()> {
    for (i, mount) in prepared.survey.tree.mounts.iter().enumerate() {
        let plan = &prepared.plans[i];
        let changed = || Err(WorktreeError::ChangedMeanwhile(mount.path.clone()));
        let main = gitdir::read_ref(&mount.git, gitdir::MAIN).at("read", &mount.path)?;
        if main.is_some() && main != plan.old_main {
            return changed();
        }
        let manifest = &prepared.survey.manifests[i];
        let mut now =
            Manifest { index_stat: manifest.index_stat, staged: manifest.staged.clone(), ..Manifest::default() };
        let stat = fs_at::try_lstat_at(&mount.git, b"index").at("examine", &mount.path.join(".git/index"))?;
        if stat != manifest.index_stat {
            now.entries.clone_from(&manifest.entries);
            let unmerged = mount.read_staged(&mut now, &prepared.survey.branches[i])?;
            if now.staged != manifest.staged || unmerged != prepared.survey.unmerged[i] {
                return changed();
            }
        }
    }
    Ok(())
}

impl Prepared {
    /// Locks git's indexes and exchanges the trees.
    pub(crate) fn exchange(&self) -> Result<GitLocks> {
        let UpdateKind::Exchange(staged_tree) = &self.kind else {
            unreachable!("only called for an update that exchanges")
        };
        let locks = GitLocks::take_both(&self.survey.tree, &staged_tree.tree, self.options.git_lock_wait)?;
        fault::point("exchange.locked");
        require_unchanged(self)?;
        self.inner.exchange_trees(staged_tree)?;
        Ok(locks)
    }

    /// Saves discarded files. After a crash, recovery does it from the journal.
    pub(crate) fn save_discarded(&self) -> Result<Vec<SavedEdit>> {
        let mut saved = Vec::new();
        for (i, plan) in self.plans.iter().enumerate() {
            for path in &plan.discarded {
                saved.extend(self.inner.save_discarded(i, &self.survey.tree.mounts[i], path)?);
            }
        }
        Ok(saved)
    }
}

/// Explains why the kernel refuses the exchange.
pub(crate) fn exchange_error(root: &std::path::Path, err: std::io::Error) -> WorktreeError {
    use rustix::io::Errno;
    let errno = err.raw_os_error().map(Errno::from_raw_os_error);
    let (reason, hint) = match errno {
        Some(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {
            ("its file system does not support RENAME_EXCHANGE", "put it on ext4, xfs, btrfs, f2fs or tmpfs")
        }
        Some(Errno::XDEV) => {
            ("it is on another device than its parent directory", "put a directory below the mount point")
        }
        Some(Errno::BUSY) => ("it is a mount point", "use a directory below the mount point as the working copy"),
        Some(Errno::ACCESS | Errno::PERM | Errno::ROFS) => (
            "its parent directory is not writable",
            "run as the owner of the parent directory, or choose another place",
        ),
        _ => return WorktreeError::Io { action: "exchange", path: root.to_owned(), source: err },
    };
    WorktreeError::CannotExchange { path: root.to_owned(), reason: reason.into(), hint: hint.into() }
}
