//! The systemd journal as a source of lines, through `journalctl`.
//!
//! journald's file format is internal and changes; `journalctl -o json` is its public interface. The cursor
//! of the newest entry is stored in the log's journal atomically with its line, so a restart continues
//! exactly behind it.
//!
//! journalctl finds a cursor whose entry is gone by its time, and then skips entries: the first one of a new
//! journal, or all of them if the clock was ahead. So the entry's presence is checked first. Without it the
//! whole journal is read, and the entries that were read before are recognized by their sequence numbers,
//! which are stored, too. A jump in these numbers behind an entry that is gone shows what journald has removed unread.

use std::collections::HashMap;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use logd_journal::Batch;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::{Child, ChildStderr, Command};

use super::Feed;
use super::container::{Containers, Part};
use super::lines::{Lines, one_line};
use crate::log::problems::LOSING_FOR;
use crate::log::{Closed, JOURNALD_KEY, SourcePosition};
use crate::path::{now_us, rfc3339_local};

/// The prefix of the keys of sequence numbers, one for each series of them.
const SERIES_KEY: &str = "journald:";
const READ_BYTES: usize = 64 << 10;
/// The longest entry. Its JSON form is larger than its message; a longer one is truncated and reported as
/// malformed.
const MAX_ENTRY_BYTES: usize = 1 << 20;
/// The delay before journalctl is started again.
const RETRY: Duration = Duration::from_secs(2);
/// The input has read all entries if the last one is younger than this, or if none comes for so long.
const CAUGHT_UP: Duration = Duration::from_secs(1);
/// The `MESSAGE_ID` of journald's "Suppressed N messages from UNIT".
const SUPPRESSED_ID: &str = "a596d6fe7bfa4994828e72309e95d61e";
/// What the problem of this input concerns.
const PROBLEM: &str = "journald";
/// The same for missing permissions, which entries of logd's own user do not end.
const PERMISSIONS: &str = "journald rights";

pub(super) fn start(feed: &Feed) {
    let feed = feed.clone();
    feed.clone().spawn(async move {
        let Some(_source) = feed.stop.run_until_cancelled(feed.log.source.lock()).await else { return };
        loop {
            match follow(&feed).await {
                Ok(()) => {}
                Err(FollowError::Closed) => return,
                Err(FollowError::Start(error)) => {
                    feed.log.problems.begin(PROBLEM, format!("journalctl cannot be started: {error}; trying again"));
                }
            }
            if feed.stop.run_until_cancelled(tokio::time::sleep(RETRY)).await.is_none() {
                return;
            }
        }
    });
}

enum FollowError {
    Closed,
    Start(std::io::Error),
}

impl From<Closed> for FollowError {
    fn from(_: Closed) -> Self {
        Self::Closed
    }
}

/// Where to start reading.
struct Start {
    /// The stored cursor, if its entry is still there.
    cursor: Option<String>,
    /// The highest sequence number that was read of each series.
    read: HashMap<String, u64>,
}

fn journalctl(args: &[&str]) -> Command {
    let mut command = Command::new("journalctl");
    command.args(["--output=json", "--all", "--no-pager"]).args(args).stdin(Stdio::null()).kill_on_drop(true);
    command
}

impl Start {
    async fn find(feed: &Feed) -> std::io::Result<Self> {
        let stored = feed.log.journal().all_metadata();
        let series = stored.iter().filter_map(|(key, value)| {
            let series = std::str::from_utf8(key).ok()?.strip_prefix(SERIES_KEY)?;
            Some((series.to_owned(), SourcePosition::parse(value)?.position))
        });
        let mut read: HashMap<String, u64> = series.collect();
        let stored = stored.get(JOURNALD_KEY).and_then(|value| value.get(16..));
        let Some(cursor) = stored.map(|cursor| String::from_utf8_lossy(cursor).into_owned()) else {
            return Ok(Self { cursor: None, read });
        };
        // The first release stored the cursor only.
        if let Some((series, number)) = sequence(&cursor) {
            let newest = read.entry(series.to_owned()).or_default();
            *newest = number.max(*newest);
        }
        let is_there = has_entry(&cursor).await?;
        if !is_there {
            tracing::info!(
                log = feed.log.name(),
                "the last entry that was read is not in the systemd journal any more: reading what is there"
            );
        }
        Ok(Self { cursor: is_there.then_some(cursor), read })
    }

