//! Writes a download to its staging directory. The input is not verified yet, so nothing in it is trusted.
//!
//! Invariants:
//! * Each parent of a written path is a directory that this code has created, so no write follows a link.
//! * No link leads outside of the release, also not through other links.
//! * Files belong to the agent's user. They have no setuid or setgid bit, and only their owner may write them.

use std::cell::Cell;
use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, Cursor, Read, Write as _};
use std::num::NonZeroU64;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime};

use config_documents::schema::boot::Downloads;
use config_documents::schema::downloads::Download;
use tar::EntryType;

use super::error::{ArchiveError, Cause};
use super::manifest::{BUFFER_BYTES, Manifest, Member, Name, Stamp};
use super::store::{Staging, file_name};

const ALLOWED_MODE: u32 = 0o755;
/// What may precede the data of a member. `tar` reads long names and attributes into memory.
const MAX_HEADER_BYTES: u64 = 4 << 20;
/// Bounds the memory of the manifest. Longer names and targets of links use up the limit of members sooner.
const NAME_BYTES_PER_MEMBER: u64 = 256;
/// `xz -9` needs 65 MiB. zstd's own limit is 128 MiB.
const MAX_XZ_MEMORY_KIB: u32 = 512 << 10;
/// As in Linux.
const MAX_LINKS_IN_PATH: u32 = 40;
/// Writing to the disk begins after this much of a file, so that the final sync has little left to do.
const WRITEBACK_BYTES: u64 = 8 << 20;

pub(super) fn write(
    input: &mut dyn Read,
    staging: &Staging<'_>,
    download: &Download,
    limits: &Downloads,
) -> Result<Manifest, Cause> {
    let mut tree = Tree {
        staging,
        root: staging.root(),
        limits,
        manifest: Manifest::default(),
        written_bytes: 0,
        members: 0,
        name_bytes: 0,
        buffer: vec![0; BUFFER_BYTES],
    };
    if download.unpack {
        let names = Names { strip_top: download.strip_top, top: None };
        unpack(decompress(input)?, names, &mut tree)?;
    } else {
        tree.add_file(Path::new(file_name(download)), input, ALLOWED_MODE, None)?;
    }
    if tree.manifest.members.is_empty() {
        return Err(ArchiveError::Empty.into());
    }
    Ok(tree.manifest)
}

/// Recognises the compression by its first bytes, because a URL often has no extension.
fn decompress<'a>(input: &'a mut dyn Read) -> Result<Box<dyn Read + 'a>, ArchiveError> {
    let mut magic = Vec::new();
    Read::take(&mut *input, 6).read_to_end(&mut magic).map_err(ArchiveError::Damaged)?;
    let whole = BufReader::with_capacity(BUFFER_BYTES, Cursor::new(magic.clone()).chain(input));
    Ok(match magic[..] {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(whole)),
        [0xfd, b'7', b'z', b'X', b'Z', 0] => {
            Box::new(lzma_rust2::XzReader::new_mem_limit(whole, true, MAX_XZ_MEMORY_KIB))
        }
        // pzstd begins with a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Box::new(zstd::stream::read::Decoder::with_buffer(whole).map_err(ArchiveError::Damaged)?)
        }
        [b'P', b'K', 3, 4, ..] => return Err(ArchiveError::OtherFormat("a zip file")),
        _ if magic.trim_ascii_start().starts_with(b"<") => return Err(ArchiveError::OtherFormat("an HTML page")),
        _ => Box::new(whole),
    })
}

fn unpack(input: impl Read, mut names: Names, tree: &mut Tree<'_>) -> Result<(), Cause> {
    let allowed_bytes = Cell::new(MAX_HEADER_BYTES);
    let input = BufReader::with_capacity(BUFFER_BYTES, input);
    let mut archive = tar::Archive::new(Rationed { input, allowed_bytes: &allowed_bytes });
    for (index, entry) in archive.entries().map_err(ArchiveError::Damaged)?.enumerate() {
        let mut entry = match entry {
            Ok(entry) => entry,
            Err(_) if index == 0 => return Err(ArchiveError::NotTar.into()),
            Err(error) => return Err(ArchiveError::Damaged(error).into()),
        };
        allowed_bytes.set(entry.size());
        add_entry(&mut entry, &mut names, tree)?;
        allowed_bytes.set(MAX_HEADER_BYTES);
    }
    Ok(())
}

