//! A durable journal: numbered records, kept until every subscriber has read them.
//!
//! Concurrent appends ([`Journal::append_batch`]) share their syncs. Readers ([`Reader`]) see only records
//! that are on disk, in order and verified, and get a [`Gap`] where some are missing. Positions and
//! checkpoints are sequence numbers, so no repair can shift them. They carry the journal's [`Uuid`], so that
//! a wiped or replaced journal is detected.
//!
//! Invariants, after a kill, a power loss or a full disk at any instant:
//! * Records that were acknowledged as safe are complete and in order until their subscribers have read them,
//!   or until `max_backlog` dropped and counted them.
//! * A batch with metadata is there completely, metadata included, or not at all.
//! * No sequence number is assigned to two records.
//! * Damage and loss are counted and reported, at open and to readers; nothing is skipped silently.
//! * A directory has at most one writer; other processes use [`View`].
//!
//! Non-goals: compression (the transport compresses; here it would cost readers their random access), async
//! (callers that need it use a thread of their own), and reading records that are not synced yet.
//!
//! The file formats are described in `layout`, [`record`], `metadata` and `senders`.

mod backlog;
mod commit;
mod error;
mod flusher;
pub mod fs;
mod journal;
mod layout;
mod metadata;
mod open;
mod options;
mod reader;
pub mod record;
mod recovery;
mod reserve;
mod retention;
mod senders;
mod status;
mod subscribers;
mod tail;
#[cfg(test)]
mod tests;
mod view;
mod walker;

pub use commit::Stats;
pub use error::{JournalError, Result};
pub use journal::Journal;
pub use layout::Uuid;
pub use metadata::Metadata;
pub use options::{AtLimit, Durability, Event, Listener, Options};
pub use reader::{Gap, GapCause, Item, Position, Reader};
pub use record::{Batch, Record};
pub use reserve::{Reserve, Space};
pub use retention::{Dropped, Removed, Retention};
pub use status::{CheckReport, Lag, SegmentStatus, Status};
pub use subscribers::Subscriber;
pub use view::View;
