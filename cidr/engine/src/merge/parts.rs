//! Merges of whole parts of segments, for queries and for the store's own maintenance.

use std::rc::Rc;
use std::sync::Arc;

use super::{Cursor, Sign, SortedSums};
use crate::context::ExecContext;
use crate::segment::{Segment, TableKey};

/// An open segment and the index of the part to read.
pub(crate) type Part = (Arc<Segment>, u16);

/// Adds up the address tables of all sources, and the sorted rows of windows in memory.
pub(crate) fn sum_all<'a, K: TableKey>(
    sources: &[Part],
    windows: Vec<&'a [(K, i64)]>,
    context: &'a ExecContext<'a>,
) -> crate::error::Result<SortedSums<'a, K>> {
    SortedSums::new(address_cursors(sources, context).collect(), windows)
}

/// A cursor for each source that has addresses of this family.
pub(crate) fn address_cursors<'a, K: TableKey>(
    sources: &[Part],
    context: &'a ExecContext<'a>,
) -> impl Iterator<Item = Cursor<'a, K>> {
    let dictionary = Rc::default();
    let tables = sources.iter().filter_map(|(segment, part)| segment.table::<K>(*part, K::BITS));
    tables.map(move |table| Cursor::new(table, K::BITS, Sign::Plus, &dictionary, context))
}
