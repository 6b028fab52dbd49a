//! File system calls relative to an open directory (`openat` and its family).
//!
//! Working with descriptors keeps an operation inside the tree that it began in, even if the trees are
//! exchanged meanwhile. It never follows a symbolic link on the way, and the length of paths is unlimited.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{self, AtFlags, FileType, Mode as Perm, OFlags, RawDir, RenameFlags, Stat};
use rustix::io::Errno;

/// The part of `lstat` that shows whether a file was changed, as git keeps it in its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct StatData {
    pub ino: u64,
    pub size: u64,
    pub mtime_ns: i64,
    pub ctime_ns: i64,
    /// `st_mode`: type and permissions.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub dev: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum FileKind {
    File,
    Exec,
    Symlink,
    /// A socket, fifo or device: never versioned, only carried along.
    Special,
    Dir,
}

impl FileKind {
    pub(crate) fn mode(self) -> Option<crate::Mode> {
        match self {
            FileKind::File => Some(crate::Mode::File),
            FileKind::Exec => Some(crate::Mode::Exec),
            FileKind::Symlink => Some(crate::Mode::Symlink),
            FileKind::Special | FileKind::Dir => None,
        }
    }

    pub(crate) fn is_file(self) -> bool {
        matches!(self, FileKind::File | FileKind::Exec)
    }
}

impl StatData {
    pub(crate) fn of(stat: &Stat) -> StatData {
        StatData {
            ino: stat.st_ino,
            size: stat.st_size as u64,
            mtime_ns: stat.st_mtime.wrapping_mul(1_000_000_000).wrapping_add(stat.st_mtime_nsec as i64),
            ctime_ns: stat.st_ctime.wrapping_mul(1_000_000_000).wrapping_add(stat.st_ctime_nsec as i64),
            mode: stat.st_mode,
            uid: stat.st_uid,
            gid: stat.st_gid,
            dev: stat.st_dev,
        }
    }

    /// As in git, a file is executable if its owner may execute it.
    pub(crate) fn kind(&self) -> FileKind {
        match FileType::from_raw_mode(self.mode) {
            FileType::RegularFile if self.mode & 0o100 != 0 => FileKind::Exec,
            FileType::RegularFile => FileKind::File,
            FileType::Symlink => FileKind::Symlink,
            FileType::Directory => FileKind::Dir,
            _ => FileKind::Special,
        }
    }

    pub(crate) fn perm(&self) -> u32 {
        self.mode & 0o7777
    }
}

pub(crate) fn lstat_at(dir: impl AsFd, name: &[u8]) -> io::Result<StatData> {
    Ok(StatData::of(&fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?))
}

/// Like [`lstat_at`]; `None` if the name does not exist.
pub(crate) fn try_lstat_at(dir: impl AsFd, name: &[u8]) -> io::Result<Option<StatData>> {
    match fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) => Ok(Some(StatData::of(&stat))),
        Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
        Err(err) => Err(err.into()),
    }
}

pub(crate) fn open_dir(path: &Path) -> io::Result<OwnedFd> {
    Ok(fs::open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Perm::empty())?)
}

/// Opens a directory below `dir`; fails on a symbolic link.
pub(crate) fn open_dir_at(dir: impl AsFd, name: &[u8]) -> io::Result<OwnedFd> {
    Ok(fs::openat(dir, name, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Perm::empty())?)
}

/// The names in a directory, unsorted, without `.` and `..`. The type is `Unknown` on some file systems.
pub(crate) fn list(dir: impl AsFd) -> io::Result<Vec<(Vec<u8>, FileType)>> {
    // Descriptors share their read position with their duplicates; a new one starts at the beginning.
    list_unread(&open_dir_at(dir, b".")?)
}

/// Like [`list`], for a descriptor that was just opened.
pub(crate) fn list_unread(dir: &OwnedFd) -> io::Result<Vec<(Vec<u8>, FileType)>> {
    let mut buffer = [MaybeUninit::<u8>::uninit(); 16 * 1024];
    let mut entries = RawDir::new(dir, &mut buffer);
    let mut names = Vec::new();
    while let Some(entry) = entries.next() {
        let entry = entry?;
        let name = entry.file_name().to_bytes();
        if name != b"." && name != b".." {
            names.push((name.to_vec(), entry.file_type()));
        }
    }
    Ok(names)
}

