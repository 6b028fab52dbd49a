//! Packs and unpacks bulky messages on a thread of its own. For a table of thousands of addresses, that takes longer
//! than anything else that a member does, and the event loop has leases to renew.
//!
//! Short messages may overtake bulky ones, as on any network. The protocol repeats a table or a report with each
//! heartbeat until it is acknowledged. A repetition is only copied, so a member that has fallen behind catches up.
//!
//! ```text
//! packed: u32 uncompressed length, little-endian · LZ4 block of the postcard of LongMessage
//! ```

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use duravip_core::{GroupMessage, Incarnation, MemberId, Message};

use super::transport::{Incoming, LongMessage};
use crate::daemon::inbox::{Inbox, Input};
use crate::sys;

/// Size limit of a message: a table of 10,240 addresses with long names has a tenth of this.
pub(super) const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// Up to so many addresses or bytes, the work takes no longer than waking the thread.
const BULKY_ADDRESSES: usize = 150;
pub const BULKY_BYTES: usize = 4096;
/// A few messages to and from each member. Further ones are dropped, like lost datagrams.
const QUEUED: usize = 256;

/// A handle to the thread, whose results are inputs of the event loop. The thread ends with it.
#[derive(Debug)]
pub struct Packer(SyncSender<Job>);

#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "made once, handed on once, and gone")]
pub enum Job {
    Pack(MemberId, Message),
    PackReply(MemberId, u64, Vec<u8>),
    Unpack(MemberId, Incarnation, Vec<u8>),
}

impl Packer {
    pub fn start(inbox: Inbox) -> io::Result<Self> {
        let (sender, jobs) = sync_channel(QUEUED);
        std::thread::Builder::new().name("vip-packer".into()).spawn(move || {
            let _ = sys::set_packer_priority();
            let mut worker = Worker::default();
            for result in jobs.into_iter().filter_map(|job| worker.run(job)) {
                inbox.send(result);
            }
        })?;
        Ok(Self(sender))
    }

    pub fn submit(&self, job: Job) {
        let _ = self.0.try_send(job);
    }
}

pub fn is_bulky(message: &Message) -> bool {
    let addresses = match message {
        Message::Group(_, GroupMessage::Table(_, update)) => {
            update.entries.len() + update.spec.as_ref().map_or(0, |spec| spec.vips.len())
        }
        Message::Group(_, GroupMessage::Report(_, report)) => report.count_entries(),
        _ => 0,
    };
    addresses > BULKY_ADDRESSES
}

pub(super) fn pack(message: &LongMessage) -> Option<Arc<[u8]>> {
    Some(lz4_flex::block::compress_prepend_size(&postcard::to_vec(message).ok()?).into())
}

/// Returns `None` beyond the limit.
pub(super) fn unpacked_bytes(packed: &[u8]) -> Option<usize> {
    let bytes = u32::from_le_bytes(*packed.first_chunk()?) as usize;
    (bytes <= MAX_MESSAGE_BYTES).then_some(bytes)
}

pub(super) fn unpack(packed: &[u8]) -> Option<LongMessage> {
    unpacked_bytes(packed)?;
    postcard::from_bytes(&lz4_flex::block::decompress_size_prepended(packed).ok()?).ok()
}

/// The last message of the protocol to and from each member, in both forms.
#[derive(Default)]
struct Worker {
    sent: BTreeMap<MemberId, Arc<Known>>,
    received: BTreeMap<MemberId, Known>,
}

struct Known {
    message: Message,
    packed: Arc<[u8]>,
}

impl Worker {
    fn run(&mut self, job: Job) -> Option<Input> {
        Some(match job {
            Job::Pack(to, message) => Input::Packed(to, self.pack(to, message)?),
            Job::PackReply(to, number, reply) => Input::PackedReply(to, pack(&LongMessage::Reply(number, reply))?),
            Job::Unpack(from, incarnation, packed) => {
                Input::Unpacked(Incoming::of(from, incarnation, self.unpack(from, packed)?))
            }
        })
    }

    fn pack(&mut self, to: MemberId, message: Message) -> Option<Arc<[u8]>> {
        // Most members get the same table.
        let known = match self.sent.values().find(|known| known.message == message) {
            Some(known) => known.clone(),
            None => Arc::new(Known { packed: pack(&LongMessage::Message(message.clone()))?, message }),
        };
        self.sent.insert(to, known.clone());
        Some(known.packed.clone())
    }

    fn unpack(&mut self, from: MemberId, packed: Vec<u8>) -> Option<LongMessage> {
        if let Some(known) = self.received.get(&from).filter(|known| *known.packed == *packed) {
            return Some(LongMessage::Message(known.message.clone()));
        }
        let unpacked = unpack(&packed)?;
        if let LongMessage::Message(message) = &unpacked {
            self.received.insert(from, Known { message: message.clone(), packed: packed.into() });
        }
        Some(unpacked)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use duravip_core::{GroupId, Report, Term};

    use super::*;

    const PEER: MemberId = MemberId(1);

    /// Returns a report with this number, as packed and as unpacked.
    fn round_trip(worker: &mut Worker, number: u64) -> (Arc<[u8]>, Arc<Report>) {
        let report = Arc::new(Report { number, ..Report::default() });
        let message = Message::Group(GroupId::Cluster, GroupMessage::Report(Term { number: 1, leader: PEER }, report));
        let packed = worker.pack(PEER, message).unwrap();
        match worker.unpack(PEER, packed.to_vec()) {
            Some(LongMessage::Message(Message::Group(_, GroupMessage::Report(_, report)))) => (packed, report),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn repetition_is_packed_and_unpacked_once() {
        let mut worker = Worker::default();
        let [first, repeated, next] = [1, 1, 2].map(|number| round_trip(&mut worker, number));
        assert!(Arc::ptr_eq(&first.0, &repeated.0));
        assert!(Arc::ptr_eq(&first.1, &repeated.1));
        assert_eq!(next.1.number, 2);
    }
}
