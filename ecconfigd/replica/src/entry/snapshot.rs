//! The file of a snapshot, as consensus passes it on. `state/snapshot.rs` describes, writes and reads its
//! bytes.

use std::fs::File;

#[derive(Debug)]
pub struct SnapshotFile {
    /// Open for reading, and positioned at its beginning.
    pub file: File,
}
