//! Notices and discards edits by hand, of the working copy and of installed files.
//!
//! The agent merges edits into every update, so they last, and only the node knows of them. Files that are
//! not in the repository do not count, because services write them. They are discarded only if they block an update.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use agent_core::{Agent, InstallEntry, MachinePath, Service, TreePath};
use ec_wire::error::Failure;
use ec_wire::sync::blocking;
use repos::RepoPath;
use repos::worktree::{ChangeKind, Scan, Status, WorkingCopy};
use tokio::time::Instant;

use super::driver::Driver;
use super::error::UpdaterError;
use super::{Effects, setup};
use crate::install::{InstallError, Installer, Returned};
use ec_client::update;

/// What `eccfg node discard` has given up.
#[derive(Default)]
pub(crate) struct Discarded {
    /// The edited files of the working copy.
    pub(crate) in_copy: Vec<String>,
    /// The files that the next attempt replaces.
    pub(crate) installed: Vec<MachinePath>,
    /// What unfinished set-up commands have left. It stays, and counts as their result.
    pub(crate) unfinished: Vec<MachinePath>,
}

/// Paths in a report. A node that has more is no longer configured by the repository.
const MAX_PATHS: usize = 50;

impl Driver {
    /// Reports which files were edited by hand, if that has changed since the last report. Returns true if it
    /// has. With [`Scan::Watched`] only files that were written since the last scan are checked.
    pub(crate) async fn report_edits(&mut self, scan: Scan) -> bool {
        let effects = &mut self.effects;
        let begun = Instant::now();
        effects.writes.scanning(&effects.tree.wc);
        // Nothing, while the working copy is locked.
        let status = update::scan(&effects.tree.wc, scan).await.ok().flatten();
        let installed = effects.with_installer(Installer::edited).await.unwrap_or_default();
        effects.writes.scanned(begun, status.is_some(), &installed);
        status.is_some_and(|status| self.tell(|agent| agent.ledger.report_edits(list_of(&status, installed))))
    }

    /// Saves and drops the edits of one service, or all, and gives up the machine's own files that are in their way. See
    /// [`Effects::discard_edits`].
    pub(crate) async fn discard_edits(&mut self, name: Option<String>) -> Result<Discarded, Failure> {
        let failed = |error: UpdaterError| Failure::new(error.explain());
        let only = name.clone();
        let selects = move |service: &str, _: &str, _| only.as_ref().is_none_or(|only| only == service);
        let own = self.effects.with_installer(|installer| installer.discard_own(selects)).await.map_err(failed)?;
        let mut unfinished = self.tell(|agent| agent.ledger.footprint.accept_unfinished(name.as_deref()));
        unfinished.retain(|path| setup::exists(path));

        let plan = Arc::clone(self.agent().plan());
        let service = match name.as_ref().map(|name| plan.get(name).ok_or(name)).transpose() {
            Ok(service) => service.map(Arc::as_ref),
            Err(name) if own.is_empty() && unfinished.is_empty() => {
                return Err(Failure::new(format!("this node has no service {name}")));
            }
            Err(_) => return Ok(Discarded { installed: own, unfinished, ..Discarded::default() }),
        };
        let entries = service.map_or_else(|| plan.entries(), |service| service.install.clone());
        let (in_copy, edited) = self.effects.discard_edits(service, entries).await.map_err(failed)?;
        Ok(Discarded { in_copy, installed: [edited, own].concat(), unfinished })
    }

    /// Reports the edits since the last scan. Returns true if they call for another attempt.
    pub(crate) async fn notice_writes(&mut self) -> bool {
        let is_unblocked = self.report_edits(Scan::Watched).await && self.tell(Agent::retry_blocked);
        self.notice_returned().await || is_unblocked
    }

    /// Makes an installation due if a file that must be absent has come back since the last call.
    async fn notice_returned(&mut self) -> bool {
        let returned = self.effects.with_installer(Installer::returned).await.unwrap_or_default();
        let is_new = returned != self.effects.writes.returned && returned != Returned::default();
        self.effects.writes.returned = returned;
        if is_new {
            self.tell(Agent::expect_removal);
        }
        is_new
    }
}

impl Effects {
    pub(super) async fn find_edits(&mut self, entries: Vec<InstallEntry>) -> Result<Vec<MachinePath>, UpdaterError> {
        let scanned = self.writes.installed.clone();
        self.with_installer(move |installer| installer.lasting_edits(&entries, &scanned)).await
    }

