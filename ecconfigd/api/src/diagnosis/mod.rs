//! Finds out what is wrong with the cluster.

pub(crate) mod doctor;

pub use doctor::UNKNOWN_SPACE;
