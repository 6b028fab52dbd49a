//! Finds events in the lines of logs, for the daemon and for `cidr test`. It does no I/O.
//!
//! Invariants:
//! * A line counts once in a series, by the first pattern that finds an address.
//! * `last message repeated` refers to the last line of the same host.
//! * In a log of journald, only journald names a line's program. A container can neither write a header, nor repeat a
//!   line of the host.
//! * A ready pattern ignores a line whose sender is known, and is neither root nor a user of its program.

mod fields;
mod header;
mod ready;
mod senders;
#[cfg(test)]
mod tests;
pub mod times;

use std::collections::{HashMap, HashSet};

use cidr_engine::Address;
use config_documents::schema::cidr::LogSource;
use ec_blocks::find_address;
use ec_wire::daemons::logd::{UNIT_ORIGIN, without_file_origin};
use jiff::tz::TimeZone;
use regex::Regex;

use self::header::Line;
use self::ready::{Forgeries, Form};
use self::senders::Program;
pub use self::senders::Sender;
use crate::counters::LineEvent;
use crate::log_reports::Found;

/// The lines of a series whose patterns capture no address count under this one, which is never blocked.
pub const NO_ADDRESS: Address = Address::V4(0);

/// Hosts and processes of which something is remembered. Beyond it, all are forgotten.
const MAX_REMEMBERED: usize = 10_000;

/// A series names a time zone that this machine does not have.
#[derive(Debug, thiserror::Error)]
#[error("series.{series}.timezone: this machine has no time zone {name:?}; check the name, or install tzdata")]
pub struct UnknownZone {
    series: String,
    name: String,
}

/// The patterns that feed a series.
#[derive(Clone)]
pub struct Rule {
    pub series: String,
    pub log: String,
    /// The zone of times that name none.
    pub zone: Option<TimeZone>,
    /// No pattern captures an address.
    pub counts_lines: bool,
    /// The program of the ready patterns.
    program: Option<Program>,
    ready: Vec<Form>,
    patterns: Vec<Regex>,
}

impl Rule {
    /// Blocks on the time zone database.
    pub fn new(series: &str, source: &LogSource) -> Result<Self, UnknownZone> {
        let zone =
            |name: &str| times::zone(name).ok_or_else(|| UnknownZone { series: series.into(), name: name.into() });
        Ok(Self {
            series: series.into(),
            log: source.log.clone(),
            zone: source.timezone.as_deref().map(zone).transpose()?,
            counts_lines: source.counts_lines(),
            program: source.ready.map(Program::of),
            ready: source.ready.map(ready::forms).unwrap_or_default(),
            patterns: source.patterns.iter().map(|pattern| pattern.regex().clone()).collect(),
        })
    }

    /// False if the ready patterns must ignore this sender's lines.
    fn believes(&self, sender: Sender<'_>) -> bool {
        self.program.is_none_or(|program| program.may_be(sender))
    }

    /// What the ready patterns find in a line, or else the name that stands in place of the address.
    fn find_ready(&self, line: &Line<'_>) -> Option<Result<Hit, String>> {
        let mut forms = self.ready.iter().filter(|form| (form.is_program)(line.program));
        let captures = forms.find_map(|form| captures(&form.message, line.message))?;
        let client = captures.name("ip").or_else(|| captures.name("name"));
        let client = client.filter(|_| captures.name("harmless").is_none())?.as_str();
        let Ok(address) = client.parse() else { return Some(Err(client.to_owned())) };
        let times = captures.name("times").and_then(|times| times.as_str().parse().ok()).unwrap_or(1);
        Some(Ok(Hit { address, times, is_early: captures.name("early").is_some() }))
    }

    /// The address that the user's patterns find in one of a line's forms, or else what they captured.
    fn find_own(&self, forms: &[Option<&str>]) -> Option<Result<Address, String>> {
        let mut instead = None;
        for (pattern, text) in self.patterns.iter().flat_map(|one| forms.iter().flatten().map(move |text| (one, text)))
        {
            let Some(captures) = captures(pattern, text) else { continue };
            if self.counts_lines {
                return Some(Ok(NO_ADDRESS));
            }
            let captured = captures.name("ip").map(|group| group.as_str());
            if let Some(address) = captured.and_then(find_address) {
                return Some(Ok(address));
            }
            // An alternative of the pattern may lack the group.
            instead.get_or_insert_with(|| captured.unwrap_or(&captures[0]).to_owned());
        }
        instead.map(Err)
    }
}

