//! Patches the spare tree to match the plan.
//!
//! The spare tree has no readers, so the order of the changes does not matter. Two rules do:
//! * A tracked file is never written in place but unlinked and created, so that no inode of the live tree can
//!   be modified.
//! * Nothing is replaced without comparing it with the manifest: a process with an old handle may have
//!   written to it.
//!
//! The displaced tree is patched by the same steps, but shells and daemons still work in it. There a file is
//! replaced atomically, and the former one is kept and compared later (see `replaced`).

use std::io;
use std::sync::Arc;

use rustix::fs::{self, AtFlags};
use rustix::io::Errno;

use super::error::{At, Result};
use super::fault;
use super::fs_at::{self, DirCursor, FileKind, StatData};
use super::gitdir::chown;
use super::manifest::{DirMeta, DiskFile, Entry, Manifest, PathKey};
use super::plan::{MAX_FILE_BYTES, MountPlan, PlannedFile, Source, WantedFile, untouched};
use super::replaced::{self, Location};
use super::sync::PendingSync;
use super::trash::Trash;
use super::tree::TreeMount;
use crate::{Reader, RepoPath};

/// What to do with one path of the spare tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Keep,
    /// Change permissions or owner.
    Meta,
    /// Create the file, after removing an existing one.
    Put,
    /// Remove the entry at this index of the spare tree's manifest.
    Remove(usize),
}

/// The steps for one mount, computed before anything is changed.
pub(crate) struct Steps {
    /// One per file of the plan, with the index of its entry in the spare tree's manifest if it exists there.
    actions: Vec<(Action, Option<usize>)>,
    /// Removals of entries that are not in the plan.
    extra: Vec<Action>,
}

/// Called for late edits, which went to the spare tree through an old handle, with path, stat data and
/// content.
pub(crate) type Late<'a> = dyn FnMut(&[u8], &StatData, &[u8]) -> Result<()> + 'a;

pub(crate) fn steps(spare: &Manifest, live: &Manifest, plan: &MountPlan) -> Steps {
    if plan.is_partial {
        return partial_steps(spare, live, plan);
    }
    let mut actions = Vec::with_capacity(plan.files.len());
    let mut extra = Vec::new();
    let mut at = 0;
    let mut live_at = 0;
    for file in &plan.files {
        while live_at < live.entries.len() && live.entries[live_at].path < file.path {
            live_at += 1;
        }
        let there = live.entries.get(live_at).filter(|e| e.path == file.path).and_then(|e| e.on_disk.as_ref());
        while at < spare.entries.len() && spare.entries[at].path < file.path {
            if spare.entries[at].on_disk.is_some() {
                extra.push(Action::Remove(at));
            }
            at += 1;
        }
        let known = spare.entries.get(at).filter(|entry| entry.path == file.path);
        let on_disk = known.and_then(|entry| entry.on_disk.as_ref());
        actions.push((action(file, on_disk, there), on_disk.map(|_| at)));
        if on_disk.is_some() && file.want.is_none() {
            extra.push(Action::Remove(at));
        }
        at += usize::from(known.is_some());
    }
    extra.extend((at..spare.entries.len()).filter(|i| spare.entries[*i].on_disk.is_some()).map(Action::Remove));
    Steps { actions, extra }
}

/// The steps for a partial plan, whose paths exist in both trees.
fn partial_steps(spare: &Manifest, live: &Manifest, plan: &MountPlan) -> Steps {
    let step = |file: &PlannedFile| {
        let at = spare.entries.position(&file.path);
        let on_disk = at.and_then(|at| spare.entries[at].on_disk.as_ref());
        let there = live.get(&file.path).and_then(|entry| entry.on_disk.as_ref());
        (action(file, on_disk, there), on_disk.and(at))
    };
    Steps { actions: plan.files.iter().map(step).collect(), extra: Vec::new() }
}

/// True if the spare tree's entry already matches the live tree's, which the update does not change.
pub(crate) fn is_up_to_date(live: &Entry, spare: &Entry) -> bool {
    match (&live.on_disk, &spare.on_disk) {
        (None, None) => true,
        (Some(there), Some(on_disk)) => action(&untouched(live), Some(on_disk), Some(there)) == Action::Keep,
        _ => false,
    }
}

