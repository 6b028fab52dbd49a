//! Lists with one entry per line.

use super::columns::{Columns, Row};
use super::range::{self, Range, no_block};
use super::{Builder, EntryError};
use crate::address::{Address, Block, Family};
use crate::log::find_address;

pub(super) fn parse(text: &str, builder: &mut Builder) {
    // Old editors end lines with a carriage return alone.
    let separator = if text.contains('\n') { '\n' } else { '\r' };
    let mut state = State { builder, default: 0, columns: None, header: None };
    for (index, line) in text.split(separator).enumerate() {
        match state.line(line.trim()) {
            Ok(()) => {}
            Err(EntryError::WebPage) => {
                // Its other lines would add nothing.
                state.builder.refuse(index + 1, EntryError::WebPage);
                return;
            }
            Err(reason) => state.builder.refuse(index + 1, reason),
        }
        if state.header == Some(0) {
            state.header = Some(index + 1);
        }
    }
    // A sentence may look like a header.
    if let Some(line) = state.header.filter(|_| state.builder.parsed.entries.is_empty()) {
        state.builder.refuse(line, EntryError::NoEntries);
    }
}

struct State<'a> {
    builder: &'a mut Builder,
    /// Index of the text of entries without one.
    default: u32,
    /// From the header of a table.
    columns: Option<Columns>,
    /// The number of the header's line; 0 until it is known.
    header: Option<usize>,
}

impl State<'_> {
    fn line(&mut self, line: &str) -> Result<(), EntryError> {
        // Reports write addresses so that no program makes links of them.
        let restored = line.contains("[.]").then(|| line.replace("[.]", "."));
        let line = restored.as_deref().unwrap_or(line);
        if line.starts_with('<') {
            return Err(EntryError::WebPage);
        }
        if let Some(comment) = line.strip_prefix(['#', ';']).or_else(|| line.strip_prefix("//")) {
            // Some tables have their header in a comment.
            let header = Columns::of_header(comment.trim()).filter(|_| comment.contains([',', '\t']));
            self.columns = header.or(self.columns.take());
            return Ok(());
        }
        // Spreadsheets write empty rows, and their separator as `sep=,`.
        let is_empty = line.chars().all(|c| matches!(c, ',' | '|' | '"' | ' ' | '\t'));
        if is_empty || ["$", "create ", "sep="].iter().any(|start| line.starts_with(start)) {
            return Ok(());
        }
        // An IPv6 address may begin with two colons, a default with one.
        if let Some(rest) = line.strip_prefix(':')
            && !rest.starts_with(':')
        {
            let (_, text) = rest.split_once(':').ok_or(EntryError::Default)?;
            self.default = self.builder.text(text);
            return Ok(());
        }
        let (excluded, line) =
            line.strip_prefix('!').map_or((is_exception(line), line), |rest| (true, rest.trim_start()));
        if self.columns.is_none()
            && let Some(blocks) = several(line)
        {
            self.builder.add(&blocks, self.default, excluded);
            return Ok(());
        }
        let (range, text) = match self.by_columns(line) {
            Some(found) => found?,
            None => match entry(line) {
                Err(EntryError::NoBlock(_)) if self.is_header(line) => return Ok(()),
                entry => entry?,
            },
        };
        let text = match text {
            Text::Own(text) if !text.is_empty() => self.builder.text(&text),
            Text::Comment(text) if self.default == 0 => self.builder.text(&text),
            _ => self.default,
        };
        self.builder.add(&range.blocks(), text, excluded);
        Ok(())
    }

    /// True if the line is the header of a table, which is then used for the following lines.
    fn is_header(&mut self, line: &str) -> bool {
        if !self.builder.parsed.entries.is_empty() || self.columns.is_some() {
            return false;
        }
        self.columns = Columns::of_header(line);
        self.header = self.columns.as_ref().map(|_| 0);
        self.columns.is_some()
    }

    fn by_columns(&self, line: &str) -> Option<Result<(Range, Text), EntryError>> {
        let Row { address, end, length, text } = self.columns.as_ref()?.select(line)?;
        // A comment may have looked like a header: then the lines are entries of their own.
        let start = range::parse(&address).ok().or_else(|| within_value(&address))?;
        let range = match end.filter(|end| !end.is_empty()) {
            Some(end) if start.is_single_address() => range::between(&address, &end),
            _ => Ok(length.and_then(|length| range::with_length(start, &length)).unwrap_or(start)),
        };
        Some(range.map(|range| (range, Text::Own(text))))
    }
}