fn add_entry(entry: &mut tar::Entry<'_, impl Read>, names: &mut Names, tree: &mut Tree<'_>) -> Result<(), Cause> {
    let written = entry.path().map_err(ArchiveError::Damaged)?.into_owned();
    let kind = match entry.header().entry_type() {
        // `git archive` stores the commit there.
        EntryType::XGlobalHeader => return Ok(()),
        EntryType::Regular if entry.path_bytes().ends_with(b"/") => EntryType::Directory,
        kind => kind,
    };
    let Some(path) = names.resolve(&written, kind.is_dir())? else { return Ok(()) };
    let mode = entry.header().mode().map_err(ArchiveError::Damaged)? & ALLOWED_MODE;
    let target = entry.link_name().map_err(ArchiveError::Damaged)?.unwrap_or_default().into_owned();
    match kind {
        EntryType::Directory => tree.add_directory(&path, mode),
        EntryType::Symlink => tree.add_link(&path, &target),
        EntryType::Link => tree.add_hard_link(&path, &names.resolve(&target, false)?.unwrap_or_default()),
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
            let seconds = entry.header().mtime().ok();
            let modified = seconds.and_then(|seconds| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds)));
            if tree.add_file(&path, entry, mode, modified)? < entry.size() {
                return Err(ArchiveError::Damaged(io::ErrorKind::UnexpectedEof.into()).into());
            }
            Ok(())
        }
        _ => Err(ArchiveError::Special(written).into()),
    }
}

/// Turns the names in an archive into paths inside the release.
struct Names {
    strip_top: bool,
    top: Option<OsString>,
}

impl Names {
    /// Returns `None` for the directory of the release itself, and for its attributes.
    fn resolve(&mut self, written: &Path, is_directory: bool) -> Result<Option<PathBuf>, ArchiveError> {
        let mut names = Vec::new();
        for component in written.components() {
            match component {
                Component::Normal(name) => names.push(name),
                Component::CurDir => {}
                _ => return Err(ArchiveError::Outside(written.to_owned())),
            }
        }
        if self.strip_top && !names.is_empty() {
            let top = names.remove(0);
            // macOS stores the attributes of the top directory beside it.
            if names.is_empty() && !is_directory && top.as_encoded_bytes().starts_with(b"._") {
                return Ok(None);
            }
            let is_other_top = self.top.get_or_insert_with(|| top.to_owned()) != top;
            if is_other_top || (names.is_empty() && !is_directory) {
                return Err(ArchiveError::NoTop(written.to_owned()));
            }
        }
        Ok((!names.is_empty()).then(|| names.iter().collect()))
    }
}

/// The files that were written so far. Paths are relative to the release.
struct Tree<'a> {
    staging: &'a Staging<'a>,
    root: PathBuf,
    limits: &'a Downloads,
    manifest: Manifest,
    written_bytes: u64,
    members: u64,
    name_bytes: u64,
    buffer: Vec<u8>,
}

