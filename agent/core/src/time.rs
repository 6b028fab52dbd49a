//! The time, as the driver tells it.

use std::time::{Instant, SystemTime};

#[derive(Clone, Copy, Debug)]
pub struct Now {
    pub instant: Instant,
    /// Only for deadlines that have to survive a reboot.
    pub wall: SystemTime,
}
