//! The end of a command's output, as reports show it.

use std::collections::VecDeque;
use std::io;

use tokio::net::unix::pipe;

use crate::transcript::Transcript;

/// How much of a command's output is kept: some hundred lines, small enough to be part of every report.
pub const OUTPUT_LIMIT_BYTES: usize = 16 * 1024;

/// Returns what a report shows of a command's output: its end, without secrets.
pub fn shown_output(output: &[u8]) -> String {
    let mut tail = Tail::default();
    tail.push(output);
    tail.into_text()
}

/// The last [`OUTPUT_LIMIT_BYTES`] of the output.
#[derive(Default)]
pub struct Tail {
    bytes: VecDeque<u8>,
    cut: bool,
    /// Gets all that is read.
    copy: Option<Transcript>,
}

impl Tail {
    pub fn copying_to(transcript: Transcript) -> Self {
        Self { copy: Some(transcript), ..Self::default() }
    }

    /// Reads what is available now; false at the end of the pipe.
    pub fn read(&mut self, output: &pipe::Receiver) -> bool {
        let mut buffer = [0; 8 * 1024];
        match output.try_read(&mut buffer) {
            Ok(0) => false,
            Ok(count) => {
                self.push(&buffer[..count]);
                true
            }
            Err(cause) => cause.kind() == io::ErrorKind::WouldBlock,
        }
    }

    /// Reads what is buffered in the pipe; true if no process can write more. The number of reads is bounded, because a
    /// daemon may go on writing.
    pub fn drain(&mut self, output: &pipe::Receiver) -> bool {
        let mut buffer = [0; OUTPUT_LIMIT_BYTES];
        for _ in 0..8 {
            // Directly: the runtime may not have noticed yet that the pipe is readable.
            match rustix::io::read(output, &mut buffer) {
                Ok(0) => return true,
                Ok(count) => self.push(&buffer[..count]),
                Err(_) => break,
            }
        }
        false
    }

    fn push(&mut self, bytes: &[u8]) {
        if let Some(transcript) = &self.copy {
            transcript.push(bytes);
        }
        self.bytes.extend(bytes);
        if self.bytes.len() > OUTPUT_LIMIT_BYTES {
            self.cut = true;
            self.bytes.drain(..self.bytes.len() - OUTPUT_LIMIT_BYTES);
        }
    }

    pub fn note(&mut self, text: &str) {
        if self.bytes.back().is_some_and(|last| *last != b'\n') {
            self.bytes.push_back(b'\n');
        }
        self.bytes.extend(text.as_bytes());
    }

    pub fn into_text(mut self) -> String {
        let masked = crate::mask::apply(self.bytes.make_contiguous(), self.cut);
        let text = String::from_utf8_lossy(&masked).trim_end().to_owned();
        if self.cut { format!("[…]\n{text}") } else { text }
    }
}