impl Tree<'_> {
    fn add_directory(&mut self, path: &Path, mode: u32) -> Result<(), Cause> {
        self.add_parents(path)?;
        self.ensure_directory(path)?;
        self.set_mode(path, mode | 0o700)
    }

    /// Returns the size.
    fn add_file(
        &mut self,
        path: &Path,
        content: &mut dyn Read,
        mode: u32,
        modified: Option<SystemTime>,
    ) -> Result<u64, Cause> {
        let mut file = File::create_new(self.vacate(path)?).map_err(self.staging.write_error())?;
        let (size_bytes, crc32c) = self.copy(content, &mut file)?;
        let stamp = finish(&file, mode, modified).map_err(self.staging.write_error())?;
        self.record(path, Member::File { mode, size_bytes, crc32c, stamp })?;
        Ok(size_bytes)
    }

    fn add_link(&mut self, path: &Path, target: &Path) -> Result<(), Cause> {
        symlink(target, self.vacate(path)?).map_err(self.staging.write_error())?;
        self.record(path, Member::Link { target: Name::of(target) })
    }

    fn add_hard_link(&mut self, path: &Path, original: &Path) -> Result<(), Cause> {
        let Some(member @ Member::File { .. }) = self.manifest.get(original).cloned() else {
            return Err(ArchiveError::HardLink(path.to_owned()).into());
        };
        // GNU tar writes such a link for a file that it is given twice.
        if path != original {
            fs::hard_link(self.root.join(original), self.vacate(path)?).map_err(self.staging.write_error())?;
        }
        self.record(path, member)
    }

    /// Prepares the place of a file or link, and returns its whole path. As with `tar`, the later of two members wins.
    fn vacate(&mut self, path: &Path) -> Result<PathBuf, Cause> {
        self.add_parents(path)?;
        let whole = self.root.join(path);
        match self.manifest.get(path) {
            None => {}
            Some(Member::Directory) => return Err(ArchiveError::Conflict(path.to_owned()).into()),
            Some(_) => fs::remove_file(&whole).map_err(self.staging.write_error())?,
        }
        Ok(whole)
    }

    fn add_parents(&mut self, path: &Path) -> Result<(), Cause> {
        let mut parent = PathBuf::new();
        for name in path.parent().into_iter().flatten() {
            parent.push(name);
            self.ensure_directory(&parent)?;
        }
        Ok(())
    }

    fn ensure_directory(&mut self, path: &Path) -> Result<(), Cause> {
        match self.manifest.get(path) {
            Some(Member::Directory) => Ok(()),
            Some(_) => Err(ArchiveError::Conflict(path.to_owned()).into()),
            None => {
                fs::create_dir(self.root.join(path)).map_err(self.staging.write_error())?;
                self.set_mode(path, ALLOWED_MODE)?;
                self.record(path, Member::Directory)
            }
        }
    }

    fn set_mode(&self, path: &Path, mode: u32) -> Result<(), Cause> {
        Ok(fs::set_permissions(self.root.join(path), Permissions::from_mode(mode))
            .map_err(self.staging.write_error())?)
    }

    fn record(&mut self, path: &Path, member: Member) -> Result<(), Cause> {
        self.members += 1;
        let name = Name::of(path);
        self.name_bytes += name.size_bytes();
        if let Member::Link { target } = &member {
            self.name_bytes += target.size_bytes();
        }
        if self.members.max(self.name_bytes / NAME_BYTES_PER_MEMBER) > self.limits.members {
            return Err(Cause::TooManyMembers(self.limits.members));
        }
        self.manifest.members.insert(name, member);
        Ok(())
    }

    /// Returns the size and the CRC.
    fn copy(&mut self, content: &mut dyn Read, file: &mut File) -> Result<(u64, u32), Cause> {
        let mut size_bytes = 0;
        let mut flushed_bytes = 0;
        let mut crc = 0;
        loop {
            let length = content.read(&mut self.buffer).map_err(ArchiveError::Damaged)?;
            if length == 0 {
                return Ok((size_bytes, crc));
            }
            size_bytes += length as u64;
            self.written_bytes += length as u64;
            if self.written_bytes > self.limits.size.bytes() {
                return Err(Cause::TooLarge(self.limits.size));
            }
            crc = crc32c::crc32c_append(crc, &self.buffer[..length]);
            file.write_all(&self.buffer[..length]).map_err(self.staging.write_error())?;
            if size_bytes - flushed_bytes >= WRITEBACK_BYTES {
                start_writeback(file, flushed_bytes, size_bytes - flushed_bytes);
                flushed_bytes = size_bytes;
            }
        }
    }
}

/// For dirty pages, this advice starts the write and does not wait. It only saves time, so its failure is ignored.
fn start_writeback(file: &File, offset: u64, length: u64) {
    let _ = rustix::fs::fadvise(file, offset, NonZeroU64::new(length), rustix::fs::Advice::DontNeed);
}

fn finish(file: &File, mode: u32, modified: Option<SystemTime>) -> io::Result<Stamp> {
    file.set_permissions(Permissions::from_mode(mode))?;
    if let Some(modified) = modified {
        file.set_modified(modified)?;
    }
    Ok(Stamp::of(&file.metadata()?))
}

/// It needs the whole manifest, because a later link can change where an earlier one leads.
pub(super) fn check_links(manifest: &Manifest) -> Result<(), ArchiveError> {
    for (name, member) in &manifest.members {
        let mut links_left = MAX_LINKS_IN_PATH;
        let is_link = matches!(member, Member::Link { .. });
        if is_link && follow(manifest, PathBuf::new(), &name.to_path(), &mut links_left).is_none() {
            return Err(ArchiveError::Outside(name.to_path()));
        }
    }
    Ok(())
}

/// Resolves `path` from the directory `at`, as the kernel does. Returns `None` if it leaves the release, or loops.
fn follow(manifest: &Manifest, mut at: PathBuf, path: &Path, links_left: &mut u32) -> Option<PathBuf> {
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => at = at.parent()?.to_owned(),
            Component::Normal(name) => match manifest.get(&at.join(name)) {
                Some(Member::Link { target }) => {
                    *links_left = links_left.checked_sub(1)?;
                    at = follow(manifest, at, &target.to_path(), links_left)?;
                }
                _ => at.push(name),
            },
            Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(at)
}

/// A reader that fails once it has returned the allowed bytes.
struct Rationed<'a, R> {
    input: R,
    allowed_bytes: &'a Cell<u64>,
}

impl<R: Read> Read for Rationed<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        let left = self.allowed_bytes.get().checked_sub(length as u64);
        self.allowed_bytes.set(left.ok_or_else(|| io::Error::other("the header of a member is too long"))?);
        Ok(length)
    }
}