/// The address in a value such as `Ip:192.0.2.1` or `192.0.2.1:443`.
fn within_value(value: &str) -> Option<Range> {
    let is_word = !value.contains([' ', '-', '–', '/']);
    find_address(value).filter(|_| is_word).map(|address| Block::from(address).into())
}

/// What follows the block.
enum Text {
    Own(String),
    /// Used only if the list has no default text.
    Comment(String),
}

/// Parses a line that is neither empty nor a comment.
fn entry(line: &str) -> Result<(Range, Text), EntryError> {
    let line = without_command(line);
    let (first, rest) = block_and_rest(line);
    let (range, rest) = match range::parse(first) {
        Ok(range) if range.is_single_address() => second_address(range, first, rest)?,
        Ok(range) => (range, rest),
        Err(EntryError::NoBlock(_)) => (named_range(line).ok_or_else(|| no_block(line))?, ""),
        Err(error) => return Err(error),
    };
    Ok((range, text_of(rest)))
}

/// `add SET BLOCK nomatch` of ipset's format.
fn is_exception(line: &str) -> bool {
    line.strip_prefix("add ").and_then(|line| line.split(" comment ").next()).is_some_and(|entry| {
        // Behind the set and the block come the options.
        entry.split_ascii_whitespace().skip(2).any(|option| option == "nomatch")
    })
}

/// The blocks of a line that has nothing else, as configurations of programs have them. Two addresses are a
/// range or a netmask, and an address behind a block is that of a router; but behind a command, all count.
fn several(line: &str) -> Option<Vec<Block>> {
    let entries = without_command(line);
    let has_command = entries.len() < line.len();
    let mut words = entries.split([' ', '\t', ',', ';']).filter(|word| !word.is_empty());
    let (first, second) = (words.next()?, words.next()?);
    let block = |word: &str| word.parse::<Block>().ok();
    // Usually a text follows.
    let next = block(second)?;
    let mut blocks = vec![block(first)?, next];
    for word in words {
        blocks.push(block(word)?);
    }
    if first.contains('/') {
        return (has_command || second.contains('/')).then_some(blocks);
    }
    let is_range = match (first.parse(), second.parse()) {
        (Ok(Address::V4(start)), Ok(Address::V4(end))) => is_mask(start, end) || start & 0xff == 0,
        (Ok(Address::V6(start)), Ok(Address::V6(_))) => start & 0xffff == 0,
        _ => false,
    };
    ((has_command || blocks.len() > 2) && !is_range).then_some(blocks)
}

/// Removes `add SET` of ipset's format, `deny` or `Require not ip` of web servers, `ALL:` of `hosts.deny`, and the
/// keys of whois.
fn without_command(line: &str) -> &str {
    let mut words = line.split_ascii_whitespace();
    match words.next() {
        Some("add") => {
            words.nth(1).and_then(|entry| line.find(&format!(" {entry}"))).map_or(line, |at| line[at..].trim_start())
        }
        Some("deny" | "Deny") => {
            let rest = line[4..].trim_start();
            rest.trim_prefix("from ").trim_start()
        }
        Some("ALL:" | "route:" | "route6:" | "inetnum:" | "inet6num:" | "NetRange:" | "CIDR:") => {
            line.split_once(':').map_or(line, |(_, rest)| rest.trim_start())
        }
        // Without `not`, it lets the address in.
        Some("Require") => line.split_once(" not ip ").map_or(line, |(_, rest)| rest.trim_start()),
        _ => line,
    }
}

