//! Transport of messages between members: one UDP datagram each, fragmented if necessary.
//!
//! A table of 10,240 addresses has half a megabyte. It is compressed and split into fragments that fit the
//! frames of every network, each with an envelope of its own. If a fragment is lost, the protocol repeats the
//! message like any other, and the repetition fills the gap. TCP is not used: handshakes and retransmission
//! timeouts would delay tables that a quorum must have before addresses move.
//!
//! ```text
//! fragment (`fragments`): a part of the message, in an envelope of kind 2
//! message (`packer`): a packed LongMessage
//! ```

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use duravip_core::envelope::{DropReason, Envelope, Key, Opened};
use duravip_core::{Incarnation, MemberId, Message, Time};
use nix::sys::socket::{setsockopt, sockopt};
use serde::{Deserialize, Serialize};

use super::fragments::{FragmentSize, Incomplete, Link, split};
use super::packer::{BULKY_BYTES, MAX_MESSAGE_BYTES, pack, unpack, unpacked_bytes};
use crate::daemon::status::reasons::Description;

/// Socket buffers, for a burst of tables to or from 32 members.
const SOCKET_BYTES: usize = 8 << 20;
/// Limit of known members, including former ones: twice the number that there can be.
const MAX_PEERS: usize = 128;
/// Minimum interval between greetings, so that two members do not greet each other endlessly.
const GREET_AGAIN: Duration = Duration::from_millis(200);

/// A message that may exceed a datagram.
#[derive(Debug, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "made once, handed on once, and gone")]
pub enum LongMessage {
    /// A message of the protocol.
    Message(Message),
    /// A query to another daemon, with its number.
    Query(u64, Vec<u8>),
    /// The reply to a query.
    Reply(u64, Vec<u8>),
    /// Why the leader has moved addresses. The first release ignores it, like everything that it cannot read.
    Moves(Description),
    /// How the states of addresses have changed, which only the leader knows.
    States(Vec<String>),
}

/// A received message.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "made once, handed on once, and gone")]
pub enum Incoming {
    Message(MemberId, Incarnation, Message),
    Query(MemberId, u64, Vec<u8>),
    Reply(MemberId, u64, Vec<u8>),
    Moves(MemberId, Description),
    States(MemberId, Vec<String>),
    /// The others know a later incarnation of this member.
    KnownAs(Incarnation),
    /// It is still packed.
    Bulky(MemberId, Incarnation, Vec<u8>),
}

impl Incoming {
    pub(super) fn of(from: MemberId, incarnation: Incarnation, message: LongMessage) -> Self {
        match message {
            LongMessage::Message(message) => Self::Message(from, incarnation, message),
            LongMessage::Query(number, bytes) => Self::Query(from, number, bytes),
            LongMessage::Reply(number, bytes) => Self::Reply(from, number, bytes),
            LongMessage::Moves(description) => Self::Moves(from, description),
            LongMessage::States(lines) => Self::States(from, lines),
        }
    }
}

/// What has arrived from a member.
#[derive(Debug, Clone, Copy, Default)]
pub struct Contact {
    /// Where its datagrams are sent.
    pub endpoint: Option<SocketAddr>,
    pub heard_at: Option<Time>,
    /// Datagrams that another key has sealed, since the last valid one.
    pub wrong_key: u64,
    /// When the last of them arrived.
    pub wrong_key_at: Option<Time>,
    /// Keys are derived from node identities, and there is none with this member yet.
    pub lacks_key: bool,
}

/// Counters for the metrics.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    pub sent: u64,
    pub received: u64,
    /// Datagrams that were not authentic or not new.
    pub dropped: u64,
}

/// The socket, and the associations with the other members.
#[derive(Debug)]
pub struct Transport {
    socket: UdpSocket,
    envelope: Envelope,
    peers: BTreeMap<MemberId, SocketAddr>,
    greeted: BTreeMap<MemberId, (Time, Option<Incarnation>)>,
    // Both bounded by the members of all configurations so far.
    contacts: BTreeMap<MemberId, Contact>,
    links: BTreeMap<MemberId, Link>,
    incomplete: BTreeMap<MemberId, Incomplete>,
    next_message: u32,
    pub counts: Counts,
    /// Each pair of members has a key of its own.
    pub derives_keys: bool,
}