    /// True for an old entry that a new log finds in the journal. Its losses are from before the log existed.
    fn is_history(&self, time_us: u64) -> bool {
        self.read.is_empty() && Duration::from_micros(now_us().saturating_sub(time_us)) > LOSING_FOR
    }

    fn was_read(&self, cursor: &str) -> bool {
        self.cursor.is_none()
            && sequence(cursor)
                .is_some_and(|(series, number)| self.read.get(series).is_some_and(|read| number <= *read))
    }
}

async fn has_entry(cursor: &str) -> std::io::Result<bool> {
    let found = journalctl(&[&format!("--cursor={cursor}"), "--lines=1"]).output().await?;
    Ok(parse(found.stdout.trim_ascii(), false, false).is_some_and(|entry| entry.cursor == cursor))
}

/// Notices entries that journalctl has passed over.
struct Jumps {
    /// The highest sequence number of each series so far.
    newest: HashMap<String, u64>,
    /// The last entry, unless it is known to be gone.
    last: Option<String>,
    /// The number of entries that were passed over since the last report, and the entry before the first of them.
    skipped: u64,
    before: Option<String>,
}

impl Jumps {
    fn add(&mut self, cursor: &str) {
        let last = self.last.replace(cursor.to_owned());
        let Some((series, number)) = sequence(cursor) else { return };
        let newest = self.newest.entry(series.to_owned()).or_insert(number);
        if self.skipped == 0 {
            self.before = last;
        }
        self.skipped += number.saturating_sub(*newest + 1);
        *newest = number.max(*newest);
    }

    /// journald removes its oldest entries first. So while the entry before a jump exists, the jump has another cause,
    /// such as entries that logd may not read.
    async fn report(&mut self, feed: &Feed) {
        let skipped = std::mem::take(&mut self.skipped);
        if skipped == 0 {
            return;
        }
        let is_removed = match &self.before {
            Some(cursor) => has_entry(cursor).await.is_ok_and(|is_there| !is_there),
            None => true,
        };
        if is_removed {
            let message = format!("{skipped} entries are missing: journald removed them before logd had read them");
            feed.log.problems.may_be_missing(message);
        }
    }
}

/// The series and the sequence number in a cursor: `s=SERIES;i=NUMBER;…`.
fn sequence(cursor: &str) -> Option<(&str, u64)> {
    let field = |name: &str| cursor.split(';').find_map(|field| field.strip_prefix(name));
    Some((field("s=")?, u64::from_str_radix(field("i=")?, 16).ok()?))
}

