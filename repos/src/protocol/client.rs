//! A small client of protocol v2, for the node agent.
//!
//! An agent knows from its watch which commit it needs, and which one it has. So one request without an
//! advertisement is enough: [`fetch_request`] makes the body of `POST git-upload-pack` (with the header
//! `Git-Protocol: version=2`), and [`read_fetch_response`] installs the response into a store.
//!
//! # Non-goals
//! Negotiation in several rounds: the haves are sent together with `done`.

use std::io::{self, Read};

use gix_packetline::Channel;

use super::packet::{Packet, PacketReader, PacketWriter};
use super::{AGENT, Error, printable};
use crate::{Oid, PackId, PackLimits, Store};

/// The limit for everything but the pack: enough for a hundred thousand references.
const MAX_HEADER_BYTES: u64 = 32 << 20;

/// The arguments of a fetch.
#[derive(Debug, Clone, Default)]
pub struct FetchRequest<'a> {
    pub wants: &'a [Oid],
    /// Commits that are complete here, down to `shallow`. The server ignores those that it does not know.
    pub haves: &'a [Oid],
    /// The shallow boundary: commits whose parents are missing here.
    pub shallow: &'a [Oid],
    /// The number of commits of history to fetch; `None` or 0 for all.
    pub depth: Option<u32>,
    /// Also send annotated tags that point at fetched commits.
    pub include_tag: bool,
    /// Send no deltas on objects that are here already: if one of those is damaged, the pack can still be
    /// installed.
    pub self_contained: bool,
}

/// The result of a fetch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Fetched {
    /// The installed pack; `None` if nothing was missing.
    pub pack: Option<PackId>,
    /// Objects that the server sent.
    pub objects: u32,
    /// Commits whose parents the server withheld. The caller must store them and send them as `shallow` next
    /// time.
    pub shallow: Vec<Oid>,
    /// Commits that are no longer shallow.
    pub unshallow: Vec<Oid>,
}