fn action(file: &PlannedFile, on_disk: Option<&DiskFile>, live: Option<&DiskFile>) -> Action {
    let Some(want) = &file.want else { return Action::Keep };
    let Some(on_disk) = on_disk else { return Action::Put };
    let shared = live.is_some_and(|l| l.stat.ino == on_disk.stat.ino && l.stat.dev == on_disk.stat.dev);
    if want.source == Source::HardLink {
        return if shared { Action::Keep } else { Action::Put };
    }
    // A file that is tracked now must not keep the inode of the live tree.
    if shared || want.leaf.is_none() || on_disk.leaf() != want.leaf {
        return Action::Put;
    }
    if has_meta(&on_disk.stat, &want.meta) { Action::Keep } else { Action::Meta }
}

fn has_meta(stat: &StatData, meta: &DirMeta) -> bool {
    let mode = stat.kind() == FileKind::Symlink || stat.perm() == meta.mode;
    mode && (meta.uid == u32::MAX || stat.uid == meta.uid) && (meta.gid == u32::MAX || stat.gid == meta.gid)
}

impl Steps {
    /// The paths that are written, replaced or removed.
    pub(crate) fn touched<'a>(&'a self, plan: &'a MountPlan, spare: &'a Manifest) -> Vec<&'a [u8]> {
        let put = self.actions.iter().zip(&plan.files).filter(|((a, _), _)| *a != Action::Keep).map(|(_, f)| &*f.path);
        let removed = self.extra.iter().filter_map(|a| match a {
            Action::Remove(i) => Some(&*spare.entries[*i].path),
            _ => None,
        });
        put.chain(removed).collect()
    }
}

impl Steps {
    /// True if a file stays whose stat data does not prove that it is unchanged.
    fn keeps_racy_file(&self, plan: &MountPlan, spare: &Manifest) -> bool {
        let touched: std::collections::HashSet<&[u8]> = self.touched(plan, spare).into_iter().collect();
        spare.racy().any(|entry| !touched.contains(&*entry.path))
    }

    /// The directories in which names are added or removed.
    fn touched_dirs<'a>(&'a self, plan: &'a MountPlan, spare: &'a Manifest) -> std::collections::HashSet<&'a [u8]> {
        let mut dirs: std::collections::HashSet<&[u8]> =
            self.touched(plan, spare).into_iter().map(|path| fs_at::split(path).0).collect();
        if has_planned_dirs(spare, plan) {
            return dirs;
        }
        let is_wanted = |path: &PathKey| plan.dirs.binary_search_by(|(p, _)| p.cmp(path)).is_ok();
        dirs.extend(spare.dirs.iter().filter(|(path, _)| !is_wanted(path)).map(|(path, _)| fs_at::split(path).0));
        dirs.extend(
            plan.dirs.iter().filter(|(path, _)| spare.dir(path).is_none()).map(|(path, _)| fs_at::split(path).0),
        );
        dirs
    }
}

/// True if no directory is added or removed. That is the usual case, and saves a search for each directory.
fn has_planned_dirs(spare: &Manifest, plan: &MountPlan) -> bool {
    spare.dirs.iter().map(|(path, _)| path).eq(plan.dirs.iter().map(|(path, _)| path))
}

/// The context for patching one mount.
pub(crate) struct Patcher<'a> {
    pub spare: &'a TreeMount,
    pub live: &'a TreeMount,
    pub reader: &'a Reader,
    pub late: &'a mut Late<'a>,
    /// Receives the replaced files.
    pub trash: &'a Trash,
    /// Receives them instead, if the tree is the displaced one.
    pub replaced: Option<&'a TreeMount>,
    /// Receives the created files.
    pub to_sync: &'a mut PendingSync,
}

