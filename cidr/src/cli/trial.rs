//! `cidr test`: a file through the daemon's own matcher and alarms, in this process.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cidr_engine::language::nearest;
use cidr_engine::lists::List;
use cidr_engine::{Address, Block, Timestamp};
use clap::Args;
use config_documents::schema::cidr::{Cidr, Series};
use config_documents::{DirFiles, DocumentKind, Files, MemoryFiles, NodeConf};
use ec_daemon::command_line::Failure;
use ec_daemon::control;
use ec_wire::daemons::cidr::BlockInfo;
use jiff::tz::TimeZone;
use serde::Serialize;
use serde_json::{Value, json};

use super::client::{ClientOptions, local_socket};
use super::commands::print_json;
use crate::alarms::{Alarms, Login, NodeAddresses, Outcome};
use crate::block_set::BlockSet;
use crate::clock::Clock;
use crate::daemon::control::Rules;
use crate::lines::times::line_time;
use crate::lines::{Matcher, Rule, Sender, without_origin};
use crate::log_reports::Found;
use crate::service::blocks::info;
use crate::service::interfaces::{block_of, own_addresses};
use crate::settings::{LISTS, container_logs, protected};

/// How the files of gzip, zstd and xz begin.
const COMPRESSED: [&[u8]; 3] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ"];

/// Show what a series would match in a file, and what its alarm would block. Changes nothing.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cidr test sshd /var/log/auth.log")]
pub struct Test {
    /// A series of cidr.toml, or the name of built-in patterns such as sshd
    series: String,
    /// A log file, or - for standard input
    file: PathBuf,
    /// Read cidr.toml from this working copy instead of asking the daemon
    #[arg(long, value_name = "DIR")]
    conf: Option<PathBuf>,
    /// The node whose layers of the working copy apply [default: only default/ and global/]
    #[arg(long, value_name = "NAME", requires = "conf")]
    node: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// An event in the file.
#[derive(Serialize)]
struct Event {
    line: u64,
    #[serde(serialize_with = "as_text")]
    address: Address,
    amount: i64,
    #[serde(skip)]
    text: String,
    /// Its own, or else that of the last line which has one.
    #[serde(skip)]
    time: Option<Timestamp>,
    /// The block that it would cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    blocks: Option<BlockInfo>,
    /// The finding that it would raise.
    #[serde(skip_serializing_if = "Option::is_none")]
    finding: Option<String>,
}

fn as_text<S: serde::Serializer>(address: &Address, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(address)
}

impl Test {
    pub async fn run(self, options: &ClientOptions) -> Result<(), Failure> {
        options.require_local()?;
        let mut trial = self.prepare().await?;
        let log = trial.matcher.rules[0].log.clone();
        let is_container_log = self.container_logs().await.is_some_and(|logs| logs.contains(&log));
        let unreadable = |error| Failure::new(format!("cannot read {}: {error}", self.file.display()));
        let mut input: Box<dyn BufRead> = match self.file.to_str() {
            Some("-") => Box::new(std::io::stdin().lock()),
            _ => Box::new(BufReader::new(std::fs::File::open(&self.file).map_err(unreadable)?)),
        };
        let begin = input.fill_buf().map_err(unreadable)?;
        if COMPRESSED.iter().any(|magic| begin.starts_with(magic)) {
            return Err(Failure::new(format!("{} is compressed", self.file.display()))
                .hint("pass its text on standard input, as with zcat FILE | cidr test SERIES -"));
        }
        if is_container_log && is_wrapped(begin) {
            let message = format!("{} has the format of a container runtime, which logd unwraps", self.file.display());
            let hint = format!("pass the plain lines, as with logd cat {log} | cidr test {} -", self.series);
            return Err(Failure::new(message).hint(hint));
        }
        let mut events = Vec::new();
        for (number, line) in (1..).zip(input.split(b'\n')) {
            let line = line.map_err(unreadable)?;
            events.extend(trial.line(number, &String::from_utf8_lossy(line.trim_suffix(b"\r"))));
        }
        trial.play(&mut events);
        let mut out = std::io::BufWriter::new(std::io::stdout());
        for Event { line, address, text, blocks, finding, .. } in events.iter().filter(|_| !self.json) {
            writeln!(out, "{line:>6}  {:<16} {}", address.to_string(), text.replace(char::is_control, " "))?;
            if let Some(finding) = finding {
                writeln!(out, "        would raise a finding: {finding}")?;
            }
            if let Some(BlockInfo { block, reason, until, .. }) = blocks {
                writeln!(out, "        would block {block} until {until}: {reason}")?;
            }
        }
        let Found { lines, matched, without_address, maybe_forged, .. } = trial.matcher.found[0];
        let (blocks, untimed) = (trial.blocks, trial.untimed);
        if self.json {
            return print_json(&json!({
                "lines": lines, "matched": matched, "without_address": without_address, "maybe_forged": maybe_forged,
                "without_time": untimed, "blocks": blocks, "events": events,
            }));
        }
        writeln!(out, "lines: {lines}, matched: {matched}, blocks: {blocks}")?;
        for (count, note) in [
            (without_address, "have no address in the group \"ip\""),
            (maybe_forged, "do not count, because a client of nginx may have written them"),
            (untimed, "have no time that is understood, and were counted as if written together"),
        ] {
            if count > 0 {
                writeln!(out, "note: {count} of the matched lines {note}")?;
            }
        }
        Ok(out.flush()?)
    }

