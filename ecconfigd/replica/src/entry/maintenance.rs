//! The record of the lock for the maintenance of machines.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceRecord {
    pub version: u64,
    /// A [`Maintenance`](ec_wire::maintenance::Maintenance) as JSON. `None` while the lock is free.
    pub progress: Option<String>,
}