/// Enough for references, ids and states, of which an update reads hundreds.
const SMALL_FILE_BYTES: usize = 512;

pub(crate) fn read_at(dir: impl AsFd, name: &[u8]) -> io::Result<Vec<u8>> {
    let fd =
        fs::openat(dir, name, OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Perm::empty())?;
    let mut file = std::fs::File::from(fd);
    let mut data = Vec::with_capacity(SMALL_FILE_BYTES);
    // Without a limit, `read_to_end` first makes two system calls for the size and the position.
    let mut start = io::Read::take(&file, SMALL_FILE_BYTES as u64);
    if io::Read::read_to_end(&mut start, &mut data)? == SMALL_FILE_BYTES {
        io::Read::read_to_end(&mut file, &mut data)?;
    }
    Ok(data)
}

pub(crate) fn try_read_at(dir: impl AsFd, name: &[u8]) -> io::Result<Option<Vec<u8>>> {
    match read_at(dir, name) {
        Ok(data) => Ok(Some(data)),
        Err(err) if matches!(err.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        Err(err) => Err(err),
    }
}

/// The content of a file or the target of a link. The stat data is taken *before* reading, so that a
/// concurrent write makes it outdated instead of going unnoticed.
pub(crate) fn read_content_at(dir: impl AsFd, name: &[u8]) -> io::Result<(StatData, Vec<u8>)> {
    let dir = dir.as_fd();
    let stat = lstat_at(dir, name)?;
    let data = match stat.kind() {
        FileKind::File | FileKind::Exec => read_at(dir, name)?,
        FileKind::Symlink => fs::readlinkat(dir, name, Vec::new())?.into_bytes(),
        FileKind::Special | FileKind::Dir => return Err(io::Error::from(io::ErrorKind::InvalidInput)),
    };
    Ok((stat, data))
}

/// Creates `name`, which must not exist, with exactly these permissions, regardless of the umask.
pub(crate) fn create_at(dir: impl AsFd, name: &[u8], data: &[u8], perm: u32) -> io::Result<OwnedFd> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let fd = fs::openat(dir, name, flags, Perm::from_raw_mode(perm & 0o777))?;
    let mut file = std::fs::File::from(fd);
    io::Write::write_all(&mut file, data)?;
    let fd = OwnedFd::from(file);
    if fs::fstat(&fd)?.st_mode & 0o7777 != perm {
        fs::fchmod(&fd, Perm::from_raw_mode(perm))?;
    }
    Ok(fd)
}

/// Creates or replaces `name` atomically.
pub(crate) fn write_atomic_at(dir: impl AsFd, name: &[u8], data: &[u8], perm: u32, sync: bool) -> io::Result<()> {
    let dir = dir.as_fd();
    let temp = temp_name();
    let fd = create_at(dir, &temp, data, perm)?;
    if sync {
        fs::fdatasync(&fd)?;
    }
    fs::renameat(dir, temp.as_slice(), dir, name).inspect_err(|_| {
        let _ = fs::unlinkat(dir, temp.as_slice(), AtFlags::empty());
    })?;
    Ok(())
}

/// Opens a file to patch it in place. `None` unless its stat data is `expected` and it has no other name.
pub(crate) fn open_unchanged_at(dir: impl AsFd, name: &[u8], expected: &StatData) -> io::Result<Option<std::fs::File>> {
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let Ok(fd) = fs::openat(dir, name, flags, fs::Mode::empty()) else { return Ok(None) };
    let stat = fs::fstat(&fd)?;
    Ok((StatData::of(&stat) == *expected && stat.st_nlink == 1).then(|| fd.into()))
}

/// A unique temporary name.
pub(crate) fn temp_name() -> Vec<u8> {
    format!(".eccfg-tmp-{}", unique_id()).into_bytes()
}

/// An id that is unique among all processes and calls.
pub(crate) fn unique_id() -> String {
    use std::sync::atomic::{AtomicU64, Ordering};
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    let now = now_ns();
    format!("{:x}-{:x}-{:x}", std::process::id(), now, COUNTER.fetch_add(1, Ordering::Relaxed))
}