    /// Returns the logs that have the key `container`, or `None` without a configuration.
    async fn container_logs(&self) -> Option<Vec<String>> {
        let Some(dir) = &self.conf else { return Some(daemon_rules().await.ok()?.container_logs) };
        let files = DirFiles::new(dir.as_path());
        let conf = NodeConf::read(&files, self.node.as_deref().unwrap_or("default"), None).ok()?;
        let logd = conf.document(DocumentKind::Logd).ok()?.to_json();
        Some(container_logs(&logd).into_iter().collect())
    }

    async fn prepare(&self) -> Result<Trial, Failure> {
        let configured = match &self.conf {
            Some(dir) => read_working_copy(dir, self.node.as_deref()),
            None => ask_daemon().await,
        };
        let ready = load(&format!("[series.ready]\nlog = \"log\"\nuse = {}", Value::from(self.series.as_str())));
        let (cidr, never, interfaces) = match (configured, &ready) {
            // Ready patterns can be tried without a daemon.
            (Err(_), Ok(ready)) if self.conf.is_none() => {
                (ready.clone(), protected(ready, std::iter::empty(), std::iter::empty::<&[u8]>()), BlockSet::default())
            }
            (configured, _) => configured?,
        };
        let series = cidr.series.get(&self.series).or_else(|| ready.as_ref().ok()?.series.get("ready"));
        let Some(Series { source, alarm, .. }) = series else {
            let hint = match nearest(&self.series, cidr.series.keys().map(String::as_str)) {
                Some(name) => format!("did you mean \"{name}\"?"),
                None => "--conf DIR reads the series of a working copy".into(),
            };
            return Err(Failure::new(format!("cidr.toml has no series {:?}", self.series)).usage().hint(hint));
        };
        let source = source.as_ref().ok_or_else(|| Failure::new(format!("{} reads no log", self.series)).usage())?;
        let rule = Rule::new(&self.series, source).map_err(|error| Failure::of(&error))?;
        let (mut alarms, now) = (Alarms::new(""), Clock::start().now().wall);
        alarms.configure(BTreeMap::from_iter(alarm.map(|alarm| (self.series.clone(), alarm))), never, &cidr.blocked, 0);
        let own: BlockSet = own_addresses().unwrap_or_default().iter().map(block_of).collect();
        alarms.set_interfaces(NodeAddresses { own, all: Arc::new(interfaces) }, 0);
        let zone = rule.zone.clone().unwrap_or_else(TimeZone::system);
        Ok(Trial {
            matcher: Matcher::new(vec![rule]),
            alarms,
            zone,
            now,
            last: None,
            logins: Vec::new(),
            blocks: 0,
            untimed: 0,
        })
    }
}

/// The settings, the addresses that they protect, and the addresses on the nodes' interfaces.
async fn ask_daemon() -> Result<(Cidr, Vec<Block>, BlockSet), Failure> {
    let Rules { document, never, interfaces, .. } = daemon_rules().await?;
    let never = never.iter().filter_map(|block| block.parse::<Block>().ok()).collect();
    let interfaces = interfaces.iter().filter_map(|block| block.parse::<Block>().ok()).collect();
    Ok((load(&document)?, never, interfaces))
}

async fn daemon_rules() -> Result<Rules, Failure> {
    let rules = control::call(local_socket(), "rules", Value::Null).await?;
    serde_json::from_value(rules).map_err(|error| Failure::of(&error))
}

/// True if a file begins with a record of Docker's `json-file`, or of CRI.
fn is_wrapped(begin: &[u8]) -> bool {
    let text = String::from_utf8_lossy(begin);
    let words: Vec<&str> = text.split_whitespace().take(3).collect();
    text.starts_with("{\"log\":\"") || matches!(words.as_slice(), [_, "stdout" | "stderr", "F" | "P"])
}

fn load(document: &str) -> Result<Cidr, Failure> {
    let files = MemoryFiles::from_texts([("default/cidr.toml", document)]);
    NodeConf::read(&files, "default", None).and_then(|conf| conf.load()).map_err(|error| Failure::of(&error))
}

fn read_working_copy(dir: &Path, node: Option<&str>) -> Result<(Cidr, Vec<Block>, BlockSet), Failure> {
    let files = DirFiles::new(dir);
    let conf = NodeConf::read(&files, node.unwrap_or("default"), None).map_err(|error| Failure::of(&error))?;
    let cidr: Cidr = conf.load().map_err(|error| Failure::of(&error))?;
    let layers = conf.search_path().layers_of("duravip.toml").filter_map(|path| files.read(&path).ok()?);
    let mut never = protected(&cidr, conf.cluster().nodes.values(), layers);
    for name in &cidr.blocked.never_lists {
        let mut layers = conf.search_path().directories().iter();
        let content = layers.find_map(|layer| std::fs::read(dir.join(layer).join(LISTS).join(name)).ok());
        let content =
            content.ok_or_else(|| Failure::new(format!("blocked.never names {LISTS}{name}, which no layer has")))?;
        let listed = BlockSet::of_list(&List::parse(&content).list);
        if listed.blocks().is_empty() {
            return Err(Failure::new(format!("blocked.never names {LISTS}{name}, which is empty")));
        }
        never.extend_from_slice(listed.blocks());
    }
    Ok((cidr, never, BlockSet::default()))
}

/// Plays lines at the times that they name.
struct Trial {
    matcher: Matcher,
    alarms: Alarms,
    zone: TimeZone,
    now: Timestamp,
    /// The last time that a line has named.
    last: Option<Timestamp>,
    logins: Vec<Login>,
    blocks: u64,
    untimed: u64,
}

impl Trial {
    fn line(&mut self, number: u64, stored: &str) -> Option<Event> {
        let line = without_origin(stored);
        let mut matches = Vec::new();
        if let Some(address) = self.matcher.line(stored, Sender::Unknown, number, self.now, &mut matches) {
            let written = line_time(line, self.now, &self.zone).map(|time| time.written);
            self.logins.push(Login { address: address.into(), time: written.or(self.last).unwrap_or(self.now) });
        }
        let found = matches.pop()?;
        let written = line_time(line, self.now, &self.zone).map(|time| time.written);
        self.untimed += u64::from(written.is_none());
        self.last = written.or(self.last);
        let (address, amount) = (found.address, found.amount);
        Some(Event { line: number, address, amount, text: line.into(), time: self.last, blocks: None, finding: None })
    }

    /// Counts the events in the order of their times, which that of several files or hosts is not.
    fn play(&mut self, events: &mut [Event]) {
        let first = events.iter().find_map(|event| event.time).unwrap_or(self.now);
        let mut in_order: Vec<&mut Event> = events.iter_mut().collect();
        in_order.sort_by_key(|event| event.time.unwrap_or(first));
        self.logins.sort_by_key(|login| login.time);
        let mut logins = self.logins.as_slice();
        for event in in_order {
            let time = event.time.unwrap_or(first);
            let (earlier, later) = logins.split_at(logins.partition_point(|login| login.time <= time));
            self.alarms.merge_logins(earlier, time);
            logins = later;
            let raised = self.alarms.count(&self.matcher.rules[0].series, event.address, event.amount, time, time);
            let Some(raised) = raised else { continue };
            if raised.outcome == Outcome::Finding {
                event.finding = Some(raised.entry.reason);
            } else {
                self.blocks += 1;
                event.blocks = Some(BlockInfo { nodes: Vec::new(), ..info(&raised.entry) });
            }
        }
    }
}
