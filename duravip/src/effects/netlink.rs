//! Netlink, as far as addresses, routes, links and nftables need it. Messages are written into one buffer,
//! sent with one system call, and matched with their replies by sequence number.
//!
//! There is no dependency on a netlink crate: the available ones build one message at a time with an
//! allocation per attribute, support either rtnetlink or nftables, and require an executor. Needed here are a
//! header, attributes, and batches (docs/internals/decisions/duravip.md).
//!
//! ```text
//! u32 length (total) · u16 type · u16 flags · u32 sequence number · u32 port · the family's own header · attributes
//! attribute: u16 length (with these four bytes) · u16 type · value, padded to four bytes
//! ```

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, send, setsockopt, socket,
    sockopt,
};

/// NLM_F_REQUEST
pub const REQUEST: u16 = 1;
/// NLM_F_ACK: request a reply also on success.
pub const ACK: u16 = 4;
/// NLM_F_EXCL: fail if the object exists.
pub const EXCLUSIVE: u16 = 0x200;
/// NLM_F_CREATE: create the object if it does not exist.
pub const CREATE: u16 = 0x400;
/// NLM_F_APPEND: add the object to the end of its list.
pub const APPEND: u16 = 0x800;
/// NLM_F_REPLACE: replace an existing object. The same bit as NLM_F_ROOT, which only applies to dumps.
pub const REPLACE: u16 = 0x100;
/// NLM_F_DUMP: return all objects.
pub const DUMP: u16 = 0x300;

const HEADER_BYTES: usize = 16;
const ERROR: u16 = 2;
const DONE: u16 = 3;
/// NLM_F_DUMP_INTR: the objects changed during the dump, so entries may be missing or duplicated.
const DUMP_INTERRUPTED: u16 = 0x10;
/// Number of attempts to get a consistent dump.
const DUMPS: usize = 3;
/// An attribute that contains attributes.
const NESTED: u16 = 0x8000;
/// Buffer for the replies to a batch and for bursts of events. The kernel drops what does not fit, and
/// reports that.
const RECEIVE_BYTES: usize = 4 << 20;

/// A batch of messages.
#[derive(Debug, Default)]
pub struct Batch {
    bytes: Vec<u8>,
    /// Offset of each message.
    starts: Vec<usize>,
    /// Number of messages per system call; by default all of them.
    chunk_size: Option<usize>,
}

impl Batch {
    /// Limits the number of messages per system call. The kernel processes the messages of one call without
    /// releasing the processor or its locks; a large batch of slow operations would delay heartbeats.
    pub fn in_chunks(&mut self, chunk_size: usize) {
        self.chunk_size = Some(chunk_size.max(1));
    }

    /// Begins the next message, which is completed when the returned writer is dropped.
    pub fn message(&mut self, kind: u16, flags: u16, family_header: &[u8]) -> Attributes<'_> {
        let start = self.bytes.len();
        self.starts.push(start);
        self.bytes.extend([0; 4]);
        self.bytes.extend(kind.to_ne_bytes());
        self.bytes.extend(flags.to_ne_bytes());
        self.bytes.extend([0; 8]);
        self.bytes.extend(family_header);
        pad(&mut self.bytes);
        Attributes { bytes: &mut self.bytes, start }
    }

    pub fn len(&self) -> usize {
        self.starts.len()
    }

    pub fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }
}

fn pad(bytes: &mut Vec<u8>) {
    bytes.resize(bytes.len().next_multiple_of(4), 0);
}

/// Writes the attributes of a message, and its length when dropped.
#[derive(Debug)]
pub struct Attributes<'a> {
    bytes: &'a mut Vec<u8>,
    start: usize,
}

