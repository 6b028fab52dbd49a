//! Reinstates the displaced tree: brings it up to date, and exchanges it back.
//!
//! Shells, open directories, bind mounts and inotify watches refer to the directories of the displaced tree.
//! So the staged tree is live only until the displaced one equals it. This is a second update, with the same
//! journal and the same settling, whose target is the base that the live tree has already.
//!
//! ```text
//!               at the root     at `spare`
//! stage         original, old   second, new
//! exchange      second, new     original, old
//! reinstate     second, new     original, new
//! exchange      original, new   second, new
//! ```
//!
//! # Invariants
//! * Processes still work in the displaced tree. Its files are replaced atomically, and the former ones are
//!   kept (see `replaced`).
//! * The update is complete without this step. If the displaced tree cannot be reinstated, it is removed like
//!   any half-patched spare tree, and the staged tree stays.
//! * Recovery resumes this step after a `kill -9`. After a restart of the machine no process refers to the
//!   displaced tree. Its edits are saved, and it is removed.

use super::error::{At, Result};
use super::gitlock::GitLocks;
use super::inner::{CachedTree, Inner};
use super::journal::{Journal, Spare};
use super::manifest::Manifest;
use super::stage::SpareTree;
use super::tree::{Tree, TreeMount, hash};
use super::types::{OnOverlap, Settled, StageOptions};

impl Inner {
    /// Makes the displaced tree the live one again. It must be settled, and git's indexes must be locked in
    /// both trees. After an error, [`recover`](Self::recover) tries once more.
    pub(crate) fn reinstate(&self, options: &StageOptions) -> Result<Settled> {
        let displaced = self.cache().spare.clone().expect("settling has cached the displaced tree");
        let tree = Tree::open(&self.spare_path(), self.mounts())?;
        // The files that the former update has replaced are about to be removed.
        let mut settled = self.sweep_replaced()?;

        let mut survey = self.survey(options.scan.into())?;
        let bases = survey.states.iter().map(|state| state.base.clone()).collect();
        let options = StageOptions { on_overlap: OnOverlap::Mine, ..options.clone() };
        // The trees mostly differ only in the few files that the update has changed, and then only those are planned.
        self.compare_trees();
        let compared = self.compared_spare(&survey)?;
        let plans = self.plan(&mut survey, bases, &options, compared.as_ref())?;
        let spare = SpareTree {
            tree,
            id: Some(displaced.id),
            manifests: displaced.manifests,
            comparison: compared.map(|compared| compared.comparison),
            is_displaced: true,
        };
        let staged_tree = self.build(&survey, &plans, &options, spare)?;

        self.exchange_trees(&staged_tree)?;
        settled.append(self.settle_exchange(survey, plans, staged_tree, &options)?);
        settled.append(self.sweep_replaced()?);
        Ok(settled)
    }

    /// Reinstates the displaced tree after an interruption, or else removes it.
    pub(crate) fn resume_reinstating(&self, spare: &Spare) -> Result<()> {
        let id = spare.id.clone().unwrap_or_default();
        let tree = Tree::open(&self.spare_path(), self.mounts());
        let (Ok(tree), Some(mut manifests)) = (tree, self.load_manifests(&id)?) else {
            // A shell may have edited the paths of the patch too, so they are compared like all others.
            return self.roll_back(&Spare { touched: Vec::new(), ..spare.clone() });
        };

        // A shell in the displaced tree may have edited any file since the interruption.
        let live = self.live()?;
        let wanted = self.cached_manifests(&live, &self.states(&live)?, None)?;
        let is_ours = |mount: usize, path: &[u8]| has_version_of(&tree.mounts[mount], path, &wanted[mount]);
        self.sweep_tree(&tree, &mut manifests, None, &is_ours)?;

        let Err(err) = self.reinstate_again(&tree, &CachedTree { id, manifests }) else { return Ok(()) };
        let spare = match self.read_journal()? {
            Some(Journal::Staging(spare)) => spare,
            Some(Journal::Ready { staged, spare, .. }) if self.live()?.id()?.as_ref() != Some(&staged) => spare,
            // The displaced tree is live again, and only settling has failed.
            _ => return Err(err),
        };
        tracing::warn!(%err, root = %self.root.display(), "the update has replaced the directories of the working copy");
        self.roll_back(&spare)
    }

    fn reinstate_again(&self, tree: &Tree, displaced: &CachedTree) -> Result<()> {
        let options = StageOptions::default();
        let _locks = GitLocks::take_both(&self.live()?, tree, options.git_lock_wait)?;
        // What the interrupted attempt has written is not written again, and was never synced.
        rustix::fs::syncfs(&self.state_fd).at("sync", &self.root)?;
        self.cache_spare(&displaced.id, &displaced.manifests)?;
        self.reinstate(&options).map(|_| ())
    }
}

/// True if the file at `path` has the content that `manifest` has there.
fn has_version_of(mount: &TreeMount, path: &[u8], manifest: &Manifest) -> bool {
    let Some(wanted) = manifest.get(path).and_then(|entry| entry.on_disk?.leaf()) else { return false };
    let found = hash(&mut mount.cursor(), path).ok().flatten();
    found.and_then(|file| file.leaf()) == Some(wanted)
}