impl Transport {
    /// Takes a bound socket.
    pub fn new(socket: UdpSocket, envelope: Envelope) -> io::Result<Self> {
        prepare(&socket)?;
        Ok(Self {
            socket,
            envelope,
            peers: BTreeMap::new(),
            greeted: BTreeMap::new(),
            contacts: BTreeMap::new(),
            links: BTreeMap::new(),
            incomplete: BTreeMap::new(),
            next_message: 1,
            counts: Counts::default(),
            derives_keys: false,
        })
    }

    /// Sets the members' addresses. New ones are greeted at once: followers exchange no messages until their
    /// leader dies, and an election must not begin with a handshake.
    pub fn set_peers(&mut self, now: Time, peers: BTreeMap<MemberId, SocketAddr>) {
        let before = std::mem::replace(&mut self.peers, peers);
        let news = self.peers.iter().filter(|(member, endpoint)| before.get(member) != Some(endpoint));
        let news: Vec<MemberId> = news.map(|(member, _)| *member).collect();
        // Former members stay reachable, because the protocol makes them hand over their addresses. Otherwise
        // they would keep answering until their lease expires, and the others would have to wait for that.
        for (member, endpoint) in before {
            if self.peers.len() < MAX_PEERS {
                self.peers.entry(member).or_insert(endpoint);
            }
        }
        for member in news {
            self.greet(now, member);
        }
    }

    /// Continues at another address of this node, which is returned. The others may have resolved it already.
    pub fn replace_socket(&mut self, now: Time, socket: UdpSocket) -> io::Result<SocketAddr> {
        prepare(&socket)?;
        self.socket = socket;
        self.greet_all(now);
        self.socket.local_addr()
    }

    /// Sets the key derived for a member.
    pub fn set_key(&mut self, now: Time, member: MemberId, key: Key) {
        self.envelope.set_key(member, key);
        self.greeted.remove(&member);
        self.greet(now, member);
    }

    /// Continues with a higher incarnation number, which all members learn by a greeting.
    pub fn set_incarnation(&mut self, now: Time, incarnation: Incarnation) {
        self.envelope.set_incarnation(incarnation);
        self.greet_all(now);
    }

    fn greet_all(&mut self, now: Time) {
        self.greeted.clear();
        for member in self.peers.keys().copied().collect::<Vec<_>>() {
            self.greet(now, member);
        }
    }

    /// What has arrived from each member; nothing is recorded of one that has never sent anything.
    pub fn contacts(&self) -> BTreeMap<MemberId, Contact> {
        let contact = |member: &MemberId| {
            let contact = self.contacts.get(member).copied().unwrap_or_default();
            let lacks_key = self.derives_keys && !self.envelope.has_key(*member);
            (*member, Contact { endpoint: self.peers.get(member).copied(), lacks_key, ..contact })
        };
        self.peers.keys().map(contact).collect()
    }

    /// Sends a message of the protocol. If the receiver's incarnation is unknown, it is greeted instead; the
    /// protocol repeats every message.
    pub fn send(&mut self, now: Time, to: MemberId, message: &Message) {
        let Some(datagram) = self.envelope.seal(to, message) else { return self.greet(now, to) };
        let link = self.links.entry(to).or_default();
        let fits = |size: FragmentSize| datagram.len() <= size.datagram_bytes();
        let is_short = fits(FragmentSize::Smallest);
        if is_short || fits(link.size(now)) && fits(link.record(now, &encode(message), &mut self.next_message).1) {
            return self.transmit(to, &datagram);
        }
        if let Some(packed) = pack(&LongMessage::Message(message.clone())) {
            self.send_packed(now, to, &packed);
        }
    }

    /// The same for a packed one.
    pub fn send_packed(&mut self, now: Time, to: MemberId, packed: &Arc<[u8]>) {
        let (number, size) = self.links.entry(to).or_default().record(now, packed, &mut self.next_message);
        self.send_fragments(now, to, packed, number, size);
    }

