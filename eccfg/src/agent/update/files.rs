//! What an update does with the installed files: when they are compared with the repository, and with which
//! revisions.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::api::Target;
use cluster::sync::{blocking, locked};

use super::updater::{Outcome, Updater, UpdaterError, commit_of};
use crate::agent::install::{Installer, Planned, Refusal};
use crate::agent::services::debounce::Debounce;
use crate::error::UpdateError;
use crate::trees::CommittedFiles;

impl Updater {
    /// Lets the next attempt compare the installed files with what the working copy gives.
    pub(crate) fn expect_installation(&mut self) {
        let installs = self.services.0.iter().any(|service| !service.install.is_empty());
        self.is_install_due = installs || !locked(&self.installer).is_empty();
    }

    /// Compares the installed files with the revisions that are here, while the node's newer target is
    /// rejected. What the last report says about that target stays true.
    pub(crate) async fn reinstall(&mut self, debounce: &Debounce) -> Result<Outcome, UpdaterError> {
        let record = self.record.get();
        let (rejected, report) = (record.rejected.clone(), record.report.clone());
        let here = Target { serial: record.applied_serial, repos: self.base()?, frozen: Vec::new() };
        let outcome = self.update_to(&here, &[], debounce).await?;
        if matches!(outcome, Outcome::Healthy | Outcome::Rejected) {
            self.is_install_due = false;
            self.record.note(|record| {
                record.rejected = rejected;
                record.report.clone_from(&report);
            });
            if let Some(report) = report {
                self.reporter.send(report);
            }
        }
        Ok(outcome)
    }

    /// True if the target is not tried again until it changes.
    pub(crate) fn has_rejected(&self, target: &Target) -> bool {
        self.record.get().rejected.as_ref().is_some_and(|rejected| rejected.repos == target.repos)
    }

    /// Plans what is installed from the target's revisions. Local edits are none of it: a user who may write
    /// to the working copy must not write to other directories.
    pub(crate) async fn plan_installation(&self, target: &Target) -> Result<Result<Planned, Refusal>, UpdaterError> {
        let (wc, node, subcluster) = (self.wc.clone(), self.node.clone(), self.subcluster.clone());
        let targets = self.services.install_targets();
        let mut commits = BTreeMap::new();
        for (repo, head) in &target.repos {
            commits.insert(repo.clone(), commit_of(head)?);
        }
        let plan = move |installer: &mut Installer| -> Result<_, UpdaterError> {
            let files = CommittedFiles::at(&wc, &commits)?;
            Ok(installer.plan(&files, &node, &subcluster, &targets)?)
        };
        self.with_installer(plan).await?
    }

    /// Runs a step that reads or changes installed files.
    pub(crate) async fn with_installer<T: Send + 'static>(
        &self,
        step: impl FnOnce(&mut Installer) -> T + Send + 'static,
    ) -> Result<T, UpdaterError> {
        let installer = Arc::clone(&self.installer);
        let done = blocking(move || step(&mut locked(&installer))).await;
        Ok(done.map_err(UpdateError::Died)?)
    }
}