/// Most lines do not match, and captures are allocated before the search.
fn captures<'a>(pattern: &Regex, text: &'a str) -> Option<regex::Captures<'a>> {
    pattern.is_match(text).then(|| pattern.captures(text))?
}

/// What a ready pattern found.
struct Hit {
    address: Address,
    times: i64,
    is_early: bool,
}

/// An address that a rule found in a line.
#[derive(Clone)]
pub struct Match {
    /// The index of the rule.
    pub rule: usize,
    /// The number of the line's record.
    record: u64,
    pub address: Address,
    /// When the line was received, or written if it waited.
    pub time: i64,
    /// False if an alarm cannot rely on the time.
    pub time_is_certain: bool,
    pub amount: i64,
}

impl Match {
    pub fn event<'a>(&self, rules: &'a [Rule]) -> LineEvent<'a> {
        let Self { rule, record, address, time, amount, .. } = *self;
        LineEvent { series: &rules[rule].series, address, amount, time, record }
    }
}

/// Finds addresses in the lines of one log.
#[derive(Default)]
pub struct Matcher {
    pub rules: Vec<Rule>,
    /// By rule, since the last report.
    pub found: Vec<Found>,
    /// The log has the entries of journald, and between them the bare lines of containers.
    pub is_mixed: bool,
    /// The rules, addresses and amounts of each host's last line: syslog daemons write only that it was repeated.
    last: HashMap<Box<str>, Vec<(usize, Address, i64)>>,
    last_host: String,
    /// The rules, clients and processes whose next failure is counted already.
    announced: HashSet<(usize, Address, u32)>,
    forgeries: Forgeries,
}

impl Matcher {
    pub fn new(rules: Vec<Rule>) -> Self {
        Self { found: vec![Found::default(); rules.len()], rules, ..Self::default() }
    }

    /// Reads a line without counting it: the next ones may refer to it.
    pub fn skip(&mut self, line: &str, sender: Sender<'_>, time: i64) {
        let found = self.found.clone();
        self.line(line, sender, 0, time, &mut Vec::new());
        self.found = found;
    }

    /// Appends the addresses that the rules find in a line as logd stores it, which was received at `time`.
    /// Returns the client's address if the line reports a successful login.
    pub fn line(
        &mut self,
        stored: &str,
        sender: Sender<'_>,
        record: u64,
        time: i64,
        matches: &mut Vec<Match>,
    ) -> Option<Address> {
        let is_of_container = self.is_of_container(stored);
        let text = without_origin(stored);
        let line = if is_of_container { Line::bare(text) } else { Line::parse(text) };
        // Another user must not cast doubt on the lines that follow.
        let may_be_forged = Program::Nginx.may_be(sender) && self.forgeries.may_include(&line, time);
        self.found.iter_mut().for_each(|found| found.lines += 1);
        let new = |(rule, address, amount)| Match { rule, record, address, time, time_is_certain: true, amount };
        if is_of_container {
            matches.extend(self.match_rules(&line, sender, may_be_forged).into_iter().map(new));
            return None;
        }
        if let Some(times) = last_repeated(&line).filter(|_| !may_be_forged) {
            let host = if line.host.is_empty() { &self.last_host } else { line.host };
            let last = self.last.get(host).into_iter().flatten();
            let believed = last.filter(|(rule, ..)| self.rules[*rule].believes(sender));
            matches.extend(believed.map(|(rule, address, amount)| new((*rule, *address, amount * times))));
            return None;
        }
        let repeated = repeated(&line);
        let (line, times) = repeated.as_ref().map_or((line, 1), |(text, times)| (Line::parse(text), *times));
        let mut hits = self.match_rules(&line, sender, may_be_forged);
        for (rule, address, amount) in &mut hits {
            matches.extend((*amount > 0).then(|| new((*rule, *address, *amount * times))));
            // A failure that was announced counts when it is repeated.
            *amount = (*amount).max(1);
        }
        if self.last.len() >= MAX_REMEMBERED {
            self.last.clear();
        }
        if !hits.is_empty() {
            self.last.insert(line.host.into(), hits);
        } else if !self.last.is_empty() {
            self.last.remove(line.host);
        }
        line.host.clone_into(&mut self.last_host);
        if may_be_forged { None } else { self.find_login(&line, sender) }
    }

