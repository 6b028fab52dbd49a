//! The `.git` directories of the two trees.
//!
//! An update sets HEAD's branch, the index, the base and the references `refs/heads/main` and
//! `refs/remotes/origin/main`. Everything else in `.git` (configuration, hooks, branches, stashes, logs)
//! belongs to the user and is mirrored into the staged tree before the exchange.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{self, AtFlags, FileType};
use serde::{Deserialize, Serialize};

use super::fs_at::{self, StatData, list_unread, open_dir_at, split, try_lstat_at, try_read_at, write_atomic_at};
use super::sync::PendingSync;
use super::types::{Base, ConflictState, Mount, Ownership};
use crate::Oid;

pub(crate) const MAIN: &str = "refs/heads/main";
pub(crate) const ORIGIN_MAIN: &str = "refs/remotes/origin/main";
pub(crate) const HEAD_ON_MAIN: &[u8] = b"ref: refs/heads/main\n";

/// The line in `info/alternates` that refers to a mount's store, relative to `.git/objects`.
pub(crate) fn alternates_line(depth: usize, state_name: &str, repo: &str) -> String {
    format!("{}{state_name}/objects/{repo}.git/objects\n", "../".repeat(depth))
}

fn quoted(value: &str) -> String {
    format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

/// The initial `.git/config` of a mount.
pub(crate) fn config(mount: &Mount) -> String {
    let ca = mount.ca.as_ref().map_or(String::new(), |ca| {
        format!("[http {}]\n\tsslCAInfo = {}\n", quoted(&mount.remote_url), quoted(&ca.to_string_lossy()))
    });
    format!(
        "[core]\n\trepositoryformatversion = 0\n\tfilemode = true\n\tbare = false\n\tlogallrefupdates = true\n\tautocrlf = false\n\
         [remote \"origin\"]\n\turl = {}\n\tfetch = +refs/heads/*:refs/remotes/origin/*\n\
         [branch \"main\"]\n\tremote = origin\n\tmerge = refs/heads/main\n{ca}",
        quoted(&mount.remote_url)
    )
}

/// Replaces the sections of the remote in a configuration and keeps everything else, which the user may have
/// added.
pub(crate) fn with_remote(config: &str, mount: &Mount) -> String {
    let mut out = String::new();
    let mut skipping = false;
    for line in config.split_inclusive('\n') {
        let trimmed = line.trim();
        if trimmed.starts_with('[') {
            skipping = trimmed == "[remote \"origin\"]"
                || (trimmed.starts_with("[http \"") && config_section_is_ours(config, trimmed));
        }
        if !skipping {
            out.push_str(line);
        }
    }
    if !out.is_empty() && !out.ends_with('\n') {
        out.push('\n');
    }
    out.push_str(&format!(
        "[remote \"origin\"]\n\turl = {}\n\tfetch = +refs/heads/*:refs/remotes/origin/*\n",
        quoted(&mount.remote_url)
    ));
    if let Some(ca) = &mount.ca {
        out.push_str(&format!(
            "[http {}]\n\tsslCAInfo = {}\n",
            quoted(&mount.remote_url),
            quoted(&ca.to_string_lossy())
        ));
    }
    out
}

/// Ends the line that [`with_proxy`] maintains.
const PROXY_MARK: &str = " # kept by eccfg\n";

/// Replaces the proxy that eccfg has set for the remote. One that the user has set stays.
pub(crate) fn with_proxy(config: &str, proxy: Option<&str>) -> String {
    let mut out: String = config.split_inclusive('\n').filter(|line| !line.ends_with(PROXY_MARK)).collect();
    if let Some(proxy) = proxy {
        // The line comes first, so that no line of the user's is in its section, and a later key takes precedence.
        out.insert_str(0, &format!("[remote \"origin\"] proxy = {}{PROXY_MARK}", quoted(proxy)));
    }
    out
}

/// True if an `[http "URL"]` section is about the remote's URL.
fn config_section_is_ours(config: &str, header: &str) -> bool {
    let Some(url) = header.strip_circumfix("[http ", ']') else { return false };
    config.lines().any(|line| line.trim().strip_prefix("url = ").is_some_and(|value| value == url))
}

/// Creates `.git` in the tree `root`, without a commit.
pub(crate) fn init(
    root: &OwnedFd,
    mount: &Mount,
    nested: &[String],
    alternates: &str,
    ownership: &Ownership,
) -> io::Result<()> {
    let dir = |name: &[u8]| 0o777 & !ownership.umask | u32::from(name.is_empty());
    let mode = dir(b".git");
    fs_at::ensure_dir_at(root, b".git", mode)?;
    let git = open_dir_at(root, b".git")?;
    for path in
        ["eccfg", "hooks", "info", "logs", "objects", "objects/info", "objects/pack", "refs", "refs/heads", "refs/tags"]
    {
        fs_at::ensure_dir_at(&git, path.as_bytes(), mode)?;
        set_owner(&git, path.as_bytes(), ownership)?;
    }
    let exclude: String = nested.iter().map(|at| format!("/{at}/\n")).collect();
    let files = [
        ("config", config(mount)),
        ("description", format!("{} (working copy of eccluster)\n", mount.name)),
        ("info/exclude", format!("# Other repositories of this working copy; kept by eccfg.\n{exclude}")),
        // Checked-out files are byte for byte as committed, whatever .gitattributes says.
        ("info/attributes", "* -text -ident -filter -working-tree-encoding\n".into()),
        ("objects/info/alternates", alternates.into()),
        ("HEAD", String::from_utf8_lossy(HEAD_ON_MAIN).into_owned()),
    ];
    for (path, content) in files {
        write_file(&git, path.as_bytes(), content.as_bytes(), ownership)?;
    }
    set_owner(root, b".git", ownership)
}

/// Writes a file below `.git` atomically, and creates its parent directories.
pub(crate) fn write_file(git: &OwnedFd, path: &[u8], data: &[u8], ownership: &Ownership) -> io::Result<()> {
    for dir in fs_at::ancestors(path) {
        if try_lstat_at(git, dir)?.is_none() {
            fs_at::ensure_dir_at(git, dir, 0o777 & !ownership.umask)?;
            set_owner(git, dir, ownership)?;
        }
    }
    let (dir, name) = split(path);
    if dir.is_empty() {
        write_atomic_at(git, name, data, 0o666 & !ownership.umask, false)?;
    } else {
        write_atomic_at(
            fs_at::DirCursor::new(std::sync::Arc::new(git.try_clone()?)).dir(dir)?,
            name,
            data,
            0o666 & !ownership.umask,
            false,
        )?;
    }
    set_owner(git, path, ownership)
}

/// Like [`write_file`] in a tree without readers: overwrites the file in place, which saves the file system a
/// new inode.
pub(crate) fn write_private(
    git: &OwnedFd,
    path: &[u8],
    data: &[u8],
    ownership: &Ownership,
    to_sync: &mut PendingSync,
) -> io::Result<()> {
    let flags = fs::OFlags::RDWR | fs::OFlags::NOFOLLOW | fs::OFlags::CLOEXEC;
    if let Ok(fd) = fs::openat(git, path, flags, fs::Mode::empty()) {
        let stat = fs::fstat(&fd)?;
        if FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile && stat.st_nlink == 1 {
            let file = std::fs::File::from(fd);
            // An unchanged file was synced when it was written.
            if overwrite(&file, stat.st_size as u64, data)? {
                to_sync.push(file.into());
            }
            return Ok(());
        }
    }
    write_file(git, path, data, ownership)?;
    to_sync.push_closed(git, path);
    Ok(())
}

/// The page size, in which the kernel caches files and writes them to disk.
const PAGE: usize = 4096;

/// Sets the content of a file, writing only pages that differ: in an index of a megabyte usually two. True if
/// anything changed.
fn overwrite(file: &std::fs::File, size: u64, data: &[u8]) -> io::Result<bool> {
    use std::os::unix::fs::FileExt;
    let mut old = vec![0; data.len().min(size as usize)];
    let known = match file.read_exact_at(&mut old, 0) {
        Ok(()) => old.as_slice(),
        Err(_) => &[],
    };
    let mut changed = size != data.len() as u64;
    for (i, page) in data.chunks(PAGE).enumerate() {
        let at = i * PAGE;
        if known.get(at..at + page.len()) != Some(page) {
            file.write_all_at(page, at as u64)?;
            changed = true;
        }
    }
    if size != data.len() as u64 {
        file.set_len(data.len() as u64)?;
    }
    Ok(changed)
}

/// Sets the configured owner.
pub(crate) fn set_owner(dir: impl AsFd, path: &[u8], ownership: &Ownership) -> io::Result<()> {
    if ownership.uid.is_none() && ownership.gid.is_none() {
        return Ok(());
    }
    chown(dir, path, ownership.uid, ownership.gid)
}

pub(crate) fn chown(dir: impl AsFd, path: &[u8], uid: Option<u32>, gid: Option<u32>) -> io::Result<()> {
    let uid = uid.map(fs::Uid::from_raw);
    let gid = gid.map(fs::Gid::from_raw);
    Ok(fs::chownat(dir, path, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// What HEAD refers to.
pub(crate) enum Head {
    /// A reference, by its full name.
    Symbolic(String),
    /// Anything else, usually a commit.
    Detached(String),
}

pub(crate) fn head(git: &OwnedFd) -> io::Result<Head> {
    let text = String::from_utf8_lossy(&fs_at::read_at(git, b"HEAD")?).trim().to_owned();
    Ok(match text.strip_prefix("ref:") {
        Some(name) => Head::Symbolic(name.trim().to_owned()),
        None => Head::Detached(text),
    })
}

/// The value of a loose or packed reference.
pub(crate) fn read_ref(git: &OwnedFd, name: &str) -> io::Result<Option<Oid>> {
    if let Some(data) = try_read_at(git, name.as_bytes())? {
        return Ok(String::from_utf8_lossy(&data).trim().parse().ok());
    }
    let Some(packed) = try_read_at(git, b"packed-refs")? else { return Ok(None) };
    let found = packed.split(|b| *b == b'\n').find_map(|line| {
        let (oid, rest) = line.split_at_checked(40)?;
        (rest.strip_prefix(b" ")? == name.as_bytes()).then(|| std::str::from_utf8(oid).ok()?.parse().ok())?
    });
    Ok(found)
}

/// The content of `.git/eccfg/state`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct MountState {
    pub base: Option<Base>,
    /// Unresolved conflicts, with the versions that `resolve` may take.
    #[serde(default)]
    pub conflicts: Vec<ConflictRecord>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConflictRecord {
    /// Relative to the repository, in hexadecimal because it can be any bytes.
    pub path: String,
    pub what: String,
    /// Base, ours, theirs: octal mode and object id.
    pub sides: [Option<(String, Oid)>; 3],
}

impl ConflictRecord {
    pub(crate) fn path_bytes(&self) -> Vec<u8> {
        hex::decode(&self.path).unwrap_or_default()
    }

    pub(crate) fn side(&self, stage: usize) -> Option<super::manifest::Leaf> {
        let (mode, oid) = self.sides.get(stage)?.as_ref()?;
        Some(super::manifest::Leaf { mode: mode.parse().ok()?, oid: *oid })
    }

    pub(crate) fn public(&self, path: crate::RepoPath) -> ConflictState {
        ConflictState { path, what: self.what.clone() }
    }
}

pub(crate) fn read_state(git: &OwnedFd) -> io::Result<serde_json::Result<MountState>> {
    match try_read_at(git, b"eccfg/state")? {
        Some(data) => Ok(serde_json::from_slice(&data)),
        None => Ok(Ok(MountState::default())),
    }
}

pub(crate) fn encode_state(state: &MountState) -> Vec<u8> {
    let mut bytes = serde_json::to_vec_pretty(state).unwrap_or_default();
    bytes.push(b'\n');
    bytes
}

/// The id of a tree. It changes with every update and ties cached manifests to the state that they describe.
pub(crate) fn read_tree_id(git: &OwnedFd) -> io::Result<Option<String>> {
    Ok(try_read_at(git, b"eccfg/tree")?.and_then(parse_tree_id))
}

pub(crate) fn parse_tree_id(data: Vec<u8>) -> Option<String> {
    String::from_utf8(data).ok().map(|id| id.trim().to_owned()).filter(|id| !id.is_empty())
}

/// Names directly in `.git` that are not mirrored: objects are shared, the others are written by updates or
/// temporary.
fn is_private(path: &[u8]) -> bool {
    matches!(path, b"objects" | b"index" | b"eccfg")
        || path.ends_with(b".lock")
        || path.starts_with(b".eccfg-tmp-")
        || path.starts_with(b"fsmonitor--")
}

/// True for references that an update sets.
pub(crate) fn is_managed(path: &[u8]) -> bool {
    path == MAIN.as_bytes() || path == ORIGIN_MAIN.as_bytes()
}

/// The user's files below `.git`, with their stat data.
pub(crate) type GitFiles = BTreeMap<Vec<u8>, StatData>;

pub(crate) fn user_files(git: &OwnedFd) -> io::Result<GitFiles> {
    let mut files = GitFiles::new();
    collect(&open_dir_at(git, b".")?, b"", &mut files)?;
    Ok(files)
}

/// `dir` must not have been listed before.
fn collect(dir: &OwnedFd, prefix: &[u8], files: &mut GitFiles) -> io::Result<()> {
    for (name, _) in list_unread(dir)? {
        let path = if prefix.is_empty() { name.clone() } else { [prefix, b"/", &name].concat() };
        if (prefix.is_empty() && is_private(&path)) || name.ends_with(b".lock") {
            continue;
        }
        let Some(stat) = try_lstat_at(dir, &name)? else { continue };
        match FileType::from_raw_mode(stat.mode) {
            FileType::Directory => match open_dir_at(dir, &name) {
                Ok(sub) => collect(&sub, &path, files)?,
                Err(err) if fs_at::is_absent(&err) => {}
                Err(err) => return Err(err),
            },
            FileType::RegularFile | FileType::Symlink => {
                files.insert(path, stat);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Larger files count as equal if size and time are. Smaller ones are compared byte by byte, because two
/// values of a reference have the same size. That must include the reflogs: their times always differ between the
/// trees, and a copy costs a sync of the whole file system.
const COMPARE_BYTES: u64 = 2 * REFLOG_BYTES as u64;

/// True if the file has the same content, mode and owner in both directories.
pub(crate) fn same_file(
    a: &OwnedFd,
    a_stat: &StatData,
    b: &OwnedFd,
    b_stat: &StatData,
    path: &[u8],
) -> io::Result<bool> {
    if (a_stat.size, a_stat.mode, a_stat.uid, a_stat.gid) != (b_stat.size, b_stat.mode, b_stat.uid, b_stat.gid) {
        return Ok(false);
    }
    if a_stat.size > COMPARE_BYTES {
        return Ok(a_stat.mtime_ns == b_stat.mtime_ns);
    }
    Ok(fs_at::read_content_at(a, path)?.1 == fs_at::read_content_at(b, path)?.1)
}

/// Mirrors the user's files from `from` to `to`. Returns those of `from`.
pub(crate) fn mirror(from: &OwnedFd, to: &OwnedFd, to_sync: &mut PendingSync) -> io::Result<GitFiles> {
    let wanted = user_files(from)?;
    let present = user_files(to)?;
    for path in present.keys().filter(|path| !wanted.contains_key(*path)) {
        remove_file(to, path)?;
        to_sync.push_closed(to, path);
    }
    for (path, stat) in wanted.iter().filter(|(path, _)| !is_managed(path)) {
        if path.starts_with(b"logs/")
            && present.get(path).is_some_and(|there| there.size < stat.size)
            && append_tail(from, to, path)?
        {
            continue;
        }
        let same = match present.get(path) {
            Some(other) => same_file(from, stat, to, other, path)?,
            None => false,
        };
        if !same {
            copy_file(from, to, path, stat)?;
            to_sync.push_closed(to, path);
        }
    }
    Ok(wanted)
}

/// Appends what a log lacks; false unless the longer log begins with the shorter one.
fn append_tail(from: &OwnedFd, to: &OwnedFd, path: &[u8]) -> io::Result<bool> {
    let (long, short) = (fs_at::read_at(from, path)?, fs_at::read_at(to, path)?);
    let Some(tail) = long.strip_prefix(short.as_slice()) else { return Ok(false) };
    append(to, path, tail)?;
    Ok(true)
}

/// Not synced: losing the last lines of a reflog is harmless, and git does not sync them either.
fn append(git: &OwnedFd, path: &[u8], data: &[u8]) -> io::Result<()> {
    let flags = fs::OFlags::WRONLY | fs::OFlags::APPEND | fs::OFlags::NOFOLLOW | fs::OFlags::CLOEXEC;
    io::Write::write_all(&mut std::fs::File::from(fs::openat(git, path, flags, fs::Mode::empty())?), data)
}

/// Copies a file with mode, owner and time. Does nothing if it was removed concurrently.
pub(crate) fn copy_file(from: &OwnedFd, to: &OwnedFd, path: &[u8], stat: &StatData) -> io::Result<()> {
    let data = match fs_at::read_content_at(from, path) {
        Ok((_, data)) => data,
        Err(err) if fs_at::is_absent(&err) => return Ok(()),
        Err(err) => return Err(err),
    };
    for dir in fs_at::ancestors(path) {
        match try_lstat_at(to, dir)? {
            Some(there) if there.kind() == fs_at::FileKind::Dir => continue,
            Some(_) => fs::unlinkat(to, dir, AtFlags::empty())?,
            None => {}
        }
        let like = try_lstat_at(from, dir)?.map_or(0o755, |s| s.perm());
        fs_at::ensure_dir_at(to, dir, like)?;
        let _ = chown(to, dir, Some(stat.uid), Some(stat.gid));
    }
    if try_lstat_at(to, path)?.is_some_and(|s| s.kind() == fs_at::FileKind::Dir) {
        fs_at::remove_all_at(to, path)?;
    }
    let temp = [path, b".", &fs_at::temp_name()].concat();
    if stat.kind() == fs_at::FileKind::Symlink {
        fs::symlinkat(data.as_slice(), to, temp.as_slice())?;
    } else {
        drop(fs_at::create_at(to, &temp, &data, stat.perm())?);
        fs::utimensat(to, temp.as_slice(), &fs_at::times(stat.mtime_ns), AtFlags::SYMLINK_NOFOLLOW)?;
    }
    if let Err(err) = chown(to, &temp, Some(stat.uid), Some(stat.gid)) {
        // A user other than root updates a tree in which root left files.
        tracing::debug!(%err, "cannot keep the owner of a file in .git");
    }
    Ok(fs::renameat(to, temp.as_slice(), to, path)?)
}

pub(crate) fn remove_file(git: &OwnedFd, path: &[u8]) -> io::Result<()> {
    fs_at::remove_all_at(git, path)?;
    // Remove empty parent directories, as git does for references.
    let mut dir = split(path).0;
    while dir.contains(&b'/') {
        if fs::unlinkat(git, dir, AtFlags::REMOVEDIR).is_err() {
            break;
        }
        dir = split(dir).0;
    }
    Ok(())
}

/// Larger reflogs lose their older half, because they are copied with every update.
const REFLOG_BYTES: usize = 128 << 10;

/// Appends a line to the reflogs of HEAD and `main`.
pub(crate) fn append_reflog(
    git: &OwnedFd,
    old: Oid,
    new: Oid,
    reason: &str,
    ownership: &Ownership,
    to_sync: &mut PendingSync,
) -> io::Result<()> {
    let seconds = fs_at::now_ns() / 1_000_000_000;
    let reason: String = reason.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let line = format!("{old} {new} eccfg <eccfg@localhost> {seconds} +0000\teccfg: {reason}\n");
    for path in [&b"logs/HEAD"[..], b"logs/refs/heads/main"] {
        let size = try_lstat_at(git, path)?.map(|stat| stat.size);
        if size.is_some_and(|size| size <= REFLOG_BYTES as u64) {
            append(git, path, line.as_bytes())?;
            continue;
        }
        let mut log = try_read_at(git, path)?.unwrap_or_default();
        let half = log.len() / 2;
        let cut = log[half..].iter().position(|b| *b == b'\n').map_or(0, |i| half + i + 1);
        log.drain(..cut);
        log.extend_from_slice(line.as_bytes());
        write_file(git, path, &log, ownership)?;
        to_sync.push_closed(git, path);
    }
    Ok(())
}

/// True if `path` exists, even as a dangling link.
pub(crate) fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn mount() -> Mount {
        Mount {
            name: "default".into(),
            at: String::new(),
            remote_url: "https://h:2027/default.git".into(),
            ca: Some("/ca \"x\".pem".into()),
        }
    }

    #[test]
    fn changing_remote_keeps_other_configuration() {
        let config = format!("{}[user]\n\tname = A\n[http \"https://other\"]\n\tproxy = p\n", config(&mount()));
        let new = Mount { remote_url: "https://new/default.git".into(), ca: None, ..mount() };
        let changed = with_remote(&config, &new);
        assert!(
            changed.contains("name = A")
                && changed.contains("proxy = p")
                && changed.contains("merge = refs/heads/main")
        );
        assert!(
            changed.contains("https://new/default.git")
                && !changed.contains("https://h:2027")
                && !changed.contains("sslCAInfo")
        );
        assert_eq!(with_remote(&changed, &new), changed);
    }

    #[test]
    fn mirror_skips_managed_files() {
        let temp = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("a/hooks/x", "new"),
            ("a/HEAD", "h"),
            ("a/index", "i"),
            ("b/HEAD", "h"),
            ("b/refs/stash", "s"),
            ("b/index", "j"),
            ("b/refs/heads", "f"),
        ] {
            let path = temp.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        std::fs::create_dir_all(temp.path().join("a/refs/heads")).unwrap();
        std::fs::write(temp.path().join("a/refs/heads/topic"), "t").unwrap();
        let [a, b] = ["a", "b"].map(|n| fs_at::open_dir(&temp.path().join(n)).unwrap());
        mirror(&a, &b, &mut PendingSync::default()).unwrap();
        let read = |p: &str| std::fs::read_to_string(temp.path().join(p)).ok();
        assert_eq!(read("b/hooks/x").as_deref(), Some("new"));
        assert_eq!(read("b/refs/heads/topic").as_deref(), Some("t"));
        assert_eq!((read("b/refs/stash"), read("b/index").as_deref()), (None, Some("j")));
    }

    #[test]
    fn equal_full_reflog_is_not_copied() {
        let trees = [1, 2].map(|seconds| {
            let temp = tempfile::tempdir().unwrap();
            std::fs::create_dir(temp.path().join("logs")).unwrap();
            let log = std::fs::File::create(temp.path().join("logs/HEAD")).unwrap();
            log.set_len(REFLOG_BYTES as u64 + 200).unwrap();
            log.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds)).unwrap();
            temp
        });
        let from = fs_at::open_dir(trees[0].path()).unwrap();
        let to = fs_at::open_dir(trees[1].path()).unwrap();
        mirror(&from, &to, &mut PendingSync::default()).unwrap();
        assert_eq!(fs_at::lstat_at(&to, b"logs/HEAD").unwrap().mtime_ns, 2_000_000_000);
    }
}
