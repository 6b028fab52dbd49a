//! The newest lines of a log, and those that are added: `logd tail` and the followers over HTTP.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use super::{Filter, Line, OwnedLine, merge};
use crate::manager::catalog::AggregatedFile;
use crate::manager::time_index;
use crate::path::is_days_ahead;

/// The newest lines of all files, in time order, and the current end of each file: the start of a `tail`.
///
/// Each origin's files are read from the newest one back, until they have enough lines. What a wrong clock has dated
/// in the future does not count as the newest, or it would hide the present lines for years.
pub fn newest(files: Vec<AggregatedFile>, lines: usize) -> io::Result<(Vec<OwnedLine>, TailPositions)> {
    let mut by_origin: BTreeMap<(String, String, String), Vec<(u64, AggregatedFile)>> = BTreeMap::new();
    let mut positions = TailPositions::default();
    for file in files {
        let Ok(metadata) = std::fs::metadata(&file.path) else { continue };
        if file.compressed.is_none() {
            positions.ends.insert(file.path.clone(), metadata.len());
        }
        let key = (file.names.log.clone(), file.names.node.clone(), file.names.subcluster.clone());
        let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        by_origin.entry(key).or_default().push((u64::try_from(modified.as_micros()).unwrap_or(u64::MAX), file));
    }
    let mut out = Vec::new();
    for mut files in by_origin.into_values() {
        files.sort_by(|(a, x), (b, y)| (b, &y.path).cmp(&(a, &x.path)));
        let mut missing = lines;
        for (modified_us, file) in files {
            if missing == 0 {
                break;
            }
            let found = match positions.ends.get(&file.path) {
                Some(end) => last_lines(&file, *end, missing)?,
                None => newest_until(vec![file], &Filter::default(), missing)?,
            };
            if !is_days_ahead(modified_us) {
                // A line that is being written has no line break, and may be one more.
                missing = missing.saturating_sub(found.len());
            }
            out.extend(plausible_times(&found, modified_us).into_iter().zip(found));
        }
    }
    out.sort_by_key(|(time_us, _)| *time_us);
    let surplus = out.len().saturating_sub(lines);
    Ok((out.into_iter().skip(surplus).map(|(_, line)| line).collect(), positions))
}

/// The times by which the last lines of a file are sorted. A line of the future gets the time of the next line, or that
/// of the file. If the file is of the future too, the line counts as the oldest.
fn plausible_times(lines: &[OwnedLine], modified_us: u64) -> Vec<u64> {
    let mut next_us = if is_days_ahead(modified_us) { 0 } else { modified_us };
    let mut times = Vec::with_capacity(lines.len());
    for line in lines.iter().rev() {
        if !is_days_ahead(line.time_us) {
            next_us = line.time_us;
        }
        times.push(next_us);
    }
    times.reverse();
    times
}

/// The newest lines of a range of time that has an end. Files are read from their start, because only the times
/// of the lines show where the range ends.
pub fn newest_until(files: Vec<AggregatedFile>, filter: &Filter, lines: usize) -> io::Result<Vec<OwnedLine>> {
    let (mut last, mut result) = (VecDeque::new(), Ok(()));
    let each = |line: Line<'_>| {
        last.push_back(line.to_owned());
        if last.len() > lines {
            last.pop_front();
        }
        Ok(true)
    };
    merge(files, filter, each, |_, error| result = Err(error))?;
    result.map(|()| last.into())
}

fn time_at(times: &[(u64, u64)], offset: u64) -> u64 {
    let behind = times.partition_point(|(begins, _)| *begins <= offset);
    times.get(behind.saturating_sub(1)).map_or(0, |(_, time_us)| *time_us)
}

/// Splits bytes of a file that begin at an offset into lines.
fn lines_of(file: &AggregatedFile, mut offset: u64, bytes: &[u8]) -> Vec<OwnedLine> {
    let (times, path) = (time_index::read(file.plain_name()), Arc::<Path>::from(file.path.as_path()));
    let mut lines = Vec::new();
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        let text = line.trim_suffix(b"\n").to_vec();
        let (time_us, node) = (time_at(&times, offset), file.names.node.clone());
        lines.push(OwnedLine { time_us, log: file.names.log.clone(), node, file: Arc::clone(&path), text });
        offset += line.len() as u64;
    }
    lines
}

/// The last lines of a file that ends at `end`.
fn last_lines(file: &AggregatedFile, end: u64, lines: usize) -> io::Result<Vec<OwnedLine>> {
    let mut content = File::open(&file.path)?;
    let mut size = 16 << 10;
    loop {
        let begin = end.saturating_sub(size);
        content.seek(SeekFrom::Start(begin))?;
        let mut bytes = Vec::new();
        (&mut content).take(end - begin).read_to_end(&mut bytes)?;
        let ends: Vec<usize> = memchr::memchr_iter(b'\n', &bytes).collect();
        // The line break before the first of them.
        if let Some(index) = ends.len().checked_sub(lines.saturating_add(1)) {
            let first = ends[index] + 1;
            return Ok(lines_of(file, begin + first as u64, &bytes[first..]));
        }
        if begin == 0 {
            return Ok(lines_of(file, 0, &bytes));
        }
        size *= 4;
    }
}

/// The position of a `tail -f` in each file.
#[derive(Debug, Default)]
pub struct TailPositions {
    ends: BTreeMap<PathBuf, u64>,
}

impl TailPositions {
    /// Complete lines that were added since the last call, in time order.
    pub fn new_lines(&mut self, files: &[AggregatedFile]) -> io::Result<Vec<OwnedLine>> {
        const MAX_BYTES: u64 = 4 << 20;
        let mut out = Vec::new();
        for file in files.iter().filter(|file| file.compressed.is_none()) {
            let end = self.ends.entry(file.path.clone()).or_insert(0);
            let Ok(length) = std::fs::metadata(&file.path).map(|metadata| metadata.len()) else { continue };
            // A shorter file was truncated after a crash of the manager: the lines that it writes again were
            // returned already.
            if length <= *end {
                continue;
            }
            let mut content = File::open(&file.path)?;
            content.seek(SeekFrom::Start(*end))?;
            let mut bytes = Vec::new();
            content.take((length - *end).min(MAX_BYTES)).read_to_end(&mut bytes)?;
            let Some(last) = memchr::memrchr(b'\n', &bytes) else { continue };
            out.extend(lines_of(file, *end, &bytes[..=last]));
            *end += last as u64 + 1;
        }
        out.sort_by_key(|line| line.time_us);
        Ok(out)
    }
}