/// Access and modification time.
pub(crate) fn times(time_ns: i64) -> fs::Timestamps {
    let time =
        fs::Timespec { tv_sec: time_ns.div_euclid(1_000_000_000), tv_nsec: time_ns.rem_euclid(1_000_000_000) as _ };
    fs::Timestamps { last_access: time, last_modification: time }
}

pub(crate) fn now_ns() -> i64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0, |d| d.as_nanos() as i64)
}

/// Swaps two directories atomically.
pub(crate) fn exchange(a_dir: impl AsFd, a: &[u8], b_dir: impl AsFd, b: &[u8]) -> io::Result<()> {
    Ok(fs::renameat_with(a_dir, a, b_dir, b, RenameFlags::EXCHANGE)?)
}

/// Removes a file, or a directory recursively. Idempotent.
pub(crate) fn remove_all_at(dir: impl AsFd, name: &[u8]) -> io::Result<()> {
    let dir = dir.as_fd();
    match fs::unlinkat(dir, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(Errno::ISDIR | Errno::PERM) => {}
        Err(err) => return Err(err.into()),
    }
    let sub = match open_dir_at(dir, name) {
        Ok(sub) => sub,
        Err(err) if err.raw_os_error() == Some(Errno::ACCESS.raw_os_error()) => {
            fs::chmodat(dir, name, Perm::RWXU, AtFlags::empty())?;
            open_dir_at(dir, name)?
        }
        Err(err) => return Err(err),
    };
    for (child, _) in list(&sub)? {
        remove_all_at(&sub, &child)?;
    }
    drop(sub);
    Ok(fs::unlinkat(dir, name, AtFlags::REMOVEDIR)?)
}

/// Creates a directory with exactly these permissions, if it does not exist.
pub(crate) fn ensure_dir_at(dir: impl AsFd, name: &[u8], perm: u32) -> io::Result<()> {
    let dir = dir.as_fd();
    match fs::mkdirat(dir, name, Perm::from_raw_mode(perm | 0o700)) {
        Ok(()) => Ok(fs::chmodat(dir, name, Perm::from_raw_mode(perm), AtFlags::empty())?),
        Err(Errno::EXIST) => Ok(()),
        Err(err) => Err(err.into()),
    }
}

/// Splits a path into its parent directory and its last component.
pub(crate) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (b"", path),
    }
}

/// The parent directories of a path, outermost first, without the root: `a`, `a/b` for `a/b/c`.
pub(crate) fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(i, _)| &path[..i])
}

/// Opens the directories of many paths, keeping the common ones open. Fast if the paths are sorted; correct
/// in any order unless directories are renamed meanwhile.
pub(crate) struct DirCursor {
    root: Arc<OwnedFd>,
    /// The path of the innermost directory in `stack`.
    open: Vec<u8>,
    stack: Vec<(usize, OwnedFd)>,
}

impl DirCursor {
    pub(crate) fn new(root: Arc<OwnedFd>) -> Self {
        DirCursor { root, open: Vec::new(), stack: Vec::new() }
    }

    /// The directory `path`. Fails if a part of it does not exist or is a link.
    pub(crate) fn dir(&mut self, path: &[u8]) -> io::Result<BorrowedFd<'_>> {
        self.dir_with(path, |_, _, _| Err(io::Error::from(io::ErrorKind::NotFound)))
    }

    /// The directory `path`; calls `make(parent, name, path)` for missing components.
    pub(crate) fn dir_with(
        &mut self,
        path: &[u8],
        mut make: impl FnMut(BorrowedFd<'_>, &[u8], &[u8]) -> io::Result<()>,
    ) -> io::Result<BorrowedFd<'_>> {
        while !is_at_or_below(path, &self.open) {
            self.stack.pop();
            let len = self.stack.last().map_or(0, |(len, _)| *len);
            self.open.truncate(len);
        }
        while self.open.len() < path.len() {
            let from = if self.open.is_empty() { 0 } else { self.open.len() + 1 };
            let to = path[from..].iter().position(|byte| *byte == b'/').map_or(path.len(), |i| from + i);
            let parent = self.stack.last().map_or(self.root.as_fd(), |(_, fd)| fd.as_fd());
            let fd = match open_dir_at(parent, &path[from..to]) {
                Err(err) if err.kind() == io::ErrorKind::NotFound => {
                    make(parent, &path[from..to], &path[..to])?;
                    open_dir_at(parent, &path[from..to])?
                }
                other => other?,
            };
            self.open = path[..to].to_vec();
            self.stack.push((to, fd));
        }
        Ok(self.stack.last().map_or(self.root.as_fd(), |(_, fd)| fd.as_fd()))
    }

    /// The parent directory of `path`, and the last component.
    pub(crate) fn parent<'p>(&mut self, path: &'p [u8]) -> io::Result<(BorrowedFd<'_>, &'p [u8])> {
        let (dir, name) = split(path);
        Ok((self.dir(dir)?, name))
    }

    /// `lstat`; `None` also if a parent directory is missing or not a directory.
    pub(crate) fn try_lstat(&mut self, path: &[u8]) -> io::Result<Option<StatData>> {
        match self.parent(path) {
            Ok((dir, name)) => try_lstat_at(dir, name),
            Err(err) if is_absent(&err) => Ok(None),
            Err(err) => Err(err),
        }
    }

    /// Closes all directories. Required after removing or replacing one.
    pub(crate) fn reset(&mut self) {
        self.open.clear();
        self.stack.clear();
    }
}