impl Patcher<'_> {
    /// Executes the steps and returns the new manifest of the spare tree.
    pub(crate) fn apply(mut self, steps: &Steps, old: Manifest, live: &Manifest, plan: &MountPlan) -> Result<Manifest> {
        let mut cursor = self.spare.cursor();
        // All removals come first, because a new file may take the place of a directory, or the other way
        // round.
        for step in steps.extra.iter().rev() {
            if let Action::Remove(i) = step {
                let entry = &old.entries[*i];
                self.remove(&mut cursor, &entry.path, entry.on_disk.as_ref())?;
            }
        }
        let on_disk_at = |at: &Option<usize>| at.and_then(|at| old.entries[at].on_disk);
        for ((action, at), file) in steps.actions.iter().zip(&plan.files) {
            if *action == Action::Put && at.is_some() && self.replaced.is_none() {
                self.remove(&mut cursor, &file.path, on_disk_at(at).as_ref())?;
            }
        }
        fault::point("stage.patched-first");
        cursor.reset();
        self.dirs(&mut cursor, &old, plan)?;
        let mut live_cursor = self.live.cursor();
        let mut now = Manifest { commit: plan.commit(), ..Manifest::default() };
        let mut entries = Vec::with_capacity(plan.files.len());
        for ((action, at), file) in steps.actions.iter().zip(&plan.files) {
            let on_disk = match (&file.want, action) {
                (None, _) => None,
                (Some(_), Action::Keep | Action::Remove(_)) => on_disk_at(at),
                (Some(want), Action::Meta) if self.replaced.is_none() => {
                    Some(self.meta(&mut cursor, &file.path, want, on_disk_at(at).as_ref())?)
                }
                (Some(want), Action::Meta | Action::Put) => match self.replaced {
                    Some(replaced) => {
                        self.replace_file(&mut cursor, &mut live_cursor, replaced, &file.path, want, live)?
                    }
                    None => self.put_file(&mut cursor, &mut live_cursor, &file.path, want, live)?,
                },
            };
            if file.base.is_some() || on_disk.is_some() {
                entries.push(Entry { path: PathKey::clone(&file.path), base: file.base, on_disk });
            }
        }
        let mut dirs = self.dir_modes(&mut cursor, &old, steps, plan)?;
        now.taken_ns = fs_at::now_ns();
        if self.replaced.is_some() {
            // Others may have written to this tree since its scan, and the next scan must not overlook that.
            for (_, meta) in dirs.iter_mut().filter(|(_, meta)| old.is_young(meta.mtime_ns)) {
                meta.ino = 0;
            }
            if steps.keeps_racy_file(plan, &old) {
                now.taken_ns = old.taken_ns;
            }
        }
        now.dirs = Arc::new(dirs);
        now.entries = if plan.is_partial {
            Arc::new(old.entries.with_replaced(&entries))
        } else {
            Arc::new(entries.into_iter().collect())
        };
        Ok(now)
    }

    fn at(&self, path: &[u8]) -> std::path::PathBuf {
        self.spare.path.join(RepoPath::from_tree(path.to_vec()).as_path())
    }

    /// Removes a file of the spare tree. If it is not as in the manifest, it has a late edit, which is saved
    /// first.
    fn remove(&mut self, cursor: &mut DirCursor, path: &[u8], on_disk: Option<&DiskFile>) -> Result<()> {
        let at = self.at(path);
        let (dir, name) = match cursor.parent(path) {
            Ok(found) => found,
            Err(err) if fs_at::is_absent(&err) => return Ok(()),
            Err(err) => return Err(err).at("open", &at),
        };
        let Some(stat) = fs_at::try_lstat_at(dir, name).at("examine", &at)? else { return Ok(()) };
        if stat.kind() == FileKind::Dir {
            return rescue_dir(dir, name, path, self.late)
                .and_then(|()| fs_at::remove_all_at(dir, name).at("remove", &at));
        }
        if let Some(replaced) = self.replaced {
            return replaced::keep(replaced, path, (dir, name)).at("remove", &at);
        }
        // An untracked file shares its inode with the live tree, or did until it was removed there. Either
        // way it is no late edit.
        let same = |h: &DiskFile| if h.shared || h.oid.is_none() { h.stat.ino == stat.ino } else { h.stat == stat };
        let expected = on_disk.is_some_and(same);
        if !expected && stat.kind() != FileKind::Special {
            let (stat, data) = fs_at::read_content_at(dir, name).at("read", &at)?;
            (self.late)(path, &stat, &data)?;
        }
        self.trash.take(dir, name).at("remove", &at)
    }

    /// Removes directories that are not in the plan and creates new ones.
    fn dirs(&mut self, cursor: &mut DirCursor, old: &Manifest, plan: &MountPlan) -> Result<()> {
        if has_planned_dirs(old, plan) {
            return Ok(());
        }
        let wanted = |path: &PathKey| plan.dirs.binary_search_by(|(p, _)| p.cmp(path)).is_ok();
        for (path, _) in old.dirs.iter().rev().filter(|(path, _)| !path.is_empty() && !wanted(path)) {
            cursor.reset();
            let at = self.at(path);
            let Ok((dir, name)) = cursor.parent(path) else { continue };
            match fs::unlinkat(dir, name, AtFlags::REMOVEDIR) {
                Ok(()) | Err(Errno::NOENT | Errno::NOTDIR) => {}
                Err(Errno::NOTEMPTY | Errno::EXIST) => {
                    rescue_dir(dir, name, path, self.late)?;
                    fs_at::remove_all_at(dir, name).at("remove", &at)?;
                }
                Err(err) => return Err(err).at("remove", &at),
            }
        }
        cursor.reset();
        for (path, meta) in plan.dirs.iter().filter(|(path, _)| !path.is_empty() && old.dir(path).is_none()) {
            let at = self.at(path);
            let (dir, name) = cursor.parent(path).at("open", &at)?;
            if fs_at::try_lstat_at(dir, name).at("examine", &at)?.is_some_and(|stat| stat.kind() != FileKind::Dir) {
                self.remove(cursor, path, None)?;
                cursor.reset();
            }
            let (dir, name) = cursor.parent(path).at("open", &at)?;
            fs_at::ensure_dir_at(dir, name, meta.mode | 0o700).at("create", &at)?;
        }
        Ok(())
    }

    /// Sets permissions and owners of directories. This comes last, because the permissions may forbid
    /// changes in them. Returns the metadata of all directories.
    fn dir_modes(
        &mut self,
        cursor: &mut DirCursor,
        old: &Manifest,
        steps: &Steps,
        plan: &MountPlan,
    ) -> Result<Vec<(PathKey, DirMeta)>> {
        let touched = steps.touched_dirs(plan, old);
        let mut dirs = Vec::with_capacity(plan.dirs.len());
        for (path, meta) in &plan.dirs {
            let before = old.dir(path);
            let is_right = before.is_some_and(|b| b.is_like(meta));
            if is_right && !touched.contains(&**path) {
                dirs.push((PathKey::clone(path), before.unwrap_or(*meta)));
                continue;
            }
            let at = self.at(path);
            let dir = cursor.dir(path).at("open", &at)?;
            if !is_right {
                set_meta_fd(dir, meta).at("set permissions of", &at)?;
            }
            dirs.push((PathKey::clone(path), DirMeta::of(&fs::fstat(dir).at("examine", &at)?)));
            self.to_sync.push(dir.try_clone_to_owned().at("open", &at)?);
        }
        Ok(dirs)
    }

    fn meta(
        &mut self,
        cursor: &mut DirCursor,
        path: &[u8],
        want: &WantedFile,
        on_disk: Option<&DiskFile>,
    ) -> Result<DiskFile> {
        let at = self.at(path);
        let (dir, name) = cursor.parent(path).at("open", &at)?;
        let Some(stat) = fs_at::try_lstat_at(dir, name).at("examine", &at)? else {
            return on_disk.copied().ok_or(Errno::NOENT).at("examine", &at);
        };
        if on_disk.is_some_and(|h| h.stat != stat) {
            let (stat, data) = fs_at::read_content_at(dir, name).at("read", &at)?;
            (self.late)(path, &stat, &data)?;
        }
        set_meta(dir, name, &stat, &want.meta).at("set permissions of", &at)?;
        let stat = fs_at::lstat_at(dir, name).at("examine", &at)?;
        Ok(DiskFile { stat, oid: want.leaf.map(|l| l.oid), shared: false })
    }

    fn put_file(
        &mut self,
        cursor: &mut DirCursor,
        live_cursor: &mut DirCursor,
        path: &[u8],
        want: &WantedFile,
        live: &Manifest,
    ) -> Result<Option<DiskFile>> {
        let at = self.at(path);
        {
            let (dir, name) = cursor.parent(path).at("open", &at)?;
            if fs_at::try_lstat_at(dir, name).at("examine", &at)?.is_some() {
                self.remove(cursor, path, None)?;
                cursor.reset();
            }
        }
        let location = cursor.parent(path).at("open", &at)?;
        self.create(location, live_cursor, path, want, live)
    }

    /// Like [`put_file`](Self::put_file), but a reader in this tree finds the former file or the whole new one.
    fn replace_file(
        &mut self,
        cursor: &mut DirCursor,
        live_cursor: &mut DirCursor,
        replaced: &TreeMount,
        path: &[u8],
        want: &WantedFile,
        live: &Manifest,
    ) -> Result<Option<DiskFile>> {
        let at = self.at(path);
        let trash = self.trash;
        let temp = fs_at::temp_name();
        let new = (trash.dir().at("replace", &at)?, temp.as_slice());
        let Some(mut file) = self.create(new, live_cursor, path, want, live)? else {
            self.remove(cursor, path, None)?;
            return Ok(None);
        };
        let (dir, name) = cursor.parent(path).at("open", &at)?;
        replaced::replace(replaced, path, (dir, name), new).at("replace", &at)?;
        // Renaming has changed the ctime. Any other difference is an edit, which the next scan must find.
        if let Some(stat) = fs_at::try_lstat_at(dir, name).at("examine", &at)? {
            file.stat.ctime_ns = stat.ctime_ns;
        }
        Ok(Some(file))
    }

    /// Creates the file that is wanted at `path`. `None` if its source was removed from the live tree.
    fn create(
        &mut self,
        location: Location<'_>,
        live_cursor: &mut DirCursor,
        path: &[u8],
        want: &WantedFile,
        live: &Manifest,
    ) -> Result<Option<DiskFile>> {
        let at = self.at(path);
        // An unchanged file keeps its mtime although the inode is new, because programs check the mtime for
        // changes.
        let there = live
            .get(path)
            .and_then(|e| e.on_disk)
            .filter(|on_disk| on_disk.leaf().is_some() && on_disk.leaf() == want.leaf);
        let time_ns = there.map(|on_disk| on_disk.stat.mtime_ns);
        let (dir, name) = location;
        match &want.source {
            Source::HardLink => hard_link(live_cursor, dir, name, path, live).at("link", &at),
            Source::Bytes(data) => self.write(location, path, want, data, time_ns),
            Source::LiveCopy => {
                // If it was removed after planning, the scan after the exchange carries that over.
                let found =
                    live_cursor.parent(path).and_then(|(from, live_name)| fs_at::read_content_at(from, live_name));
                let (_, data) = match found {
                    Err(err) if fs_at::is_absent(&err) => return Ok(None),
                    other => other.at("read", &at)?,
                };
                self.write(location, path, want, &data, time_ns)
            }
            Source::Store => {
                let leaf = want.leaf.ok_or(Errno::INVAL).at("write", &at)?;
                let data = self.reader.blob(leaf.oid, MAX_FILE_BYTES)?;
                self.write(location, path, want, &data, time_ns)
            }
        }
    }

    fn write(
        &mut self,
        (dir, name): Location<'_>,
        path: &[u8],
        want: &WantedFile,
        data: &[u8],
        time_ns: Option<i64>,
    ) -> Result<Option<DiskFile>> {
        let at = self.at(path);
        let leaf = want.leaf.ok_or(Errno::INVAL).at("write", &at)?;
        if leaf.mode == crate::Mode::Symlink {
            fs::symlinkat(data, dir, name).at("create", &at)?;
            chown_if_possible(dir, name, &want.meta).at("set the owner of", &at)?;
        } else {
            let fd = fs_at::create_at(dir, name, data, want.meta.mode).at("create", &at)?;
            chown_if_possible(dir, name, &want.meta).at("set the owner of", &at)?;
            if let Some(time_ns) = time_ns {
                fs::futimens(&fd, &fs_at::times(time_ns)).at("set the time of", &at)?;
            }
            self.to_sync.push(fd);
        }
        let stat = fs_at::lstat_at(dir, name).at("examine", &at)?;
        // A live file may have changed after planning: record what was written.
        let oid = if want.source == Source::LiveCopy { super::objects::blob_oid(data) } else { leaf.oid };
        Ok(Some(DiskFile { stat, oid: Some(oid), shared: false }))
    }
}

