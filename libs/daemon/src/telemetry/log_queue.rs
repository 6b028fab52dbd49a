//! The queue of log lines for stderr.
//!
//! If the reader of stderr stops reading, a write to it blocks. Therefore only a dedicated thread writes to
//! stderr, and all others put their lines into a bounded queue. Lines that do not fit are dropped and
//! counted; the log has their number as soon as the queue has free space. Before the process ends, and after
//! a panic, [`LogQueue::flush`] waits until the queue is written.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde_json::json;

use super::LogFormat;

/// The size of the queue: the lines of a busy second of a daemon with verbose logging. Further lines are
/// dropped.
const QUEUE_BYTES: usize = 1 << 20;
/// The size of a write: the capacity of a pipe.
const WRITE_BYTES: usize = 64 << 10;
/// The delay of a retry when stderr is full and another process has set it to non-blocking.
const RETRY_DELAY: Duration = Duration::from_millis(10);

pub(super) struct LogQueue {
    format: LogFormat,
    state: Mutex<State>,
    /// A line was added.
    added: Condvar,
    /// Lines were written.
    written: Condvar,
}

#[derive(Default)]
struct State {
    // Bounded by QUEUE_BYTES.
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// Lines that were dropped and not reported yet.
    dropped: u64,
    /// Counters of all lines that were ever queued and written.
    queued_total: u64,
    written_total: u64,
}

impl State {
    fn push(&mut self, line: Vec<u8>) {
        self.bytes += line.len();
        self.queued_total += 1;
        self.lines.push_back(line);
    }
}

impl LogQueue {
    pub(super) fn new(format: LogFormat) -> Arc<Self> {
        Arc::new(Self { format, state: Mutex::default(), added: Condvar::new(), written: Condvar::new() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Every change of the state is complete before anything can panic.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a line, or drops it if the queue is full. Never blocks.
    pub(super) fn push(&self, line: &[u8]) {
        let mut state = self.state();
        if state.bytes + line.len() > QUEUE_BYTES {
            state.dropped += 1;
            return;
        }
        state.push(line.to_vec());
        drop(state);
        self.added.notify_one();
    }

    /// Queues a message even if the queue is full: for panics.
    pub(super) fn push_always(&self, message: Vec<u8>) {
        self.state().push(message);
        self.added.notify_one();
    }

    /// Waits until all lines queued so far are written; false if this times out.
    pub(super) fn flush(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let mut state = self.state();
        let target = state.queued_total;
        while state.written_total < target {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return false;
            }
            state = self.written.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        true
    }

    /// Starts the thread that writes the lines.
    pub(super) fn start(self: &Arc<Self>, mut to: impl Write + Send + 'static) -> io::Result<()> {
        let lines = self.clone();
        let write = move || {
            loop {
                let (batch, count) = lines.next();
                write(&mut to, &batch);
                lines.state().written_total += count;
                lines.written.notify_all();
            }
        };
        std::thread::Builder::new().name("log".into()).spawn(write).map(drop)
    }

    /// Waits for lines and returns the next batch with their number. If lines were dropped, the message about
    /// them is queued after those that are already in the queue, which are older.
    fn next(&self) -> (Vec<u8>, u64) {
        let mut state = self.state();
        while state.lines.is_empty() {
            state = self.added.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        let (mut batch, mut count) = (Vec::new(), 0);
        while let Some(line) = state.lines.front()
            && (count == 0 || batch.len() + line.len() <= WRITE_BYTES)
        {
            batch.extend_from_slice(line);
            count += 1;
            state.lines.pop_front();
        }
        state.bytes -= batch.len();
        let dropped = std::mem::take(&mut state.dropped);
        if dropped > 0 {
            state.push(self.dropped_message(dropped));
        }
        (batch, count)
    }

    fn dropped_message(&self, lines: u64) -> Vec<u8> {
        let now = Timestamp::now().to_string();
        let message = "log lines were dropped because stderr was not read in time";
        let line = match self.format {
            LogFormat::Text => format!("{now}  WARN {message} lines={lines}\n"),
            LogFormat::Json => {
                let object = json!({ "timestamp": now, "level": "WARN", "message": message, "lines": lines });
                format!("{object}\n")
            }
        };
        line.into_bytes()
    }
}

/// The writer of one log line. The layers of tracing write each line with a single call.
pub(super) struct Line(pub(super) Arc<LogQueue>);

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.push(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Errors other than a full pipe are ignored: there is no other place to log them.
fn write(to: &mut impl Write, mut bytes: &[u8]) {
    while !bytes.is_empty() {
        match to.write(bytes) {
            Ok(0) => return,
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(RETRY_DELAY),
            Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::io::{BufRead as _, BufReader};
    use std::sync::mpsc;

    /// Fails instead of hanging if `run` blocks.
    fn with_timeout<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, result) = mpsc::channel();
        std::thread::spawn(move || done.send(run()));
        result.recv_timeout(Duration::from_secs(60)).unwrap()
    }

    #[test]
    fn unread_log_does_not_block_and_counts_dropped_lines() {
        const PUSHED: u64 = 100_000;
        let (reader, writer) = io::pipe().unwrap();
        let lines = LogQueue::new(LogFormat::Json);
        lines.start(writer).unwrap();
        let queue = lines.clone();
        with_timeout(move || {
            (0..PUSHED).for_each(|number| queue.push(format!("{{\"number\":{number:60}}}\n").as_bytes()))
        });
        assert!(!lines.flush(Duration::from_millis(1)), "the pipe is not read");
        lines.push_always(b"{\"last\":true}\n".to_vec());

        let (send, read) = mpsc::channel();
        std::thread::spawn(move || {
            for line in BufReader::new(reader).lines() {
                let _ = send.send(serde_json::from_str::<serde_json::Value>(&line.unwrap()).unwrap());
            }
        });
        assert!(lines.flush(Duration::from_secs(60)));
        lines.push(b"{\"over\":true}\n");
        let (mut kept, mut missing, mut last, mut newest) = (0, 0, false, None);
        loop {
            let line = read.recv_timeout(Duration::from_secs(60)).unwrap();
            if line["over"] == true {
                break;
            }
            last |= line["last"] == true;
            missing += line["lines"].as_u64().unwrap_or(0);
            if let Some(number) = line["number"].as_u64() {
                assert!(newest < Some(number), "{line}");
                (kept, newest) = (kept + 1, Some(number));
            }
        }
        assert!(last && missing > PUSHED / 2 && kept > 10_000, "{kept} {missing}");
        assert_eq!(kept + missing, PUSHED);
    }

    #[test]
    fn dropped_lines_are_reported_as_text() {
        let line = String::from_utf8(LogQueue::new(LogFormat::Text).dropped_message(7)).unwrap();
        assert!(
            line.ends_with("Z  WARN log lines were dropped because stderr was not read in time lines=7\n"),
            "{line}"
        );
    }

    #[test]
    fn write_errors_drop_only_their_line() {
        struct Broken(u32);
        impl Write for Broken {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.0 += 1;
                match self.0 {
                    1 => Err(io::ErrorKind::WouldBlock.into()),
                    2 => Err(io::ErrorKind::BrokenPipe.into()),
                    _ => Ok(bytes.len().div_ceil(2)),
                }
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let lines = LogQueue::new(LogFormat::Text);
        lines.start(Broken(0)).unwrap();
        for _ in 0..3 {
            lines.push(b"a line\n");
            assert!(lines.flush(Duration::from_secs(60)));
        }
    }
}
