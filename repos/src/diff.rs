//! Diffs: which files differ between two trees, and unified diffs of their contents.
//!
//! Equal subtrees are never opened, so the cost is proportional to the change. A rename is a deletion and an
//! addition, here as everywhere else in this project. Only a patch for people may show it as one.

use std::collections::{HashMap, HashSet};

use gix::diff::blob::{Algorithm, Diff, InternedInput};

use crate::gix;
use crate::path::join_bytes;
use crate::reader::{Mode, Reader, valid_entry};
use crate::tree;
use crate::{Oid, RepoPath, Result, binary_patch, renames};

/// A file that differs between two trees. Directories are never listed, only the files in them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub path: RepoPath,
    /// `None` if the file was added.
    pub old: Option<(Mode, Oid)>,
    /// `None` if the file was deleted.
    pub new: Option<(Mode, Oid)>,
}

/// Options of [`Reader::patch`].
#[derive(Debug, Clone)]
pub struct PatchOptions {
    /// Unchanged lines around each hunk.
    pub context: u32,
    /// The text is truncated before it grows beyond this.
    pub limit_bytes: usize,
    /// Files larger than this are not compared by lines.
    pub max_file_bytes: u64,
    /// Only this file or directory.
    pub path: Option<RepoPath>,
    /// Include the content of binary files, so that `git apply` accepts the patch. Otherwise they are only
    /// mentioned.
    pub binary: bool,
    /// Show a moved file as a rename, with what changed in it.
    pub renames: bool,
    /// Applied to each text before it is compared. Such a patch is only for people.
    pub redact: Option<fn(Vec<u8>) -> Vec<u8>>,
}

impl Default for PatchOptions {
    fn default() -> Self {
        PatchOptions {
            context: 3,
            limit_bytes: 1 << 20,
            max_file_bytes: 4 << 20,
            path: None,
            binary: false,
            renames: false,
            redact: None,
        }
    }
}

/// A unified diff with git's headers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Patch {
    /// Accepted by `git apply`, unless binary files are only mentioned. Not necessarily UTF-8.
    pub text: Vec<u8>,
    /// `limit_bytes` was reached: files are missing at the end.
    pub truncated: bool,
    /// The number of files that differ, including those missing in `text`.
    pub files: usize,
}

/// The names of a file in a patch.
struct Names<'a> {
    old: &'a RepoPath,
    new: &'a RepoPath,
    /// In percent, if it was moved.
    similarity: Option<u64>,
}

/// Like git, a file with a NUL byte in this many leading bytes is binary.
const BINARY_PROBE_BYTES: usize = 8000;

impl Reader {
    /// The files that differ between two trees, in the order of git's index. `None` is the empty tree.
    pub fn changes(&self, old_tree: Option<Oid>, new_tree: Oid) -> Result<Vec<Change>> {
        let mut out = Vec::new();
        self.compare(old_tree, Some(new_tree), &[], &mut out)?;
        out.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        Ok(out)
    }

    fn compare(&self, old: Option<Oid>, new: Option<Oid>, directory: &[u8], out: &mut Vec<Change>) -> Result<()> {
        if old == new {
            return Ok(());
        }
        let (old_data, new_data) = (self.tree_or_nothing(old)?, self.tree_or_nothing(new)?);
        let (old_entries, new_entries) = (entries_by_name(old, &old_data)?, entries_by_name(new, &new_data)?);
        let (mut old_rest, mut new_rest) = (&old_entries[..], &new_entries[..]);
        // A merge join over both lists. They are sorted by name alone, so a file and a directory of one name
        // meet.
        loop {
            let (name, old_item, new_item) = match (old_rest.first(), new_rest.first()) {
                (None, None) => return Ok(()),
                (Some(old), Some(new)) if old.0 == new.0 => (old.0, Some(old.1), Some(new.1)),
                (Some(old), Some(new)) if old.0 > new.0 => (new.0, None, Some(new.1)),
                (Some(old), _) => (old.0, Some(old.1), None),
                (None, Some(new)) => (new.0, None, Some(new.1)),
            };
            old_rest = &old_rest[usize::from(old_item.is_some())..];
            new_rest = &new_rest[usize::from(new_item.is_some())..];
            if old_item == new_item {
                continue;
            }
            let path = join_bytes(directory, name);
            self.compare(directory_of(old_item), directory_of(new_item), &path, out)?;
            let (old, new) = (file_of(old_item), file_of(new_item));
            if old != new {
                out.push(Change { path: RepoPath::from_tree(path), old, new });
            }
        }
    }