    /// Sends a message that the protocol does not repeat. It does not interrupt the repetitions of a table.
    pub fn send_long(&mut self, now: Time, to: MemberId, message: &LongMessage) {
        if let Some(packed) = pack(message) {
            self.send_packed_once(now, to, &packed);
        }
    }

    /// The same for a packed one.
    pub fn send_packed_once(&mut self, now: Time, to: MemberId, packed: &[u8]) {
        let size = self.links.entry(to).or_default().size(now);
        let number = self.next_message;
        self.next_message = number.wrapping_add(1);
        self.send_fragments(now, to, packed, number, size);
    }

    fn send_fragments(&mut self, now: Time, to: MemberId, message: &[u8], number: u32, size: FragmentSize) {
        for fragment in split(message, number, size) {
            match self.envelope.seal_bytes(to, &fragment) {
                Some(datagram) => self.transmit(to, &datagram),
                None => return self.greet(now, to),
            }
        }
    }

    /// The departure messages of this incarnation, to be sent by the guard: one for each known member.
    pub fn departure_messages(&self, message: &Message) -> Vec<(SocketAddr, Vec<u8>)> {
        let messages = self
            .peers
            .iter()
            .filter_map(|(member, endpoint)| Some((*endpoint, self.envelope.seal_last(*member, message)?)));
        messages.collect()
    }

    /// The known incarnations of the members. Departure messages depend on them.
    pub fn incarnations(&self) -> Vec<(MemberId, Incarnation)> {
        self.peers.keys().filter_map(|member| Some((*member, self.envelope.incarnation_of(*member)?))).collect()
    }

    /// Returns the next message, if there is one. Every datagram counts towards the budget, valid or not, so
    /// that invalid ones cannot keep the event loop from its heartbeats.
    pub fn receive(&mut self, now: Time, budget: &mut usize) -> Option<Incoming> {
        let mut buffer = [0; 65_536];
        while *budget > 0 {
            *budget -= 1;
            let (length, source) = match self.socket.recv_from(&mut buffer) {
                Ok(received) => received,
                // An ICMP error for an earlier datagram; the next call may return data.
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => continue,
                Err(_) => return None,
            };
            match self.envelope.open(&buffer[..length]) {
                Ok(opened) => {
                    self.counts.received += 1;
                    // A former member has to learn that it is one.
                    if self.peers.len() < MAX_PEERS {
                        self.peers.entry(opened.sender()).or_insert(source);
                    }
                    self.contacts.insert(opened.sender(), Contact { heard_at: Some(now), ..Contact::default() });
                    if let Some(received) = self.take(now, opened) {
                        return Some(received);
                    }
                }
                Err(dropped) => {
                    self.counts.dropped += 1;
                    tracing::debug!(%dropped, "datagram dropped");
                    match dropped {
                        DropReason::EarlierIncarnation(from) => self.greet(now, from),
                        DropReason::LaterIncarnation(_, incarnation) => return Some(Incoming::KnownAs(incarnation)),
                        DropReason::BadMac(from) if self.peers.contains_key(&from) => {
                            let contact = self.contacts.entry(from).or_default();
                            contact.wrong_key += 1;
                            contact.wrong_key_at = Some(now);
                        }
                        _ => {}
                    }
                }
            }
        }
        None
    }

    fn take(&mut self, now: Time, opened: Opened) -> Option<Incoming> {
        match opened {
            Opened::Greeting(from) => {
                self.greet(now, from);
                None
            }
            Opened::Message(from, incarnation, message) => Some(Incoming::Message(from, incarnation, message)),
            Opened::Bytes(from, incarnation, fragment) => self.reassemble(from, incarnation, &fragment),
        }
    }

    fn reassemble(&mut self, from: MemberId, incarnation: Incarnation, fragment: &[u8]) -> Option<Incoming> {
        let packed = self.incomplete.entry(from).or_default().add(incarnation, fragment, MAX_MESSAGE_BYTES)?;
        if unpacked_bytes(&packed)? > BULKY_BYTES {
            return Some(Incoming::Bulky(from, incarnation, packed));
        }
        Some(Incoming::of(from, incarnation, unpack(&packed)?))
    }

