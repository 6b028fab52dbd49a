//! Shows responses on a terminal, through a pager if they are longer than the screen.

use std::fs::File;
use std::io::{IsTerminal as _, Seek as _, Write};
use std::os::unix::fs::FileExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread::JoinHandle;

use ec_daemon::command_line::Failure;

/// The size of a response's chunk.
const CHUNK_BYTES: usize = 64 << 10;

/// Where a response is shown.
pub struct Output {
    /// The screen's height without the prompt.
    rows: usize,
    /// The beginning of the response, as long as it may fit on the screen.
    held: String,
    pager: Option<Pager>,
    /// Write to standard output without a pager.
    is_direct: bool,
    is_pager_closed: bool,
}

impl Output {
    pub fn new() -> Self {
        let rows = screen_rows();
        Self {
            rows: rows.unwrap_or(0),
            held: String::new(),
            pager: None,
            is_direct: rows.is_none(),
            is_pager_closed: false,
        }
    }

    /// Fails when the user has closed the pager.
    pub fn write(&mut self, text: &str) -> Result<(), Failure> {
        if self.is_direct {
            return Ok(std::io::stdout().write_all(text.as_bytes())?);
        }
        let Some(pager) = &mut self.pager else {
            self.held.push_str(text);
            if self.held.lines().count() < self.rows {
                return Ok(());
            }
            let held = std::mem::take(&mut self.held);
            self.pager = spawn_pager().map(Pager::new).transpose()?;
            self.is_direct = self.pager.is_none();
            return self.write(&held);
        };
        if !pager.write(text)? {
            self.is_pager_closed = true;
            return Err(Failure::new("the pager was closed"));
        }
        Ok(())
    }

    /// Shows the rest, and waits until the user closes the pager. Returns true if that was before the end of
    /// the response.
    pub fn finish(mut self) -> bool {
        let _ = std::io::stdout().write_all(self.held.as_bytes());
        let _ = std::io::stdout().flush();
        if let Some(pager) = self.pager.take() {
            pager.wait();
        }
        self.is_pager_closed
    }
}

/// A pager that reads the response from an unnamed file.
///
/// The file buffers the whole response. Otherwise a user who reads a page for long would block the query
/// until it times out.
struct Pager {
    process: Child,
    file: File,
    /// The length of the file after each write.
    length: mpsc::Sender<u64>,
    /// Copies the file to the pager's standard input.
    copier: JoinHandle<()>,
}

impl Pager {
    fn new(mut process: Child) -> Result<Self, Failure> {
        let file = tempfile::tempfile()?;
        let (source, mut input) = (file.try_clone()?, process.stdin.take());
        // Unbounded: it holds one number per chunk.
        let (length, lengths) = mpsc::channel();
        let copier = std::thread::spawn(move || {
            let (mut buffer, mut offset) = (vec![0; CHUNK_BYTES], 0);
            for end in lengths {
                while offset < end {
                    let bytes = buffer.len().min(usize::try_from(end - offset).unwrap_or(usize::MAX));
                    let Ok(read @ 1..) = source.read_at(&mut buffer[..bytes], offset) else { return };
                    if input.as_mut().is_none_or(|input| input.write_all(&buffer[..read]).is_err()) {
                        return;
                    }
                    offset += read as u64;
                }
            }
        });
        Ok(Self { process, file, length, copier })
    }

    /// Returns false if the pager was closed.
    fn write(&mut self, text: &str) -> Result<bool, Failure> {
        self.file.write_all(text.as_bytes())?;
        let end = self.file.stream_position()?;
        Ok(self.length.send(end).is_ok())
    }

    fn wait(self) {
        let Self { mut process, length, copier, .. } = self;
        // Ends the copier, which closes the pager's input.
        drop(length);
        let _ = copier.join();
        let _ = process.wait();
    }
}

/// Starts `$PAGER`, or `less`. Returns `None` if it cannot be started.
fn spawn_pager() -> Option<Child> {
    let pager = std::env::var("PAGER").ok().filter(|pager| !pager.trim().is_empty());
    let pager = pager.unwrap_or_else(|| "less -FX".into());
    let mut words = pager.split_whitespace();
    let mut command = Command::new(words.next()?);
    command.args(words).stdin(Stdio::piped()).env("LESSSECURE", "1");
    command.spawn().ok()
}

/// The rows for a response, or `None` if standard output is not a terminal.
fn screen_rows() -> Option<usize> {
    if !std::io::stdout().is_terminal() {
        return None;
    }
    let rows = rustix::termios::tcgetwinsize(std::io::stdout()).ok().map(|size| usize::from(size.ws_row));
    let rows = rows.filter(|rows| *rows > 0).or_else(|| std::env::var("LINES").ok()?.parse().ok());
    Some(rows.unwrap_or(24).max(4) - 1)
}
