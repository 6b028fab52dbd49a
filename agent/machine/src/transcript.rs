//! The output of one `eccfg run`, on its way to the caller.
//!
//! Invariants: it has whole lines without secrets, and at most [`OUTPUT_LIMIT_BYTES`] of them. Writing never waits, so a
//! slow or absent caller does not hold a command up.

use std::sync::{Arc, Mutex};

use ec_wire::runs::OUTPUT_LIMIT_BYTES;
use ec_wire::sync::locked;
use tokio::sync::Notify;

use crate::mask;

const CUT_NOTE: &str = "[the rest of the output is left out]\n";

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Transcript {
    state: Arc<Mutex<State>>,
    grown: Arc<Notify>,
}

#[derive(Default)]
struct State {
    /// The line that has not ended. A secret may go on in the next read, so it is not masked yet.
    open_line: Vec<u8>,
    unsent: String,
    /// The size of all lines so far.
    total_bytes: usize,
    is_cut: bool,
}

impl Transcript {
    /// Adds what a command has printed.
    pub fn push(&self, bytes: &[u8]) {
        let mut state = locked(&self.state);
        if state.is_cut {
            return;
        }
        let (ended, open) = bytes.split_at(memchr::memrchr(b'\n', bytes).map_or(0, |at| at + 1));
        if !ended.is_empty() {
            let mut lines = std::mem::take(&mut state.open_line);
            lines.extend_from_slice(ended);
            state.add(&mask::apply(&lines, false));
        }
        state.open_line.extend_from_slice(open);
        if state.open_line.len() > OUTPUT_LIMIT_BYTES {
            state.cut_open_line();
        }
        if !state.unsent.is_empty() {
            self.grown.notify_one();
        }
    }

    /// Ends the last line of a command.
    pub fn end_line(&self) {
        let is_open = !locked(&self.state).open_line.is_empty();
        if is_open {
            self.push(b"\n");
        }
    }

    /// Adds lines of the agent's own.
    pub fn say(&self, text: &str) {
        self.push(text.as_bytes());
        self.end_line();
    }

    /// Waits until there may be new lines.
    pub async fn grown(&self) {
        self.grown.notified().await;
    }

    /// Returns the lines since the last call.
    pub fn take(&self) -> String {
        std::mem::take(&mut locked(&self.state).unsent)
    }
}

impl State {
    fn add(&mut self, masked: &[u8]) {
        if self.is_cut {
            return;
        }
        let text = String::from_utf8_lossy(masked);
        let mut end = text.len().min(OUTPUT_LIMIT_BYTES - self.total_bytes);
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        self.unsent.push_str(&text[..end]);
        self.total_bytes += end;
        if end < text.len() {
            self.cut();
        }
    }

    fn cut_open_line(&mut self) {
        let mut masked = mask::apply(&std::mem::take(&mut self.open_line), false);
        // The beginning of a secret may stand at the end, too short to be recognised.
        masked.truncate(masked.len().saturating_sub(mask::WINDOW - 1));
        self.add(&masked);
        self.cut();
    }

    fn cut(&mut self) {
        if std::mem::replace(&mut self.is_cut, true) {
            return;
        }
        if !self.unsent.is_empty() && !self.unsent.ends_with('\n') {
            self.unsent.push('\n');
        }
        self.unsent.push_str(CUT_NOTE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_across_two_reads_is_masked() {
        mask::add(b"qZ7-transcribed-Xk2");
        let transcript = Transcript::default();
        transcript.push(b"first\nkey: qZ7-t");
        assert_eq!(transcript.take(), "first\n");
        transcript.push(b"ranscribed-Xk2");
        transcript.end_line();
        assert_eq!(transcript.take(), "key: [secret]\n");
    }

    #[test]
    fn endless_output_is_cut_once() {
        for piece in ["ää\n", "x"] {
            let transcript = Transcript::default();
            for _ in 0..3000 {
                transcript.push(piece.repeat(1000).as_bytes());
            }
            transcript.end_line();
            let text = transcript.take();
            assert!(text.len() > OUTPUT_LIMIT_BYTES / 2 && text.len() <= OUTPUT_LIMIT_BYTES + 1 + CUT_NOTE.len());
            assert!(text.ends_with(&format!("\n{CUT_NOTE}")) && text.matches(CUT_NOTE).count() == 1);
        }
    }
}