    /// Returns the edited files that a service would load: installed ones, and those that it reads in the working copy.
    pub(super) async fn edits_of(&mut self, service: &Service) -> Result<Vec<MachinePath>, UpdaterError> {
        let entries = service.install.clone();
        let find = move |installer: &mut Installer| {
            let scanned = installer.edited();
            installer.lasting_edits(&entries, &scanned)
        };
        let mut edited = self.with_installer(find).await?;
        let status = self.tree.status().await?;
        for change in status.mounts.iter().flat_map(|mount| &mount.changes) {
            let is_read = change.path.as_str().is_some_and(|path| service.reads(&TreePath::new(path)));
            if is_read && change.kind != ChangeKind::Untracked {
                edited.push(self.machine_path(&change.path));
            }
        }
        Ok(edited)
    }

    /// Whether the pause after the last scan is over.
    pub(crate) fn is_scan_due(&self) -> bool {
        self.writes.next_scan <= Instant::now()
    }

    /// Waits until a file was written since the last [`report_edits`](Driver::report_edits).
    pub(crate) async fn written(&mut self) {
        tokio::time::sleep_until(self.writes.next_scan).await;
        while self.tree.wc.writes() == self.writes.seen {
            let begun = Instant::now();
            let found = self.with_installer(|installer| (installer.edited(), installer.returned())).await;
            if found.is_ok_and(|(edited, returned)| edited != self.writes.installed || returned != self.writes.returned)
            {
                return;
            }
            tokio::time::sleep(SCAN_INTERVAL.max(begun.elapsed() * PAUSE_PER_SCAN)).await;
        }
    }

    /// The edits of the working copy go now, and the next attempt replaces
    /// those of installed files. Returns the paths of both.
    async fn discard_edits(
        &mut self,
        service: Option<&Service>,
        entries: Vec<InstallEntry>,
    ) -> Result<(Vec<String>, Vec<MachinePath>), UpdaterError> {
        let status = self.tree.status().await?;
        let changes = status.mounts.iter().flat_map(|mount| &mount.changes);
        let mut candidates = self.index_edits().await?;
        candidates
            .extend(changes.filter(|change| change.kind != ChangeKind::Untracked).map(|change| change.path.clone()));
        let selects = |path: &TreePath| service.is_none_or(|service| service.reads(path) || is_source(path, &entries));
        let mut paths = BTreeSet::new();
        let mut edited = Vec::new();
        for candidate in candidates {
            let Some(path) = candidate.as_str().map(TreePath::new) else { continue };
            if selects(&path) {
                paths.insert(path);
                edited.push(candidate);
            }
        }
        self.save_copy_edits(&paths).await?;
        let mut dropped = BTreeSet::from_iter(self.drop_copy_edits(edited).await?);
        let mut in_the_way = self.writes.overlapping.clone();
        in_the_way.retain(|path| path.as_str().is_some_and(|path| selects(&TreePath::new(path))));
        dropped.extend(self.remove_untracked(&in_the_way).await?);
        if service.is_none() {
            dropped.extend(self.undo_pulls().await?);
        }
        let root = self.tree.wc.root();
        let in_copy = dropped.iter().map(|path| root.join(path.as_path()).display().to_string()).collect();
        Ok((in_copy, self.with_installer(move |installer| installer.discard_edits_of(&entries)).await?))
    }

    /// Saves and removes those of the files that git does not track, and returns them.
    async fn remove_untracked(&mut self, paths: &[RepoPath]) -> Result<Vec<RepoPath>, UpdaterError> {
        if paths.is_empty() {
            return Ok(Vec::new());
        }
        let status = self.tree.status().await?;
        let mut removed = Vec::new();
        for change in status.mounts.iter().flat_map(|mount| &mount.changes) {
            if change.kind == ChangeKind::Untracked && paths.contains(&change.path) {
                removed.push(change.path.clone());
            }
        }
        let files: Vec<MachinePath> = removed.iter().map(|path| self.machine_path(path)).collect();
        self.with_installer(move |installer| installer.save_and_remove(&files)).await?.map_err(InstallError::from)?;
        Ok(removed)
    }

    fn machine_path(&self, path: &RepoPath) -> MachinePath {
        // The agent follows no link.
        let root = self.tree.wc.root().canonicalize().unwrap_or_else(|_| self.tree.wc.root().to_owned());
        MachinePath::new(root.join(path.as_path()).to_string_lossy())
    }

    async fn index_edits(&mut self) -> Result<Vec<RepoPath>, UpdaterError> {
        let wc = self.tree.wc.clone();
        let paths = blocking(move || wc.index_edits()).await.map_err(update::UpdateError::Died)?;
        paths.map_err(|error| self.tree.failed(error))
    }