    fn tree_or_nothing(&self, tree: Option<Oid>) -> Result<Vec<u8>> {
        tree.map_or_else(|| Ok(Vec::new()), |id| self.tree_data(id))
    }

    /// The unified diff of two trees.
    pub fn patch(&self, old_tree: Option<Oid>, new_tree: Oid, options: &PatchOptions) -> Result<Patch> {
        let mut changes = self.changes(old_tree, new_tree)?;
        if let Some(path) = &options.path {
            changes.retain(|change| change.path.starts_with(path));
        }
        self.patch_of(&changes, options)
    }

    /// The unified diff of some changes between two trees.
    pub fn patch_of(&self, changes: &[Change], options: &PatchOptions) -> Result<Patch> {
        let moved =
            if options.renames { renames::find(self, changes, options.max_file_bytes)? } else { HashMap::new() };
        let sources: HashSet<usize> = moved.values().map(|source| source.deleted).collect();
        let mut patch = Patch { files: changes.len() - sources.len(), ..Patch::default() };
        for (at, change) in changes.iter().enumerate().filter(|(at, _)| !sources.contains(at)) {
            let text = match moved.get(&at) {
                Some(source) => {
                    let former = &changes[source.deleted];
                    let names = Names { old: &former.path, new: &change.path, similarity: Some(source.similarity) };
                    self.same_type_patch(&names, former.old, change.new, options)?
                }
                None => self.file_patch(change, options)?,
            };
            if patch.text.len() + text.len() > options.limit_bytes {
                patch.truncated = true;
                break;
            }
            patch.text.extend_from_slice(&text);
        }
        Ok(patch)
    }

    fn file_patch(&self, change: &Change, options: &PatchOptions) -> Result<Vec<u8>> {
        match (change.old, change.new) {
            // Git shows a change of type as a deletion and an addition.
            (Some(old), Some(new)) if old.0.is_file() != new.0.is_file() => {
                let mut text = self.file_patch(&Change { new: None, ..change.clone() }, options)?;
                text.extend(self.file_patch(&Change { old: None, ..change.clone() }, options)?);
                Ok(text)
            }
            (old, new) => {
                let names = Names { old: &change.path, new: &change.path, similarity: None };
                self.same_type_patch(&names, old, new, options)
            }
        }
    }