/// Splits behind the characters that a block can have. A quoted block loses its quotes.
fn block_and_rest(line: &str) -> (&str, &str) {
    if let Some((inner, rest)) = line.strip_prefix(['"', '\'']).and_then(|line| line.split_once(['"', '\''])) {
        return (inner, rest);
    }
    let belongs = |c: char| c.is_ascii_hexdigit() || matches!(c, '.' | ':' | '/' | '-' | '*' | '–');
    let end = line.find(|c| !belongs(c)).unwrap_or(line.len());
    // A hyphen at the end belongs to `192.0.2.0- 192.0.2.255`.
    let (block, rest) = line.split_at(line[..end].trim_end_matches(['-', '–']).len());
    // `192.0.2.1:8080` has a port, `192.0.2.1:127.0.0.2:text` a value for DNS servers.
    match block.split_once(':') {
        Some((address, _)) if address.contains('.') => line.split_at(address.len()),
        _ => (block, rest),
    }
}

/// A second address behind the first is the end of a range or a netmask. Also accepts `192.0.2.0 /24`.
fn second_address<'a>(start: Range, first: &str, rest: &'a str) -> Result<(Range, &'a str), EntryError> {
    if let Some(length) = rest.trim_start().strip_prefix('/') {
        let (length, text) = length.split_at(length.find(|c: char| !c.is_ascii_digit()).unwrap_or(length.len()));
        if let Some(range) = range::with_length(start, length) {
            return Ok((range, text));
        }
    }
    let after = rest.trim_start_matches([' ', '\t', ',', '|']);
    if let Some(end) = after.strip_prefix(['-', '–']).map(str::trim_start) {
        let (end, text) = block_and_rest(end);
        // A hyphen may also begin the text.
        return match range::address(end) {
            Some(_) => Ok((range::between(first, end)?, text)),
            None => Ok((start, rest)),
        };
    }
    let (second, text) = block_and_rest(after);
    let Some(second) = range::address(second) else { return Ok((start, rest)) };
    if second.family() != start.family {
        return Ok((start, rest));
    }
    if let Address::V4(mask) = second
        && let Some(range) = range::masked(start.first as u32, mask).filter(|_| is_mask(start.first as u32, mask))
    {
        return Ok((range, text));
    }
    let range = Range { last: second.number(), ..start };
    if range.first <= range.last && is_plausible(range) {
        return Ok((range, text));
    }
    Err(EntryError::TwoAddresses(first.to_owned(), second.to_string()))
}

/// A netmask begins with 255 or, inverted, with 0; and the network has no bits beyond it.
fn is_mask(network: u32, mask: u32) -> bool {
    match mask >> 24 {
        255 => network & !mask == 0,
        0 => network & mask == 0,
        _ => false,
    }
}

/// Columns with start and end are taken for a range only if networks are allocated like that.
fn is_plausible(range: Range) -> bool {
    let host = if range.family == Family::V4 { 0xff } else { 0xffff };
    let is_aligned = range.first & host == 0 && range.last & host == host;
    is_aligned || range.first & !host == range.last & !host
}

/// `NAME:FIRST-LAST`, as lists for peer-to-peer programs have it.
fn named_range(line: &str) -> Option<Range> {
    let (_, range) = line.rsplit_once(':')?;
    let (first, last) = range.split_once('-')?;
    (first.parse::<Address>().is_ok() && last.parse::<Address>().is_ok()).then(|| range::between(first, last).ok())?
}

fn text_of(rest: &str) -> Text {
    let rest = rest.trim_start();
    if let Some(comment) = rest.strip_prefix(['#', ';']).or_else(|| rest.strip_prefix("//")) {
        return Text::Comment(comment.trim().to_owned());
    }
    // The text may begin with a value that only a DNS server uses.
    if let Some(value) = rest.strip_prefix(':') {
        return Text::Own(value.split_once(':').map_or("", |(_, text)| text).trim().to_owned());
    }
    Text::Own(rest.trim_start_matches([',', '|', ' ', '\t']).replace('"', "").trim().to_owned())
}
