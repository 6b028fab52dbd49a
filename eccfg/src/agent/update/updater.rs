//! One update of this node: from a target to a working copy whose services have accepted it, or back.
//!
//! The order is fixed:
//! 1. Stage the tree and the files that are installed from it, and run the `check` of every affected service
//!    on them, in place of the real ones.
//! 2. Exchange the trees, then the installed files.
//! 3. `reload` and `verify`, service by service in declared order.
//!
//! A failed check leaves the node on the old revisions. A failed reload or verify rolls the update back: the
//! old files are restored, and the services that may have seen the new one reload again. A target that failed
//! is rejected: it is not tried again until it changes, until an operator moves the working copy to it by
//! hand, or until the agent starts or reads its files anew.
//!
//! It makes no difference what moved the working copy. A revision that was pulled or committed on this node
//! goes through the same services, because the agent compares with the last revisions that it brought to an
//! end.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster::api::{Head, NodeReport, ReportState, StepReport, Target};
use cluster::error::Chain;
use repos::worktree::{Scan, Settled, StageOptions, Staged, Targets, WorkingCopy, WorktreeError};
use repos::{Oid, RepoPath};
use tokio::task::JoinHandle;

use super::activation::{self, Interrupted, OnFailure};
use super::edits::{self, Writes};
use super::record::{Failure, Heads, PendingUpdate, RecordError, RecordFile, RejectedTarget};
use super::rollback::Rejection;
use super::uplink::Uplink;
use crate::agent::fault;
use crate::agent::install::{InstallError, Installer, Planned};
use crate::agent::report::Reporter;
use crate::agent::services::activated::ActivatedServices;
use crate::agent::services::debounce::Debounce;
use crate::agent::services::isolate::View;
use crate::agent::services::{Service, Services};
use crate::agent::stop::Stop;
use crate::update;

/// The timeout for the lock of a git process. It is short because the log shall soon say what the agent waits
/// for; the update is tried again.
const GIT_LOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// How an update ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The node is at its target.
    Healthy,
    /// The target failed here and is not tried again until it changes.
    Rejected,
    /// The agent stops; its next start resumes the update.
    Interrupted,
    /// Nothing was done: an affected service was updated less than its debounce ago, which ends after this
    /// time.
    Early(Duration),
}

