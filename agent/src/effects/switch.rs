//! Puts the working copy and the installed files in place.

use std::collections::BTreeSet;

use agent_core::work::files::{FileWork, Share};
use agent_core::{Heads, Refusal, Setback, TreePath};
use ec_client::update;
use ec_wire::FailureCause;
use ec_wire::error::Chain;
use repos::worktree::{OnOverlap, Staged};

use super::Effects;
use super::error::{UpdaterError, with_hint};
use super::tree::log_settled;
use crate::fault;
use crate::install::{InstallError, Installer};

/// A staged tree, or the local edits that keep it out.
enum Staging {
    Done(Box<Staged>),
    Blocked(String),
}

impl Effects {
    pub(super) async fn change_files(&mut self, work: FileWork) -> Result<(), UpdaterError> {
        match work {
            FileWork::CheckOut(heads) => self.check_out(&heads).await?,
            FileWork::Abandon => self.abandon().await,
            FileWork::Begin => {
                self.underway.preview = None;
                self.with_installer(Installer::begin).await??;
            }
            FileWork::Exchange => {
                if let Some(staged) = self.underway.staged.take() {
                    self.exchange(staged).await?;
                    fault::point("agent.exchanged");
                }
            }
            FileWork::AwaitExchange => self.await_settling().await,
            FileWork::InstallFormer => {
                let installed = self.with_installer(|installer| installer.install()).await?;
                fault::point("agent.installed");
                installed.map_err(InstallError::from)?;
            }
            FileWork::MoveBackOverEdits(heads) => self.move_back_over_edits(&heads).await?,
            FileWork::Forget(share) => self.with_installer(move |installer| installer.forget(&share)).await??,
            FileWork::Complete => self.with_installer(Installer::complete).await??,
            FileWork::KeepJournals(numbers) => {
                self.with_installer(move |installer| installer.keep_only(&numbers)).await?;
            }
            FileWork::ProtectEdits => self.with_installer(Installer::forget_discarded).await?,
            FileWork::RemoveUnusedSecrets => self.with_installer(Installer::remove_unused_secrets).await??,
        }
        Ok(())
    }

    /// Discards what is compared and staged, and releases the working copy's lock. Idempotent.
    pub(super) async fn abandon(&mut self) {
        self.underway.preview = None;
        if let Some(staged) = self.underway.staged.take()
            && let Err(error) = update::discard(staged).await
        {
            tracing::warn!(error = %Chain(&error), "the staged tree is removed later");
        }
        self.await_settling().await;
        // If this thread has died, the next comparison discards the last one.
        let _ = self.with_installer(Installer::abandon).await;
    }

    async fn check_out(&mut self, heads: &Heads) -> Result<(), UpdaterError> {
        if self.tree.status().await?.is_clean() {
            let staged = self.tree.stage(heads, "update", OnOverlap::Refuse).await?;
            self.exchange(staged).await?;
            self.await_settling().await;
        }
        Ok(())
    }

    pub(super) async fn stage(
        &mut self,
        heads: &Heads,
        reverted: &BTreeSet<TreePath>,
        reason: &str,
    ) -> Result<(), Setback> {
        match self.stage_forward(heads, reverted, reason).await? {
            Staging::Done(staged) => self.underway.staged = Some(*staged),
            Staging::Blocked(why) => return Err(blocked(why)),
        }
        tracing::debug!("staged");
        fault::point("agent.staged");
        Ok(())
    }

    /// Local edits never block the paths that a revert changes.
    async fn stage_forward(
        &mut self,
        heads: &Heads,
        reverted: &BTreeSet<TreePath>,
        reason: &str,
    ) -> Result<Staging, UpdaterError> {
        let base = self.tree.base()?;
        if self.only_unchanged && base != *heads {
            let is_revert = !reverted.is_empty() && self.tree.changed_paths(&base, heads)?.is_subset(reverted);
            if !is_revert && !self.tree.status().await?.is_clean() {
                return Ok(Staging::Blocked("there are local edits, and autoupdate is \"ifunchanged\"".to_owned()));
            }
        }
        let staging = self.stage_with(heads, reason, OnOverlap::Refuse).await?;
        if reverted.is_empty() || matches!(staging, Staging::Done(_)) {
            return Ok(staging);
        }
        self.stage_over_edits(heads, "revert", reverted).await
    }

