//! A recursive descent parser. The grammar has no nesting, so parsing takes one pass and a constant stack for
//! any input.

use std::ops::Range;

use ec_blocks::{Block, Family};

use super::SERIES;
use super::ast::{
    Aggregate, CountQuery, DateRange, GroupBy, ListClause, ListNames, Moment, Order, SeriesList, Spanned, Statement,
};
use super::error::{ParseError, shortened};
use super::moment::{self, parse_moment};
use crate::names::{MAX_NAME_BYTES, is_name_byte};
use crate::time::{DAY_S, MAX_TIMESTAMP, Timestamp};

pub const MAX_QUERY_BYTES: usize = 1 << 20;
/// Maximum number of queried blocks. Each takes microseconds per file of the period.
pub const MAX_BLOCKS: usize = 10_000;
/// Maximum number of series in a query. Each needs a column and at least one cursor.
pub const MAX_SERIES: usize = 64;
/// Maximum number of excluded blocks. Each can split the address range once more.
pub const MAX_EXCLUDES: usize = 256;

/// The longest time, such as `1 day and 2 hours and 30 minutes ago`.
const MAX_TIME_WORDS: usize = 12;

/// Reads the times that need a clock and a time zone, such as `yesterday` and `21:40`.
pub trait Calendar {
    /// The day that a text names, or an empty range at its point in time. The text ends a range that begins at `from`.
    fn read(&self, text: &str, from: Option<Timestamp>) -> Option<Range<Timestamp>>;
}

pub fn parse(text: &str) -> Result<Statement, ParseError> {
    parse_with(text, None)
}

/// The calendar gets only the times that the language itself does not have.
pub fn parse_with(text: &str, calendar: Option<&dyn Calendar>) -> Result<Statement, ParseError> {
    if text.len() > MAX_QUERY_BYTES {
        return Err(ParseError::new(format!("a query has at most {MAX_QUERY_BYTES} bytes"), 0..0));
    }
    Parser { text, words: words(text), position: 0, calendar }.statement()
}

/// Splits the text into words, parentheses and commas.
fn words(text: &str) -> Vec<Range<usize>> {
    let mut words: Vec<Range<usize>> = Vec::new();
    let mut open: Option<usize> = None;
    for (at, c) in text.char_indices().chain([(text.len(), ' ')]) {
        let sign = matches!(c, '(' | ')' | ',');
        if sign || c.is_whitespace() {
            words.extend(open.take().map(|start| start..at));
            words.extend(sign.then(|| at..at + 1));
        } else if open.is_none() {
            open = Some(at);
        }
    }
    // SQL shells end queries with a semicolon, so one is accepted.
    if let Some(last) = words.last_mut()
        && text[last.clone()].ends_with(';')
    {
        last.end -= 1;
        if last.start == last.end {
            words.pop();
        }
    }
    words
}

struct Parser<'a> {
    text: &'a str,
    words: Vec<Range<usize>>,
    position: usize,
    calendar: Option<&'a dyn Calendar>,
}

type Parsed<T> = Result<T, ParseError>;

