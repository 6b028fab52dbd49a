//! The server side of pushes (gitprotocol-pack(5), "Pushing Data To a Server").
//!
//! There are three steps, because the decision in the middle is the caller's: [`read`] parses the request and
//! streams its pack into a quarantine, the caller decides about each reference (about all of them if the push
//! is atomic), and [`report`] sends the result to the client. Nothing here makes an object or a reference
//! visible.

use std::collections::HashSet;
use std::io::{self, BufWriter, Read, Write};

use super::packet::{Packet, PacketReader, PacketWriter, SideBand, SideBandWriter};
use super::{AGENT, AdvertisedRefs, Error, Result, Version, check_object_format, parse_id, printable};
use crate::{Oid, PackError, PackLimits, Quarantine, Received, RefName, Store};

/// Limits on one push.
#[derive(Debug, Clone)]
pub struct ReceiveLimits {
    /// References in one push. All of them go into one log entry.
    pub max_commands: usize,
    /// The size of the request before the pack.
    pub max_command_bytes: u64,
    /// `shallow` lines: one per boundary commit of a shallow clone.
    pub max_shallow: usize,
    /// Options of a push.
    pub max_options: usize,
    pub pack: PackLimits,
}

impl Default for ReceiveLimits {
    fn default() -> Self {
        ReceiveLimits {
            max_commands: 10_000,
            max_command_bytes: 4 << 20,
            max_shallow: 10_000,
            max_options: 100,
            pack: PackLimits::default(),
        }
    }
}

/// A requested change of a reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefCommand {
    pub name: RefName,
    /// The value that the client expects; [`Oid::NULL`] to create the reference.
    pub old: Oid,
    /// The value to set; [`Oid::NULL`] to delete the reference.
    pub new: Oid,
}

impl RefCommand {
    pub fn is_delete(&self) -> bool {
        self.new.is_null()
    }

    pub fn is_create(&self) -> bool {
        self.old.is_null()
    }
}

/// The client's capabilities, as far as they matter for a push.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PushCapabilities {
    /// The client wants a status report.
    pub report_status: bool,
    /// It knows that a reference may get another value than it has sent.
    pub report_status_v2: bool,
    /// All references change or none does.
    pub atomic: bool,
    /// The client wants no progress.
    pub quiet: bool,
    /// The client can show `remote:` lines.
    pub side_band: bool,
    /// Options follow the commands.
    pub push_options: bool,
    /// Name and version, such as `git/2.47.3`.
    pub agent: Option<String>,
}

/// A push whose pack is in quarantine.
pub struct Push {
    /// In the client's order, without duplicate names. Empty for a request that only checks the credentials.
    pub commands: Vec<RefCommand>,
    pub capabilities: PushCapabilities,
    /// The texts of `git push -o TEXT`.
    pub options: Vec<String>,
    /// The objects of the push; `None` if it only deletes.
    pub quarantine: Option<Quarantine>,
    /// The received pack, or why it was refused. Then the push has failed, and [`Outcome::unpack_failed`]
    /// reports it.
    pub received: Result<Option<Received>, PackError>,
}

/// The result for one reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RefOutcome {
    /// It was changed.
    Done,
    /// It was accepted and stays as it is, for a push that only asks. Clients that could not tell this from
    /// [`RefOutcome::Done`] get a refusal.
    Unmoved,
    /// It was not changed. The reason should be a few words: git shows `! [remote rejected] main -> main
    /// (REASON)`.
    Refused(String),
}

/// The result of a push.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Outcome {
    /// Why the pack was refused, if it was.
    pub unpack_error: Option<String>,
    /// One per command, in the same order.
    pub refs: Vec<RefOutcome>,
    /// Messages for the user, shown as `remote: …`. Each may have several lines. After a success, a
    /// quiet client gets only those that begin with `note: `.
    pub messages: Vec<String>,
}