    /// Sends a greeting with this member's incarnation: once for each incarnation of the receiver, and
    /// otherwise rate-limited.
    fn greet(&mut self, now: Time, to: MemberId) {
        let incarnation = self.envelope.incarnation_of(to);
        let again =
            self.greeted.get(&to).is_some_and(|(at, then)| *then == incarnation && now.since(*at) < GREET_AGAIN);
        if !again {
            self.greeted.insert(to, (now, incarnation));
            let greeting = self.envelope.greet(to);
            self.transmit(to, &greeting);
        }
    }

    fn transmit(&mut self, to: MemberId, datagram: &[u8]) {
        let Some(endpoint) = self.peers.get(&to) else { return };
        match self.socket.send_to(datagram, endpoint) {
            Ok(_) => self.counts.sent += 1,
            // Unreachable, full or refused: the protocol detects the loss by its timeouts.
            Err(error) => tracing::trace!(%error, %endpoint, "datagram not sent"),
        }
    }
}

fn prepare(socket: &UdpSocket) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    // Without the privilege the system's limit applies.
    let _ = setsockopt(socket, sockopt::RcvBufForce, &SOCKET_BYTES);
    let _ = setsockopt(socket, sockopt::SndBufForce, &SOCKET_BYTES);
    Ok(())
}

fn encode(message: &Message) -> Arc<[u8]> {
    postcard::to_vec(message).unwrap_or_default().into()
}

impl AsFd for Transport {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::time::Instant;

    fn pair() -> (Transport, Transport) {
        let sockets = [0; 2].map(|_| UdpSocket::bind("127.0.0.1:0").unwrap());
        let endpoints = [0, 1].map(|number| sockets[number].local_addr().unwrap());
        let mut made = sockets.into_iter().enumerate().map(|(number, socket)| {
            let me = MemberId(number as u64 + 1);
            let envelope = Envelope::new(me, Incarnation(5), Key::new([7; 32]));
            let mut transport = Transport::new(socket, envelope).unwrap();
            transport.set_peers(Time::from_millis(1), [(MemberId(2 - number as u64), endpoints[1 - number])].into());
            transport
        });
        (made.next().unwrap(), made.next().unwrap())
    }

    fn receive(transport: &mut Transport, now: Time) -> Option<Incoming> {
        transport.receive(now, &mut 1000)
    }

