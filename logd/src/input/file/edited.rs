//! Recognizes a log that was edited or trimmed, with an editor, `sed -i`, or
//! `tail -n 1000 app.log > app.new && mv app.new app.log`: only what follows the lines that were read is new.
//!
//! Such a text is in a new file under the old name, or was written again in place. So is the first text after a
//! rotation, and that one may repeat the last lines within the same second. Therefore the last known lines count
//! only if both texts have them once, and if the new text begins like the old one or with its last lines.
//!
//! Of a text that was edited while the daemon was stopped, only a [`Mark`] is left. Its last lines are then those
//! that have the mark's checksum, in its copy, in the journal or in the new text.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use ec_wire::daemons::logd::without_file_origin;
use logd_journal::{Batch, Item};
use memchr::{memchr_iter, memmem, memrchr, memrchr_iter};

use super::position::{COPY_BYTES, Inode, KNOWN_BYTES, MARK_BYTES, Mark, has_lines_with_times, has_time, read_up_to};
use super::{TailedFile, Tailer};
use crate::input::lines::Encoding;
use crate::log::Closed;

/// The part of the new text that is searched, from its end. Logs are trimmed to less.
const SEARCHED_BYTES: u64 = 16 << 20;
/// The journal's newest records, in which the last lines of a text are searched. Other files may have added some.
const RECENT_RECORDS: u64 = 1_000;

/// How a text shows that it was made of the old one.
#[derive(Debug, Clone, Copy)]
struct Evidence {
    /// It begins with the same line, which has a time.
    same_start: bool,
    /// It begins with so many of the last known bytes.
    known_bytes: usize,
}

impl Tailer {
    /// Continues a new file behind the lines that were read under its name. False if it may not be complete yet.
    pub(super) fn skip_edited(&mut self, inode: Inode) -> Result<bool, Closed> {
        let Some(new) = self.files.get(&inode).filter(|file| file.is_new) else { return Ok(true) };
        let is_former = |other: &&TailedFile| {
            let had_its_name = other.path == new.path || other.original_path == new.path;
            (other.renamed.is_some() && had_its_name) || other.former_path.as_ref() == Some(&new.path)
        };
        let mut end = None;
        for former in self.moved_files().map(|(_, file)| file).filter(is_former) {
            let same_start = begins_like(&new.file, &former.head);
            if same_start && new.is_being_written() {
                return Ok(false);
            }
            // A rotated file still has a name, unless it was compressed.
            let is_gone = former.file.metadata().is_ok_and(|found| found.nlink() == 0);
            let known_bytes = if is_gone { 0 } else { usize::MAX };
            // An entry that waits for more lines will be emitted from the old file.
            let position = former.offset;
            let before = position.min(KNOWN_BYTES as u64);
            let known = read_up_to(&former.file, position - before, before).unwrap_or_default();
            end = end.or_else(|| end_of_known(&new.file, &known, Evidence { same_start, known_bytes }));
        }
        self.continue_at(inode, end)?;
        Ok(true)
    }

    /// Continues a file that was written again in place. False if it has another text.
    pub(super) fn skip_rewritten(&mut self, inode: Inode) -> Result<bool, Closed> {
        let Some(file) = self.files.get(&inode).filter(|file| file.renamed.is_none()) else { return Ok(false) };
        // After a truncation, a service may repeat a few lines.
        let evidence = Evidence { same_start: begins_like(&file.file, &file.head), known_bytes: COPY_BYTES as usize };
        let end = end_of_known(&file.file, file.known(), evidence);
        self.continue_at(inode, end)
    }

    /// Continues the file at `path` if it was made of a text that an earlier run had read up to `mark`, whose last
    /// lines may be among those that are `known`. A text that has a copy may as well have been rotated.
    pub(super) fn skip_edited_while_stopped(
        &mut self,
        path: &Path,
        mark: Mark,
        known: &[u8],
        has_copy: bool,
    ) -> Result<bool, Closed> {
        let mut unread = self.files.iter().filter(|(_, file)| file.path == path && file.offset == 0);
        let Some((&inode, new)) = unread.next().filter(|_| mark.position >= MARK_BYTES as u64) else {
            return Ok(false);
        };
        let head = read_up_to(&new.file, 0, MARK_BYTES as u64).unwrap_or_default();
        let same_start = mark.fits_head(&head) && has_time(&head);
        let evidence = Evidence { same_start, known_bytes: if has_copy { COPY_BYTES as usize } else { 0 } };
        let end_by = |text: &[u8]| end_of_known(&new.file, known_in(text, mark)?, evidence);
        let end = end_by(known).or_else(|| {
            // This checksum alone is not enough: a service may print the same last lines at each start.
            let (_, text) = same_start.then(|| searched_part(&new.file))??;
            end_by(&text)
        });
        self.continue_at(inode, end)
    }

    /// The journal's newest lines as a text. Records that cannot be read are left out: the text is only searched.
    ///
    /// To be called before anything is stored: the first write after a start begins a segment, and the one before it
    /// is removed as soon as it is consumed.
    pub(super) fn recent_lines(&self) -> Vec<u8> {
        let journal = self.feed.log.journal();
        let (mut reader, mut text) = (journal.reader(journal.synced().saturating_sub(RECENT_RECORDS)), Vec::new());
        while let Ok(Some(item)) = reader.next_item() {
            if let Item::Record(record) = item {
                text.extend_from_slice(without_file_origin(record.payload));
                text.push(b'\n');
            }
            if text.len() as u64 > SEARCHED_BYTES {
                text.drain(..text.len() / 2);
            }
        }
        text
    }

