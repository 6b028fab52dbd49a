//! A named pipe (FIFO) as a source of lines.
//!
//! It is created if it does not exist, and stays open here, so that writers can come and go. What the pipe
//! held when the daemon dies is lost with its last reader, so a pipe cannot be exactly-once.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use logd_journal::Batch;
use nix::sys::stat::Mode;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;

use super::entries::{ENTRY_QUIET, Entries};
use super::{Feed, batch_of, listen};
use crate::path::now_us;

const READ_BYTES: usize = 64 << 10;

pub(super) fn start(feed: &Feed, path: PathBuf) {
    let feed = feed.clone();
    feed.clone().spawn(async move {
        let what = path.display().to_string();
        let Some(mut pipe) = listen::until_bound(&feed, &what, || open(&path)).await else { return };
        let mut entries = Entries::new(feed.max_line_bytes, feed.multiline.as_ref());
        let mut buffer = vec![0; READ_BYTES];
        let mut final_reads = super::unix::FINAL_READS;
        loop {
            let read = async {
                let quiet = if entries.has_open_entry() { ENTRY_QUIET } else { Duration::MAX };
                tokio::time::timeout(quiet, pipe.read(&mut buffer)).await
            };
            let read = match feed.stop.run_until_cancelled(read).await {
                Some(Err(_)) => {
                    let (mut batch, now) = (Batch::new(), now_us());
                    entries.finish_entry(|entry| feed.push(&mut batch, now, entry));
                    if !batch.is_empty() && !write(&feed, batch).await {
                        return;
                    }
                    continue;
                }
                Some(Ok(read)) => Some(read),
                None => None,
            };
            let bytes = match read {
                Some(Ok(bytes)) => bytes,
                Some(Err(error)) => {
                    feed.log.problems.begin(&what, format!("the pipe {what} cannot be read: {error}"));
                    break;
                }
                // After a stop, read what writers have written already: they could not write it again.
                None if final_reads == 0 => 0,
                None => {
                    final_reads -= 1;
                    pipe.try_read(&mut buffer).unwrap_or(0)
                }
            };
            if bytes == 0 {
                break;
            }
            let batch = batch_of(&feed, None, &mut entries, &buffer[..bytes]);
            if !batch.is_empty() && !write(&feed, batch).await {
                return;
            }
        }
        // Before the last write, which may take long: what is written into the pipe meanwhile would be lost with it.
        // Without a reader, writers wait or get an error.
        drop(pipe);
        let (mut batch, now) = (Batch::new(), now_us());
        entries.finish(|entry| feed.push(&mut batch, now, entry));
        if !batch.is_empty() {
            write(&feed, batch).await;
        }
    });
}

async fn write(feed: &Feed, batch: Batch) -> bool {
    match feed.log.offer(batch, false).await {
        Ok(receipt) => receipt.wait().await.is_ok(),
        Err(_) => false,
    }
}

fn open(path: &Path) -> io::Result<pipe::Receiver> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    match nix::unistd::mkfifo(path, Mode::from_bits_truncate(0o622)) {
        Ok(()) => {
            use std::os::unix::fs::PermissionsExt as _;
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o622))?;
        }
        Err(nix::Error::EEXIST) => {}
        Err(errno) => return Err(errno.into()),
    }
    pipe::OpenOptions::new().read_write(true).open_receiver(path)
}