/// Reads entries until journalctl ends or the input is stopped.
async fn follow(feed: &Feed) -> Result<(), FollowError> {
    let start = Start::find(feed).await.map_err(FollowError::Start)?;
    // --follow alone shows the last ten entries, of the newest boot only. --merge lifts the latter, and adds the
    // journals of other machines, which are left out below.
    let mut command = journalctl(&["--follow", "--no-tail", "--merge"]);
    command.args(start.cursor.as_ref().map(|cursor| format!("--after-cursor={cursor}")));
    let mut child: Child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(FollowError::Start)?;
    let lacks_permissions = Arc::new(AtomicBool::new(false));
    let messages = child.stderr.take();
    let messages = messages.map(|messages| tokio::spawn(report(feed.clone(), messages, lacks_permissions.clone())));
    let mut has_ended = false;
    let Some(mut output) = child.stdout.take() else { return Ok(()) };
    let machine = std::fs::read_to_string("/etc/machine-id").unwrap_or_default().trim().to_owned();
    let mut jumps = Jumps { newest: start.read.clone(), last: start.cursor.clone(), skipped: 0, before: None };
    let mut lines = Lines::new(MAX_ENTRY_BYTES);
    let mut buffer = vec![0; READ_BYTES];
    let mut containers = Containers::load(feed);
    loop {
        let bytes = tokio::select! {
            biased;
            () = feed.stop.cancelled() => break,
            read = output.read(&mut buffer) => read.unwrap_or(0),
            () = tokio::time::sleep(CAUGHT_UP), if containers.has_waiting() => {
                finish_quiet(feed, &mut containers).await?;
                continue;
            }
        };
        if bytes == 0 {
            has_ended = true;
            break;
        }
        let (mut batch, mut newest, mut series) = (Batch::new(), None, HashMap::new());
        let mut line = Vec::new();
        lines.feed(&buffer[..bytes], |entry| {
            let Some(entry) = parse(entry, feed.origin, feed.container.is_some()) else {
                tracing::warn!(log = feed.log.name(), "a malformed entry of journald is skipped");
                return;
            };
            let is_foreign = !machine.is_empty() && entry.machine.as_ref().is_some_and(|other| *other != machine);
            if is_foreign || start.was_read(&entry.cursor) {
                return;
            }
            if let Some(notice) = entry.suppression.as_ref().filter(|_| !start.is_history(entry.time_us)) {
                let advice = "raise LogRateLimitBurst in that unit, or RateLimitBurst in journald.conf";
                feed.log.problems.may_be_missing(format!("journald has dropped lines (\"{notice}\"): {advice}"));
            }
            if let Some(output) = entry.output {
                containers.add(&output.source, &output.origin, &output.part, &mut batch);
            } else {
                let truncated = one_line(entry.line.as_bytes(), feed.max_line_bytes, &mut line);
                feed.count_truncated(truncated.into());
                batch.set_sender(entry.sender);
                feed.push(&mut batch, entry.time_us, &line);
            }
            if let Some((name, number)) = sequence(&entry.cursor) {
                series.insert(format!("{SERIES_KEY}{name}"), number);
            }
            jumps.add(&entry.cursor);
            newest = Some((entry.cursor, entry.time_us));
        });
        let Some((cursor, time_us)) = newest else { continue };
        feed.log.problems.end(PROBLEM);
        if !lacks_permissions.load(Ordering::Relaxed) {
            feed.log.problems.end(PERMISSIONS);
            jumps.report(feed).await;
        }
        // Cannot fail: a cursor has some 150 bytes.
        let _ = batch.set_metadata(JOURNALD_KEY, &SourcePosition::now(0).encode(cursor.as_bytes()));
        for (key, number) in series {
            let _ = batch.set_metadata(key.as_bytes(), &SourcePosition::now(number).encode(&[]));
        }
        containers.store(&mut batch);
        feed.log.write(batch, false).await?.wait().await?;
        if containers.has_waiting() && Duration::from_micros(now_us().saturating_sub(time_us)) < CAUGHT_UP {
            finish_quiet(feed, &mut containers).await?;
        }
    }
    let _ = child.kill().await;
    let last = match messages {
        Some(messages) => messages.await.ok().flatten(),
        None => None,
    };
    if has_ended {
        let reason = last.unwrap_or_else(|| "it ended".into());
        feed.log.problems.begin(PROBLEM, format!("the systemd journal cannot be read: {reason}; trying again"));
    }
    Ok(())
}

/// Emits the lines of containers that have waited long enough. The entries do not say whether a container runs.
async fn finish_quiet(feed: &Feed, containers: &mut Containers) -> Result<(), Closed> {
    let mut batch = Batch::new();
    containers.finish_quiet(|_| false, &mut batch);
    if containers.has_unstored() {
        containers.store(&mut batch);
        feed.log.write(batch, false).await?.wait().await?;
    }
    Ok(())
}

