//! What a page of counters shows, and its queries.

use ec_blocks::{Block, Family};
use ec_daemon::client::escape;
use serde::Deserialize;

/// The least and the most rows of a table.
const ROWS: std::ops::RangeInclusive<u32> = 1..=1_000;
const DEFAULT_ROWS: u32 = 50;
pub(super) const ADDRESSES: &str = "addresses";
/// Series in one query.
const SERIES: usize = 64;

/// The fields of the form. Empty ones have their usual value.
#[derive(Debug, Default, Clone, Deserialize)]
pub(crate) struct Wanted {
    /// Whose counts, where not all nodes have the same.
    #[serde(default)]
    pub(super) on: String,
    #[serde(default)]
    pub(super) series: String,
    /// Empty for all addresses.
    #[serde(default)]
    pub(super) block: String,
    /// How far back.
    #[serde(default)]
    pub(super) since: String,
    /// The minimum of a row's count.
    #[serde(default)]
    pub(super) least: String,
    #[serde(default)]
    pub(super) limit: String,
    /// `day` for the counts of each day, empty for their sum.
    #[serde(default)]
    pub(super) per: String,
    /// [`ADDRESSES`] for single addresses, else the networks of the next size.
    #[serde(default)]
    pub(super) by: String,
}

impl Wanted {
    /// Fills in what its user has not named.
    pub(super) fn completed(mut self, series: Option<&str>) -> Self {
        if self.series.is_empty() {
            self.series = series.unwrap_or_default().to_owned();
        }
        if self.since.trim().is_empty() {
            self.since = "24h".into();
        }
        self.block = self.block.trim().to_owned();
        self
    }

    pub(super) fn is_daily(&self) -> bool {
        self.per == "day"
    }

    pub(super) fn rows(&self) -> u32 {
        self.limit.trim().parse().map_or(DEFAULT_ROWS, |rows: u32| rows.clamp(*ROWS.start(), *ROWS.end()))
    }

    /// The query for the blocks inside of a block.
    pub(super) fn rows_query(&self, block: Option<Block>) -> String {
        let least = self.least.trim().parse::<u64>().map(|least| format!(" threshold {least}")).unwrap_or_default();
        let daily = if self.is_daily() { " aggregate daily" } else { "" };
        let size = match block {
            _ if self.by != ADDRESSES => inner(block),
            Some(block) => block.family().bits().to_string(),
            None => "32, 128".to_owned(),
        };
        let (asked, rows) = (self.count(block, &self.series), self.rows());
        format!("{asked} cidrsize {size}{daily}{least} mark lists order by count limit {rows}")
    }

    /// The query for the sum over time.
    pub(super) fn trend_query(&self, block: Option<Block>) -> String {
        let step = if self.is_daily() { "daily" } else { "hourly" };
        format!("{} trend {step}", self.count(block, &self.series))
    }

    /// The query for the count of an address in each series.
    pub(super) fn everywhere_query(&self, address: Block, series: &[&str]) -> String {
        self.count(Some(address), &series[..series.len().min(SERIES)].join(", "))
    }

    fn count(&self, block: Option<Block>, series: &str) -> String {
        let named = block.map_or_else(|| "all".to_owned(), |block| block.to_string());
        format!("show count for {named} in {series} since {}", self.since)
    }

    /// The same page for another block.
    pub(super) fn at(&self, block: &str) -> String {
        Self { block: block.to_owned(), ..self.clone() }.address()
    }

    /// The same page with the counts of each day, or their sum.
    pub(super) fn per(&self, per: &str) -> String {
        Self { per: per.to_owned(), ..self.clone() }.address()
    }

    /// The same page with addresses or with networks.
    pub(super) fn by(&self, by: &str) -> String {
        Self { by: by.to_owned(), ..self.clone() }.address()
    }

    /// The same page with as many rows as there can be, unless it has them already.
    pub(super) fn with_more_rows(&self) -> Option<String> {
        (self.rows() < *ROWS.end()).then(|| Self { limit: ROWS.end().to_string(), ..self.clone() }.address())
    }

    /// The same page for another series.
    pub(super) fn of(&self, series: &str) -> String {
        Self { series: series.to_owned(), ..self.clone() }.address()
    }

    fn address(&self) -> String {
        let Self { on, series, block, since, least, limit, per, by } = self;
        let fields = [
            ("on", on),
            ("series", series),
            ("since", since),
            ("least", least),
            ("limit", limit),
            ("per", per),
            ("by", by),
            ("block", block),
        ];
        let given = fields.into_iter().filter(|(_, value)| !value.is_empty());
        let query: Vec<String> = given.map(|(name, value)| format!("{name}={}", escape(value))).collect();
        format!("/counters?{}", query.join("&"))
    }
}

/// The lengths of the prefixes that blocks are divided into, one after the other.
fn steps(family: Family) -> [u8; 4] {
    match family {
        Family::V4 => [8, 16, 24, 32],
        Family::V6 => [32, 48, 64, 128],
    }
}

/// The length of the next step inside a block; one of each family for all addresses.
fn inner(block: Option<Block>) -> String {
    let Some(block) = block else { return "8, 32".into() };
    let steps = steps(block.family());
    steps.iter().find(|step| **step > block.length()).unwrap_or(&steps[3]).to_string()
}

/// What contains a block, the largest first.
pub(super) fn parents(block: Block) -> impl Iterator<Item = Block> {
    let outer = steps(block.family()).into_iter().filter(move |step| *step < block.length());
    outer.map(move |length| Block::new(block.family(), block.first(), length))
}

pub(super) fn is_address(block: Block) -> bool {
    block.length() == block.family().bits()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn block(text: &str) -> Option<Block> {
        Some(text.parse().unwrap())
    }

    #[test]
    fn blocks_are_divided_step_by_step() {
        assert_eq!(inner(None), "8, 32");
        for (text, expected) in
            [("10.0.0.0/8", "16"), ("10.0.0.0/24", "32"), ("2001:db8::/32", "48"), ("10.1.1.1", "32")]
        {
            assert_eq!(inner(block(text)), expected, "{text}");
        }
        let outer: Vec<String> = parents(block("10.1.2.0/24").unwrap()).map(|block| block.to_string()).collect();
        assert_eq!(outer, ["10.0.0.0/8", "10.1.0.0/16"]);
        assert!(is_address(block("10.1.1.1").unwrap()) && !is_address(block("10.1.1.0/31").unwrap()));
    }

    #[test]
    fn form_becomes_queries() {
        let wanted = Wanted { series: "web".into(), since: "2h".into(), least: "5".into(), ..Wanted::default() };
        let asked = "show count for 10.1.0.0/16 in web since 2h";
        assert_eq!(
            wanted.rows_query(block("10.1.0.0/16")),
            format!("{asked} cidrsize 24 threshold 5 mark lists order by count limit 50")
        );
        assert_eq!(wanted.trend_query(block("10.1.0.0/16")), format!("{asked} trend hourly"));
        let daily = Wanted { per: "day".into(), limit: "9999".into(), least: String::new(), ..wanted.clone() };
        let rows = "show count for all in web since 2h cidrsize 8, 32 aggregate daily mark lists order by count";
        assert_eq!(daily.rows_query(None), format!("{rows} limit 1000"));
        assert_eq!(
            wanted.everywhere_query(block("::1").unwrap(), &["a", "b"]),
            "show count for ::1/128 in a, b since 2h"
        );
        assert_eq!(wanted.at("10.0.0.0/8"), "/counters?series=web&since=2h&least=5&block=10.0.0.0%2F8");
    }
}
