//! Fills segments, in files and in memory.

use std::io::Write;
use std::sync::Arc;

use super::{Counts, DeliveryId, Window};
use crate::context::ExecContext;
use crate::error::{Error, Result};
use crate::merge::sum_all;
use crate::segment::{Meta, Part, Segment, SegmentKind, SegmentWriter, WriteError};
use crate::time::compact_timestamp;

/// The metadata of a window's segment.
pub(super) fn window_meta(id: u64, window: &Window, delivery: Option<&DeliveryId>) -> Meta {
    let Window { series, start, end, .. } = window;
    Meta {
        kind: SegmentKind::Window,
        id,
        series: series.clone(),
        start: *start,
        end: *end,
        first_end: *end,
        last_end: *end,
        consumed: Vec::new(),
        parts: vec![window_part(window, delivery)],
    }
}

pub(super) fn window_part(window: &Window, delivery: Option<&DeliveryId>) -> Part {
    let sequence = delivery.map(|delivery| delivery.sequence);
    Part { node: window.node.clone(), sequence, start: window.start, end: window.end }
}

pub(super) fn write_counts<W: Write>(file: &mut SegmentWriter<W>, counts: &Counts) -> Result<()> {
    let v4 = counts.v4().iter().try_for_each(|(key, count)| file.v4(*key, *count));
    let both = v4.and_then(|()| counts.v6().iter().try_for_each(|(key, count)| file.v6(*key, *count)));
    both.map_err(|source| Error::Io { action: "write", path: "(window)".into(), source })
}

/// Builds a segment with prefix tables in memory.
pub(crate) fn build_in_memory(
    meta: &Meta,
    fill: impl FnOnce(&mut SegmentWriter<Vec<u8>>) -> Result<()>,
) -> Result<Arc<Segment>> {
    let io = |source| Error::Io { action: "write", path: "(memory)".into(), source };
    let mut writer = SegmentWriter::new(Vec::new(), meta, true).map_err(io)?;
    fill(&mut writer)?;
    let (bytes, _, _) = writer.finish().map_err(|error| match error {
        WriteError::Io(source) => io(source),
        WriteError::TooLarge => Error::TooLarge { series: meta.series.clone(), time: compact_timestamp(meta.end) },
    })?;
    Segment::from_memory(bytes)
}

/// Merges the rows of all sources into a segment, with rows whose count is zero where the segment keeps them.
pub(crate) fn write_merged<W: Write>(
    file: &mut SegmentWriter<W>,
    sources: &[(Arc<Segment>, u16)],
    context: &ExecContext<'_>,
) -> Result<()> {
    write_sums(file, sources, &[], context)
}

/// [`write_merged`] with windows that have no file yet.
pub(super) fn write_sums<W: Write>(
    file: &mut SegmentWriter<W>,
    sources: &[(Arc<Segment>, u16)],
    windows: &[&Counts],
    context: &ExecContext<'_>,
) -> Result<()> {
    let io = |source| Error::Io { action: "write", path: "(merged)".into(), source };
    let mut v4 = sum_all::<u32>(sources, windows.iter().map(|counts| counts.v4()).collect(), context)?;
    while let Some((key, count)) = v4.next()? {
        file.v4(key, count).map_err(io)?;
    }
    drop(v4);
    let mut v6 = sum_all::<u128>(sources, windows.iter().map(|counts| counts.v6()).collect(), context)?;
    while let Some((key, count)) = v6.next()? {
        file.v6(key, count).map_err(io)?;
    }
    Ok(())
}