/// Why a fetch failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The server sent this error.
    #[error("the server refused: {0}")]
    Refused(String),
    /// The response violates the protocol: the fault of the server or of something in between.
    #[error("the server's response is not understood: {0}")]
    Malformed(String),
    #[error("reading the server's response failed")]
    Io(#[source] std::io::Error),
    /// The pack could not be installed.
    #[error("the received pack could not be installed")]
    Store(#[source] crate::Error),
}

type Result<T, E = ClientError> = std::result::Result<T, E>;

impl From<Error> for ClientError {
    /// For errors in the packet lines of a response.
    fn from(error: Error) -> Self {
        match error {
            Error::Io { source, .. } => ClientError::Io(source),
            Error::Malformed(what) => ClientError::Malformed(what),
            other => ClientError::Malformed(other.to_string()),
        }
    }
}

/// The request for a pack.
pub fn fetch_request(request: &FetchRequest<'_>) -> Vec<u8> {
    let mut lines: Vec<String> = ["no-progress", "ofs-delta"].map(String::from).into();
    if !request.self_contained {
        lines.push("thin-pack".into());
    }
    if request.include_tag {
        lines.push("include-tag".into());
    }
    lines.extend(request.shallow.iter().map(|id| format!("shallow {id}")));
    if let Some(depth) = request.depth.filter(|depth| *depth > 0) {
        lines.push(format!("deepen {depth}"));
    }
    lines.extend(request.wants.iter().map(|id| format!("want {id}")));
    lines.extend(request.haves.iter().map(|id| format!("have {id}")));
    lines.push("done".into());
    command("fetch", &lines)
}

fn command(name: &str, lines: &[String]) -> Vec<u8> {
    let mut out = PacketWriter::new(Vec::new());
    let written = (|| {
        out.text(format!("command={name}"))?;
        out.text(format!("agent={AGENT}"))?;
        out.text("object-format=sha1")?;
        out.delim()?;
        for line in lines {
            out.text(line)?;
        }
        out.flush_packet()
    })();
    written.expect("memory takes everything, and no line is near the limit of a packet");
    std::mem::take(out.inner())
}

/// Parses the response to [`fetch_request`] and installs its pack into `store`. `progress` receives the
/// server's progress text, in pieces of lines.
pub fn read_fetch_response(
    response: &mut dyn Read,
    store: &Store,
    limits: &PackLimits,
    progress: &mut dyn FnMut(&str),
) -> Result<Fetched> {
    let mut response = PacketReader::new(response, limits.max_bytes.saturating_add(MAX_HEADER_BYTES));
    let mut fetched = Fetched::default();
    while !read_section(&mut response, &mut fetched)? {}

    let mut pack = PackStream::new(&mut response, progress);
    let mut quarantine = store.quarantine().map_err(ClientError::Store)?;
    let received = quarantine.receive(&mut pack, limits);
    if let Some(failure) = pack.failure.take() {
        return Err(failure);
    }
    let received = received.map_err(|error| ClientError::Store(error.into()))?;
    // The server may still report an error after the pack.
    if let Err(source) = io::copy(&mut pack, &mut io::sink()) {
        return Err(pack.failure.take().unwrap_or(ClientError::Io(source)));
    }
    fetched.objects = received.sent;
    if let Some(path) = &received.pack_path {
        fetched.pack = Some(store.install_pack_file(path).map_err(ClientError::Store)?);
    }
    Ok(fetched)
}

/// Parses one section before the pack; true once the pack follows.
fn read_section(response: &mut PacketReader<&mut dyn Read>, fetched: &mut Fetched) -> Result<bool> {
    let is_shallow = match response.next()? {
        Some(Packet::Line(b"packfile")) => return Ok(true),
        Some(Packet::Line(b"shallow-info")) => true,
        Some(Packet::Line(b"acknowledgments")) => false,
        Some(Packet::Line(line)) => {
            check_for_error(line)?;
            return Err(unexpected_line(line));
        }
        Some(_) => return Err(ClientError::Malformed("no pack in it".into())),
        None => return Err(ClientError::Malformed("it ends before the pack".into())),
    };
    loop {
        let line = match response.next()? {
            Some(Packet::Line(line)) => line,
            Some(Packet::Delim) => return Ok(false),
            Some(_) | None => return Err(ClientError::Malformed("it ends before the pack".into())),
        };
        check_for_error(line)?;
        if is_shallow {
            read_shallow_line(line, fetched).ok_or_else(|| unexpected_line(line))?;
        }
    }
}

fn read_shallow_line(line: &[u8], fetched: &mut Fetched) -> Option<()> {
    let (field, id) = std::str::from_utf8(line).ok()?.split_once(' ')?;
    let list = match field {
        "shallow" => &mut fetched.shallow,
        "unshallow" => &mut fetched.unshallow,
        _ => return None,
    };
    list.push(id.parse().ok()?);
    Some(())
}

/// A line `ERR <text>` may come instead of any other.
fn check_for_error(line: &[u8]) -> Result<()> {
    match line.strip_prefix(b"ERR ") {
        Some(text) => Err(ClientError::Refused(String::from_utf8_lossy(text).trim().into())),
        None => Ok(()),
    }
}

fn unexpected_line(line: &[u8]) -> ClientError {
    ClientError::Malformed(format!("“{}”", printable(line)))
}

/// The data, demultiplexed from the side-band.
pub(super) struct PackStream<'a, 'b> {
    response: &'a mut PacketReader<&'b mut dyn Read>,
    progress: &'a mut dyn FnMut(&str),
    data: Vec<u8>,
    at: usize,
    ended: bool,
    /// Why reading failed; an I/O error cannot carry it.
    failure: Option<ClientError>,
}

impl<'a, 'b> PackStream<'a, 'b> {
    pub(super) fn new(response: &'a mut PacketReader<&'b mut dyn Read>, progress: &'a mut dyn FnMut(&str)) -> Self {
        PackStream { response, progress, data: Vec::new(), at: 0, ended: false, failure: None }
    }

    /// Why reading failed, if the server or the protocol is the reason.
    pub(super) fn take_failure(&mut self) -> Option<ClientError> {
        self.failure.take()
    }

    /// Reads packets until there is data or the end.
    fn fill(&mut self) -> Result<()> {
        const DATA: u8 = Channel::Data as u8;
        const PROGRESS: u8 = Channel::Progress as u8;
        const ERROR: u8 = Channel::Error as u8;
        while self.at == self.data.len() && !self.ended {
            match self.response.next_raw()? {
                Some(Packet::Line([DATA, data @ ..])) => {
                    self.data.clear();
                    self.data.extend_from_slice(data);
                    self.at = 0;
                }
                Some(Packet::Line([PROGRESS, text @ ..])) => (self.progress)(&String::from_utf8_lossy(text)),
                Some(Packet::Line([ERROR, text @ ..])) => {
                    return Err(ClientError::Refused(String::from_utf8_lossy(text).trim().into()));
                }
                Some(Packet::Line(line)) => {
                    check_for_error(line)?;
                    return Err(unexpected_line(line));
                }
                Some(Packet::Flush) => self.ended = true,
                Some(_) => return Err(ClientError::Malformed("a delimiter in the pack".into())),
                None => return Err(ClientError::Malformed("it ends within the pack".into())),
            }
        }
        Ok(())
    }
}

impl Read for PackStream<'_, '_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if let Err(failure) = self.fill() {
            let text = failure.to_string();
            self.failure = Some(failure);
            return Err(io::Error::other(text));
        }
        let rest = &self.data[self.at..];
        let count = rest.len().min(buf.len());
        buf[..count].copy_from_slice(&rest[..count]);
        self.at += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn id(digit: &str) -> Oid {
        digit.repeat(40).parse().unwrap()
    }

    #[test]
    fn requests_are_encoded() {
        let request = FetchRequest {
            wants: &[id("1")],
            haves: &[id("2")],
            shallow: &[id("3")],
            depth: Some(1),
            include_tag: false,
            self_contained: false,
        };
        let text = String::from_utf8(fetch_request(&request)).unwrap();
        let agent = format!("agent={AGENT}\n");
        let expected = format!(
            "0012command=fetch\n{:04x}{agent}0017object-format=sha1\n00010010no-progress\n000eofs-delta\n000ethin-pack\n0035shallow {}\n000ddeepen 1\n0032want {}\n0032have {}\n0009done\n0000",
            agent.len() + 4,
            id("3"),
            id("1"),
            id("2"),
        );
        assert_eq!(text, expected);
    }

    fn lines(lines: &[&str], end: &str) -> Vec<u8> {
        let mut out: Vec<u8> =
            lines.iter().flat_map(|line| format!("{:04x}{line}", line.len() + 4).into_bytes()).collect();
        out.extend_from_slice(end.as_bytes());
        out
    }

    #[test]
    fn server_errors_are_returned_as_refused() {
        let response = lines(&["ERR upload-pack: not our ref x\n"], "");
        let mut body = &response[..];
        let error = read_section(&mut PacketReader::new(&mut body as &mut dyn Read, 1000), &mut Fetched::default())
            .unwrap_err();
        assert!(matches!(&error, ClientError::Refused(text) if text == "upload-pack: not our ref x"), "{error:?}");
    }

    #[test]
    fn side_band_is_demultiplexed() {
        let response = lines(&["\u{1}PA", "\u{2}half ", "\u{2}done\n", "\u{1}CK"], "0000");
        let mut body = &response[..];
        let mut reader = PacketReader::new(&mut body as &mut dyn Read, 1000);
        let mut messages = String::new();
        let mut progress = |text: &str| messages.push_str(text);
        let mut stream = PackStream {
            response: &mut reader,
            progress: &mut progress,
            data: Vec::new(),
            at: 0,
            ended: false,
            failure: None,
        };
        let mut data = String::new();
        stream.read_to_string(&mut data).unwrap();
        assert_eq!((data.as_str(), messages.as_str()), ("PACK", "half done\n"));

        let response = lines(&["\u{1}PA", "\u{3}out of order\n"], "0000");
        let mut body = &response[..];
        let mut reader = PacketReader::new(&mut body as &mut dyn Read, 1000);
        let mut progress = |_: &str| {};
        let mut stream = PackStream {
            response: &mut reader,
            progress: &mut progress,
            data: Vec::new(),
            at: 0,
            ended: false,
            failure: None,
        };
        assert!(stream.read_to_end(&mut Vec::new()).is_err());
        assert!(matches!(stream.failure, Some(ClientError::Refused(text)) if text == "out of order"));
    }
}
