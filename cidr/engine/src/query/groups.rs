//! `by as` and `by country`: sums of addresses under the names that a database has for them.

use std::collections::HashMap;
use std::io::Write;

use ec_blocks::{Address, Block};

use super::output::Output;
use super::plan::Columns;
use super::{QueryError, QueryOptions, QueryStats, TimeBucket, period_of};
use crate::language::{CountQuery, GroupBy, Order, ParseError, Spanned};
use crate::store::Store;

/// The source of the names; the engine reads no other files than its own.
pub trait Networks {
    /// The name for an address, and the network in which all addresses have it.
    fn name(&self, address: Address, by: GroupBy) -> Option<(String, Block)>;

    /// False if no database has such names: every address would be unknown.
    fn has(&self, _by: GroupBy) -> bool {
        true
    }
}

/// The name of addresses that the database does not have.
const UNKNOWN: &str = "unknown";

/// The sums by name.
struct Groups {
    indexes: HashMap<(TimeBucket, String), usize>,
    rows: Vec<(TimeBucket, String, Vec<i64>)>,
    /// The network of the last address: those that follow are mostly in it, too.
    last: Option<(TimeBucket, Block, usize)>,
}

impl Groups {
    fn index_of(
        &mut self,
        bucket: TimeBucket,
        block: Block,
        columns: usize,
        name: &dyn Fn() -> (String, Block),
    ) -> usize {
        if let Some((last, network, index)) = &self.last
            && *last == bucket
            && network.contains(&block)
        {
            return *index;
        }
        let (name, network) = name();
        let index = *self.indexes.entry((bucket, name)).or_insert_with_key(|(bucket, name)| {
            self.rows.push((*bucket, name.clone(), vec![0; columns]));
            self.rows.len() - 1
        });
        self.last = Some((bucket, network, index));
        index
    }
}

impl Store {
    /// Executes a query whose rows are groups of addresses.
    pub(super) fn grouped(
        &self,
        query: &CountQuery,
        by: &Spanned<GroupBy>,
        options: &QueryOptions<'_>,
        out: &mut dyn Write,
    ) -> Result<QueryStats, QueryError> {
        let columns = Columns::resolve(&self.catalog(), &query.series)?;
        let networks = options.networks.ok_or_else(|| {
            let message = "there is no database of networks in MaxMind's format";
            ParseError::new(message, by.span.clone()).hinting("geoipupdate fetches one; see cidr run --networks")
        })?;
        if !networks.has(by.value) {
            let field = if by.value == GroupBy::As { "the owners of networks" } else { "countries" };
            let error = ParseError::new(format!("no database of networks has {field}"), by.span.clone());
            return Err(error.hinting("geoipupdate fetches one; see cidr run --networks").into());
        }
        // Single addresses in ascending order; the rest concerns the groups.
        let addresses = CountQuery { order: None, limit: None, threshold: None, by: None, ..query.clone() };
        let (period, note) = period_of(query, &columns, options.now);
        let mut groups = Groups { indexes: HashMap::new(), rows: Vec::new(), last: None };
        let options_of_all = QueryOptions { max_rows: u64::MAX, ..*options };
        let stats = self.run(&addresses, &columns, period, &options_of_all, None, &mut |row| {
            let name = || {
                let address = Address::from_number(row.block.family(), row.block.first());
                networks.name(address, by.value).unwrap_or_else(|| (UNKNOWN.to_owned(), row.block))
            };
            let index = groups.index_of(row.bucket, row.block, row.counts.len(), &name);
            let sums = groups.rows[index].2.iter_mut();
            sums.zip(row.counts).for_each(|(sum, count)| *sum = sum.saturating_add(*count));
            Ok(())
        })?;
        let mut rows = groups.rows;
        rows.retain(|(_, _, counts)| {
            counts.iter().any(|count| *count != 0) && query.threshold.is_none_or(|threshold| counts[0] >= threshold)
        });
        match query.order {
            Some(Order::Cidr) => rows.sort_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1))),
            // Names have no order of interest.
            _ => rows.sort_by(|a, b| (b.2[0], a.0, &a.1).cmp(&(a.2[0], b.0, &b.1))),
        }
        rows.truncate(query.limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX)));
        let (names, note) = (&columns.names, note.as_deref());
        let mut output = Output::begin(options.format, names, query.aggregate, note, None, out)?;
        rows.iter().try_for_each(|(bucket, name, counts)| output.group(*bucket, name, counts))?;
        output.end()?;
        Ok(QueryStats { rows: rows.len() as u64, ..stats })
    }
}
