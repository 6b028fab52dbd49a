//! The way to the other members: where they are, the keys shared with them, and the datagrams between them.

pub mod endpoint;
pub mod fragments;
pub mod key_exchange;
pub mod known_keys;
pub mod members;
pub mod packer;
pub mod resolver;
pub mod roster;
pub mod round_trips;
pub mod transport;
