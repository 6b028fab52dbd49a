//! The server side of clones and fetches.
//!
//! Smart HTTP is stateless: every request repeats the state of the negotiation so far (gitprotocol-http(5),
//! "stateless-rpc"), and one call answers one request. [`advertise`] answers `GET info/refs`, [`serve`]
//! answers `POST git-upload-pack`, in v0 and v1 (gitprotocol-pack(5)) and v2 (gitprotocol-v2(5)).

mod advertisement;
mod session;
mod v0;
mod v2;

use std::io::{BufWriter, ErrorKind, Read, Write};

use super::objects::Objects;
use super::packet::{Packet, PacketReader, PacketWriter, SideBand, SideBandWriter};
use super::shallow::ShallowUpdate;
use super::{AdvertisedRefs, Error, Result, Version};
use crate::{Oid, RefName, Store};
use session::Session;

/// Limits on one request.
#[derive(Debug, Clone)]
pub struct UploadLimits {
    /// The size of the unpacked request. A thousand wants and sixteen thousand haves are under a megabyte.
    pub max_request_bytes: u64,
    /// `want` lines. git sends one for each reference that it follows.
    pub max_wants: usize,
    /// `have` lines. git stops after 256 that are unknown here, but repeats all common ones.
    pub max_haves: usize,
    /// `shallow` lines: one per commit at the client's shallow boundary.
    pub max_shallow: usize,
    /// `ref-prefix` lines. Beyond the limit they are ignored, as gitprotocol-v2(5) allows.
    pub max_ref_prefixes: usize,
    /// Objects in one pack. Their ids take about 100 bytes of memory each.
    pub max_objects: usize,
    /// Commits that one request may visit. Their links take about 200 bytes of memory each.
    pub max_visited_commits: usize,
    pub wants: WantPolicy,
}

/// Which objects a client may request by id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WantPolicy {
    /// What references point at, and all commits, trees and files that are reachable from them: history, but
    /// nothing that was deleted.
    Reachable,
    /// Every object of the store, as git itself does in protocol v2.
    Any,
}

impl Default for UploadLimits {
    fn default() -> Self {
        UploadLimits {
            max_request_bytes: 4 << 20,
            max_wants: 10_000,
            max_haves: 20_000,
            max_shallow: 10_000,
            max_ref_prefixes: 1_000,
            max_objects: 2_000_000,
            max_visited_commits: 500_000,
            wants: WantPolicy::Reachable,
        }
    }
}

/// What a request was and how large the response, for logs and metrics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Served {
    pub kind: ServedKind,
    pub objects: u64,
    pub pack_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ServedKind {
    /// A lone flush packet: clients check their credentials with it before they send a large request.
    #[default]
    Probe,
    /// `ls-refs`.
    Refs,
    /// `object-info`.
    Objects,
    /// A negotiation round that ended without a pack.
    Negotiation,
    Pack,
}

/// Answers `GET info/refs?service=git-upload-pack`: with the references for v0 and v1, with the capabilities
/// for v2.
pub fn advertise(store: &Store, version: Version, shown: AdvertisedRefs<'_>, out: &mut dyn Write) -> Result<(), Error> {
    let mut out = PacketWriter::new(BufWriter::new(out));
    match version {
        Version::V2 => advertisement::capabilities_v2(&mut out)?,
        Version::V0 | Version::V1 => advertisement::references(store, version, shown, &mut out)?,
    }
    out.flush()
}

/// This many references are listed in less than a millisecond.
const FEW_REFS: usize = 1_000;

/// Whether the references can be listed on a thread that must not block: there are few of them, and what their tags
/// point at is in memory since an earlier list.
pub fn lists_at_once(store: &Store, shown: AdvertisedRefs<'_>) -> bool {
    let is_known = |(name, id): (&RefName, &Oid)| name.is_branch() || store.serving().peeled(*id).is_some();
    shown.refs.len() <= FEW_REFS && shown.refs.iter().all(is_known)
}

/// Whether the body of a request for [`serve`] asks for nothing but references.
pub fn asks_for_refs(version: Version, body: &[u8]) -> bool {
    // The length of the line comes first.
    version == Version::V2 && body.get(4..).is_some_and(|line| line.starts_with(b"command=ls-refs"))
}

/// Whether the body of a request for [`serve`] fetches this commit alone, and names no reference.
pub fn fetches_only(version: Version, body: &[u8], commit: Oid) -> bool {
    let (mut request, want) = (PacketReader::new(body, u64::MAX), format!("want {commit}"));
    let (mut is_fetch, mut is_wanted) = (false, false);
    while let Ok(Some(packet)) = request.next() {
        match packet {
            Packet::Line(b"command=fetch") => is_fetch = true,
            Packet::Line(line) if line == want.as_bytes() => is_wanted = true,
            Packet::Line(line) if line.starts_with(b"want") || line.starts_with(b"deepen-not") => return false,
            _ => {}
        }
    }
    version == Version::V2 && is_fetch && is_wanted
}