    fn same_type_patch(
        &self,
        names: &Names<'_>,
        old: Option<(Mode, Oid)>,
        new: Option<(Mode, Oid)>,
        options: &PatchOptions,
    ) -> Result<Vec<u8>> {
        let (a, b) = (prefixed("a/", names.old), prefixed("b/", names.new));
        let mut text = format!("diff --git {a} {b}\n");
        match (old, new) {
            (None, Some((mode, _))) => text.push_str(&format!("new file mode {mode}\n")),
            (Some((mode, _)), None) => text.push_str(&format!("deleted file mode {mode}\n")),
            (Some((was, _)), Some((is, _))) if was != is => text.push_str(&format!("old mode {was}\nnew mode {is}\n")),
            _ => {}
        }
        if let Some(similarity) = names.similarity {
            let (from, to) = (prefixed("", names.old), prefixed("", names.new));
            text.push_str(&format!("similarity index {similarity}%\nrename from {from}\nrename to {to}\n"));
        }
        let id_of = |side: Option<(Mode, Oid)>| side.map_or(Oid::NULL, |(_, id)| id);
        if id_of(old) == id_of(new) {
            return Ok(text.into_bytes());
        }
        let mode_after = match (old, new) {
            (Some((was, _)), Some((is, _))) if was == is => format!(" {is}"),
            _ => String::new(),
        };
        let sides = (self.text(old, options)?, self.text(new, options)?);
        let content = |side: Option<(Mode, Oid)>| {
            side.map_or_else(|| Ok(Vec::new()), |(_, id)| self.blob(id, options.limit_bytes as u64))
        };
        if options.binary
            && (sides.0.is_none() || sides.1.is_none())
            // A file over the limit of the patch is only mentioned.
            && let (Ok(before), Ok(after)) = (content(old), content(new))
        {
            // git demands whole ids here, to be sure that it has the right file.
            text.push_str(&format!("index {}..{}{mode_after}\n", id_of(old), id_of(new)));
            let mut text = text.into_bytes();
            binary_patch::write(&before, &after, &mut text).expect("writing to memory does not fail");
            return Ok(text);
        }
        text.push_str(&format!("index {}..{}{mode_after}\n", id_of(old).short(), id_of(new).short()));
        let (Some(before), Some(after)) = sides else {
            let side = |name: &str, side: Option<(Mode, Oid)>| {
                if side.is_some() { name.to_owned() } else { "/dev/null".into() }
            };
            let files = format!("{} and {}", side(&a, old), side(&b, new));
            // `git apply` must refuse a patch that lacks a file, and it knows only git's words for that.
            if !options.binary && (self.is_too_large(old, options)? || self.is_too_large(new, options)?) {
                text.push_str(&format!("Files {files} differ, and are too large to compare\n"));
            } else {
                text.push_str(&format!("Binary files {files} differ\n"));
            }
            return Ok(text.into_bytes());
        };
        let hunks = Reader::hunks(&before, &after, options.context);
        if !hunks.is_empty() {
            // Like git, a tab ends a name with a space, so that patch(1) finds its end.
            let end = |name: &str| if name.contains(' ') && !name.starts_with('"') { "\t\n" } else { "\n" };
            text.push_str("--- ");
            text.push_str(&if old.is_some() { format!("{a}{}", end(&a)) } else { "/dev/null\n".into() });
            text.push_str("+++ ");
            text.push_str(&if new.is_some() { format!("{b}{}", end(&b)) } else { "/dev/null\n".into() });
        }
        let mut text = text.into_bytes();
        text.extend(hunks);
        Ok(text)
    }

    fn is_too_large(&self, side: Option<(Mode, Oid)>, options: &PatchOptions) -> Result<bool> {
        let Some((_, id)) = side else { return Ok(false) };
        Ok(self.header(id)?.is_some_and(|(_, bytes)| bytes > options.max_file_bytes))
    }

    /// The content of one side; `None` if it is binary or too large to be shown.
    fn text(&self, side: Option<(Mode, Oid)>, options: &PatchOptions) -> Result<Option<Vec<u8>>> {
        match side {
            None => Ok(Some(Vec::new())),
            Some((Mode::Submodule, id)) => Ok(Some(format!("Subproject commit {id}\n").into_bytes())),
            Some((_, id)) => match self.blob(id, options.max_file_bytes) {
                Ok(data) if is_binary(&data) => Ok(None),
                Ok(data) => Ok(Some(options.redact.unwrap_or(std::convert::identity)(data))),
                Err(crate::Error::TooLarge { .. }) => Ok(None),
                Err(err) => Err(err),
            },
        }
    }

    /// The hunks of a unified diff of two texts, without headers.
    pub fn hunks(old: &[u8], new: &[u8], context: u32) -> Vec<u8> {
        let input = InternedInput::new(old, new);
        let mut diff = Diff::compute(Algorithm::Histogram, &input);
        diff.postprocess_lines(&input);
        let mut out = Vec::new();
        let mut group: Vec<Span> = Vec::new();
        for hunk in diff.hunks() {
            let span = Span { old: (hunk.before.start, hunk.before.end), new: (hunk.after.start, hunk.after.end) };
            if group.last().is_some_and(|last| span.old.0 - last.old.1 > 2 * context) {
                write_group(&mut out, &input, &group, context);
                group.clear();
            }
            group.push(span);
        }
        write_group(&mut out, &input, &group, context);
        out
    }
}