    fn wait_for(a: &mut Transport, b: &mut Transport, mut say: impl FnMut(&mut Transport)) -> Incoming {
        let deadline = Instant::now() + Duration::from_secs(20);
        let mut now = Time::from_millis(1);
        loop {
            assert!(Instant::now() < deadline, "nothing arrived");
            say(a);
            now = now + Duration::from_millis(300);
            if let Some(received) = receive(b, now) {
                return received;
            }
            assert!(receive(a, now).is_none());
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn greetings_precede_messages_and_end() {
        let (mut a, mut b) = pair();
        let gone = Message::Departed(Incarnation(1));
        let received = wait_for(&mut a, &mut b, |a| a.send(Time::from_millis(1), MemberId(2), &gone));
        assert!(
            matches!(received, Incoming::Message(MemberId(1), Incarnation(5), Message::Departed(_))),
            "{received:?}"
        );
        let still = Time::from_millis(900_000);
        let before = a.counts.sent + b.counts.sent;
        a.greet(still, MemberId(2));
        for _ in 0..50 {
            std::thread::sleep(Duration::from_millis(1));
            receive(&mut a, still);
            receive(&mut b, still);
        }
        let greetings = a.counts.sent + b.counts.sent - before;
        assert!(greetings <= 3, "{greetings} greetings");
    }

    #[test]
    fn members_greet_each_other_immediately() {
        let (mut a, mut b) = pair();
        let deadline = Instant::now() + Duration::from_secs(20);
        while a.incarnations().is_empty() || b.incarnations().is_empty() {
            assert!(Instant::now() < deadline, "{:?} {:?}", a.incarnations(), b.incarnations());
            // Time stands still, so nothing is repeated.
            assert!(receive(&mut a, Time::from_millis(1)).is_none() && receive(&mut b, Time::from_millis(1)).is_none());
        }
        // After a restart of one member, the other's first message to it is accepted.
        let socket = b.socket.try_clone().unwrap();
        let mut b = Transport::new(socket, Envelope::new(MemberId(2), Incarnation(6), Key::new([7; 32]))).unwrap();
        b.set_peers(Time::from_millis(1), [(MemberId(1), a.socket.local_addr().unwrap())].into());
        while a.incarnations() != [(MemberId(2), Incarnation(6))] {
            assert!(Instant::now() < deadline, "{:?}", a.incarnations());
            assert!(receive(&mut a, Time::from_millis(1)).is_none());
        }
        a.send(Time::from_millis(1), MemberId(2), &Message::Departed(Incarnation(1)));
        loop {
            assert!(Instant::now() < deadline, "the message did not arrive");
            if let Some(received) = receive(&mut b, Time::from_millis(1)) {
                assert!(matches!(received, Incoming::Message(MemberId(1), _, Message::Departed(_))), "{received:?}");
                break;
            }
        }
    }

    #[test]
    fn invalid_datagrams_count_towards_the_budget() {
        let (a, mut b) = pair();
        let endpoint = b.socket.local_addr().unwrap();
        // As many as certainly fit the socket's buffer.
        (0..200).for_each(|number| drop(a.socket.send_to(&[number; 100], endpoint)));
        let deadline = Instant::now() + Duration::from_secs(20);
        while b.counts.dropped < 200 {
            let before = b.counts.dropped;
            let mut budget = 64;
            assert!(b.receive(Time::from_millis(1), &mut budget).is_none());
            assert!(b.counts.dropped - before <= 64, "{} at once", b.counts.dropped - before);
            assert!(Instant::now() < deadline, "{} of 200 arrived", b.counts.dropped);
        }
    }

    #[test]
    fn former_members_still_receive_messages() {
        let (mut a, mut b) = pair();
        let gone = Message::Departed(Incarnation(1));
        wait_for(&mut a, &mut b, |a| a.send(Time::from_millis(1), MemberId(2), &gone));
        a.set_peers(Time::from_millis(1), BTreeMap::new());
        let received = wait_for(&mut a, &mut b, |a| a.send(Time::from_millis(1), MemberId(2), &gone));
        assert!(matches!(received, Incoming::Message(MemberId(1), ..)), "{received:?}");
    }

    #[test]
    #[ignore = "release tier"]
    fn long_messages_are_reassembled() {
        // For socket buffers that hold all fragments.
        tiers::needs(&[tiers::Need::Root]);
        let (mut a, mut b) = pair();
        let long: Vec<u8> =
            (0..300_000_u32).flat_map(|number| (number.wrapping_mul(2_654_435_761) >> 9).to_le_bytes()).collect();
        let received = wait_for(&mut a, &mut b, |a| {
            a.send_long(Time::from_millis(1), MemberId(2), &LongMessage::Query(4, long.clone()))
        });
        let Incoming::Bulky(MemberId(1), _, packed) = received else { panic!("{received:?}") };
        assert!(matches!(unpack(&packed), Some(LongMessage::Query(4, bytes)) if bytes == long));
    }

    /// A member of a former release never answers the query for vouchers, so it is asked again and again.
    #[test]
    fn queries_interrupt_no_repetitions_of_a_table() {
        let (mut a, _b) = pair();
        let now = Time::from_millis(1);
        let table: Arc<[u8]> = vec![7; 3000].into();
        for number in 0..4 {
            a.send_packed(now, MemberId(2), &table);
            a.send_long(now, MemberId(2), &LongMessage::Query(number, vec![1]));
        }
        assert_eq!(a.links[&MemberId(2)].size(now), FragmentSize::Small);
    }

    #[test]
    fn garbage_in_a_valid_envelope_is_ignored() {
        let (_, mut b) = pair();
        let fragment = [&9_u32.to_le_bytes()[..], &[0, 0, 1, 0], &[0xFF; 20]].concat();
        assert!(b.reassemble(MemberId(1), Incarnation(5), &fragment).is_none());
    }
}
