//! The query language.
//!
//! ```text
//! show available
//! show count for all | CIDR {, CIDR} in SERIES {, SERIES} …     or   in union(SERIES {, SERIES}) …
//!   from D to D | on D | since D | last LENGTH      D: 20080423, 2008-04-23T12:00:00+02:00, 2h (before now)
//!   cidrsize N [to N] · exclude CIDR | list NAME | lists · only list NAME | lists · node NAME · threshold N
//!   mark list NAME | lists · by as | country · aggregate [daily] · trend [hourly | daily]
//!   order by cidr|count · limit N
//! explain show count …  · cache details · help
//! ```
//!
//! Keywords are case-insensitive. Clauses come in any order and at most once, except `exclude`.

mod ast;
mod error;
mod moment;
mod parser;

pub use ast::{
    Aggregate, CountQuery, DateRange, GroupBy, ListClause, ListNames, Moment, Order, SeriesList, Spanned, Statement,
};
pub use error::{ParseError, nearest};
pub use parser::{Calendar, MAX_EXCLUDES, MAX_QUERY_BYTES, MAX_SERIES, parse, parse_with};

/// What errors expect where a series belongs.
pub(crate) const SERIES: &str = "a series";

/// The text of the `help` command.
pub const HELP: &str = "\
show available                              series with their first and last window
show count for CIDR in SERIES [, SERIES]    a column per series
show count for CIDR in union(A, B)          one summed column
show count for A, B, C in SERIES            several blocks of IPv4 and IPv6; all: every address
  from D to D | on D | since D | last 30m   D: 20080423 (UTC), 2008-04-23T12:00:00+02:00, 2h (before now),
                                            or local, as in logd: 21:40, yesterday, 1 hour ago
  cidrsize N [to N]                         prefix lengths of the rows; default: single addresses
  cidrsize N, M                             N for IPv4 and M for IPv6; without M, IPv6 gets twice N
  exclude CIDR | list NAME | lists          exclude a block, or what a list or any list has
  only list NAME | lists                    only what a list or any list has
  mark list NAME | lists                    add the names of the lists that have a row
  node NAME                                 only the counts of this node
  threshold N                               only rows whose first count is at least N
  aggregate [daily]                         one sum per block, or one per block and day
  trend [hourly | daily]                    one row per window, hour or day of each block, with its end
  by as | country                           sums of networks or countries, from a database of the daemon
  order by cidr | count                     by count: descending
  limit N                                   at most N rows
explain show count …                        execute the query and report what it read
cache details                               open files and cached days in memory
help                                        this text
";