/// Hard-links an untracked file, so that a process that has it open goes on writing to the file in the live
/// tree. Where the kernel refuses (another user's file under `fs.protected_hardlinks`), it is copied.
fn hard_link(
    live: &mut DirCursor,
    to: impl std::os::fd::AsFd,
    name: &[u8],
    path: &[u8],
    manifest: &Manifest,
) -> io::Result<Option<DiskFile>> {
    let (from, live_name) = match live.parent(path) {
        Err(err) if fs_at::is_absent(&err) => return Ok(None),
        other => other?,
    };
    let to = to.as_fd();
    let known = manifest.get(path).and_then(|e| e.on_disk);
    match fs::linkat(from, live_name, to, name, AtFlags::empty()) {
        Ok(()) => Ok(Some(DiskFile { stat: fs_at::lstat_at(to, name)?, oid: known.and_then(|h| h.oid), shared: true })),
        Err(Errno::NOENT) => Ok(None),
        Err(Errno::PERM | Errno::MLINK | Errno::XDEV | Errno::OPNOTSUPP | Errno::NOSYS) => {
            let (stat, data) = fs_at::read_content_at(from, live_name)?;
            if stat.kind() == FileKind::Symlink {
                fs::symlinkat(data.as_slice(), to, name)?;
            } else {
                drop(fs_at::create_at(to, name, &data, stat.perm())?);
            }
            chown_if_possible(to, name, &DirMeta::wanted(0, stat.uid, stat.gid))?;
            Ok(Some(DiskFile {
                stat: fs_at::lstat_at(to, name)?,
                oid: Some(super::objects::blob_oid(&data)),
                shared: false,
            }))
        }
        Err(err) => Err(err.into()),
    }
}