/// Reports missing permissions. Returns the last message, which says why journalctl ended.
async fn report(feed: Feed, messages: ChildStderr, lacks_permissions: Arc<AtomicBool>) -> Option<String> {
    let (mut messages, mut last) = (BufReader::new(messages).lines(), None);
    while let Ok(Some(message)) = messages.next_line().await {
        let is_about_permissions = ["insufficient permissions", "not seeing messages", "Permission denied"]
            .iter()
            .any(|text| message.contains(text));
        if is_about_permissions {
            let advice = "logd needs the group systemd-journal to read the whole systemd journal";
            lacks_permissions.store(true, Ordering::Relaxed);
            feed.log.problems.begin(PERMISSIONS, advice);
        }
        last = Some(message.trim().trim_end_matches('.').to_owned()).filter(|text| !text.is_empty()).or(last);
    }
    last
}

/// An entry of the systemd journal.
struct Entry {
    cursor: String,
    /// In the format of RFC 5424.
    line: String,
    time_us: u64,
    /// The id of the user who logged it. Only journald can set this field, and the kernel's entries lack it.
    sender: Option<u32>,
    /// The machine that logged it.
    machine: Option<String>,
    output: Option<ContainerOutput>,
    /// The message, if it is journald's notice of lines that its rate limit has dropped.
    suppression: Option<String>,
}

/// What a container has written, in an entry of Docker or Podman.
struct ContainerOutput {
    source: String,
    origin: String,
    part: Part<'static>,
}

impl ContainerOutput {
    fn of(entry: &Value, time_us: u64, origin: Option<String>) -> Option<Self> {
        let id =
            ["CONTAINER_ID_FULL", "CONTAINER_ID", "CONTAINER_NAME"].iter().find_map(|name| entry[name].as_str())?;
        // Any user can write such fields, but must not add to the lines of another user's container.
        let source = format!("{id:.64} {}", entry["_UID"].as_str().unwrap_or_default());
        let mut text = bytes_of(&entry["MESSAGE"]).unwrap_or_default();
        let ends_line = entry["CONTAINER_PARTIAL_MESSAGE"] != "true" || entry["CONTAINER_PARTIAL_LAST"] == "true";
        // Podman keeps the line break, and Docker does not.
        text.pop_if(|byte| ends_line && *byte == b'\n');
        let part = Part { time_us, is_stderr: entry["PRIORITY"] == "3", text: text.into(), ends_line };
        Some(Self { source, origin: origin.unwrap_or_default(), part })
    }
}

fn parse(entry: &[u8], with_origin: bool, with_containers: bool) -> Option<Entry> {
    let entry: Value = serde_json::from_slice(entry).ok()?;
    let field = |name: &str| text_of(entry.get(name)?);
    let cursor = field("__CURSOR")?;
    let time_us = field("__REALTIME_TIMESTAMP").and_then(|text| text.parse().ok()).unwrap_or_else(now_us);
    let number = |name: &str, otherwise: u32| field(name).and_then(|text| text.parse().ok()).unwrap_or(otherwise);
    let priority = number("SYSLOG_FACILITY", 1) * 8 + number("PRIORITY", 6);
    let word = |names: &[&str]| {
        let found = names.iter().find_map(|name| field(name)).unwrap_or_default();
        let word: String = found.chars().filter(char::is_ascii_graphic).collect();
        if word.is_empty() { "-".to_owned() } else { word }
    };
    let (host, app) = (word(&["_HOSTNAME"]), word(&["SYSLOG_IDENTIFIER", "_COMM"]));
    let process = word(&["SYSLOG_PID", "_PID"]);
    let message = field("MESSAGE").unwrap_or_default();
    // What systemd says about a unit belongs to that unit.
    let about = || field("UNIT").filter(|_| field("_PID").as_deref() == Some("1"));
    let unit = with_origin.then(|| about().or_else(|| field("_SYSTEMD_UNIT"))).flatten();
    let container = with_origin.then(|| field("CONTAINER_NAME")).flatten();
    let has_origin = unit.is_some() || container.is_some();
    let origin = has_origin.then(|| crate::origin::of_unit(&unit.unwrap_or_default(), container.as_deref()));
    let data = origin.as_deref().unwrap_or("- ");
    let line = format!("<{priority}>1 {} {host} {app} {process} - {data}{message}", rfc3339_local(time_us));
    // Any program can send the id, but only journald sets the transport.
    let is_suppression = entry["MESSAGE_ID"] == SUPPRESSED_ID && entry["_TRANSPORT"] == "driver";
    Some(Entry {
        suppression: is_suppression.then_some(message),
        cursor,
        line,
        time_us,
        sender: entry["_UID"].as_str().and_then(|id| id.parse().ok()),
        machine: field("_MACHINE_ID"),
        output: if with_containers { ContainerOutput::of(&entry, time_us, origin) } else { None },
    })
}

fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        other => Some(String::from_utf8_lossy(&bytes_of(other)?).into_owned()),
    }
}

/// The content of a field. Fields that are not UTF-8 are arrays of bytes, and those that occur several times are
/// arrays of their values.
fn bytes_of(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.clone().into_bytes()),
        Value::Array(values) if values.iter().any(|value| !value.is_number()) => {
            let texts: Vec<Vec<u8>> = values.iter().filter_map(bytes_of).collect();
            Some(texts.join(&b'\n'))
        }
        Value::Array(bytes) => Some(bytes.iter().filter_map(|byte| u8::try_from(byte.as_u64()?).ok()).collect()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn entry_becomes_rfc5424_line() {
        let entry =
            br#"{"__CURSOR":"s=1;i=2","__REALTIME_TIMESTAMP":"1800000000123456","PRIORITY":"3","SYSLOG_FACILITY":"10",
            "_HOSTNAME":"n1","SYSLOG_IDENTIFIER":"sshd","_PID":"42","MESSAGE":[72,105,255]}"#;
        let Entry { cursor, line, time_us, .. } = parse(entry, false, false).unwrap();
        assert_eq!((cursor.as_str(), time_us), ("s=1;i=2", 1_800_000_000_123_456));
        assert!(line.starts_with("<83>1 2027-01-"), "{line}");
        assert!(line.ends_with(" n1 sshd 42 - - Hi\u{fffd}"), "{line}");
        assert!(parse(b"{}", false, false).is_none());
    }

    #[test]
    fn repeated_fields_keep_all_values() {
        let entry = br#"{"__CURSOR":"s=1;i=2","MESSAGE":["one",[84,119,111,255],"three"],"_HOSTNAME":"n1"}"#;
        let line = parse(entry, false, false).unwrap().line;
        assert!(line.ends_with(" - - one\nTwo\u{fffd}\nthree"), "{line}");
    }

    #[test]
    fn unit_is_kept_on_request() {
        let entry = br#"{"__CURSOR":"s=1;i=2","MESSAGE":"Hi","_PID":"9","_SYSTEMD_UNIT":"ssh.service","UNIT":"a"}"#;
        assert!(parse(entry, false, false).unwrap().line.ends_with(" 9 - - Hi"));
        assert!(parse(entry, true, false).unwrap().line.ends_with(r#" 9 - [origin@32473 unit="ssh.service"] Hi"#));
    }

    #[test]
    fn only_journald_reports_a_suppression() {
        for (transport, expected) in [("driver", Some("Suppressed 7")), ("journal", None)] {
            let entry = serde_json::json!({
                "__CURSOR": "s=1;i=2", "MESSAGE": "Suppressed 7", "MESSAGE_ID": SUPPRESSED_ID, "_TRANSPORT": transport,
            });
            assert_eq!(parse(entry.to_string().as_bytes(), false, false).unwrap().suppression.as_deref(), expected);
        }
    }

    #[test]
    fn sequence_numbers_are_found_in_cursors() {
        assert_eq!(sequence("s=ab;i=1f;b=c;m=1;t=2;x=3"), Some(("ab", 31)));
        assert_eq!(sequence("t=2"), None);
    }
}