    /// False if there is no such position, or if the file cannot be opened again.
    fn continue_at(&mut self, inode: Inode, end: Option<u64>) -> Result<bool, Closed> {
        let Some(position) = end.and_then(|end| self.skip_copy(inode, end)) else { return Ok(false) };
        tracing::info!(log = self.feed.log.name(), path = %position.path.display(), "edited: reading behind the known lines");
        self.store(Batch::new(), &[(inode, position)])?;
        Ok(true)
    }
}

/// True if a file has the first lines of another text, up to one with a time.
fn begins_like(file: &File, head: &[u8]) -> bool {
    let mut ends = memchr_iter(b'\n', head).map(|at| at + 1).chain([head.len()]);
    let end = ends.find(|end| has_time(&head[..*end]));
    end.is_some_and(|end| read_up_to(file, 0, end as u64).is_ok_and(|start| start == head[..end]))
}

/// The first lines of a text that end with the checksum of a mark, with what is before them.
fn known_in(text: &[u8], mark: Mark) -> Option<&[u8]> {
    let mut ends = memchr_iter(b'\n', text).map(|at| at + 1).filter(|end| *end >= MARK_BYTES);
    let end = ends.find(|end| mark.has_tail(&text[end - MARK_BYTES..*end]))?;
    Some(&text[end.saturating_sub(KNOWN_BYTES)..end])
}

/// The end of a file, and where that begins.
fn searched_part(file: &File) -> Option<(u64, Vec<u8>)> {
    let length = file.metadata().ok()?.len();
    let start = length.saturating_sub(SEARCHED_BYTES);
    Some((start, read_up_to(file, start, length - start).ok()?))
}

/// Where the last known lines end in a file that was made of them.
fn end_of_known(new: &File, known: &[u8], evidence: Evidence) -> Option<u64> {
    // After most rotations, nothing has to be read. A greeting is printed again.
    if (!evidence.same_start && evidence.known_bytes == usize::MAX) || !has_lines_with_times(known) {
        return None;
    }
    let (start, text) = searched_part(new)?;
    // In UTF-16, a line does not end with this byte.
    let is_utf8 = Encoding::of_mark(&text).0 == Encoding::Utf8;
    let mut ends = memrchr_iter(b'\n', known).map(|at| at + 1).take_while(|end| is_utf8 && *end >= MARK_BYTES);
    let end = ends.find_map(|end| find_once(&text, known, end, evidence))?;
    Some(start + end as u64)
}

/// Searches the known lines before `end` in a text, and returns where all known lines end.
fn find_once(text: &[u8], known: &[u8], end: usize, evidence: Evidence) -> Option<usize> {
    let last = &known[end - MARK_BYTES..end];
    if !has_time(last) || memmem::find_iter(known, last).nth(1).is_some() {
        return None;
    }
    let mut found = memmem::find_iter(text, last);
    let (Some(at), None) = (found.next(), found.next()) else { return None };
    let behind = at + MARK_BYTES;
    // Lines that are further back may have been edited.
    let compared = end.min(behind).min(COPY_BYTES as usize);
    let is_trimmed = behind >= evidence.known_bytes && text[..behind].ends_with(&known[end - compared..end]);
    if !evidence.same_start && !is_trimmed {
        return None;
    }
    // Lines behind them may be known, too, but be there twice.
    let same = text[behind..].iter().zip(&known[end..]).take_while(|(new, known)| new == known).count();
    Some(behind + memrchr(b'\n', &known[end..end + same]).map_or(0, |at| at + 1))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn known_lines_are_found_once() {
        let end = |old: &str, new: &str, known_bytes: usize| {
            let mut file = tempfile::tempfile().unwrap();
            file.write_all(new.as_bytes()).unwrap();
            let same_start = begins_like(&file, &old.as_bytes()[..old.len().min(MARK_BYTES)]);
            end_of_known(&file, old.as_bytes(), Evidence { same_start, known_bytes })
        };
        let lines: Vec<String> = (0..99).map(|number| format!("21:25:06 line {number}\n")).collect();
        let (old, newest) = (lines.concat(), lines[60..].concat());
        let bytes = |text: &str| Some(text.len() as u64);
        assert_eq!(end(&old, &format!("{newest}next\n"), 0), bytes(&newest));
        assert_eq!(end(&old, "21:25:06 another service\n", 0), None);
        let greeting = "Mail relay 2.1 of 2026-11-02 21:25:06, for the hosts of this site\nlistening\n";
        assert_eq!(end(greeting, greeting, 0), None);
        // A few lines that a service repeats after a truncation.
        assert_eq!(end(&old, &newest, 4096), None);
        // A line was removed, and the last ones were added after the editor had read the text.
        let edited = [&lines[..40], &lines[41..90]].concat().concat();
        assert_eq!(end(&old, &format!("{edited}next\n"), usize::MAX), bytes(&edited));
        // A health check that is logged many times a second, before and after a rotation.
        let equal = "21:25:06 GET /health 200\n";
        assert_eq!(end(&equal.repeat(200), &equal.repeat(11), 0), None);
        // The same at the end of other lines.
        let busy = format!("{old}{}", equal.repeat(30));
        assert_eq!(end(&busy, &format!("{busy}next\n"), usize::MAX), bytes(&busy));
    }
}
