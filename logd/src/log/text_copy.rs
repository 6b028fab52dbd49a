//! The plain-text copy of a log (`text`), for people and for tools that read files.
//!
//! The journal is authoritative. The copy is written after the journal and never synced, and its errors are
//! logged but delay nothing. When the file is renamed or removed (logrotate), the lines of the next second go
//! to a new one.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use config_documents::schema::logd::PathPattern;

use super::problems::{Kind, Problems};

use crate::path::{Names, render};

/// How often the file's name and identity are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The open copy.
#[derive(Debug)]
pub struct TextCopy {
    pattern: PathPattern,
    names: Names,
    open: Option<(PathBuf, File)>,
    checked: Instant,
    buffer: Vec<u8>,
    problems: Arc<Problems>,
}

impl TextCopy {
    /// A copy whose file name is rendered from a pattern.
    pub fn new(pattern: PathPattern, names: Names, problems: Arc<Problems>) -> Self {
        Self { pattern, names, open: None, checked: Instant::now(), buffer: Vec::new(), problems }
    }

    /// Buffers lines until the next [`TextCopy::flush`].
    pub fn add<'a>(&mut self, lines: impl Iterator<Item = &'a [u8]>) {
        for line in lines {
            self.buffer.extend_from_slice(line);
            self.buffer.push(b'\n');
        }
    }

    /// Writes the buffered lines. If that fails, they are missing in the copy; the error is logged once.
    pub fn flush(&mut self, now_us: u64) {
        if self.buffer.is_empty() {
            return;
        }
        let result = self.write(now_us);
        self.buffer.clear();
        self.buffer.shrink_to(1 << 20);
        match result {
            Ok(()) => self.problems.end("text"),
            Err((path, error)) => {
                self.open = None;
                let message = format!("lines are missing in the copy {}: {error}", path.display());
                self.problems.begin_as(Kind::Warning, "text", message);
            }
        }
    }

    fn write(&mut self, now_us: u64) -> Result<(), (PathBuf, std::io::Error)> {
        if self.open.is_none() || self.checked.elapsed() >= CHECK_INTERVAL {
            self.checked = Instant::now();
            let path = render(&self.pattern, &self.names, now_us);
            let same = self.open.as_ref().is_some_and(|(open, file)| *open == path && is_same_file(&path, file));
            if !same {
                let file = open(&path).map_err(|error| (path.clone(), error))?;
                self.open = Some((path, file));
            }
        }
        let Some((path, file)) = &mut self.open else { return Ok(()) };
        file.write_all(&self.buffer).map_err(|error| (path.clone(), error))
    }
}

fn open(path: &Path) -> std::io::Result<File> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    OpenOptions::new().append(true).create(true).mode(0o640).open(path)
}

fn is_same_file(path: &Path, file: &File) -> bool {
    match (std::fs::metadata(path), file.metadata()) {
        (Ok(named), Ok(open)) => named.dev() == open.dev() && named.ino() == open.ino(),
        _ => false,
    }
}
