//! Tells the lines that were in a file before logd followed it from those that were written since.
//!
//! The journal has only the time of reception. But logd gives all lines of one read the same time, and reads what a
//! file has as soon as it opens the log. So the backlog is what arrives directly behind that, up to the first pause.
//! When in doubt, a line belongs to the backlog: it then raises an alarm only by a time of its own.
//!
//! Non-goal: other inputs, whose lines are written when they are received, or name their time.

use std::fs::Metadata;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use logd_journal::Record;

/// The files of a journal that are written when it is made, and whenever logd opens it.
const START_FILES: [&str; 2] = ["journal", "lock"];
/// The time that logd may take from opening a log to reading its files.
const START_US: u64 = 3_000_000;
/// Within this, logd turns from the end of one file to the next file.
const PAUSE_US: u64 = 200_000;
/// Half of what logd reads at once. More is waiting behind such a read, however long the disk takes.
const FULL_BYTES: usize = 64 << 10;
/// Lines that arrive so long after the last change of all files are from a file that was moved here.
const UNCHANGED_S: i64 = 60;

/// The lines of one read.
#[derive(Debug, Clone, Copy, Default)]
struct Read {
    time_us: u64,
    bytes: usize,
    is_backlog: bool,
}

#[derive(Debug, Default)]
pub struct Backlog {
    journal: PathBuf,
    /// The pattern of the log's files; `None` for other inputs.
    files: Option<String>,
    /// When logd began to follow them.
    starts_us: [u64; 3],
    /// When they were first seen empty after the last start.
    empty_us: u64,
    last: Read,
    /// When the backlog began, or had its last full read.
    busy_us: u64,
}

impl Backlog {
    pub fn new(journal: &Path, files: Option<&String>) -> Self {
        let mut backlog = Self { journal: journal.into(), files: files.cloned(), ..Self::default() };
        backlog.refresh(files);
        backlog
    }

    /// Notices that logd was started, or follows other files. Precedes every batch of lines.
    pub fn refresh(&mut self, files: Option<&String>) {
        let now_us = micros(SystemTime::now());
        if files != self.files.as_ref() {
            // logd may have got the configuration first.
            (self.files, self.starts_us[2]) = (files.cloned(), now_us.saturating_sub(START_US / 3));
        }
        if self.files.is_none() {
            return;
        }
        for (start_us, name) in self.starts_us.iter_mut().zip(START_FILES) {
            *start_us = std::fs::metadata(self.journal.join(name)).map_or(*start_us, |file| modified_us(&file));
        }
        let start_us = self.starts_us.into_iter().max().unwrap_or_default();
        if self.empty_us < start_us
            && now_us <= start_us + START_US
            && self.list_files().is_some_and(|files| files.iter().all(|file| file.len() == 0))
        {
            self.empty_us = now_us;
        }
    }

    /// Takes every record of the log.
    pub fn includes(&mut self, record: &Record<'_>) -> bool {
        let (last, time_us) = (self.last, record.time_us);
        if self.files.is_some() && time_us != last.time_us {
            let is_first_read = |start_us: &u64| {
                (last.time_us..=time_us).contains(start_us)
                    && time_us - start_us <= START_US
                    && !(*start_us..=time_us).contains(&self.empty_us)
            };
            let begins = self.starts_us.iter().any(is_first_read) || (last.is_backlog && last.bytes >= FULL_BYTES);
            if begins {
                self.busy_us = time_us;
            }
            let goes_on = last.is_backlog && time_us <= (last.time_us + PAUSE_US).min(self.busy_us + START_US);
            self.last = Read { time_us, bytes: 0, is_backlog: begins || goes_on };
        }
        self.last.bytes += record.payload.len() + 1;
        self.files.is_some() && self.last.is_backlog
    }

    /// Lines that were received after this time are older than they seem, because no file has changed since.
    pub fn moved_after(&self) -> Option<i64> {
        let newest_us = self.list_files()?.iter().map(modified_us).max()?;
        Some((newest_us / 1_000_000) as i64 + UNCHANGED_S)
    }

    /// `None` if the pattern has placeholders, or wildcards in a directory.
    fn list_files(&self) -> Option<Vec<Metadata>> {
        const WILDCARDS: [char; 4] = ['*', '?', '[', '{'];
        let pattern = self.files.as_deref().filter(|pattern| !pattern.contains('%'))?;
        let (dir, name) = pattern.rsplit_once('/').filter(|(dir, _)| !dir.contains(WILDCARDS))?;
        if !name.contains(WILDCARDS) {
            return match std::fs::metadata(pattern) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Some(Vec::new()),
                file => Some(vec![file.ok()?]),
            };
        }
        let glob = globset::Glob::new(name).ok()?.compile_matcher();
        let entries = std::fs::read_dir(dir).ok()?.flatten().filter(|entry| glob.is_match(entry.file_name()));
        Some(entries.filter_map(|entry| std::fs::metadata(entry.path()).ok()).collect())
    }
}

fn modified_us(file: &Metadata) -> u64 {
    file.modified().map_or(0, micros)
}

fn micros(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Which reads are backlog, each given by milliseconds after logd's start and its size.
    fn backlog_of(reads: &[(u64, usize)], empty_ms: Option<u64>) -> Vec<bool> {
        let at = |ms: u64| 1_000_000_000 + ms * 1_000;
        let (files, empty_us) = (Some("/var/log/a".into()), empty_ms.map_or(0, at));
        let mut backlog = Backlog { files, starts_us: [0, at(0), 0], empty_us, ..Backlog::default() };
        let read = |(ms, bytes): &(u64, usize)| {
            backlog.includes(&Record { sequence: 1, time_us: at(*ms), sender: None, payload: &vec![b'x'; *bytes] })
        };
        reads.iter().map(read).collect()
    }

    #[test]
    fn backlog_ends_with_the_first_pause() {
        assert_eq!(backlog_of(&[(20, 90), (20, 90), (60, 90), (900, 90)], None), [true, true, true, false]);
        assert_eq!(backlog_of(&[(20, 130_000), (9_000, 90), (9_900, 90)], None), [true, true, false], "a slow disk");
        assert_eq!(backlog_of(&[(5_000, 90)], None), [false], "the file had nothing new");
        assert_eq!(backlog_of(&[(300, 90)], Some(200)), [false], "it was empty");
        let busy: Vec<(u64, usize)> = (0..40).map(|read| (read * 100, 90)).collect();
        assert_eq!(backlog_of(&busy, None).last(), Some(&false), "a log without pauses");
    }
}
