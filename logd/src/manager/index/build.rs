//! Makes the search index of a completed file, and compresses the file with it.
//!
//! The index gets a fifth of the compressed size. The times take what they need, and the filters get the rest.

use std::collections::HashSet;
use std::fs::{File, Metadata};
use std::hash::{BuildHasherDefault, Hasher};
use std::io::{self, BufRead, BufReader, Read as _, Seek as _, Write as _};
use std::path::Path;

use logd_journal::Space;
use tokio_util::sync::CancellationToken;

use super::timeline::{Clock, Timeline};
use super::tokens::{self, BUCKET_BYTES};
use super::{BLOCK_BYTES, Block, Filter, SECTION_BLOCKS, Stamp, Table, ending, index_path, packed_times};
use crate::manager::archive::{Compressor, Replacement};
use crate::manager::catalog::{AggregatedFile, decompressed, with_extension};
use crate::manager::time_index;

/// The share of the compressed size for an index, in percent. The rest of a fifth is for the table and `.times`.
const SHARE_PERCENT: u64 = 19;
/// What compression is assumed to make of a file that stays as it is.
const ASSUMED_RATIO: u64 = 5;
/// The bits of a filter for each token. With the fewest, it fails to exclude one section of seven; with the most, one
/// of two thousand.
const TOKEN_BITS: (u64, u64) = (4, 16);
/// `.times` of a compressed file keeps an entry for so much time, or for a tenth of it with so much text.
const COARSE_STEP: (u64, u64) = (600_000_000, 64 << 10);

/// Makes the index of a file as it is.
pub fn index(file: &AggregatedFile, mode: u32, stop: &CancellationToken) -> io::Result<()> {
    let mut input = File::open(&file.path)?;
    let found = input.metadata()?;
    let mut text = BufReader::new(decompressed(input.try_clone()?, &file.path)?);
    let (mut builder, mut block) = (Builder::new(file, &found, mode)?, Vec::new());
    let ratio = if file.compressed.is_some() { 1 } else { ASSUMED_RATIO };
    while read_block(&mut text, &mut block, stop)? {
        builder.add(&block, None, input.stream_position()? / ratio)?;
    }
    builder.finish(file, &found, file.compressed.is_some(), mode)
}

/// Replaces a file by its compressed form; at every instant one of them is complete.
pub fn compress(file: &AggregatedFile, extension: &str, mode: u32, stop: &CancellationToken) -> io::Result<()> {
    let input = File::open(&file.path)?;
    let found = input.metadata()?;
    let target = with_extension(&file.path, extension);
    let mut output = Replacement::new(&target, mode)?;
    let (mut text, mut block) = (BufReader::new(input), Vec::new());
    let (mut builder, mut compressor) = (Builder::new(file, &found, mode)?, Compressor::new(extension, &mut output)?);
    while read_block(&mut text, &mut block, stop)? {
        // The copy exists beside the file for a while. It may use most of the reserve, since it frees more.
        let space = Space::of(&file.path);
        if space.free_bytes < space.reserve_bytes / 4 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let entry = compressor.add(&block)?;
        builder.add(&block, Some(entry), compressor.bytes())?;
    }
    compressor.finish()?;
    // Retention depends on the age of the lines.
    output.set_modified(found.modified()?)?;
    output.commit()?;
    // Without its index the file is complete all the same, and gets one later.
    let indexed = std::fs::metadata(&target).and_then(|compressed| builder.finish(file, &compressed, true, mode));
    std::fs::remove_file(&file.path)?;
    File::open(file.path.parent().unwrap_or(Path::new("/")))?.sync_all()?;
    indexed
}

/// Reads the next lines; false at the end.
fn read_block(text: &mut impl BufRead, block: &mut Vec<u8>, stop: &CancellationToken) -> io::Result<bool> {
    if stop.is_cancelled() {
        return Err(io::ErrorKind::Interrupted.into());
    }
    block.clear();
    text.by_ref().take(BLOCK_BYTES as u64 - 1).read_to_end(block)?;
    text.read_until(b'\n', block)?;
    Ok(!block.is_empty())
}

struct Builder {
    output: Replacement,
    written: u64,
    /// What the index may have, for the blocks so far.
    budget: u64,
    table: Table,
    /// The tokens of the section; `None` if it gets no filter.
    tokens: Option<Tokens>,
    times: LineTimes,
    first_us: Option<u64>,
    /// The entries that remain of `.times`.
    coarse: Vec<(u64, u64)>,
}

type Tokens = HashSet<u64, BuildHasherDefault<Hashed>>;

/// Tokens are hashes already.
#[derive(Default)]
struct Hashed(u64);

impl Hasher for Hashed {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |hash, byte| hash.rotate_left(8) ^ u64::from(*byte));
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The times of all lines of a file, one after the other.
struct LineTimes {
    timeline: Timeline,
    span: usize,
    clock: Clock,
    /// Of the next line: its offset, and its number in the span.
    offset: u64,
    line: u64,
}

impl LineTimes {
    fn next(&mut self, line_bytes: usize) -> u64 {
        while self.offset >= self.timeline.spans[self.span].text.end {
            self.span += 1;
            (self.clock, self.line) = (self.timeline.clock(&self.timeline.spans[self.span]), 0);
        }
        let (time_us, _) = self.clock.read(self.offset, self.line);
        (self.offset, self.line) = (self.offset + line_bytes as u64, self.line + 1);
        time_us
    }
}