    pub(super) async fn install_new(&mut self) -> Result<(), Setback> {
        let installed = self.with_installer(|installer| installer.install()).await?;
        fault::point("agent.installed");
        installed.map_err(|error| Refusal::new(Chain(&error).to_string(), error.failure(&self.underway.entries)).into())
    }

    pub(super) async fn restore(&mut self, share: Share) -> Result<bool, UpdaterError> {
        let restored = self.with_installer(move |installer| installer.restore(&share)).await?;
        Ok(restored.map_err(InstallError::from)?)
    }

    pub(super) async fn finish(&mut self) -> Result<Vec<String>, UpdaterError> {
        let (remarks, finished) = self.with_installer(|installer| (installer.remarks(), installer.finish())).await?;
        if let Err(error) = finished {
            // The files are in place and accepted. Before the next update it is tried again.
            tracing::warn!(error = %Chain(&error), "what was installed is not recorded yet");
        }
        Ok(remarks)
    }

    pub(super) async fn move_back(&mut self, heads: &Heads) -> Result<(), Setback> {
        match self.stage_with(heads, "rolling back", OnOverlap::Refuse).await? {
            Staging::Done(staged) => Ok(self.exchange_back(*staged).await?),
            Staging::Blocked(why) => Err(blocked(why)),
        }
    }

    async fn move_back_over_edits(&mut self, heads: &Heads) -> Result<(), UpdaterError> {
        let mut staging = self.stage_with(heads, "rolling back", OnOverlap::Refuse).await?;
        if matches!(staging, Staging::Blocked(_)) {
            let changed = self.tree.changed_paths(&self.tree.base()?, heads)?;
            staging = self.stage_over_edits(heads, "rolling back", &changed).await?;
        }
        match staging {
            Staging::Done(staged) => self.exchange_back(*staged).await,
            Staging::Blocked(why) => Err(UpdaterError::Blocked(why)),
        }
    }

    async fn exchange_back(&mut self, staged: Staged) -> Result<(), UpdaterError> {
        fault::point("agent.back-staged");
        self.exchange(staged).await?;
        fault::point("agent.back-exchanged");
        Ok(())
    }

    async fn exchange(&mut self, staged: Staged) -> Result<(), UpdaterError> {
        let exchanged = update::exchange(staged).await.map_err(|error| self.tree.failed(error))?;
        self.underway.settling = Some(Box::pin(update::settle(exchanged)));
        Ok(())
    }

    /// If settling fails, the new tree is live all the same, and the next operation repairs the rest.
    async fn await_settling(&mut self) {
        let Some(settling) = self.underway.settling.take() else { return };
        match settling.await {
            Ok(settled) => log_settled(&settled),
            Err(error) => tracing::warn!(error = %Chain(&error), "the displaced tree is scanned later"),
        }
    }

    /// Stages revisions that take others back. The local edits at the `reverted` paths are saved and dropped.
    async fn stage_over_edits(
        &mut self,
        heads: &Heads,
        reason: &str,
        reverted: &BTreeSet<TreePath>,
    ) -> Result<Staging, UpdaterError> {
        let changed = self.tree.changed_paths(&self.tree.base()?, heads)?;
        let status = self.tree.status().await?;
        let edits = status.mounts.iter().flat_map(|mount| &mount.changes).filter_map(|change| change.path.as_str());
        let has_other_edits = edits.filter(|path| changed.contains(*path)).any(|path| !reverted.contains(path));
        let edited = self.save_copy_edits(&(&changed & reverted)).await?;
        self.writes.expect_changes();
        if !has_other_edits {
            return self.stage_with(heads, reason, OnOverlap::Theirs).await;
        }
        self.drop_copy_edits(edited).await?;
        self.stage_with(heads, reason, OnOverlap::Refuse).await
    }

    async fn stage_with(
        &mut self,
        heads: &Heads,
        reason: &str,
        on_overlap: OnOverlap,
    ) -> Result<Staging, UpdaterError> {
        self.writes.overlapping.clear();
        match self.tree.stage(heads, reason, on_overlap).await {
            Ok(staged) => Ok(Staging::Done(Box::new(staged))),
            Err(UpdaterError::Worktree(_, error)) if error.is_conflict() => {
                self.writes.overlapping = error.paths().to_vec();
                Ok(Staging::Blocked(with_hint(&error)))
            }
            Err(error) => Err(error),
        }
    }
}

fn blocked(why: String) -> Setback {
    Refusal::new(why, FailureCause::Edits.into()).transient().into()
}