impl<'a> Parser<'a> {
    /// The current word, or an empty string at the end.
    fn word(&self) -> &'a str {
        &self.text[self.span()]
    }

    fn span(&self) -> Range<usize> {
        let end = self.words.last().map_or(0, |last| last.end);
        self.words.get(self.position).cloned().unwrap_or(end..end)
    }

    fn is(&self, word: &str) -> bool {
        self.word().eq_ignore_ascii_case(word)
    }

    /// Consumes the word if it is the current one.
    fn accept(&mut self, word: &str) -> bool {
        let found = self.position < self.words.len() && self.is(word);
        self.position += usize::from(found);
        found
    }

    fn require(&mut self, word: &str) -> Parsed<()> {
        if self.accept(word) { Ok(()) } else { Err(self.unexpected([word])) }
    }

    fn unexpected(&self, expected: impl IntoIterator<Item = impl Into<String>>) -> ParseError {
        ParseError::unexpected(self.word(), self.span(), expected.into_iter().map(Into::into).collect())
    }

    fn advance(&mut self) -> Spanned<&'a str> {
        let word = Spanned::new(self.word(), self.span());
        self.position += 1;
        word
    }

    fn end(&self) -> Parsed<()> {
        if self.position >= self.words.len() {
            return Ok(());
        }
        Err(ParseError::unexpected(self.word(), self.span(), vec!["the end".into()]))
    }

    fn statement(mut self) -> Parsed<Statement> {
        let statement = if self.accept("show") {
            if self.accept("available") {
                Statement::Available
            } else if self.accept("count") {
                Statement::Count(Box::new(self.count()?))
            } else {
                return Err(self.unexpected(["available", "count"]));
            }
        } else if self.accept("explain") {
            self.require("show")?;
            self.require("count")?;
            Statement::Explain(Box::new(self.count()?))
        } else if self.accept("cache") {
            self.require("details")?;
            Statement::CacheDetails
        } else if self.accept("help") {
            Statement::Help
        } else {
            return Err(self.unexpected(["show", "explain", "cache", "help"]));
        };
        self.end()?;
        Ok(statement)
    }

    fn count(&mut self) -> Parsed<CountQuery> {
        self.require("for")?;
        let (block, more) = self.blocks()?;
        self.require("in")?;
        let series = self.series()?;
        let mut query = CountQuery {
            block,
            more,
            series,
            range: None,
            sizes: None,
            sizes_v6: None,
            exclude: Vec::new(),
            node: None,
            threshold: None,
            aggregate: None,
            step_s: None,
            by: None,
            lists: None,
            mark: None,
            order: None,
            limit: None,
        };
        while self.position < self.words.len() {
            self.clause(&mut query)?;
        }
        Ok(query)
    }

    /// `all`, or blocks in any order. Returns them in ascending order, the first one apart.
    fn blocks(&mut self) -> Parsed<(Spanned<Block>, Vec<Block>)> {
        let span = self.span();
        if self.accept("all") {
            let all = |family| Block::new(family, 0, 0);
            return Ok((Spanned::new(all(Family::V4), span), vec![all(Family::V6)]));
        }
        let mut blocks = vec![self.block()?];
        while self.accept(",") {
            blocks.push(self.block()?);
            if blocks.len() > MAX_BLOCKS {
                return Err(ParseError::new(format!("a query has at most {MAX_BLOCKS} blocks"), span));
            }
        }
        blocks.sort_by_key(|block| block.value);
        blocks.dedup();
        if let Some(pair) = blocks.windows(2).find(|pair| pair[0].value.contains(&pair[1].value)) {
            let message = format!("{} is inside {}, which is queried, too", pair[1].value, pair[0].value);
            return Err(ParseError::new(message, pair[1].span.clone()));
        }
        let more = blocks.split_off(1);
        Ok((blocks.remove(0), more.into_iter().map(|block| block.value).collect()))
    }

    fn block(&mut self) -> Parsed<Spanned<Block>> {
        if matches!(self.word(), "" | "(" | ")" | ",") {
            return Err(self.unexpected(["a block such as 10.0.0.0/8 or 2001:db8::/32"]));
        }
        let word = self.advance();
        match word.value.parse() {
            Ok(block) => Ok(Spanned::new(block, word.span)),
            Err(error) => {
                let error: ec_blocks::BlockError = error;
                Err(ParseError::new(error.to_string(), word.span)
                    .expecting(["a block such as 10.0.0.0/8 or 2001:db8::/32"]))
            }
        }
    }

    fn series(&mut self) -> Parsed<SeriesList> {
        let union =
            self.is("union") && self.words.get(self.position + 1).is_some_and(|next| &self.text[next.clone()] == "(");
        if !union {
            return Ok(SeriesList::List(self.names()?));
        }
        self.position += 2;
        let names = self.names()?;
        if !self.accept(")") {
            return Err(self.unexpected([",", ")"]));
        }
        Ok(SeriesList::Union(names))
    }

    fn names(&mut self) -> Parsed<Vec<Spanned<String>>> {
        let mut names: Vec<Spanned<String>> = Vec::new();
        loop {
            let name = self.name(SERIES)?;
            if names.iter().any(|known| known.value == name.value) {
                return Err(ParseError::new(format!("the series {} is named twice", name.value), name.span));
            }
            if names.len() == MAX_SERIES {
                return Err(ParseError::new(format!("a query has at most {MAX_SERIES} series"), name.span));
            }
            names.push(name);
            if !self.accept(",") {
                return Ok(names);
            }
        }
    }

    fn name(&mut self, what: &str) -> Parsed<Spanned<String>> {
        let word = self.word();
        if word.is_empty() || word.len() > MAX_NAME_BYTES || !word.bytes().all(is_name_byte) {
            return Err(self.unexpected([what]));
        }
        let word = self.advance();
        Ok(Spanned::new(word.value.to_owned(), word.span))
    }

    fn clause(&mut self, query: &mut CountQuery) -> Parsed<()> {
        let span = self.span();
        let once = |given: bool, what: &str| {
            if given { Err(ParseError::new(format!("{what} is given twice"), span.clone())) } else { Ok(()) }
        };
        if self.is("from") || self.is("on") || self.is("since") || self.is("last") {
            once(query.range.is_some(), "the time")?;
            query.range = Some(self.range()?);
        } else if self.accept("cidrsize") {
            once(query.sizes.is_some(), "cidrsize")?;
            self.cidrsize(query)?;
        } else if self.accept("order") {
            once(query.order.is_some(), "the order")?;
            self.require("by")?;
            query.order = Some(match () {
                () if self.accept("cidr") => Order::Cidr,
                () if self.accept("count") => Order::Count,
                () => return Err(self.unexpected(["cidr", "count"])),
            });
        } else if self.accept("aggregate") {
            once(query.aggregate.is_some(), "the aggregation")?;
            query.aggregate = Some(if self.accept("daily") { Aggregate::Daily } else { Aggregate::Whole });
        } else if self.accept("trend") {
            once(query.aggregate.is_some(), "the aggregation")?;
            query.aggregate = Some(Aggregate::Trend);
            query.step_s = match () {
                () if self.accept("hourly") => Some(3_600),
                () if self.accept("daily") => Some(DAY_S),
                () => None,
            };
        } else if self.accept("limit") {
            once(query.limit.is_some(), "the limit")?;
            query.limit = Some(self.number("a number of rows", 0, i64::MAX)? as u64);
        } else if self.accept("threshold") {
            once(query.threshold.is_some(), "the threshold")?;
            query.threshold = Some(self.number("a count", i64::MIN, i64::MAX)?);
        } else if self.accept("node") {
            once(query.node.is_some(), "the node")?;
            query.node = Some(self.name("a node")?);
        } else if self.accept("exclude") {
            if self.is("list") || self.is("lists") { self.select(query, false)? } else { self.exclude(query)? }
        } else if self.accept("by") {
            once(query.by.is_some(), "by")?;
            let word = self.span();
            let by = match () {
                () if self.accept("as") => GroupBy::As,
                () if self.accept("country") => GroupBy::Country,
                () => return Err(self.unexpected(["as", "country"])),
            };
            query.by = Some(Spanned::new(by, word));
        } else if self.accept("only") {
            self.select(query, true)?;
        } else if self.accept("mark") {
            once(query.mark.is_some(), "mark")?;
            query.mark = Some(self.lists()?);
        } else {
            let error = self.unexpected(self.remaining_clauses(query));
            let hint = "write lists for all lists, or list NAME for one";
            return Err(if self.follows("lists") { error.hinting(hint) } else { error });
        }
        if query.by.is_some() && (query.sizes.is_some() || query.mark.is_some()) {
            let other = if query.mark.is_some() { "mark" } else { "cidrsize" };
            return Err(ParseError::new(format!("by and {other} cannot be combined"), span));
        }
        check_trend(query, span)
    }

    /// True if this word was the last one.
    fn follows(&self, word: &str) -> bool {
        let last = self.position.checked_sub(1).map(|last| &self.text[self.words[last].clone()]);
        last.is_some_and(|last| last.eq_ignore_ascii_case(word))
    }

    /// The clauses that can follow.
    fn remaining_clauses(&self, query: &CountQuery) -> Vec<String> {
        let mut words: Vec<&str> = Vec::new();
        let mut offer = |free: bool, some: &[&'static str]| {
            if free {
                words.extend(some);
            }
        };
        offer(query.aggregate.is_none(), &["aggregate"]);
        offer(query.by.is_none(), &["by as", "by country"]);
        offer(query.sizes.is_none(), &["cidrsize"]);
        offer(true, &["exclude"]);
        offer(query.range.is_none(), &["from", "last"]);
        offer(query.limit.is_none(), &["limit"]);
        offer(query.mark.is_none(), &["mark"]);
        offer(query.node.is_none(), &["node"]);
        offer(query.lists.is_none(), &["only"]);
        offer(query.range.is_none(), &["on"]);
        offer(query.order.is_none(), &["order by"]);
        offer(query.range.is_none(), &["since"]);
        offer(query.threshold.is_none(), &["threshold"]);
        offer(query.aggregate.is_none(), &["trend"]);
        if self.follows("aggregate") {
            words.push("daily");
        }
        if self.follows("trend") {
            words.extend(["hourly", "daily"]);
        }
        words.into_iter().map(str::to_owned).collect()
    }

    fn range(&mut self) -> Parsed<DateRange> {
        let keyword = self.advance().value;
        if keyword.eq_ignore_ascii_case("on") {
            let no_day = ParseError::new("\"on\" takes a day", self.span()).expecting(["a date such as 20080423"]);
            if let Some(day) = self.calendar_time("", None) {
                let range = DateRange::FromTo(Moment::At(day.start), Moment::At(day.end));
                return if day.is_empty() { Err(no_day) } else { Ok(range) };
            }
            return match self.moment()? {
                Moment::Ago(_) => Err(no_day),
                moment => Ok(DateRange::On(moment)),
            };
        }
        if keyword.eq_ignore_ascii_case("last") {
            let span = self.span();
            let expected = "a duration such as 30m, 24h or 7d";
            if let Some(time) = self.calendar_time(" ago", None) {
                return Ok(DateRange::Since(Moment::At(time.start)));
            }
            return match self.moment() {
                Ok(moment @ Moment::Ago(_)) => Ok(DateRange::Since(moment)),
                _ => Err(ParseError::new("\"last\" takes a duration", span).expecting([expected])),
            };
        }
        let from = match self.calendar_time("", None) {
            Some(time) => Moment::At(time.start),
            None => self.moment()?,
        };
        if keyword.eq_ignore_ascii_case("since") {
            return Ok(DateRange::Since(from));
        }
        self.require("to")?;
        let span = self.span();
        let begin = if matches!(from, Moment::Ago(_)) { None } else { Some(start_of(from)) };
        let to = match self.calendar_time("", begin) {
            Some(time) => Moment::At(time.end),
            None => self.moment()?,
        };
        let backwards = match (from, to) {
            (Moment::Ago(from), Moment::Ago(to)) => to > from,
            (Moment::Ago(_), _) | (_, Moment::Ago(_)) => false,
            // A day covers windows after its start, whereas a timestamp is a single point.
            (from, Moment::Day(to)) => start_of(from) >= to.end(),
            (from, to) => start_of(from) > start_of(to),
        };
        if backwards {
            return Err(ParseError::new("the range ends before it begins", span));
        }
        Ok(DateRange::FromTo(from, to))
    }

    /// Consumes the most words that are a time for the calendar, with `suffix` behind them.
    fn calendar_time(&mut self, suffix: &str, from: Option<Timestamp>) -> Option<Range<Timestamp>> {
        let calendar = self.calendar?;
        let rest = self.words.get(self.position..)?;
        // The calendar would take the clause `mark` for March.
        let is_of_time = |word: &&Range<usize>| !self.text[(*word).clone()].eq_ignore_ascii_case("mark");
        let most = rest.iter().take(MAX_TIME_WORDS).take_while(is_of_time).count();
        let fewest = if parse_moment(self.word()).is_ok() { 2 } else { 1 };
        let (count, time) = (fewest..=most).rev().find_map(|count| {
            let text = self.text[rest[0].start..rest[count - 1].end].trim_matches(['"', '\'']);
            let time = calendar.read(&format!("{text}{suffix}"), from)?;
            (time.end <= MAX_TIMESTAMP).then_some((count, time))
        })?;
        self.position += count;
        Some(time)
    }

    fn moment(&mut self) -> Parsed<Moment> {
        if matches!(self.word(), "" | "(" | ")" | ",") {
            return Err(self.unexpected([moment::EXPECTED]));
        }
        let word = self.advance();
        parse_moment(word.value).map_err(|error| {
            let message = format!("\"{}\": {error}", shortened(word.value));
            ParseError::new(message, word.span).expecting([moment::EXPECTED])
        })
    }

    /// One range of prefix lengths for each family of the queried blocks.
    fn cidrsize(&mut self, query: &mut CountQuery) -> Parsed<()> {
        let smallest = [Family::V4, Family::V6].map(|family| query.smallest(family));
        match smallest {
            // No network of IPv4 has such a length.
            [Some(_), Some(v6)] if self.word().parse::<u8>().is_ok_and(|size| size > Family::V4.bits()) => {
                query.sizes = Some((Family::V4.bits(), Family::V4.bits()));
                query.sizes_v6 = Some(self.sizes(v6)?);
            }
            [Some(v4), Some(v6)] => {
                let (from, to) = self.sizes(v4)?;
                // A site has a /24 of IPv4 and a /48 of IPv6, and a host has a /32 and a /64.
                let doubled = ((2 * from).max(v6.length()), (2 * to).max(v6.length()));
                query.sizes = Some((from, to));
                query.sizes_v6 = Some(if self.accept(",") { self.sizes(v6)? } else { doubled });
            }
            [one, other] => query.sizes = Some(self.sizes(one.or(other).unwrap_or(query.block.value))?),
        }
        Ok(())
    }

    fn select(&mut self, query: &mut CountQuery, only: bool) -> Parsed<()> {
        let span = self.span();
        if query.lists.is_some() {
            return Err(ParseError::new("lists are given twice", span));
        }
        query.lists = Some(ListClause { only, names: self.lists()? });
        Ok(())
    }

    fn lists(&mut self) -> Parsed<ListNames> {
        match () {
            () if self.accept("lists") => Ok(ListNames::All),
            () if self.accept("list") => Ok(ListNames::One(self.name("a list")?)),
            () => Err(self.unexpected(["list", "lists"])),
        }
    }

    fn sizes(&mut self, block: Block) -> Parsed<(u8, u8)> {
        let from = self.size(block, block.length())?;
        let to = if self.accept("to") { self.size(block, from)? } else { from };
        Ok((from, to))
    }

    fn size(&mut self, block: Block, lowest: u8) -> Parsed<u8> {
        let span = self.span();
        let bits = block.family().bits();
        let number = self.number("a prefix length", i64::MIN, i64::MAX)?;
        let expected = format!("{lowest} to {bits}");
        if number < i64::from(block.length()) {
            let message = format!("cidrsize {number} is shorter than the prefix of {block}");
            return Err(ParseError::new(message, span).expecting([expected]));
        }
        if number < i64::from(lowest) || number > i64::from(bits) {
            let what = if number > i64::from(bits) { "longer than an address" } else { "shorter than the first" };
            return Err(ParseError::new(format!("cidrsize {number} is {what}"), span).expecting([expected]));
        }
        Ok(number as u8)
    }

    fn number(&mut self, what: &str, lowest: i64, highest: i64) -> Parsed<i64> {
        let word = self.word();
        let digits = word.trim_prefix('-');
        if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
            return Err(self.unexpected([what]));
        }
        let word = self.advance();
        let number = word.value.parse::<i64>().ok().filter(|number| (lowest..=highest).contains(number));
        number.ok_or_else(|| {
            ParseError::new(format!("\"{}\" is out of range", shortened(word.value)), word.span).expecting([what])
        })
    }

    fn exclude(&mut self, query: &mut CountQuery) -> Parsed<()> {
        let excluded = self.block()?;
        let queried = query.block.value;
        if query.smallest(excluded.value.family()).is_none() {
            let message = format!("{} is {}, but {queried} is not", excluded.value, excluded.value.family());
            return Err(ParseError::new(message, excluded.span));
        }
        if query.exclude.len() == MAX_EXCLUDES {
            return Err(ParseError::new(format!("a query excludes at most {MAX_EXCLUDES} blocks"), excluded.span));
        }
        query.exclude.push(excluded.value);
        Ok(())
    }
}

fn start_of(moment: Moment) -> i64 {
    match moment {
        Moment::Day(day) => day.start(),
        Moment::At(stamp) | Moment::Ago(stamp) => stamp,
    }
}

/// A trend has one row per window of the block, so clauses for other rows or orders contradict it.
fn check_trend(query: &CountQuery, span: Range<usize>) -> Parsed<()> {
    if query.aggregate != Some(Aggregate::Trend) {
        return Ok(());
    }
    let other = match () {
        () if query.sizes.is_some() => "cidrsize",
        () if query.order.is_some() => "order by",
        () if query.lists.is_some() => "lists",
        () if query.mark.is_some() => "mark",
        () if query.by.is_some() => "by",
        () => return Ok(()),
    };
    let hint = "a trend has one row per window of the queried block, in chronological order";
    Err(ParseError::new(format!("trend and {other} cannot be combined"), span).hinting(hint))
}