    /// Saves the files of the working copy that were edited or added by hand at these paths. Returns the edited ones.
    pub(super) async fn save_copy_edits(&mut self, paths: &BTreeSet<TreePath>) -> Result<Vec<RepoPath>, UpdaterError> {
        let status = self.tree.status().await?;
        let mut files = Vec::new();
        let mut edited = Vec::new();
        for change in status.mounts.iter().flat_map(|mount| &mount.changes) {
            if change.path.as_str().is_some_and(|path| paths.contains(path)) {
                files.push(self.machine_path(&change.path));
                edited.extend((change.kind != ChangeKind::Untracked).then(|| change.path.clone()));
            }
        }
        self.with_installer(move |installer| installer.save(&files)).await?.map_err(InstallError::from)?;
        Ok(edited)
    }

    /// Returns the paths that had edits. What `git pull` has brought is no edit, and stays.
    pub(super) async fn drop_copy_edits(&mut self, edited: Vec<RepoPath>) -> Result<Vec<RepoPath>, UpdaterError> {
        if edited.is_empty() {
            return Ok(Vec::new());
        }
        let wc = self.tree.wc.clone();
        let reverted = blocking(move || wc.revert(&edited)).await.map_err(update::UpdateError::Died)?;
        reverted.map_err(|error| self.tree.failed(error))
    }

    /// Drops what `git pull` has brought, which no ring has admitted to this node. Returns the changed paths.
    async fn undo_pulls(&mut self) -> Result<Vec<RepoPath>, UpdaterError> {
        let repos: Vec<String> = self.tree.wc.mounts().iter().map(|mount| mount.name.clone()).collect();
        let mut changed = Vec::new();
        for repo in repos {
            let wc = self.tree.wc.clone();
            let undone = blocking(move || wc.undo_pull(&repo)).await.map_err(update::UpdateError::Died)?;
            changed.extend(undone.map_err(|error| self.tree.failed(error))?);
        }
        Ok(changed)
    }
}

/// Whether one of these directories is installed from a path of the working copy.
fn is_source(path: &TreePath, entries: &[InstallEntry]) -> bool {
    let name = path.split_once('/').map_or("", |(_, name)| name);
    entries.iter().any(|entry| name.strip_prefix(&entry.install.from).is_some_and(|rest| rest.starts_with('/')))
}

/// Lists the edited files, those of the working copy first. `None` if there are none.
fn list_of(status: &Status, installed: Vec<MachinePath>) -> Option<String> {
    let changes = status.mounts.iter().flat_map(|mount| &mount.changes);
    let paths = changes.filter(|change| change.kind != ChangeKind::Untracked).map(|change| change.path.to_string());
    let mut paths: Vec<String> = paths.chain(installed.into_iter().map(String::from)).collect();
    let more = paths.len().saturating_sub(MAX_PATHS);
    paths.truncate(MAX_PATHS);
    if more > 0 {
        paths.push(format!("and {more} more"));
    }
    (!paths.is_empty()).then(|| paths.join("\n"))
}

/// Notices writes below the working copy and of installed files. The kernel reports the first ones, so they
/// cost next to nothing until there is one. Of the installed files the inodes are read.
#[derive(Debug)]
pub(crate) struct Writes {
    /// The working copy's count of writes before its last scan; an impossible one asks for a scan.
    seen: u64,
    /// The installed files that were edited then.
    installed: Vec<MachinePath>,
    returned: Returned,
    next_scan: Instant,
    /// The local files that have blocked the last update.
    pub(super) overlapping: Vec<RepoPath>,
}

/// The shortest time between two scans, and how much longer than a scan the pause after it is: a log file
/// that is written all the time must not keep the agent busy.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
const PAUSE_PER_SCAN: u32 = 50;

impl Writes {
    pub(crate) fn new() -> Writes {
        Writes {
            seen: u64::MAX,
            installed: Vec::new(),
            returned: Returned::default(),
            next_scan: Instant::now() + SCAN_INTERVAL,
            overlapping: Vec::new(),
        }
    }

    /// Edits may have gone without a write, together with their tree.
    pub(crate) fn expect_changes(&mut self) {
        self.seen = u64::MAX;
    }

    /// Must be called before a scan.
    pub(crate) fn scanning(&mut self, wc: &WorkingCopy) {
        self.seen = wc.writes();
    }

    /// After a scan that was not possible there is another one.
    pub(crate) fn scanned(&mut self, begun: Instant, was_possible: bool, installed: &[MachinePath]) {
        self.installed = installed.to_vec();
        self.next_scan = Instant::now() + SCAN_INTERVAL.max(begun.elapsed() * PAUSE_PER_SCAN);
        if !was_possible {
            self.expect_changes();
        }
    }
}