impl Outcome {
    /// Every reference was changed.
    pub fn all_done(push: &Push) -> Self {
        Outcome { refs: vec![RefOutcome::Done; push.commands.len()], ..Outcome::default() }
    }

    /// No reference was changed, for one reason.
    pub fn all_refused(push: &Push, reason: impl Into<String>) -> Self {
        Outcome { refs: vec![RefOutcome::Refused(reason.into()); push.commands.len()], ..Outcome::default() }
    }

    /// The pack was refused.
    pub fn unpack_failed(push: &Push, reason: impl Into<String>) -> Self {
        Outcome { unpack_error: Some(reason.into()), ..Outcome::all_refused(push, "unpacker error") }
    }

    pub fn with_message(mut self, message: impl Into<String>) -> Self {
        self.messages.push(message.into());
        self
    }
}

/// An invalid request. [`refuse`] sends the error to the client.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct ReadError {
    pub error: Error,
    pub(crate) side_band: bool,
}

/// Answers `GET info/refs?service=git-receive-pack`. There is no v2 for pushes: clients that ask for it get
/// v0. With `no_thin`, it asks for packs without deltas on objects of the server: see
/// [`PackLimits::is_self_contained`].
pub fn advertise(version: Version, shown: AdvertisedRefs<'_>, no_thin: bool, out: &mut dyn Write) -> Result<(), Error> {
    let mut out = PacketWriter::new(BufWriter::new(out));
    out.text("# service=git-receive-pack")?;
    out.flush_packet()?;
    if version == Version::V1 {
        out.text("version 1")?;
    }
    let capabilities = format!(
        "report-status report-status-v2 delete-refs side-band-64k quiet atomic ofs-delta push-options \
         object-format=sha1{} agent={AGENT}",
        if no_thin { " no-thin" } else { "" }
    );
    let mut capabilities = Some(capabilities);
    for (name, id) in shown.refs {
        match capabilities.take() {
            Some(capabilities) => out.text(format!("{id} {name}\0{capabilities}"))?,
            None => out.text(format!("{id} {name}"))?,
        }
    }
    if let Some(capabilities) = capabilities {
        out.text(format!("{} capabilities^{{}}\0{capabilities}", Oid::NULL))?;
    }
    out.flush_packet()?;
    out.flush()
}

/// Reads the body of `POST git-receive-pack`: the commands, then the pack, which is streamed into a
/// quarantine of `store` and validated there as far as a pack can be validated by itself.
///
/// The caller checks connectivity, the rules for trees and the references: see [`Quarantine::check_new`].
pub fn read(store: &Store, body: &mut dyn Read, limits: &ReceiveLimits) -> Result<Push, ReadError> {
    let mut request = PacketReader::new(body, limits.max_command_bytes);
    let mut list = CommandList::default();
    let read = list.read(&mut request, limits).and_then(|()| list.read_options(&mut request, limits));
    if let Err(error) = read {
        drain(request.into_inner());
        return Err(ReadError { error, side_band: list.capabilities.side_band });
    }
    let CommandList { commands, capabilities, options, .. } = list;
    let mut push = Push { commands, capabilities, options, quarantine: None, received: Ok(None) };
    if push.commands.iter().any(|command| !command.is_delete()) {
        receive(store, request.into_inner(), limits, &mut push)
            .map_err(|error| ReadError { error, side_band: push.capabilities.side_band })?;
    }
    Ok(push)
}

/// Writes the response to a push: messages, and the status of each reference if the client wants it. Empty
/// for a request without commands.
pub fn report(push: &Push, outcome: &Outcome, out: &mut dyn Write) -> Result<(), Error> {
    if push.commands.is_empty() {
        return Ok(());
    }
    let status = if push.capabilities.report_status { status(push, outcome)? } else { Vec::new() };
    let mut out = BufWriter::new(out);
    let mut bands =
        SideBandWriter::new(&mut out, if push.capabilities.side_band { SideBand::Large } else { SideBand::None });
    let failed = outcome.refs.iter().any(|outcome| *outcome != RefOutcome::Done);
    // git also asks for quiet when it has no terminal, and a script's log should have the notes.
    let is_sent = |message: &&String| failed || !push.capabilities.quiet || message.starts_with("note: ");
    for message in outcome.messages.iter().filter(is_sent) {
        bands.progress(&terminated_lines(message))?;
    }
    bands.write_all(&status).map_err(super::packet::writing)?;
    bands.finish()
}