impl Attributes<'_> {
    pub fn put(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        let length = (value.len() + 4) as u16;
        self.bytes.extend(length.to_ne_bytes());
        self.bytes.extend(kind.to_ne_bytes());
        self.bytes.extend(value);
        pad(self.bytes);
        self
    }

    /// An integer in native byte order, as rtnetlink expects.
    pub fn number(&mut self, kind: u16, value: u32) -> &mut Self {
        self.put(kind, &value.to_ne_bytes())
    }

    /// An integer in network byte order, as nftables expects.
    pub fn number_be(&mut self, kind: u16, value: u32) -> &mut Self {
        self.put(kind, &value.to_be_bytes())
    }

    /// A zero-terminated string.
    pub fn text(&mut self, kind: u16, value: &str) -> &mut Self {
        let mut bytes = value.as_bytes().to_vec();
        bytes.push(0);
        self.put(kind, &bytes)
    }

    /// An attribute that contains attributes.
    pub fn nest(&mut self, kind: u16, inner: impl FnOnce(&mut Attributes<'_>)) -> &mut Self {
        let start = self.bytes.len();
        self.bytes.extend([0; 2]);
        self.bytes.extend((kind | NESTED).to_ne_bytes());
        // The inner writer must not set the message's length, so its destructor is suppressed.
        let mut inside = std::mem::ManuallyDrop::new(Attributes { bytes: self.bytes, start });
        inner(&mut inside);
        let length = (self.bytes.len() - start) as u16;
        self.bytes[start..start + 2].copy_from_slice(&length.to_ne_bytes());
        self
    }
}

impl Drop for Attributes<'_> {
    fn drop(&mut self) {
        let length = (self.bytes.len() - self.start) as u32;
        self.bytes[self.start..self.start + 4].copy_from_slice(&length.to_ne_bytes());
    }
}

#[derive(Debug, Clone)]
pub struct Received {
    pub kind: u16,
    /// The data after the netlink header.
    pub payload: Vec<u8>,
    /// The dump that it belongs to was interrupted by a change.
    interrupted: bool,
}

impl Received {
    /// The attributes after a family header of this size. Of several attributes of one type the last one
    /// counts.
    pub fn attributes(&self, family_header_bytes: usize) -> BTreeMap<u16, &[u8]> {
        attributes(self.payload.get(family_header_bytes.next_multiple_of(4)..).unwrap_or_default())
    }
}

/// Parses attributes; a truncated one ends the list.
pub fn attributes(bytes: &[u8]) -> BTreeMap<u16, &[u8]> {
    attribute_list(bytes).collect()
}

/// The same for attributes of which a kind occurs several times.
pub fn attribute_list(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let (length, kind) = header_of(bytes)?;
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind & !NESTED, value))
    })
}

fn header_of(bytes: &[u8]) -> Option<(usize, u16)> {
    let length = u16::from_ne_bytes(bytes.get(..2)?.try_into().ok()?);
    let kind = u16::from_ne_bytes(bytes.get(2..4)?.try_into().ok()?);
    (length >= 4).then_some((usize::from(length), kind))
}

/// Reads a 32-bit integer in native byte order.
pub fn number(value: &[u8]) -> Option<u32> {
    Some(u32::from_ne_bytes(value.get(..4)?.try_into().ok()?))
}

#[derive(Debug)]
pub struct Socket {
    socket: OwnedFd,
    next: u32,
    buffer: Vec<u8>,
    interrupted: bool,
}