    fn find_login(&self, line: &Line<'_>, sender: Sender<'_>) -> Option<Address> {
        for (program, form) in ready::logins() {
            if (form.is_program)(line.program)
                && self.believes_login(*program, sender)
                && let Some(captures) = captures(&form.message, line.message)
            {
                return captures.name("ip")?.as_str().parse().ok();
            }
        }
        None
    }

    /// Without a sender, only a series can say that the log is this program's. The clients of another program may be
    /// able to write any line to its log.
    fn believes_login(&self, program: Program, sender: Sender<'_>) -> bool {
        match sender {
            Sender::Unknown => self.rules.iter().any(|rule| rule.program == Some(program)),
            known => program.may_be(known),
        }
    }

    /// True if a container wrote the line to journald. logd puts an origin before one that imitates RFC 5424.
    fn is_of_container(&self, stored: &str) -> bool {
        stored.starts_with(UNIT_ORIGIN) || (self.is_mixed && Line::of_syslog(stored).is_none())
    }

    fn match_rules(&mut self, line: &Line<'_>, sender: Sender<'_>, may_be_forged: bool) -> Vec<(usize, Address, i64)> {
        let has_own = self.rules.iter().any(|rule| !rule.patterns.is_empty());
        let (without_data, as_in_file) = if has_own { (line.without_data(), line.as_in_file()) } else { (None, None) };
        let forms = [without_data.as_deref(), Some(line.text), as_in_file.as_deref()];
        let mut hits = Vec::new();
        for (index, (rule, found)) in self.rules.iter().zip(&mut self.found).enumerate() {
            let mut ready = rule.find_ready(line);
            if ready.is_some()
                && !rule.believes(sender)
                && let Sender::User(user) = sender
            {
                found.add_wrong_sender(user);
                ready = None;
            }
            if let Some(Ok(Hit { address, times, is_early })) = ready {
                found.matched += 1;
                if may_be_forged {
                    found.maybe_forged += 1;
                    continue;
                }
                let process = (index, address, line.pid.parse().unwrap_or_default());
                if is_early {
                    if self.announced.len() >= MAX_REMEMBERED {
                        self.announced.clear();
                    }
                    self.announced.insert(process);
                } else if self.announced.remove(&process) {
                    hits.push((index, address, 0));
                    continue;
                }
                hits.push((index, address, times));
            } else if let Some(result) = rule.find_own(&forms).or_else(|| ready?.err().map(Err)) {
                found.matched += 1;
                match result {
                    Ok(address) => hits.push((index, address, 1)),
                    Err(instead) => (found.without_address, found.example) = (found.without_address + 1, Some(instead)),
                }
            }
        }
        hits
    }
}

/// Returns a stored line as its program wrote it.
pub fn without_origin(stored: &str) -> &str {
    &stored[stored.len() - without_file_origin(stored.as_bytes()).len()..]
}

/// The number in `last message repeated 5 times`, if that is the whole message.
fn last_repeated(line: &Line<'_>) -> Option<i64> {
    let rest = match line.program {
        "" => line.message.strip_prefix("last ")?,
        // Relays take the first word for a tag.
        "last" => line.message,
        _ => return None,
    };
    Some(rest.strip_prefix("message repeated ")?.trim_end().strip_suffix(" times")?.parse::<u32>().ok()?.into())
}

/// Turns `message repeated 5 times: [ TEXT]` into the line with that text, and the number. The words must be at the
/// start of the message: elsewhere, a client may have chosen them as its name.
fn repeated(line: &Line<'_>) -> Option<(String, i64)> {
    let (before, rest) = line.message.trim_end().strip_suffix(']')?.split_once("message repeated ")?;
    // A header of another form ends with the first colon.
    let is_header = line.head().is_empty() && before.find(": ").is_some_and(|at| at + 2 == before.len());
    let (times, text) = rest.split_once(" times: [").filter(|_| before.is_empty() || is_header)?;
    Some(([line.head(), before, text.trim_start()].concat(), times.parse::<u32>().ok()?.into()))
}
