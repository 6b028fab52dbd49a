//! Finds out what is wrong with the cluster.

mod examination;

pub use examination::{Cause, Event, examine};
