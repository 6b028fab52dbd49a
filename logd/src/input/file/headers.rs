//! Rotations while the daemon was stopped, of a text of which it knew only a header: a few lines without a time.
//!
//! Every generation may begin with these lines, so they do not identify the text. Its copy is the oldest rotated file
//! that has them, is not older than the last read, and is no other known text.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::Tailer;
use super::generations::rank_by_name;
use super::kinship::Kinship;
use super::missed::{Rotated, is_known_text, is_start_of};
use super::nearby::{Candidate, Nearby, Range};
use super::position::{COPY_BYTES, Inode, Mark, Position, State};
use super::rotated::Text;

impl Tailer {
    /// The unknown rotated files of a path that begin with a header, from a time on, the oldest first. Empty if the
    /// mark is more than a header.
    pub(super) fn generations_with(&self, header: &Mark, path: &Path, since_s: i64) -> Vec<Candidate> {
        if header.is_empty() || header.position >= COPY_BYTES {
            return Vec::new();
        }
        let mut others = self.stored_positions();
        others.retain(|(_, other)| other.mark != *header && !other.mark.is_empty());
        let is_other = |file: &Candidate| {
            let has_grown = others.iter().any(|(inode, other)| *inode == file.inode && other.mark.is_in(&file.file));
            has_grown || is_known_text(file, &others)
        };
        let nearby = Nearby::around(path, Range::Directory);
        let mut files = nearby.by_name(|file, found| {
            let is_original = nearby.originals.iter().any(|original| original == file);
            found.mtime() >= since_s && !is_original && Kinship::of(file, &nearby.originals) == Kinship::Rotated
        });
        files.retain(|file| Text::behind(file, header).is_some_and(|text| !text.is_distinctive()) && !is_other(file));
        files.sort_by_cached_key(|file| (file.changed, rank_by_name(&file.path)));
        files
    }

    /// True if a file that has the stored header cannot just have grown: a later copy continues it differently.
    pub(super) fn was_rotated(&self, file: &File, stored: &Position) -> bool {
        let differs =
            |copy: &Candidate| Text::behind(copy, &Mark::default()).is_some_and(|text| !is_start_of(text, file));
        stored.state == State::Open
            && self.generations_with(&stored.mark, &stored.path, stored.modified_s + 1).iter().any(differs)
    }

    /// Reports files behind a known text that consist of its header. They cannot be told from second copies of it.
    pub(super) fn report_equal_generations(&self, known: &Rotated, stored: &[(Inode, Position)]) {
        let open = stored.iter().filter(|(_, text)| text.path == known.path && text.state == State::Open);
        for (_, Position { mark, path, .. }) in open {
            let ends = |mut text: Text| text.read(&mut [0]).is_ok_and(|read| read == 0);
            let is_skipped =
                |file: &Candidate| !self.files.contains_key(&file.inode) && Text::behind(file, mark).is_some_and(ends);
            if let Some(equal) = self.generations_with(mark, path, known.changed.0 + 1).into_iter().find(is_skipped) {
                return self.feed.log.problems.may_be_missing(format!(
                    "{} is not read, because it has only lines that were read earlier: if they were written again \
                     while logd was stopped, these repetitions are missing",
                    equal.path.display()
                ));
            }
        }
    }
}
