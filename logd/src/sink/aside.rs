//! Lines that a sink did not accept: saved on the node, in files per sink and log.
//!
//! ```text
//! <data>/aside/<sink>/<log>            ID TIME LINE\n …     too long, or refused
//! <data>/aside/<sink>/<log>.partial    the same             requests of which the sink refused some lines
//! ```
//! A line is synced here before the subscriber moves past it, so it is in the journal, here or both. A file
//! is opened for each request, so it may be renamed or removed at any time. Like the sink it gets each line at
//! least once; the id identifies duplicates.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use super::Message;
use crate::path::rfc3339_local;

/// The files of one sink and log.
#[derive(Debug, Clone)]
pub(super) struct Aside {
    pub(super) refused: PathBuf,
    /// The sink has most of these lines. They have their own file, so that they do not crowd out the others.
    pub(super) partial: PathBuf,
}

impl Aside {
    pub(super) fn new(data: &Path, sink: &str, log: &str) -> Self {
        let dir = data.join("aside").join(sink);
        Self { refused: dir.join(log), partial: dir.join(format!("{log}.partial")) }
    }

    /// Both files with their sizes; 0 for a missing one. Blocks.
    pub(super) fn sizes(self) -> [(PathBuf, u64); 2] {
        [self.refused, self.partial].map(|path| {
            let bytes = std::fs::metadata(&path).map_or(0, |found| found.len());
            (path, bytes)
        })
    }
}

/// Appends lines and syncs them once, unless the file would exceed `max_bytes`.
pub(super) fn append(path: &Path, messages: &[Message], max_bytes: u64) -> io::Result<()> {
    let mut out = Vec::new();
    for message in messages {
        out.extend_from_slice(format!("{} {} ", message.id, rfc3339_local(message.time_us)).as_bytes());
        out.extend_from_slice(&message.payload);
        out.push(b'\n');
    }
    let length = std::fs::metadata(path).map_or(0, |found| found.len());
    if length + out.len() as u64 > max_bytes {
        return Err(io::Error::other("it has reached max_aside: handle its lines, then delete it"));
    }
    if let Some(dir) = path.parent() {
        ec_daemon::os::files::create_dirs(dir, 0o750).map_err(io::Error::other)?;
    }
    let mut file = OpenOptions::new().read(true).append(true).create(true).mode(0o640).open(path)?;
    let is_new = file.metadata()?.len() == 0;
    if !is_new && !ends_with_newline(&mut file)? {
        // A crash or a full disk left a partial line. The complete line follows, because its record was not
        // acknowledged.
        out.insert(0, b'\n');
    }
    file.write_all(&out)?;
    file.sync_all()?;
    match path.parent() {
        Some(dir) if is_new => File::open(dir)?.sync_all(),
        _ => Ok(()),
    }
}

fn ends_with_newline(file: &mut File) -> io::Result<bool> {
    let mut last = [0];
    file.seek(SeekFrom::End(-1))?;
    file.read_exact(&mut last)?;
    Ok(last == *b"\n")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn line_after_a_partial_one_is_separate() {
        let dir = tempfile::tempdir().unwrap();
        let path = Aside::new(dir.path(), "bus", "a").refused;
        let message = |sequence: u64, text: &str| Message {
            id: format!("j-{sequence}"),
            sequence,
            time_us: 1_000_000,
            payload: text.as_bytes().to_vec(),
        };
        append(&path, &[message(1, "one")], 200).unwrap();
        OpenOptions::new().append(true).open(&path).unwrap().write_all(b"j-2 half").unwrap();
        append(&path, &[message(2, "two")], 200).unwrap();
        assert!(append(&path, &[message(3, &"long".repeat(30))], 200).is_err());
        let text = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 3, "{text}");
        assert!(lines[0].starts_with("j-1 1970-01-0") && lines[0].ends_with(" one"), "{text}");
        assert!(lines[1] == "j-2 half" && lines[2].ends_with(" two"), "{text}");
    }
}