/// Writes the response to an invalid request.
pub fn refuse(error: &ReadError, out: &mut dyn Write) -> Result<(), Error> {
    let text = format!("receive-pack: {error}");
    if error.side_band {
        let mut bands = SideBandWriter::new(out, SideBand::Large);
        bands.error(&format!("{text}\n"))?;
        return bands.finish();
    }
    let mut out = PacketWriter::new(out);
    out.error(&text)?;
    out.flush()
}

/// The part of a request before the pack.
#[derive(Default)]
struct CommandList {
    commands: Vec<RefCommand>,
    capabilities: PushCapabilities,
    names: HashSet<RefName>,
    shallow: usize,
    options: Vec<String>,
}

impl CommandList {
    fn read(&mut self, request: &mut PacketReader<&mut dyn Read>, limits: &ReceiveLimits) -> Result<()> {
        loop {
            match request.next()? {
                Some(Packet::Line(line)) => self.line(line, limits)?,
                Some(Packet::Flush) => return Ok(()),
                Some(_) => return Err(Error::malformed("a packet of protocol v2 in a push")),
                None if self.commands.is_empty() && self.shallow == 0 => return Ok(()),
                None => return Err(Error::malformed("it ends before the flush after its commands")),
            }
        }
    }

    /// The section after the commands, if the client announced it.
    fn read_options(&mut self, request: &mut PacketReader<&mut dyn Read>, limits: &ReceiveLimits) -> Result<()> {
        while self.capabilities.push_options {
            match request.next()? {
                Some(Packet::Line(_)) if self.options.len() >= limits.max_options => {
                    let limit = limits.max_options as u64;
                    return Err(Error::TooLarge { what: "too many push options", limit });
                }
                Some(Packet::Line(line)) => self.options.push(String::from_utf8_lossy(line).into_owned()),
                Some(Packet::Flush) => return Ok(()),
                _ => return Err(Error::malformed("it ends before the flush after its push options")),
            }
        }
        Ok(())
    }

    fn line(&mut self, line: &[u8], limits: &ReceiveLimits) -> Result<()> {
        let (command, capabilities) = match line.iter().position(|byte| *byte == 0) {
            Some(at) => (&line[..at], Some(&line[at + 1..])),
            None => (line, None),
        };
        // Before anything else can fail: they decide how the client can receive an error.
        if let Some(capabilities) = capabilities.filter(|_| self.commands.is_empty()) {
            self.capabilities(capabilities)?;
        }
        if let Some(id) = command.strip_prefix(b"shallow ") {
            return self.shallow(command, id, limits);
        }
        if command.starts_with(b"push-cert") {
            return Err(Error::Refused("push certificates are not supported".into()));
        }
        if self.commands.len() >= limits.max_commands {
            return Err(Error::TooLarge { what: "too many references in one push", limit: limits.max_commands as u64 });
        }
        let command = parse_command(command)?;
        if !self.names.insert(command.name.clone()) {
            return Err(Error::malformed(format!("more than one command for {}", command.name)));
        }
        self.commands.push(command);
        Ok(())
    }

    /// The boundary of a shallow clone does not matter here: the objects must be connected without it, and
    /// otherwise the connectivity check names the missing one.
    fn shallow(&mut self, line: &[u8], id: &[u8], limits: &ReceiveLimits) -> Result<()> {
        parse_id(line, id)?;
        self.shallow += 1;
        if self.shallow > limits.max_shallow {
            return Err(Error::TooLarge { what: "too many shallow commits", limit: limits.max_shallow as u64 });
        }
        Ok(())
    }

