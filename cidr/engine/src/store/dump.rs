//! Reads all counts of a day in their finest available detail, for exports.

use std::sync::Arc;

use ec_blocks::Address;

use super::Store;
use crate::context::ExecContext;
use crate::error::Result;
use crate::merge::sum_all;
use crate::segment::{Part, Segment};
use crate::time::{Day, Timestamp};

/// A row of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredCount<'a> {
    /// The start of the window, or of the day if it is condensed.
    pub start: Timestamp,
    pub end: Timestamp,
    /// The node that counted. Empty for a condensed day, whose nodes were merged.
    pub node: &'a str,
    pub address: Address,
    pub count: i64,
}

impl Store {
    /// The days for which the series has data.
    pub fn days(&self, series: &str) -> Vec<Day> {
        self.catalog().series.get(series).map(|files| files.days.keys().copied().collect()).unwrap_or_default()
    }

    /// Calls `each` for every count of a day, window by window. Every count appears once, with window and
    /// node where the day is not condensed. `stop` is checked once per block.
    pub fn dump<E: From<crate::Error>>(
        &self,
        series: &str,
        day: Day,
        stop: &dyn Fn() -> bool,
        each: &mut dyn FnMut(StoredCount<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let catalog = self.catalog();
        let content = catalog.series.get(series).and_then(|files| files.days.get(&day));
        let Some(content) = content else { return Ok(()) };
        let context = ExecContext::new(stop, usize::MAX);
        if let Some(packed) = content.packed() {
            let (segment, _) = packed.open(self.files())?;
            for (part, info) in segment.meta().windows() {
                dump_part(&segment, part, info, &context, each)?;
            }
        }
        // The rollup includes the covered windows. While these exist, they are read instead, because they
        // have more detail.
        if let Some(rollup) = content.rollup.as_ref().filter(|_| content.condensed) {
            let (segment, part) = rollup.open(self.files())?;
            let info = Part { start: day.start(), end: day.end(), ..Part::default() };
            dump_part(&segment, part, &info, &context, each)?;
        }
        for window in content.windows.iter().filter(|window| !(content.condensed && window.covered)) {
            let segment = window.file.open(self.files())?;
            for (part, info) in (0..).zip(&segment.meta().parts) {
                dump_part(&segment, part, info, &context, each)?;
            }
        }
        Ok(())
    }
}

fn dump_part<E: From<crate::Error>>(
    segment: &Arc<Segment>,
    part: u16,
    info: &Part,
    context: &ExecContext<'_>,
    each: &mut dyn FnMut(StoredCount<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let Part { node, start, end, .. } = info;
    let row = |address, count| StoredCount { start: *start, end: *end, node, address, count };
    let sources = [(Arc::clone(segment), part)];
    let mut pass = |address, count| if count == 0 { Ok(()) } else { each(row(address, count)) };
    let mut v4 = sum_all::<u32>(&sources, Vec::new(), context)?;
    while let Some((key, count)) = v4.next()? {
        pass(Address::V4(key), count)?;
    }
    drop(v4);
    let mut v6 = sum_all::<u128>(&sources, Vec::new(), context)?;
    while let Some((key, count)) = v6.next()? {
        pass(Address::V6(key), count)?;
    }
    Ok(())
}
