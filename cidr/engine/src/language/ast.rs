//! The syntax tree of queries. Formatting a tree and parsing the text gives an equal tree.

use std::fmt;
use std::ops::Range;

use ec_blocks::{Block, Family};

use crate::time::{DAY_S, Day, Timestamp, compact_timestamp};

/// A value with its position in the query text. Comparisons ignore the position.
#[derive(Debug, Clone)]
pub struct Spanned<T> {
    pub value: T,
    /// The byte range in the query text.
    pub span: Range<usize>,
}

impl<T: PartialEq> PartialEq for Spanned<T> {
    fn eq(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

impl<T> Spanned<T> {
    pub const fn new(value: T, span: Range<usize>) -> Self {
        Self { value, span }
    }
}

#[derive(Debug, Clone, PartialEq, derive_more::Display)]
pub enum Statement {
    /// `show available`
    #[display("show available")]
    Available,
    /// `show count for …`
    #[display("{_0}")]
    Count(Box<CountQuery>),
    /// `explain show count for …`: executes the query and reports what it read.
    #[display("explain {_0}")]
    Explain(Box<CountQuery>),
    /// `cache details`
    #[display("cache details")]
    CacheDetails,
    /// `help`
    #[display("help")]
    Help,
}

/// `show count for BLOCK in SERIES …`
#[derive(Debug, Clone, PartialEq)]
pub struct CountQuery {
    /// The first queried block.
    pub block: Spanned<Block>,
    /// Further blocks of both families. With the first one they are ascending and disjoint.
    pub more: Vec<Block>,
    pub series: SeriesList,
    /// None: all times.
    pub range: Option<DateRange>,
    /// The shortest and the longest prefix length of the rows. None: single addresses.
    pub sizes: Option<(u8, u8)>,
    /// The same for IPv6, if the blocks are of both families: `sizes` then applies to IPv4.
    pub sizes_v6: Option<(u8, u8)>,
    pub exclude: Vec<Block>,
    /// Only the counts of this node.
    pub node: Option<Spanned<String>>,
    /// Minimum of the first count of a row.
    pub threshold: Option<i64>,
    pub aggregate: Option<Aggregate>,
    /// The length of the rows of a trend. None: windows.
    pub step_s: Option<i64>,
    /// Sums for groups of addresses instead of blocks.
    pub by: Option<Spanned<GroupBy>>,
    /// Only rows that lists have, or only the others.
    pub lists: Option<ListClause>,
    /// Rows name those of these lists that have them.
    pub mark: Option<ListNames>,
    /// None: ordered by block.
    pub order: Option<Order>,
    /// Maximum number of rows.
    pub limit: Option<u64>,
}

impl CountQuery {
    pub fn blocks(&self) -> impl Iterator<Item = Block> {
        std::iter::once(self.block.value).chain(self.more.iter().copied())
    }

    /// The queried block with the longest prefix in a family.
    pub(crate) fn smallest(&self, family: Family) -> Option<Block> {
        self.blocks().filter(|block| block.family() == family).max_by_key(Block::length)
    }
}

/// What a database knows about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupBy {
    /// `by as`: the autonomous system, with its owner.
    As,
    /// `by country`
    Country,
}

/// `exclude` or `only`, and the lists.
#[derive(Debug, Clone, PartialEq)]
pub struct ListClause {
    /// True for rows that are listed.
    pub only: bool,
    pub names: ListNames,
}

#[derive(Debug, Clone, PartialEq, derive_more::Display)]
pub enum ListNames {
    /// `lists`
    #[display("lists")]
    All,
    /// `list NAME`
    #[display("list {}", _0.value)]
    One(Spanned<String>),
}

#[derive(Debug, Clone, PartialEq)]
pub enum SeriesList {
    /// `union(a, b)`: one column with the sums.
    Union(Vec<Spanned<String>>),
    /// `a, b`: one column per series.
    List(Vec<Spanned<String>>),
}

impl SeriesList {
    pub fn names(&self) -> &[Spanned<String>] {
        match self {
            Self::Union(names) | Self::List(names) => names,
        }
    }
}

#[derive(Debug, Clone, PartialEq, derive_more::Display)]
pub enum DateRange {
    /// `from D to D`
    #[display("from {_0} to {_1}")]
    FromTo(Moment, Moment),
    /// `on D`
    #[display("on {_0}")]
    On(Moment),
    /// `since D`
    #[display("since {_0}")]
    Since(Moment),
}

/// A date, a time or a relative time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// A UTC day: its start after `from` and `since`, its end after `to`.
    Day(Day),
    At(Timestamp),
    /// Seconds before the time of the query.
    Ago(i64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Aggregate {
    /// `aggregate`: one sum over the whole range.
    Whole,
    /// `aggregate daily`: one row per day and block.
    Daily,
    /// `trend`: one row per window of the queried block.
    Trend,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// `order by cidr`
    Cidr,
    /// `order by count`: by the first column, descending.
    Count,
}

impl fmt::Display for CountQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "show count for {}", self.block.value)?;
        self.more.iter().try_for_each(|block| write!(f, ", {block}"))?;
        write!(f, " in {}", self.series)?;
        if let Some(range) = &self.range {
            write!(f, " {range}")?;
        }
        match self.sizes {
            Some((from, to)) if from == to => write!(f, " cidrsize {from}")?,
            Some((from, to)) => write!(f, " cidrsize {from} to {to}")?,
            None => {}
        }
        match self.sizes_v6 {
            Some((from, to)) if from == to => write!(f, ", {from}")?,
            Some((from, to)) => write!(f, ", {from} to {to}")?,
            None => {}
        }
        self.exclude.iter().try_for_each(|block| write!(f, " exclude {block}"))?;
        if let Some(node) = &self.node {
            write!(f, " node {}", node.value)?;
        }
        if let Some(threshold) = self.threshold {
            write!(f, " threshold {threshold}")?;
        }
        f.write_str(match self.aggregate {
            None => "",
            Some(Aggregate::Whole) => " aggregate",
            Some(Aggregate::Daily) => " aggregate daily",
            Some(Aggregate::Trend) => " trend",
        })?;
        f.write_str(match self.step_s {
            None => "",
            Some(DAY_S) => " daily",
            Some(_) => " hourly",
        })?;
        f.write_str(match self.by.as_ref().map(|by| by.value) {
            None => "",
            Some(GroupBy::As) => " by as",
            Some(GroupBy::Country) => " by country",
        })?;
        if let Some(ListClause { only, names }) = &self.lists {
            write!(f, " {} {names}", if *only { "only" } else { "exclude" })?;
        }
        if let Some(names) = &self.mark {
            write!(f, " mark {names}")?;
        }
        f.write_str(match self.order {
            None => "",
            Some(Order::Cidr) => " order by cidr",
            Some(Order::Count) => " order by count",
        })?;
        self.limit.map_or(Ok(()), |limit| write!(f, " limit {limit}"))
    }
}

impl fmt::Display for SeriesList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.names().iter().map(|name| name.value.as_str()).collect();
        match self {
            Self::Union(_) => write!(f, "union({})", names.join(", ")),
            Self::List(_) => f.write_str(&names.join(", ")),
        }
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Day(day) => f.write_str(&day.compact()),
            Self::At(stamp) => f.write_str(&compact_timestamp(*stamp)),
            Self::Ago(seconds) => {
                let units = [(604_800, 'w'), (86_400, 'd'), (3_600, 'h'), (60, 'm')];
                let fits = |unit: &&(i64, char)| *seconds != 0 && seconds % unit.0 == 0;
                let (length, letter) = units.iter().find(fits).copied().unwrap_or((1, 's'));
                write!(f, "{}{letter}", seconds / length)
            }
        }
    }
}
