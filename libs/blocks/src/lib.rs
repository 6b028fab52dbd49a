//! IP addresses and blocks of them, as people, logs and published lists write them.
//!
//! A crate of its own, because the gate checks lists with the same code as the daemon of counts, and must not
//! import its storage engine.
//!
//! Invariants:
//! * An IPv4-mapped IPv6 address is the IPv4 address, whatever text it came from.
//! * Nothing that can be read in two ways becomes an entry of a list: such a line is refused with its number.
//!
//! Non-goals: names are not resolved, and there is no I/O.

mod address;
pub mod list;
mod log;

pub use address::{Address, Block, BlockError, Family, private_networks};
pub use log::find_address;