/// The agent itself cannot go on with this update; it is tried again with a backoff.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpdaterError {
    #[error("the working copy {path}", path = .0.display())]
    Worktree(PathBuf, #[source] WorktreeError),
    #[error("the objects of the working copy")]
    Objects(#[from] repos::Error),
    #[error("the target names {0:?}, which is no commit id")]
    BadCommit(String),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Update(#[from] update::UpdateError),
    #[error("the installed files")]
    Install(#[from] InstallError),
}

/// Moves the working copy from target to target, and its services with it.
pub(crate) struct Updater {
    pub(crate) wc: WorkingCopy,
    pub(crate) node: String,
    /// That of the certificate.
    pub(crate) subcluster: String,
    pub(crate) services: Services,
    pub(crate) record: RecordFile,
    pub(crate) reporter: Reporter,
    /// True when local edits block every update (`autoupdate = "ifunchanged"`).
    pub(crate) only_unchanged: bool,
    /// True when only an operator moves the working copy (`autoupdate = false`).
    pub(crate) is_manual: bool,
    /// The step that says why the node-local files are not used as they are.
    pub(crate) config_error: Option<StepReport>,
    /// False when files are updated and checked, but no service is reloaded (`reload_config_on_update =
    /// false`).
    pub(crate) reload: bool,
    pub(crate) activated: ActivatedServices,
    pub(crate) installer: Arc<Mutex<Installer>>,
    /// The services that the last update affected.
    pub(crate) affected: Vec<Service>,
    /// True when the installed files may differ from what the working copy gives, although that is at its
    /// target: after a start, a change of `agent.toml`, or when an operator discards an edit.
    pub(crate) is_install_due: bool,
    pub(crate) uplink: Uplink,
    pub(crate) writes: Writes,
    /// True while the newest report says what keeps the node from its target. The progress of further
    /// attempts would hide that.
    pub(crate) is_stuck: bool,
    pub(crate) stop: Stop,
}

impl UpdaterError {
    /// True if no server answers. The report of that could not be delivered either.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self, UpdaterError::Update(update::UpdateError::Server(error)) if error.is_temporary())
    }

    /// The error with its causes, and with what the operator can do about it. Attempts that fail for the same
    /// reason have the same text.
    pub(crate) fn explain(&self) -> String {
        if is_disk_full(self) {
            // Which file it was that did not fit differs from attempt to attempt.
            let place = match self {
                UpdaterError::Record(RecordError::Write(path, _)) | UpdaterError::Worktree(path, _) => {
                    path.display().to_string()
                }
                UpdaterError::Install(_) => "the installed files".to_owned(),
                _ => "the working copy".to_owned(),
            };
            return format!("no space is left on the disk of {place}");
        }
        let hint = match self {
            UpdaterError::Worktree(_, error) | UpdaterError::Update(update::UpdateError::Worktree(error)) => {
                error.hint()
            }
            _ => None,
        };
        let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
        format!("{}{hint}", Chain(self))
    }
}

impl Updater {
    /// The revisions that the working copy is at.
    pub(crate) fn base(&self) -> Result<Heads, UpdaterError> {
        update::bases(&self.wc).map_err(|error| self.failed(error))
    }

    /// False when the node is at this target, or when the target was rejected and nothing has changed since.
    pub(crate) fn needs_update(&self, target: &Target) -> Result<bool, UpdaterError> {
        let record = self.record.get();
        let at_target = self.base()? == target.repos;
        if let Some(rejected) = record.rejected.as_ref().filter(|rejected| rejected.repos == target.repos) {
            // An operator who moves the working copy to a rejected target asks for another try.
            let moved_by_hand = at_target && rejected.left_at != target.repos;
            return Ok(moved_by_hand);
        }
        Ok(record.pending.is_some() || record.applied != target.repos || !at_target || self.is_install_due)
    }

    /// Reports a newer target that wants the revisions that are here already, as a thaw makes one, and the end of a
    /// rollout whose revisions have failed here.
    pub(crate) fn acknowledge(&mut self, target: &Target) {
        let record = self.record.get();
        let last = record.report.as_ref().filter(|_| record.applied == target.repos);
        let report = match last.filter(|report| report.serial < target.serial) {
            Some(report) if report.state == ReportState::Healthy => {
                NodeReport { serial: target.serial, ..report.clone() }
            }
            Some(report) if report.repos != target.repos => {
                self.new_report(target, ReportState::Healthy, String::new(), Vec::new())
            }
            _ => return,
        };
        self.record.note(|record| {
            record.applied_serial = target.serial;
            record.report = Some(report.clone());
        });
        self.reporter.send(report);
    }

    /// Lets a target that local edits blocked be tried again: they may have been reverted. Returns false if
    /// there is none.
    pub(crate) fn retry_blocked(&mut self) -> bool {
        self.clear_rejected(|target| target.local_edits)
    }

    /// Lets any rejected target be tried again: what made it fail may have been changed.
    pub(crate) fn forget_rejected(&mut self) {
        self.clear_rejected(|_| true);
    }

    fn clear_rejected(&mut self, condition: impl Fn(&RejectedTarget) -> bool) -> bool {
        let applies = self.record.get().rejected.as_ref().is_some_and(condition);
        if applies {
            self.record.note(|record| record.rejected = None);
        }
        applies
    }

    /// Reports an error that keeps the node from its target until the error is gone.
    pub(crate) fn report_stuck(&mut self, target: &Target, why: String) {
        let detail = format!("{why}; the update is tried again");
        self.reporter.send(self.new_report(target, ReportState::Refused, detail, Vec::new()));
        self.is_stuck = true;
    }

    /// Reports the last result again, after [`report_stuck`](Self::report_stuck).
    pub(crate) fn report_last(&mut self) {
        self.is_stuck = false;
        if let Some(report) = &self.record.get().report {
            self.reporter.send(report.clone());
        }
    }

    /// The paths that differ between the revisions that were last brought to an end and the target, whose
    /// objects must be in the working copy's stores.
    pub(crate) fn changed_since_applied(&self, target: &Target) -> Result<Vec<RepoPath>, UpdaterError> {
        self.changed_paths(&self.record.get().applied, &target.repos)
    }

    /// Brings the node to a target that [needs an update](Self::needs_update), and whose objects are in the
    /// working copy's stores; `changed` are the target's
    /// [changed paths](Self::changed_since_applied).
    ///
    /// Afterwards no update is pending, and the target is either applied or rejected. After an error or an
    /// interruption the update is pending or has not begun, and the next [`resume`](Self::resume) brings it
    /// to an end.
    pub(crate) async fn update_to(
        &mut self,
        target: &Target,
        changed: &[RepoPath],
        debounce: &Debounce,
    ) -> Result<Outcome, UpdaterError> {
        assert!(self.record.get().pending.is_none(), "an interrupted update is resumed before the next one begins");
        self.affected = self.services.affected(changed, &BTreeSet::new());
        let base = self.base()?;
        if self.only_unchanged && base != target.repos && !self.is_clean().await? {
            let why = "there are local edits, and autoupdate is \"ifunchanged\"".to_owned();
            return Ok(self.reject(target, ReportState::Refused, Rejection::blocked(base), why, Vec::new()));
        }
        let staged = match self.stage(&target.repos, "update").await {
            Ok(staged) => staged,
            Err(UpdaterError::Worktree(_, error)) if error.is_conflict() => {
                let why = with_hint(&error);
                return Ok(self.reject(target, ReportState::Refused, Rejection::blocked(base), why, Vec::new()));
            }
            Err(error) => return Err(error),
        };
        // The staged tree holds the working copy's lock, so from here on no other process moves it. One may
        // have done so before the lock was taken.
        let base = self.base()?;
        let moved_by_hand = base == target.repos;
        tracing::debug!(serial = target.serial, "staged");
        fault::point("agent.staged");
        let (planned, refused) = match self.plan_installation(target).await? {
            Ok(planned) => (planned, None),
            Err(refusal) if refusal.is_edit() => {
                update::discard(staged).await.map_err(|error| self.failed(error))?;
                let why = Chain(&refusal).to_string();
                return Ok(self.reject(target, ReportState::Refused, Rejection::blocked(base), why, Vec::new()));
            }
            Err(refusal) => (Planned::default(), Some(Chain(&refusal).to_string())),
        };
        self.affected = self.services.affected(changed, &planned.services);
        let affected = &self.affected.clone();
        if let Some(remaining) = debounce.remaining(affected) {
            self.with_installer(Installer::postpone).await?;
            update::discard(staged).await.map_err(|error| self.failed(error))?;
            return Ok(Outcome::Early(remaining));
        }
        let is_applied = moved_by_hand && self.record.get().applied == target.repos;
        if is_applied && refused.is_none() && affected.is_empty() && planned.preview.is_none() {
            update::discard(staged).await.map_err(|error| self.failed(error))?;
            self.with_installer(Installer::finish).await??;
            self.is_install_due = false;
            self.acknowledge(target);
            return Ok(Outcome::Healthy);
        }
        if affected.iter().any(|service| !service.check.is_empty()) {
            // Checks may take long; until they end, this report says what the node is doing.
            self.report(target, ReportState::Fetched, String::new(), Vec::new());
        }
        let mut steps = Vec::new();
        let failure = match refused {
            Some(why) => Ok(Some(why)),
            None => {
                let preview = planned.preview.as_ref();
                let view = View { staged: staged.path(), over: self.wc.root(), preview, sealed: None };
                self.check(affected, view, target, &self.stop, &mut steps).await
            }
        };
        if failure != Ok(None) {
            self.with_installer(|installer| installer.abandon()).await?;
        }
        if let Err(Interrupted) = failure {
            update::discard(staged).await.map_err(|error| self.failed(error))?;
            return Ok(Outcome::Interrupted);
        }
        if let Ok(Some(why)) = failure {
            update::discard(staged).await.map_err(|error| self.failed(error))?;
            if !moved_by_hand || is_applied {
                return Ok(self.reject(target, ReportState::Refused, Rejection::failed(base), why, steps));
            }
            // The files are in place already, but no service has loaded them: only the tree has to be rolled
            // back.
            self.begin(target, Vec::new(), Some(Failure { message: why, steps }))?;
            return self.roll_back().await;
        }
        fault::point("agent.checked");
        self.report(target, ReportState::Checked, String::new(), steps.clone());
        let active = affected.iter().filter(|service| service.is_active());
        let active: Vec<String> = active.map(|service| service.name.clone()).collect();
        // Durable before the exchange: an agent that is killed right after it must still reload these
        // services.
        if !active.is_empty() || planned.preview.is_some() {
            self.begin(target, active, None)?;
        }
        fault::point("agent.begun");
        if let Err(error) = self.with_installer(Installer::begin).await? {
            self.record.note(|record| record.pending = None);
            update::discard(staged).await.map_err(|error| self.failed(error))?;
            return Err(error.into());
        }
        fault::point("agent.install-begun");
        let exchanged = match update::exchange(staged).await {
            Ok(exchanged) => exchanged,
            Err(error) => {
                // Either the trees were not exchanged and the services have nothing new to load, or the next
                // attempt finds the tree at the target and activates them.
                self.with_installer(Installer::forget).await??;
                self.record.note(|record| record.pending = None);
                return Err(self.failed(error));
            }
        };
        // Settling scans the displaced tree, which the services need not wait for.
        let settling = update::settle(exchanged);
        tracing::debug!(serial = target.serial, "exchanged");
        fault::point("agent.exchanged");
        let installed = self.with_installer(|installer| installer.install()).await?;
        fault::point("agent.installed");
        self.report(target, ReportState::Applied, String::new(), steps.clone());
        let failure = match installed {
            Ok(()) => self.activate(affected, target, OnFailure::Stop, &mut steps).await,
            Err(error) => Ok(Some(Chain(&error).to_string())),
        };
        // Before a rollback stages again: settling still holds the working copy's lock.
        log_settled(&settling.await.map_err(|error| self.failed(error))?);
        fault::point("agent.activated");
        match failure {
            Ok(None) => {
                self.is_install_due = false;
                self.complete(target, steps).await
            }
            Ok(Some(why)) => self.fail(target, why, steps).await,
            Err(Interrupted) => Ok(Outcome::Interrupted),
        }
    }

    pub(crate) async fn is_clean(&self) -> Result<bool, UpdaterError> {
        Ok(update::status(&self.wc).await.map_err(|error| self.failed(error))?.is_clean())
    }

    /// Every path that differs between two sets of revisions, relative to the working copy's root.
    fn changed_paths(&self, from: &Heads, to: &Heads) -> Result<Vec<RepoPath>, UpdaterError> {
        let mut changed = Vec::new();
        for mount in self.wc.mounts() {
            let Some(new) = to.get(&mount.name) else { continue };
            let reader = self.wc.objects(&mount.name).map_err(|error| self.failed(error))?.reader()?;
            let tree = |head: &Head| -> Result<Oid, UpdaterError> { Ok(reader.tree_of(commit_of(head)?)?) };
            // The objects of the old revision may be missing, as after the store was made anew. Every file
            // counts as changed then.
            let old = match from.get(&mount.name) {
                Some(head) if reader.contains(commit_of(head)?) => Some(tree(head)?),
                _ => None,
            };
            for change in reader.changes(old, tree(new)?)? {
                changed.push(below(&mount.at, change.path));
            }
        }
        Ok(changed)
    }

    pub(crate) async fn stage(&self, heads: &Heads, reason: &str) -> Result<Staged, UpdaterError> {
        let mut targets = Targets::new();
        for (repo, head) in heads {
            let target = repos::worktree::Target { revision: head.revision, commit: commit_of(head)? };
            targets.insert(repo.clone(), target);
        }
        let options = StageOptions {
            reason: reason.to_owned(),
            scan: Scan::Watched,
            git_lock_wait: GIT_LOCK_TIMEOUT,
            ..StageOptions::default()
        };
        update::stage(&self.wc, &targets, &options).await.map_err(|error| self.failed(error))
    }

    /// Has the kernel report which files of the working copy are touched, so that an update need not scan
    /// them all.
    pub(crate) fn watch(&self) {
        if let Err(error) = self.wc.watch() {
            tracing::warn!(%error, "the working copy cannot be watched; every update scans all files");
        }
    }

    /// Starts work on the working copy that the next update need not do then. It runs while the agent waits
    /// for that.
    pub(crate) fn start_maintenance(&self, scan: Scan) -> Maintenance {
        let wc = self.wc.clone();
        tokio::task::spawn_blocking(move || wc.maintain(scan))
    }

    /// Waits for [`start_maintenance`](Self::start_maintenance), which holds the working copy's lock.
    pub(crate) async fn finish_maintenance(&self, running: Maintenance) {
        match running.await {
            Ok(Ok(settled)) => log_settled(&settled),
            Ok(Err(error)) => tracing::debug!(%error, "the working copy is maintained later"),
            Err(error) => tracing::warn!(%error, "maintenance of the working copy panicked"),
        }
    }

    /// Records a pending update of these services; a crash from here on is followed by
    /// [`resume`](Self::resume).
    pub(crate) fn begin(
        &mut self,
        target: &Target,
        services: Vec<String>,
        failure: Option<Failure>,
    ) -> Result<(), UpdaterError> {
        let from = match self.record.get().applied.clone() {
            applied if applied.is_empty() => self.base()?,
            applied => applied,
        };
        let pending = PendingUpdate { serial: target.serial, to: target.repos.clone(), from, services, failure };
        Ok(self.record.update(|record| record.pending = Some(pending))?)
    }

    pub(crate) async fn complete(&mut self, target: &Target, steps: Vec<StepReport>) -> Result<Outcome, UpdaterError> {
        let replaced = self.with_installer(|installer| installer.replaced()).await?;
        if let Err(error) = self.with_installer(Installer::finish).await? {
            // The files are in place and accepted. Before the next update it is tried again.
            tracing::warn!(error = %Chain(&error), "what was installed is not recorded yet");
        }
        fault::point("agent.install-recorded");
        let activated: Vec<String> = activation::activated(&steps).collect();
        let remarks = activation::remarks(&steps).into_iter().chain(replaced).collect::<Vec<_>>().join("; ");
        let report = self.new_report(target, ReportState::Healthy, remarks, steps);
        self.record.note(|record| {
            record.applied = target.repos.clone();
            record.applied_serial = target.serial;
            record.pending = None;
            record.rejected = None;
            record.report = Some(report.clone());
        });
        fault::point("agent.recorded");
        self.activated.add(activated);
        // After the record is durable: a client that waits for "healthy" finds an agent that has finished.
        self.reporter.send(report);
        Ok(Outcome::Healthy)
    }

    /// Reports the progress of an update that has not ended. Such a report is not recorded.
    fn report(&self, target: &Target, state: ReportState, detail: String, steps: Vec<StepReport>) {
        if !self.is_stuck {
            self.reporter.send(self.new_report(target, state, detail, steps));
        }
    }

    pub(crate) fn new_report(
        &self,
        target: &Target,
        state: ReportState,
        detail: String,
        steps: Vec<StepReport>,
    ) -> NodeReport {
        let remarks = edits::known(self.record.get().report.as_ref())
            .into_iter()
            .chain(edits::mode(self.is_manual))
            .chain(self.installs())
            .chain(self.config_error.clone());
        NodeReport {
            program: "agent".into(),
            serial: target.serial,
            repos: target.repos.clone(),
            state,
            detail,
            steps: steps.into_iter().chain(remarks).collect(),
            search_path: None,
            // Completed when it is sent: another build may send what this one has recorded.
            version: env!("CARGO_PKG_VERSION").into(),
            time: None,
        }
    }

    /// Adds the working copy's path to an error of the working copy.
    pub(crate) fn failed(&self, error: impl Into<update::UpdateError>) -> UpdaterError {
        match error.into() {
            update::UpdateError::Worktree(error) => UpdaterError::Worktree(self.wc.root().to_owned(), error),
            other => UpdaterError::Update(other),
        }
    }
}

/// Running maintenance of the working copy.
type Maintenance = JoinHandle<Result<Settled, WorktreeError>>;

/// Logs what became of edits that were made during an update, or later through file handles from before it.
pub(crate) fn log_settled(settled: &Settled) {
    for path in &settled.carried {
        tracing::info!(%path, "carried over an edit that was made during the update");
    }
    for edit in &settled.saved {
        tracing::warn!(path = %edit.path, kept = ?edit.file, reason = edit.reason, "saved an edit that was made during the update and could not be carried over");
    }
}

fn is_disk_full(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    let full = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];
    causes.any(|cause| cause.downcast_ref::<io::Error>().is_some_and(|error| full.contains(&error.kind())))
}

pub(crate) fn with_hint(error: &WorktreeError) -> String {
    let mut text = error.to_string();
    if let Some(hint) = error.hint() {
        text.push_str("; ");
        text.push_str(&hint);
    }
    text
}

pub(crate) fn commit_of(head: &Head) -> Result<Oid, UpdaterError> {
    head.commit.parse().map_err(|_| UpdaterError::BadCommit(head.commit.clone()))
}

/// A path of a mount's repository, relative to the working copy's root.
fn below(at: &str, path: RepoPath) -> RepoPath {
    match RepoPath::new(at) {
        Ok(at) => at.join(&path),
        // The outer repository is mounted at "", which is no path.
        Err(_) => path,
    }
}