/// Saves all files below an unexpected directory as late edits.
fn rescue_dir(parent: impl std::os::fd::AsFd, name: &[u8], path: &[u8], late: &mut Late<'_>) -> Result<()> {
    let shown = RepoPath::from_tree(path.to_vec());
    let dir = Arc::new(fs_at::open_dir_at(parent, name).at("open", shown.as_path())?);
    for (child, _) in fs_at::list(&dir).at("list", shown.as_path())? {
        let child_path = [path, b"/", &child].concat();
        let Some(stat) = fs_at::try_lstat_at(&dir, &child).at("examine", shown.as_path())? else { continue };
        match stat.kind() {
            FileKind::Dir => rescue_dir(&dir, &child, &child_path, late)?,
            FileKind::Special => {}
            _ => {
                let (stat, data) = fs_at::read_content_at(&dir, &child).at("read", shown.as_path())?;
                late(&child_path, &stat, &data)?;
            }
        }
    }
    Ok(())
}

/// Sets the owner, unless that requires root.
fn chown_if_possible(dir: impl std::os::fd::AsFd, name: &[u8], meta: &DirMeta) -> io::Result<()> {
    let dir = dir.as_fd();
    if meta.uid == u32::MAX && meta.gid == u32::MAX {
        return Ok(());
    }
    let stat = fs_at::lstat_at(dir, name)?;
    let uid = Some(meta.uid).filter(|uid| *uid != u32::MAX && *uid != stat.uid);
    let gid = Some(meta.gid).filter(|gid| *gid != u32::MAX && *gid != stat.gid);
    if uid.is_none() && gid.is_none() {
        return Ok(());
    }
    match chown(dir, name, uid, gid) {
        Err(err) if err.kind() == io::ErrorKind::PermissionDenied && !nix::unistd::geteuid().is_root() => Ok(()),
        other => other,
    }
}

fn set_meta(dir: impl std::os::fd::AsFd, name: &[u8], stat: &StatData, meta: &DirMeta) -> io::Result<()> {
    let dir = dir.as_fd();
    chown_if_possible(dir, name, meta)?;
    if stat.kind() != FileKind::Symlink {
        fs::chmodat(dir, name, fs::Mode::from_raw_mode(meta.mode), AtFlags::empty())?;
    }
    Ok(())
}

fn set_meta_fd(dir: impl std::os::fd::AsFd, meta: &DirMeta) -> io::Result<()> {
    chown_if_possible(&dir, b".", meta)?;
    Ok(fs::fchmod(dir, fs::Mode::from_raw_mode(meta.mode))?)
}