/// Answers `POST git-upload-pack`.
///
/// `body` is the request without its content encoding (see [`decode_body`](super::decode_body)). Errors are
/// reported within the response, so the HTTP layer can send status 200 before this returns.
pub fn serve(
    store: &Store,
    shown: AdvertisedRefs<'_>,
    version: Version,
    body: &mut dyn Read,
    out: &mut dyn Write,
    limits: &UploadLimits,
) -> Result<Served, Error> {
    let mut response = Response::new(out);
    let result = respond(store, shown, version, body, &mut response, limits);
    match result {
        Ok(served) => response.out.flush().map(|()| served),
        Err(error) => {
            response.send_error(&error);
            Err(error)
        }
    }
}

fn respond(
    store: &Store,
    shown: AdvertisedRefs<'_>,
    version: Version,
    body: &mut dyn Read,
    response: &mut Response<'_>,
    limits: &UploadLimits,
) -> Result<Served> {
    let objects = Objects::new(store, limits.max_visited_commits);
    let session = Session { objects, shown, limits };
    let body = read_to_end(body, limits.max_request_bytes)?;
    let mut body = body.as_slice();
    let mut request = PacketReader::new(&mut body as &mut dyn Read, limits.max_request_bytes);
    match version {
        Version::V2 => v2::serve(&session, &mut request, response),
        Version::V0 | Version::V1 => v0::serve(&session, &mut request, response),
    }
}

/// Reads the whole request. Over HTTP/2, a client that is still sending when the response begins may wait for
/// permission to send the rest, and not read the response.
fn read_to_end(body: &mut dyn Read, limit_bytes: u64) -> Result<Vec<u8>> {
    let mut request = Vec::new();
    match body.take(limit_bytes.saturating_add(1)).read_to_end(&mut request) {
        Ok(_) if request.len() as u64 > limit_bytes => {
            Err(Error::TooLarge { what: "the request has too many bytes", limit: limit_bytes })
        }
        Ok(_) => Ok(request),
        Err(err) if err.kind() == ErrorKind::FileTooLarge => Err(Error::Refused(err.to_string())),
        Err(source) => Err(Error::Io { attempt: "reading the request", source }),
    }
}

type Request<'a> = PacketReader<&'a mut dyn Read>;

/// The response so far, and how an error must be reported from here on.
struct Response<'a> {
    out: PacketWriter<BufWriter<&'a mut dyn Write>>,
    /// Set once the pack has begun.
    bands: Option<SideBand>,
}

impl<'a> Response<'a> {
    fn new(out: &'a mut dyn Write) -> Self {
        // A small response is sent in one write. The data of a large packet is not copied.
        Response { out: PacketWriter::new(BufWriter::with_capacity(16 << 10, out)), bands: None }
    }

    /// Writes the lines `shallow <id>` and `unshallow <id>`. Like git's, they have no newline: libgit2 takes
    /// one for a part of the id.
    fn shallow_lines(&mut self, update: &ShallowUpdate) -> Result<()> {
        for id in &update.shallow {
            self.out.line(format!("shallow {id}"))?;
        }
        for id in &update.unshallow {
            self.out.line(format!("unshallow {id}"))?;
        }
        Ok(())
    }

    /// Reports why the response ends here. If that fails as well, the client has disconnected.
    fn send_error(&mut self, error: &Error) {
        let text = format!("upload-pack: {error}");
        let sent = match (error, self.bands) {
            (Error::Io { .. }, _) => return,
            (_, None) => self.out.error(&text).and_then(|()| self.out.flush()),
            (_, Some(bands)) => {
                let mut bands = SideBandWriter::new(self.out.inner(), bands);
                bands.error(&format!("{text}\n")).and_then(|()| bands.finish())
            }
        };
        if let Err(err) = sent {
            tracing::debug!(error = %err, "could not report an error to the client");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetches_of_one_commit_are_recognized() {
        let (head, other) = (Oid::EMPTY_TREE, Oid::NULL);
        let is_only = |version, lines: &[&str]| {
            let body: String = lines.iter().map(|line| format!("{:04x}{line}\n", line.len() + 5)).collect();
            fetches_only(version, format!("{body}0000").as_bytes(), head)
        };
        let (fetch, want) = ("command=fetch", &*format!("want {head}"));
        assert!(is_only(Version::V2, &[fetch, want, want, &format!("have {other}"), "deepen 1", "done"]));
        assert!(!is_only(Version::V2, &[fetch, want, &format!("want {other}")]));
        assert!(!is_only(Version::V2, &[fetch, want, "deepen-not v1"]));
        assert!(!is_only(Version::V2, &[fetch, "wait-for-done"]));
        assert!(!is_only(Version::V2, &["command=ls-refs", want]));
        assert!(!is_only(Version::V0, &[fetch, want]));
    }
}
