//! Puts the working copy and the installed files of a transition in place.
//!
//! On the way forward the working copy comes first, so that it tells a restarted agent whether anything has changed. On
//! the way back the installed files come first, because local edits may keep the working copy from moving.

use std::collections::BTreeSet;

use cluster_api::FailureCause;
use cluster_api::error::Chain;
use eccfg_agent_core::{Course, Event, Heads, Refusal, Switched};
use repos::worktree::{OnOverlap, Staged};

use super::effects::Effects;
use super::error::{UpdaterError, with_hint};
use crate::fault;
use crate::install::{InstallError, Installer};
use eccfg_base::update;

/// A staged tree, or the local edits that keep it out.
pub(super) enum Staging {
    Done(Box<Staged>),
    Blocked(String),
}

impl Effects {
    pub(super) async fn stage(&mut self) -> Result<Event, UpdaterError> {
        match self.stage_transition("update").await? {
            Staging::Done(staged) => self.work.staged = Some(*staged),
            Staging::Blocked(why) => {
                return Ok(Event::Refused(Refusal::new(why, FailureCause::Edits.into()).transient()));
            }
        }
        tracing::debug!(serial = self.work.transition.serial, "staged");
        fault::point("agent.staged");
        Ok(Event::Done)
    }

    /// Stages the tree that the running transition leads to. Local edits never block the paths that a revert changes.
    pub(super) async fn stage_transition(&mut self, reason: &str) -> Result<Staging, UpdaterError> {
        let heads = self.work.transition.to.tree().clone();
        let reverted = self.work.transition.reverted.paths.clone();
        let base = self.tree.base()?;
        if self.only_unchanged && base != heads {
            let is_revert = !reverted.is_empty() && self.tree.changed_paths(&base, &heads)?.is_subset(&reverted);
            if !is_revert && !self.tree.status().await?.is_clean() {
                return Ok(Staging::Blocked("there are local edits, and autoupdate is \"ifunchanged\"".to_owned()));
            }
        }
        let staging = self.stage_with(&heads, reason, OnOverlap::Refuse).await?;
        if reverted.is_empty() || matches!(staging, Staging::Done(_)) {
            return Ok(staging);
        }
        self.stage_over_edits(&heads, "revert", &reverted).await
    }

    pub(super) async fn switch(&mut self) -> Result<Event, UpdaterError> {
        let course = self.work.transition.course;
        if course != Course::Resume {
            self.managed.withdraw_units().await;
        }
        match course {
            Course::Rollback => self.roll_back().await,
            Course::Return => self.go_back().await,
            _ => self.go_forward().await,
        }
    }

    async fn go_forward(&mut self) -> Result<Event, UpdaterError> {
        if let Some(staged) = self.work.staged.take() {
            self.exchange(staged).await?;
            tracing::debug!(serial = self.work.transition.serial, "exchanged");
            fault::point("agent.exchanged");
        }
        let installed = self.with_installer(|installer| installer.install()).await?;
        fault::point("agent.installed");
        let Err(error) = installed else { return Ok(Event::Switched(Switched::default())) };
        self.await_settling().await?;
        if !self.work.transition.course.can_fail() {
            // No rollback follows.
            self.restore_files().await?;
            self.with_installer(Installer::forget).await??;
        }
        let cause = error.failure(&self.managed.services.install_targets());
        Ok(Event::Refused(Refusal::new(Chain(&error).to_string(), cause)))
    }

    async fn roll_back(&mut self) -> Result<Event, UpdaterError> {
        let mut switched = Switched { has_restored: self.restore_files().await?, conflict: None };
        if let Some(heads) = self.work.transition.tree.clone() {
            match self.stage_with(&heads, "going back", OnOverlap::Refuse).await? {
                Staging::Done(staged) => self.exchange_back(*staged).await?,
                Staging::Blocked(why) => switched.conflict = Some(why),
            }
        }
        Ok(Event::Switched(switched))
    }

    async fn go_back(&mut self) -> Result<Event, UpdaterError> {
        self.with_installer(|installer| installer.install()).await?.map_err(InstallError::from)?;
        let base = self.tree.base()?;
        if let Some(heads) = self.work.transition.tree.clone().filter(|heads| *heads != base) {
            let mut staging = self.stage_with(&heads, "going back", OnOverlap::Refuse).await?;
            if let Staging::Blocked(_) = staging {
                staging = self.stage_over_edits(&heads, "going back", &self.tree.changed_paths(&base, &heads)?).await?;
            }
            match staging {
                Staging::Done(staged) => self.exchange_back(*staged).await?,
                Staging::Blocked(why) => return Err(UpdaterError::Blocked(why)),
            }
        }
        Ok(Event::Switched(Switched::default()))
    }

    /// Returns false if no installation has begun.
    async fn restore_files(&mut self) -> Result<bool, UpdaterError> {
        Ok(self.with_installer(|installer| installer.restore()).await?.map_err(InstallError::from)?)
    }

    async fn exchange_back(&mut self, staged: Staged) -> Result<(), UpdaterError> {
        fault::point("agent.back-staged");
        self.exchange(staged).await?;
        fault::point("agent.back-exchanged");
        Ok(())
    }

    async fn exchange(&mut self, staged: Staged) -> Result<(), UpdaterError> {
        let exchanged = update::exchange(staged).await.map_err(|error| self.tree.failed(error))?;
        self.work.settling = Some(Box::pin(update::settle(exchanged)));
        Ok(())
    }

    /// Stages revisions that take others back. The local edits at the `reverted` paths are saved and dropped.
    async fn stage_over_edits(
        &mut self,
        heads: &Heads,
        reason: &str,
        reverted: &BTreeSet<String>,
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
        match self.tree.stage(heads, reason, on_overlap).await {
            Ok(staged) => Ok(Staging::Done(Box::new(staged))),
            Err(UpdaterError::Worktree(_, error)) if error.is_conflict() => Ok(Staging::Blocked(with_hint(&error))),
            Err(error) => Err(error),
        }
    }
}