impl Socket {
    /// Opens a socket of a netlink family and subscribes to multicast groups, given as a bit mask.
    pub fn open(family: SockProtocol, groups: u32) -> io::Result<Self> {
        let socket = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, family)?;
        // Needs CAP_NET_ADMIN, like all requests of this module; their errors are more informative.
        let _ = setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BYTES);
        let _ = setsockopt(&socket, sockopt::SndBufForce, &RECEIVE_BYTES);
        bind(socket.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
        Ok(Self { socket, next: 1, buffer: vec![0; 64 << 10], interrupted: false })
    }

    /// Sends a batch and returns a result per message. The kernel replies to messages with [`ACK`] and to
    /// those that failed. It processes a message during the call that sends it, so all replies are available
    /// when that call returns.
    pub fn execute(&mut self, mut batch: Batch) -> io::Result<Vec<Result<(), Errno>>> {
        if batch.is_empty() {
            return Ok(Vec::new());
        }
        let first = self.send(&mut batch)?;
        let mut results = vec![Ok(()); batch.len()];
        while let Some(received) = self.receive_now()? {
            for (number, message) in received {
                let index = number.wrapping_sub(first) as usize;
                if message.kind == ERROR && index < results.len() {
                    results[index] = error_of(&message.payload);
                }
            }
        }
        Ok(results)
    }

    /// Sends a batch that is atomic; the first failure is returned.
    pub fn execute_all(&mut self, batch: Batch) -> io::Result<()> {
        for result in self.execute(batch)? {
            result?;
        }
        Ok(())
    }

    /// Sends a request for one object, and returns the answer.
    pub fn query(&mut self, mut request: Batch) -> io::Result<Received> {
        let sent = self.send(&mut request)?;
        loop {
            for (number, message) in self.receive(MsgFlags::empty())? {
                if number != sent {
                    continue;
                }
                if message.kind == ERROR {
                    error_of(&message.payload)?;
                }
                return Ok(message);
            }
        }
    }

    /// Dumps all objects of a type, repeatedly if they change meanwhile. [`Socket::was_interrupted`] tells
    /// whether the last attempt was consistent.
    pub fn dump(&mut self, kind: u16, family_header: &[u8]) -> io::Result<Vec<Received>> {
        for _ in 1..DUMPS {
            let all = self.dump_once(kind, family_header)?;
            if !self.interrupted {
                return Ok(all);
            }
        }
        self.dump_once(kind, family_header)
    }

    /// Whether entries of the last dump may be missing or duplicated, because the objects changed too
    /// quickly.
    pub fn was_interrupted(&self) -> bool {
        self.interrupted
    }

    fn dump_once(&mut self, kind: u16, family_header: &[u8]) -> io::Result<Vec<Received>> {
        self.interrupted = false;
        let mut batch = Batch::default();
        batch.message(kind, REQUEST | DUMP, family_header);
        let first = self.send(&mut batch)?;
        let mut all = Vec::new();
        loop {
            for (number, message) in self.receive(MsgFlags::empty())? {
                self.interrupted |= number == first && message.interrupted;
                match message.kind {
                    _ if number != first => {}
                    DONE => return Ok(all),
                    ERROR => error_of(&message.payload)?,
                    _ => all.push(message),
                }
            }
        }
    }

    /// Returns pending events. `ENOBUFS` means that some were lost.
    pub fn events(&mut self) -> io::Result<Vec<Received>> {
        let mut all = Vec::new();
        while let Some(received) = self.receive_now()? {
            all.extend(received.into_iter().map(|(_, message)| message));
        }
        Ok(all)
    }

    fn send(&mut self, batch: &mut Batch) -> io::Result<u32> {
        let first = self.next;
        for start in &batch.starts {
            batch.bytes[start + 8..start + 12].copy_from_slice(&self.next.to_ne_bytes());
            self.next = self.next.wrapping_add(1);
        }
        let ends = batch.starts.iter().copied().skip(1).chain([batch.bytes.len()]).collect::<Vec<_>>();
        let mut begin = 0;
        for chunk in ends.chunks(batch.chunk_size.unwrap_or(ends.len())) {
            let end = chunk[chunk.len() - 1];
            send(self.socket.as_raw_fd(), &batch.bytes[begin..end], MsgFlags::empty())?;
            begin = end;
        }
        Ok(first)
    }

    fn receive_now(&mut self) -> io::Result<Option<Vec<(u32, Received)>>> {
        match self.receive(MsgFlags::MSG_DONTWAIT) {
            Ok(messages) => Ok(Some(messages)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn receive(&mut self, flags: MsgFlags) -> io::Result<Vec<(u32, Received)>> {
        let length = loop {
            match recv(self.socket.as_raw_fd(), &mut self.buffer, flags) {
                Err(Errno::EINTR) => {}
                result => break result?,
            }
        };
        Ok(split(&self.buffer[..length]))
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

fn split(mut bytes: &[u8]) -> Vec<(u32, Received)> {
    let mut messages = Vec::new();
    while let Some(length) = bytes.get(..4).and_then(number).map(|length| length as usize) {
        let Some(message) = bytes.get(..length).filter(|message| message.len() >= HEADER_BYTES) else { break };
        let kind = u16::from_ne_bytes([message[4], message[5]]);
        let interrupted = u16::from_ne_bytes([message[6], message[7]]) & DUMP_INTERRUPTED != 0;
        let own_number = number(&message[8..12]).unwrap_or_default();
        messages.push((own_number, Received { kind, payload: message[HEADER_BYTES..].to_vec(), interrupted }));
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    messages
}

fn error_of(payload: &[u8]) -> Result<(), Errno> {
    match number(payload).unwrap_or_default() as i32 {
        0 => Ok(()),
        code => Err(Errno::from_raw(-code)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn messages_round_trip_in_the_kernels_layout() {
        let mut batch = Batch::default();
        batch.message(20, REQUEST, &[2, 32, 0, 0]).put(1, &[10, 0, 0, 1]).nest(5, |inner| {
            inner.text(1, "ab").number_be(2, 7);
        });
        batch.message(21, REQUEST | ACK, &[]);
        assert_eq!(batch.len(), 2);
        let messages = split(&batch.bytes);
        assert_eq!(messages.iter().map(|(_, message)| message.kind).collect::<Vec<_>>(), [20, 21]);
        let first = messages[0].1.attributes(4);
        assert_eq!(first[&1], [10, 0, 0, 1]);
        let inner = attributes(first[&5]);
        assert_eq!((inner[&1], inner[&2]), (&b"ab\0"[..], &[0, 0, 0, 7][..]));
        assert_eq!(batch.bytes.len() % 4, 0);
    }

    #[test]
    fn truncated_messages_end_parsing() {
        assert!(split(&[200, 0, 0, 0, 1, 2]).is_empty());
        assert!(attributes(&[9, 0, 1, 0, 5]).is_empty());
        assert!(attributes(&[0, 0, 1, 0]).is_empty(), "a zero length must not loop");
    }

    #[test]
    fn the_kernel_replies_to_each_message() {
        let mut socket = Socket::open(SockProtocol::NetlinkRoute, 0).unwrap();
        // RTM_GETLINK with ifinfomsg
        let links = socket.dump(18, &[0; 16]).unwrap();
        let names: Vec<_> =
            links.iter().filter_map(|link| link.attributes(16).get(&3).map(|name| name.to_vec())).collect();
        assert!(names.contains(&b"lo\0".to_vec()), "{names:?}");
        let mut batch = Batch::default();
        // RTM_DELADDR of an address that no interface has.
        batch.message(21, REQUEST | ACK, &[2, 32, 0, 0, 1, 0, 0, 0]).put(2, &[203, 0, 113, 77]);
        let results = socket.execute(batch).unwrap();
        assert!(matches!(results[..], [Err(Errno::EADDRNOTAVAIL | Errno::EPERM)]), "{results:?}");
        // Splitting a batch does not affect the assignment of replies.
        let mut batch = Batch::default();
        for last in 0..20 {
            let known: &[u8] = if last % 3 == 0 { &[203, 0, 113] } else { &[] };
            batch.message(21, REQUEST | ACK, &[2, 32, 0, 0, 1, 0, 0, 0]).put(2, &[known, &[last]].concat());
        }
        batch.in_chunks(8);
        let results = socket.execute(batch).unwrap();
        assert_eq!(results.len(), 20);
        for (last, result) in results.iter().enumerate() {
            let absent = matches!(result, Err(Errno::EADDRNOTAVAIL | Errno::EPERM));
            assert!(result.is_err() && (absent || last % 3 != 0), "{last}: {result:?}");
        }
    }
}