impl Builder {
    fn new(file: &AggregatedFile, found: &Metadata, mode: u32) -> io::Result<Self> {
        // A search does without times that cannot be read. Here they would be replaced for good.
        match File::open(time_index::index_path(file.plain_name())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            times => _ = io::copy(&mut times?, &mut io::sink())?,
        }
        let timeline = Timeline::of(file, found);
        let times = LineTimes { clock: timeline.clock(&timeline.spans[0]), timeline, span: 0, offset: 0, line: 0 };
        let output = Replacement::new(&index_path(file.plain_name()), mode)?;
        let (table, tokens) = (Table::default(), Some(Tokens::default()));
        Ok(Self { output, written: 0, budget: 0, table, tokens, times, first_us: None, coarse: Vec::new() })
    }

    /// Adds a block, up to whose end the compressed file has `compressed_bytes`.
    fn add(&mut self, text: &[u8], entry: Option<u64>, compressed_bytes: u64) -> io::Result<()> {
        let changes = self.times_of(text);
        let times = || changes.iter().map(|(_, time_us)| *time_us);
        let (earliest_us, latest_us) = (times().min().unwrap_or_default(), times().max().unwrap_or_default());
        let packed = packed_times::pack(&changes);
        let times = (self.written, u32::try_from(packed.len()).map_err(io::Error::other)?, crc32c::crc32c(&packed));
        self.write(&packed)?;
        self.table.blocks.push(Block { text_bytes: text.len() as u64, entry, earliest_us, latest_us, times });
        self.tokens.take_if(|_| tokens::has_foreign_case(text));
        if let Some(known) = &mut self.tokens {
            tokens::tokens(text, |token| _ = known.insert(token));
        }
        self.budget = compressed_bytes * SHARE_PERCENT / 100;
        if self.table.blocks.len().is_multiple_of(SECTION_BLOCKS) { self.end_section() } else { Ok(()) }
    }

    /// The lines of a block at which the time changes.
    fn times_of(&mut self, text: &[u8]) -> Vec<(u64, u64)> {
        let (mut changes, mut start) = (Vec::<(u64, u64)>::new(), 0);
        let unfinished = (!text.ends_with(b"\n")).then_some(text.len());
        for (number, end) in (0..).zip(memchr::memchr_iter(b'\n', text).map(|at| at + 1).chain(unfinished)) {
            let offset = self.times.offset;
            let time_us = self.times.next(end - std::mem::replace(&mut start, end));
            self.first_us.get_or_insert(time_us);
            if changes.last().is_none_or(|(_, last_us)| *last_us != time_us) {
                changes.push((number, time_us));
            }
            let is_far = |(last, last_us): &(u64, u64)| {
                time_us.abs_diff(*last_us) >= COARSE_STEP.0 / if offset - last >= COARSE_STEP.1 { 10 } else { 1 }
            };
            if self.coarse.last().is_none_or(is_far) {
                self.coarse.push((offset, time_us));
            }
        }
        changes
    }

    fn end_section(&mut self) -> io::Result<()> {
        let tokens = self.tokens.replace(Tokens::default());
        let mut filter = Filter { offset: self.written, buckets: 0, probes: 0 };
        if let Some(tokens) = tokens {
            let count = tokens.len().max(1) as u64;
            let used = self.written + self.coarse.len() as u64 * time_index::ENTRY_BYTES;
            let bits = (self.budget.saturating_sub(used) * 8).clamp(count * TOKEN_BITS.0, count * TOKEN_BITS.1);
            filter.buckets = u32::try_from((bits / 8 / BUCKET_BYTES as u64).max(1)).map_err(io::Error::other)?;
            // ln 2 probes for each bit are best.
            filter.probes = u8::try_from((bits * 7 / count + 5) / 10).unwrap_or(1);
            self.write(&tokens::filter_of(tokens.into_iter(), filter.buckets as usize, filter.probes))?;
        }
        self.table.filters.push(filter);
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.written += bytes.len() as u64;
        self.output.write_all(bytes)
    }

    /// Stores the index for a file in the state `found`. `is_final`: no line can be added to it any more.
    fn finish(mut self, file: &AggregatedFile, found: &Metadata, is_final: bool, mode: u32) -> io::Result<()> {
        if self.times.offset < self.times.timeline.text_bytes {
            // A new index would hide that from searches.
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file has lost lines"));
        }
        if !self.table.blocks.len().is_multiple_of(SECTION_BLOCKS) {
            self.end_section()?;
        }
        (self.table.stamp, self.table.is_final) = (Stamp::of(found), is_final);
        self.output.write_all(&ending(&self.table, self.first_us.unwrap_or_default())?)?;
        self.output.commit()?;
        if !is_final {
            return Ok(());
        }
        let mut times = Replacement::new(&time_index::index_path(file.plain_name()), mode)?;
        for (offset, time_us) in self.coarse {
            times.write_all([offset, time_us].map(u64::to_le_bytes).as_flattened())?;
        }
        times.commit()
    }
}