/// True if a path does not exist or leads through something that is no directory.
pub(crate) fn is_absent(err: &io::Error) -> bool {
    matches!(err.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
        || err.raw_os_error() == Some(Errno::LOOP.raw_os_error())
}

/// True if `path` equals `dir` or is below it. Everything is below the root, which is empty.
pub(crate) fn is_at_or_below(path: &[u8], dir: &[u8]) -> bool {
    dir.is_empty() || path.strip_prefix(dir).is_some_and(|rest| rest.is_empty() || rest[0] == b'/')
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn cursor_does_not_follow_links() {
        let temp = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(temp.path().join("a/b/c")).unwrap();
        std::fs::create_dir_all(temp.path().join("ab")).unwrap();
        std::fs::write(temp.path().join("a/b/c/f"), "x").unwrap();
        std::fs::write(temp.path().join("ab/g"), "y").unwrap();
        std::os::unix::fs::symlink("a", temp.path().join("link")).unwrap();
        let mut cursor = DirCursor::new(Arc::new(open_dir(temp.path()).unwrap()));
        for _ in 0..2 {
            assert_eq!(cursor.try_lstat(b"a/b/c/f").unwrap().unwrap().size, 1);
            assert_eq!(cursor.try_lstat(b"ab/g").unwrap().unwrap().kind(), FileKind::File);
            assert!(cursor.try_lstat(b"link/b").unwrap().is_none());
            assert!(cursor.try_lstat(b"ab/g/h").unwrap().is_none());
            assert!(cursor.try_lstat(b"a/x/y").unwrap().is_none());
        }
    }

    #[test]
    fn paths_are_split_and_compared() {
        assert_eq!(split(b"a/b/c"), (&b"a/b"[..], &b"c"[..]));
        assert_eq!(split(b"c"), (&b""[..], &b"c"[..]));
        assert_eq!(ancestors(b"a/b/c").collect::<Vec<_>>(), [&b"a"[..], b"a/b"]);
        assert!(is_at_or_below(b"a/b", b"a") && is_at_or_below(b"a", b"a") && !is_at_or_below(b"ab", b"a"));
    }

    #[test]
    fn trees_are_removed_recursively() {
        let temp = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(temp.path().join("t/a/b")).unwrap();
        std::fs::write(temp.path().join("t/a/b/f"), "x").unwrap();
        std::os::unix::fs::symlink("/etc", temp.path().join("t/etc")).unwrap();
        let dir = open_dir(temp.path()).unwrap();
        remove_all_at(&dir, b"t").unwrap();
        remove_all_at(&dir, b"t").unwrap();
        assert!(!temp.path().join("t").exists() && Path::new("/etc/passwd").exists());
    }

    #[test]
    fn small_and_large_files_are_read_whole() {
        let temp = tempfile::tempdir().unwrap();
        let dir = open_dir(temp.path()).unwrap();
        for len in [0, SMALL_FILE_BYTES - 1, SMALL_FILE_BYTES, SMALL_FILE_BYTES + 1, 100_000] {
            let data: Vec<u8> = (0..251).cycle().take(len).collect();
            std::fs::write(temp.path().join("file"), &data).unwrap();
            assert_eq!(read_at(&dir, b"file").unwrap(), data);
        }
    }
}
