//! Writes a backup to the server's own disk without harming the server.

use std::fs::File;
use std::io::{self, Write};

use ecconfigd_replica::core::Core;
use tokio_util::sync::CancellationToken;

/// How much is written between two syncs. A gigabyte at once would hold up the syncs of commits for seconds.
const SYNC_BYTES: usize = 8 << 20;

/// Writes to a file until the server stops, or until the file would take the disk space that the server needs.
pub(super) struct Careful<'a> {
    file: &'a File,
    /// Bytes written since the last sync.
    unsynced: usize,
    core: &'a Core,
    stop: &'a CancellationToken,
}

impl<'a> Careful<'a> {
    pub(super) fn new(file: &'a File, core: &'a Core, stop: &'a CancellationToken) -> Self {
        Self { file, unsynced: 0, core, stop }
    }
}

impl Write for Careful<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.stop.is_cancelled() {
            return Err(io::Error::other("the server stops"));
        }
        if let Some(why) = self.core.read_only() {
            return Err(io::Error::new(io::ErrorKind::StorageFull, why));
        }
        let written = self.file.write(bytes)?;
        self.unsynced += written;
        if self.unsynced >= SYNC_BYTES {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
