//! Finds the commit that each line of a file is from, like `git blame`.
//!
//! The search begins with all lines at the newest commit. Lines that a parent has, too, are passed on to it; the
//! others are the commit's own. A parent with the same file gets all of them without a comparison.
//!
//! If the reader knows the revisions, a line is from the revision that added it to `main`, or from a commit that came
//! with that revision.

use std::collections::{BinaryHeap, HashMap};

use gix::diff::blob::{Algorithm, Diff, InternedInput};

use crate::gix;
use crate::reader::Reader;
use crate::{Oid, RepoPath, Result};

/// Where a line is from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlamedLine {
    pub commit: Oid,
    /// Its number in the file of that commit, from 1.
    pub line: u32,
}

/// The lines that may be from a commit.
struct Suspect {
    /// The file's content.
    blob: Oid,
    /// Each with its number in the newest file and in this one, sorted by the latter.
    lines: Vec<(u32, u32)>,
}

impl Reader {
    /// The origin of every line of a file. `None` if there is no file at `path`.
    pub fn blame(&self, commit: Oid, path: &RepoPath, limit_bytes: u64) -> Result<Option<Vec<BlamedLine>>> {
        let Some(blob) = self.blob_at(commit, path)? else { return Ok(None) };
        let text = self.blob(blob, limit_bytes)?;
        let count = InternedInput::new(&b""[..], &text[..]).after.len() as u32;
        let mut blamed = vec![BlamedLine { commit: Oid::NULL, line: 0 }; count as usize];
        let mut search = Search { suspects: HashMap::new(), queue: BinaryHeap::new(), added: HashMap::new() };
        search.add(self, commit, blob, (0..count).map(|line| (line, line)).collect())?;
        while let Some((_, commit)) = search.queue.pop() {
            // It may have been queued by several children.
            let Some(mut suspect) = search.suspects.remove(&commit) else { continue };
            // A merge has restored such a line from an older revision, so the line is the merge's own.
            if !search.added.is_empty() && self.revision_number(commit)?.is_some() {
                for (line, _) in &suspect.lines {
                    if let Some(origin) = search.added.get(line) {
                        blamed[*line as usize] = *origin;
                    }
                }
                suspect.lines.retain(|(line, _)| !search.added.contains_key(line));
            }
            for (line, here) in search.pass_on(self, commit, path, suspect, limit_bytes)? {
                blamed[line as usize] = BlamedLine { commit, line: here + 1 };
            }
        }
        Ok(Some(blamed))
    }

    fn blob_at(&self, commit: Oid, path: &RepoPath) -> Result<Option<Oid>> {
        let entry = self.entry(self.tree_of(commit)?, path)?;
        Ok(entry.filter(|entry| entry.mode.is_blob()).map(|entry| entry.id))
    }
}

struct Search {
    suspects: HashMap<Oid, Suspect>,
    /// By time: a commit comes after its children, as far as the times are right.
    queue: BinaryHeap<(i64, Oid)>,
    /// The lines that a revision of several commits has added, by their number in the newest file.
    added: HashMap<u32, BlamedLine>,
}

impl Search {
    fn add(&mut self, reader: &Reader, commit: Oid, blob: Oid, lines: Vec<(u32, u32)>) -> Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        self.queue.push((reader.links(commit, &mut Vec::new())?.time_s, commit));
        let suspect = self.suspects.entry(commit).or_insert_with(|| Suspect { blob, lines: Vec::new() });
        if suspect.lines.is_empty() {
            // The lines of one child are sorted already.
            suspect.lines = lines;
        } else {
            suspect.lines.extend(lines);
            suspect.lines.sort_unstable_by_key(|(_, here)| *here);
        }
        Ok(())
    }

    /// Passes lines on to the parents that have them. Returns the others.
    fn pass_on(
        &mut self,
        reader: &Reader,
        commit: Oid,
        path: &RepoPath,
        mut suspect: Suspect,
        limit_bytes: u64,
    ) -> Result<Vec<(u32, u32)>> {
        let parents = reader.links(commit, &mut Vec::new())?.parents;
        let predecessor = reader.predecessor_among(commit, &parents)?;
        if parents.as_slice() != predecessor.as_slice() && reader.revision_number(commit)?.is_some() {
            // Only the lines that the revision before lacks can be from the commits of this one.
            let blob = suspect.blob;
            let lines = self.pass_to(reader, predecessor.as_slice(), path, suspect, limit_bytes)?;
            self.added.extend(lines.iter().map(|(line, here)| (*line, BlamedLine { commit, line: here + 1 })));
            suspect = Suspect { blob, lines };
        }
        if let Some(first) = parents.first().filter(|_| !reader.may_change(commit, path)) {
            self.add(reader, *first, suspect.blob, suspect.lines)?;
            return Ok(Vec::new());
        }
        self.pass_to(reader, &parents, path, suspect, limit_bytes)
    }

    /// Passes lines on to those of `commits` that have them. Returns the others.
    fn pass_to(
        &mut self,
        reader: &Reader,
        commits: &[Oid],
        path: &RepoPath,
        suspect: Suspect,
        limit_bytes: u64,
    ) -> Result<Vec<(u32, u32)>> {
        let mut former = Vec::new();
        for parent in commits.iter().copied() {
            match reader.blob_at(parent, path)? {
                Some(blob) if blob == suspect.blob => {
                    self.add(reader, parent, blob, suspect.lines)?;
                    return Ok(Vec::new());
                }
                blob => former.extend(blob.map(|blob| (parent, blob))),
            }
        }
        let mut lines = suspect.lines;
        let text = if former.is_empty() { Vec::new() } else { reader.blob(suspect.blob, limit_bytes)? };
        for (parent, blob) in former {
            let before = reader.blob(blob, limit_bytes)?;
            let (known, own) = split(&before, &text, lines);
            self.add(reader, parent, blob, known)?;
            lines = own;
        }
        Ok(lines)
    }
}

/// A line's number in the newest file, and in another one.
type Numbers = (u32, u32);

/// The lines of `text` that `before` has, with their numbers there, and the others.
fn split(before: &[u8], text: &[u8], lines: Vec<Numbers>) -> (Vec<Numbers>, Vec<Numbers>) {
    let input = InternedInput::new(before, text);
    let mut diff = Diff::compute(Algorithm::Histogram, &input);
    diff.postprocess_lines(&input);
    let mut hunks = diff.hunks().peekable();
    let (mut known, mut own) = (Vec::new(), Vec::new());
    // The distance between the numbers of equal lines, behind the last hunk.
    let mut shift = 0;
    for (line, here) in lines {
        while let Some(hunk) = hunks.next_if(|hunk| hunk.after.end <= here) {
            shift = i64::from(hunk.before.end) - i64::from(hunk.after.end);
        }
        match hunks.peek() {
            Some(hunk) if hunk.after.start <= here => own.push((line, here)),
            _ => known.push((line, (i64::from(here) + shift) as u32)),
        }
    }
    (known, own)
}
