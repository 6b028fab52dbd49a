//! The storage and query engine of cidr: event counts per IP address and time window, kept for months.
//!
//! The counts of a window are an immutable segment file of rows sorted by address. Maintenance merges
//! finished days, runs of eight days and months into rollups. These carry sums per block of rows and tables
//! of prefixes (/24, /48, /64), so that a sum over a prefix reads few blocks, and a top-N query skips those
//! that cannot contribute. All counts are exact.
//!
//! Non-goals: the crate reads no clock (callers pass the time), opens no socket, starts no thread, and
//! touches no file outside the directory that it is given.

mod context;
mod error;
pub mod ingest;
mod key;
pub mod language;
pub mod lists;
pub mod live;
mod merge;
mod names;
mod query;
mod segment;
mod store;
mod time;

pub use ec_lock::{LockError, Owner};

pub use ec_blocks::{Address, Block, BlockError, Family};
pub use error::{Error, Result};
pub use language::GroupBy;
pub use names::is_valid_name;
pub use query::{DEFAULT_MEMORY_BYTES, Format, Networks, QueryError, QueryOptions, QueryStats, Row, TimeBucket};
pub use store::disk::{Disk, RealDisk, WritableFile};
pub use store::{
    CommitOutcome, Counts, DeliveryId, MaintenanceReport, RepairReport, RetentionPolicy, Store, StoreOptions,
    StoredCount, VerifyReport, Window,
};
pub use time::{DAY_S, Day, MAX_TIMESTAMP, MIN_TIMESTAMP, Timestamp, compact_timestamp};
