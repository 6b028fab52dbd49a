//! The event loop's input queue, and the pipe that wakes the loop.

use std::collections::BTreeMap;
use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use duravip_core::envelope::Key;
use duravip_core::{AdminCommand, AdminReply, Event, Member, MemberId, RecoveryRefusal};
use tokio::sync::oneshot;

use super::node_config::NodeConfig;
use super::peers::transport::{Contact, Incoming};

/// An input of the event loop.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "made once, handed on once, and gone")]
pub enum Input {
    /// An event that is passed to the core unchanged.
    Event(Event),
    Config(Arc<NodeConfig>),
    /// The members' network addresses.
    Peers(BTreeMap<MemberId, SocketAddr>),
    /// The socket at this node's new address.
    Socket(UdpSocket),
    /// An operator's command, with the channel for its reply.
    Command(AdminCommand, oneshot::Sender<AdminReply>),
    /// An operator's command to go on without the majority, with the channel for its result.
    Recover(oneshot::Sender<Result<(), RecoveryRefusal>>),
    /// Requests a copy of the core, to be evaluated on another thread.
    Snapshot(oneshot::Sender<Snapshot>),
    /// A query to another member's daemon, with the channel for its reply.
    Query(MemberId, Vec<u8>, oneshot::Sender<Vec<u8>>),
    /// The reply to another daemon's query.
    Reply(MemberId, u64, Vec<u8>),
    /// A message of the protocol for a member, from the packer.
    Packed(MemberId, Arc<[u8]>),
    /// The same for a reply.
    PackedReply(MemberId, Arc<[u8]>),
    /// A received message, from the packer.
    Unpacked(Incoming),
    /// A key derived for a member.
    Key(MemberId, Key),
    /// Addresses that this member must not get, beside those that it cannot serve.
    Withhold(std::collections::BTreeSet<std::net::IpAddr>),
    /// Addresses that this member should have only if no other member can serve them.
    GiveWay(std::collections::BTreeSet<std::net::IpAddr>),
    /// Announces all addresses of this node.
    AnnounceAll,
    /// Stops without a handover.
    Stop,
}

/// The event loop's state at one moment.
#[derive(Debug)]
pub struct Snapshot {
    pub member: Box<Member>,
    /// What has arrived from the other members.
    pub contacts: BTreeMap<MemberId, Contact>,
    /// The state cannot be written to disk, so this member sends nothing.
    pub unsaved: bool,
    pub sync_time: Option<Duration>,
    pub round_trips: BTreeMap<MemberId, Duration>,
}

/// The sending side of the queue.
#[derive(Debug, Clone)]
pub struct Inbox {
    // Unbounded: the senders limit the number of inputs (connections of the control socket, addresses,
    // checks), and a thread that blocked here could delay work that the loop depends on.
    sender: Sender<Input>,
    waker: Arc<Waker>,
}

#[derive(Debug)]
struct Waker {
    pipe: Mutex<PipeWriter>,
    notified: AtomicBool,
}

/// The receiving side of the queue.
#[derive(Debug)]
pub struct Inputs {
    receiver: Receiver<Input>,
    pipe: PipeReader,
    waker: Arc<Waker>,
}

/// Creates a queue.
pub fn inbox() -> io::Result<(Inbox, Inputs)> {
    let (sender, receiver) = channel();
    let (reader, writer) = io::pipe()?;
    let waker = Arc::new(Waker { pipe: Mutex::new(writer), notified: AtomicBool::new(false) });
    Ok((Inbox { sender, waker: waker.clone() }, Inputs { receiver, pipe: reader, waker }))
}

impl Inbox {
    /// Sends an input; returns false once the loop has ended.
    pub fn send(&self, input: Input) -> bool {
        let sent = self.sender.send(input).is_ok();
        // The pipe holds at most one byte, so this never blocks.
        if sent && !self.waker.notified.swap(true, Ordering::AcqRel) {
            let mut pipe = self.waker.pipe.lock().unwrap_or_else(PoisonError::into_inner);
            let _ = pipe.write_all(&[1]);
        }
        sent
    }

    /// Sends an event to the core.
    pub fn event(&self, event: Event) -> bool {
        self.send(Input::Event(event))
    }
}

impl Inputs {
    pub fn take(&mut self) -> Option<Input> {
        self.receiver.try_recv().ok()
    }

    /// Must be called after the pipe has woken the loop, so that later inputs wake it again.
    pub fn woken(&mut self) {
        let mut byte = [0];
        let _ = self.pipe.read(&mut byte);
        self.waker.notified.store(false, Ordering::Release);
    }
}

impl AsFd for Inputs {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pipe.as_fd()
    }
}