/// The half-open ranges of differing lines in both texts.
struct Span {
    old: (u32, u32),
    new: (u32, u32),
}

fn write_group(out: &mut Vec<u8>, input: &InternedInput<&[u8]>, group: &[Span], context: u32) {
    let (Some(first), Some(last)) = (group.first(), group.last()) else { return };
    let old_len = input.before.len() as u32;
    let before = context.min(first.old.0);
    let after = context.min(old_len - last.old.1);
    let old = (first.old.0 - before, last.old.1 + after);
    let new = (first.new.0 - before, last.new.1 + after);
    out.extend_from_slice(format!("@@ -{} +{} @@\n", range(old), range(new)).as_bytes());
    let mut at = old.0;
    for span in group {
        lines(out, b' ', input, &input.before[at as usize..span.old.0 as usize]);
        lines(out, b'-', input, &input.before[span.old.0 as usize..span.old.1 as usize]);
        lines(out, b'+', input, &input.after[span.new.0 as usize..span.new.1 as usize]);
        at = span.old.1;
    }
    lines(out, b' ', input, &input.before[at as usize..old.1 as usize]);
}

/// A hunk's range in a unified diff: `start,count`, counted from one; `start-1,0` if it is empty.
fn range((start, end): (u32, u32)) -> String {
    match end - start {
        0 => format!("{start},0"),
        1 => format!("{}", start + 1),
        count => format!("{},{count}", start + 1),
    }
}

fn lines(out: &mut Vec<u8>, sign: u8, input: &InternedInput<&[u8]>, tokens: &[gix::diff::blob::Token]) {
    for token in tokens {
        let line = input.interner[*token];
        out.push(sign);
        out.extend_from_slice(line);
        if !line.ends_with(b"\n") {
            out.extend_from_slice(b"\n\\ No newline at end of file\n");
        }
    }
}

pub(crate) fn is_binary(data: &[u8]) -> bool {
    data[..data.len().min(BINARY_PROBE_BYTES)].contains(&0)
}

/// A path behind `a/` or `b/`, quoted as a whole where git would quote it.
fn prefixed(prefix: &str, path: &RepoPath) -> String {
    let mut bytes = prefix.as_bytes().to_vec();
    bytes.extend_from_slice(path.as_bytes());
    let plain = bytes.iter().all(|byte| (0x20..0x7f).contains(byte) && !matches!(byte, b'"' | b'\\'));
    if plain { String::from_utf8_lossy_owned(bytes) } else { crate::path::quote(&bytes) }
}

type TreeItem = (Mode, Oid);

/// The entries of a tree, sorted by name.
pub(crate) fn entries_by_name(id: Option<Oid>, data: &[u8]) -> Result<Vec<(&[u8], TreeItem)>> {
    let mut out = Vec::with_capacity(data.len() / tree::MIN_ENTRY_BYTES);
    for entry in tree::entries(data) {
        let (entry, mode) = valid_entry(id.unwrap_or(Oid::NULL), entry)?;
        out.push((entry.name, (mode, entry.id)));
    }
    // Tree order differs from this only for a directory next to names that continue its own.
    out.sort_unstable_by_key(|(name, _)| *name);
    Ok(out)
}

pub(crate) fn directory_of(item: Option<TreeItem>) -> Option<Oid> {
    item.filter(|(mode, _)| *mode == Mode::Dir).map(|(_, id)| id)
}

pub(crate) fn file_of(item: Option<TreeItem>) -> Option<TreeItem> {
    item.filter(|(mode, _)| *mode != Mode::Dir)
}