    fn capabilities(&mut self, text: &[u8]) -> Result<()> {
        let found = &mut self.capabilities;
        for capability in text.split(|byte| *byte == b' ') {
            match capability {
                b"report-status" => found.report_status = true,
                b"report-status-v2" => (found.report_status, found.report_status_v2) = (true, true),
                b"side-band-64k" => found.side_band = true,
                b"atomic" => found.atomic = true,
                b"quiet" => found.quiet = true,
                b"push-options" => found.push_options = true,
                other => {
                    if let Some(agent) = other.strip_prefix(b"agent=") {
                        found.agent = Some(printable(agent));
                    }
                    if let Some(format) = other.strip_prefix(b"object-format=") {
                        check_object_format(format)?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Parses `<old> <new> <name>`.
fn parse_command(line: &[u8]) -> Result<RefCommand> {
    let parts: Vec<&[u8]> = line.splitn(3, |byte| *byte == b' ').collect();
    let [old, new, name] = parts[..] else {
        return Err(Error::malformed(format!("expected “old new name”, got “{}”", printable(line))));
    };
    let name = RefName::try_from(name).map_err(|err| Error::Refused(err.to_string()))?;
    let command = RefCommand { name, old: parse_id(line, old)?, new: parse_id(line, new)? };
    if command.is_create() && command.is_delete() {
        return Err(Error::malformed(format!("{} is to be created and deleted at once", command.name)));
    }
    Ok(command)
}

/// Streams the pack into a quarantine. A refused pack fails the push, not the request.
fn receive(store: &Store, body: &mut dyn Read, limits: &ReceiveLimits, push: &mut Push) -> Result<()> {
    let mut quarantine = store.quarantine().map_err(Error::store)?;
    let tips: Vec<Oid> = push.commands.iter().map(|command| command.new).filter(|id| !id.is_null()).collect();
    match quarantine.receive_for(&tips, body, &limits.pack) {
        Ok(received) => {
            push.quarantine = Some(quarantine);
            push.received = Ok(Some(received));
        }
        Err(error) => {
            if let PackError::Io { source, .. } = &error {
                tracing::warn!(error = %error, source = %source, "a pushed pack could not be received");
            }
            push.received = Err(error);
            drain(body);
        }
    }
    Ok(())
}

/// Reads the rest of a failed request, up to a limit. A client that is still sending does not read the
/// response, and would report a broken connection instead of the error.
fn drain(body: &mut dyn Read) {
    /// A larger rest is not worth the traffic.
    const MAX_DRAINED_BYTES: u64 = 64 << 20;
    let drained = io::copy(&mut body.take(MAX_DRAINED_BYTES), &mut io::sink());
    tracing::trace!(?drained, "read the rest of a refused push");
}

/// Encodes the status as in gitprotocol-pack(5), "Report Status".
fn status(push: &Push, outcome: &Outcome) -> Result<Vec<u8>> {
    let mut out = PacketWriter::new(Vec::new());
    match &outcome.unpack_error {
        None => out.text("unpack ok")?,
        Some(reason) => out.text(format!("unpack {}", single_line(reason)))?,
    }
    let undecided = RefOutcome::Refused("no decision was made".into());
    for (at, command) in push.commands.iter().enumerate() {
        match outcome.refs.get(at).unwrap_or(&undecided) {
            RefOutcome::Done => out.text(format!("ok {}", command.name))?,
            RefOutcome::Unmoved if push.capabilities.report_status_v2 && !command.is_create() => {
                out.text(format!("ok {}", command.name))?;
                out.text(format!("option new-oid {}", command.old))?;
            }
            RefOutcome::Unmoved => out.text(format!("ng {} accepted, and not changed", command.name))?,
            RefOutcome::Refused(reason) => out.text(format!("ng {} {}", command.name, single_line(reason)))?,
        }
    }
    out.flush_packet()?;
    Ok(std::mem::take(out.inner()))
}

/// Joins a reason to one line that fits into a packet.
fn single_line(text: &str) -> String {
    let words = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join("; ");
    let words: String = words.chars().map(|c| if c.is_control() { ' ' } else { c }).take(1000).collect();
    if words.is_empty() { "failed".into() } else { words }
}

/// Ends the last line, and drops control characters, which could move a terminal's cursor.
fn terminated_lines(text: &str) -> String {
    let mut lines: String = text.chars().filter(|c| !c.is_control() || ['\n', '\t'].contains(c)).collect();
    if !lines.ends_with('\n') {
        lines.push('\n');
    }
    lines
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn line(text: &str) -> Vec<u8> {
        format!("{:04x}{text}", text.len() + 4).into_bytes()
    }

    fn list(lines: &[&str], end: &[u8]) -> (CommandList, Result<()>) {
        let mut body: Vec<u8> = lines.iter().flat_map(|text| line(text)).collect();
        body.extend_from_slice(end);
        let mut list = CommandList::default();
        let limits = ReceiveLimits { max_commands: 2, max_shallow: 1, ..ReceiveLimits::default() };
        let mut body = &body[..];
        let result = list.read(&mut PacketReader::new(&mut body as &mut dyn Read, limits.max_command_bytes), &limits);
        (list, result)
    }

    const A: &str = "1111111111111111111111111111111111111111";
    const B: &str = "2222222222222222222222222222222222222222";
    const NULL: &str = "0000000000000000000000000000000000000000";

    #[test]
    fn commands_and_capabilities_are_parsed() {
        let first = format!(
            "{A} {B} refs/heads/main\0 report-status side-band-64k atomic quiet agent=git/2.47 object-format=sha1\n"
        );
        let second = format!("{A} {NULL} refs/tags/v1\n");
        let (list, result) = list(&[&format!("shallow {A}\n"), &first, &second], b"0000");
        result.unwrap();
        assert_eq!(list.commands.len(), 2);
        assert_eq!(list.commands[0].name, RefName::main());
        assert!(list.commands[1].is_delete() && !list.commands[1].is_create());
        let agent = Some("git/2.47".into());
        assert_eq!(
            list.capabilities,
            PushCapabilities {
                report_status: true,
                report_status_v2: false,
                atomic: true,
                quiet: true,
                side_band: true,
                push_options: false,
                agent
            }
        );
    }

    #[test]
    fn push_options_follow_commands() {
        let read = |options: &[&str], end: &[u8]| {
            let mut body = line(&format!("{A} {B} refs/heads/main\0 report-status-v2 push-options"));
            body.extend_from_slice(b"0000");
            body.extend(options.iter().flat_map(|text| line(text)));
            body.extend_from_slice(end);
            let (mut list, mut body) = (CommandList::default(), body.as_slice());
            let limits = ReceiveLimits { max_options: 2, ..ReceiveLimits::default() };
            let mut request = PacketReader::new(&mut body as &mut dyn Read, limits.max_command_bytes);
            list.read(&mut request, &limits).unwrap();
            assert!(list.capabilities.report_status);
            list.read_options(&mut request, &limits).map(|()| list.options).map_err(|error| error.to_string())
        };
        assert_eq!(read(&["ci.skip\n", "a=b c"], b"0000").unwrap(), ["ci.skip", "a=b c"]);
        assert_eq!(read(&[], b"0000").unwrap(), [""; 0]);
        assert!(read(&["a"], b"").unwrap_err().contains("flush after its push options"));
        assert!(read(&["a", "b", "c"], b"0000").unwrap_err().contains("too many push options"));
    }

    #[test]
    fn malformed_commands_are_reported() {
        let good = |name: &str| format!("{A} {B} {name}");
        for (lines, end, words) in [
            (vec![good("refs/heads/main")], &b""[..], "before the flush"),
            (vec![good("refs/heads/main")], b"0001", "protocol v2"),
            (vec![good("refs/heads/../x")], b"0000", "not a reference name"),
            (vec![good("HEAD")], b"0000", "not a reference name"),
            (vec![good("refs/heads/a"), good("refs/heads/a")], b"0000", "more than one command for refs/heads/a"),
            (vec![good("refs/heads/a"), good("refs/heads/b"), good("refs/heads/c")], b"0000", "limit 2"),
            (vec![format!("{A} refs/heads/a")], b"0000", "old new name"),
            (vec![format!("{A} zz refs/heads/a")], b"0000", "no object id"),
            (vec![format!("{NULL} {NULL} refs/heads/a")], b"0000", "created and deleted"),
            (vec![format!("shallow {A}"), format!("shallow {B}")], b"0000", "too many shallow"),
            (vec!["push-cert\0x".into()], b"0000", "push certificates"),
            (vec![good("refs/heads/a\0 object-format=sha256")], b"0000", "sha256"),
        ] {
            let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
            let text = list(&lines, end).1.unwrap_err().to_string();
            assert!(text.contains(words), "{text} does not contain {words}");
        }
    }

    #[test]
    fn probe_has_no_commands() {
        assert!(list(&[], b"0000").1.is_ok());
        assert!(list(&[], b"").1.is_ok());
    }

    fn push(side_band: bool) -> Push {
        let command =
            |name: &str| RefCommand { name: name.try_into().unwrap(), old: Oid::NULL, new: A.parse().unwrap() };
        Push {
            commands: vec![command("refs/heads/a"), command("refs/heads/b")],
            capabilities: PushCapabilities {
                report_status: true,
                atomic: true,
                side_band,
                ..PushCapabilities::default()
            },
            options: Vec::new(),
            quarantine: None,
            received: Ok(None),
        }
    }

    fn reported(push: &Push, outcome: &Outcome) -> String {
        let mut out = Vec::new();
        report(push, outcome, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn status_is_reported_per_reference() {
        let push = push(false);
        let mut outcome = Outcome::all_done(&push);
        assert_eq!(reported(&push, &outcome), "000eunpack ok\n0014ok refs/heads/a\n0014ok refs/heads/b\n0000");
        outcome.refs[1] = RefOutcome::Refused("two\nlines\x1b[1m".into());
        outcome.refs[0] = RefOutcome::Refused("atomic push failed".into());
        let expected =
            "000eunpack ok\n0027ng refs/heads/a atomic push failed\n0023ng refs/heads/b two; lines [1m\n0000";
        assert_eq!(reported(&push, &outcome), expected);
    }

    #[test]
    fn status_is_reported_in_side_band() {
        let mut push = push(true);
        push.commands.truncate(1);
        let outcome = Outcome::unpack_failed(&push, "broken").with_message("one\ntwo");
        let text = reported(&push, &outcome);
        assert!(text.starts_with("000d\u{2}one\ntwo\n"), "{text:?}");
        assert!(text.ends_with("0012unpack broken\n0023ng refs/heads/a unpacker error\n00000000"), "{text:?}");
        push.capabilities.quiet = true;
        let silent = reported(&push, &Outcome::all_done(&push).with_message("hello"));
        assert!(!silent.contains("hello"));
        let noted = reported(&push, &Outcome::all_done(&push).with_message("hello").with_message("note: look"));
        assert!(noted.contains("note: look") && !noted.contains("hello"));
    }

    #[test]
    fn refusals_use_side_band_if_available() {
        let mut out = Vec::new();
        let error = ReadError { error: Error::malformed("x"), side_band: false };
        refuse(&error, &mut out).unwrap();
        assert_eq!(out, b"002aERR receive-pack: malformed request: x");
        out.clear();
        refuse(&ReadError { side_band: true, ..error }, &mut out).unwrap();
        assert_eq!(out, b"0028\x03receive-pack: malformed request: x\n0000");
    }
}
