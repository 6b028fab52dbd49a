//! `logd send`: writes standard input to a log, each line exactly once.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;

use crate::control::messages::{Inputs, PROGRAM};
use crate::input::unix::{GREETING, REFUSABLE};
use crate::read::known::hint;
use ec_daemon::command_line::Failure;

/// The limit of unacknowledged lines; beyond it, standard input is not read.
const WINDOW_BYTES: usize = 8 << 20;
const READ_BYTES: usize = 64 << 10;
/// The delay between attempts to reach the daemon.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Send standard input to a log, each line exactly once.
///
/// Lines are numbered, and kept until the daemon has synced them. If the daemon is unavailable or restarts,
/// the command waits and resends the lines that are not stored yet. It ends when everything is on disk.
///
/// While the disk is full, lines are refused, and the exit status is 1. With at_limit = "block" the command waits
/// instead.
#[derive(Debug, Args)]
pub struct Send {
    /// The log
    #[arg(value_name = "LOG")]
    log: String,
    /// The log's socket, if it is not in the default directory
    #[arg(long, value_name = "FILE")]
    socket: Option<PathBuf>,
}

/// The unacknowledged lines.
#[derive(Debug, Default)]
struct Window {
    /// Number, and the line as it is sent.
    lines: VecDeque<(u64, Vec<u8>)>,
    bytes: usize,
    last: u64,
    /// The number of lines that were sent on the current connection.
    sent: usize,
    /// The beginning of an incomplete line.
    partial: Vec<u8>,
    ended: bool,
    /// The number of lines that the daemon has refused.
    refused: usize,
}

impl Window {
    fn push(&mut self, bytes: &[u8]) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.partial.extend_from_slice(piece);
            if piece.ends_with(b"\n") {
                self.end_line();
            }
        }
    }

    fn end_line(&mut self) {
        self.last += 1;
        let mut line = format!("{} ", self.last).into_bytes();
        line.append(&mut self.partial);
        if !line.ends_with(b"\n") {
            line.push(b'\n');
        }
        self.bytes += line.len();
        self.lines.push_back((self.last, line));
    }

    /// Handles the end of standard input. An incomplete line at the end counts.
    fn end(&mut self) {
        if !self.partial.is_empty() {
            self.end_line();
        }
        self.ended = true;
    }

    fn acknowledge(&mut self, number: u64) {
        while self.lines.front().is_some_and(|(first, _)| *first <= number) {
            if let Some((_, line)) = self.lines.pop_front() {
                self.bytes -= line.len();
                self.sent = self.sent.saturating_sub(1);
            }
        }
    }

    fn refuse(&mut self, number: u64) {
        if self.refused == 0 {
            tracing::warn!("the disk is full: lines are refused");
        }
        self.refused += self.lines.iter().take_while(|(line, _)| *line <= number).count();
        self.acknowledge(number);
    }

    fn is_full(&self) -> bool {
        self.bytes + self.partial.len() >= WINDOW_BYTES
    }

    fn is_done(&self) -> bool {
        self.ended && self.lines.is_empty()
    }

    /// The next lines to send.
    fn next_bytes(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        while out.len() < READ_BYTES
            && let Some((_, line)) = self.lines.get(self.sent)
        {
            out.extend_from_slice(line);
            self.sent += 1;
        }
        out
    }
}

impl Send {
    pub async fn run(self) -> Result<(), Failure> {
        let has_path = self.socket.is_some();
        let path = self.socket.unwrap_or_else(|| ec_daemon::control::run_dir().join("log").join(&self.log));
        let mut random = [0; 8];
        getrandom::fill(&mut random).map_err(|error| Failure::new(format!("cannot generate a random id: {error}")))?;
        let id = format!("send-{}-{}", std::process::id(), hex::encode(random));
        let mut window = Window::default();
        let mut input = tokio::io::stdin();
        let mut reported = false;
        while !window.is_done() {
            match UnixStream::connect(&path).await {
                Ok(stream) => {
                    reported = false;
                    // Reconnect after any error.
                    if let Err(error) = send_lines(stream, &id, &mut window, &mut input).await {
                        tracing::debug!(%error, "the connection ended");
                    }
                }
                Err(error) => {
                    if !has_path {
                        check_configured(&self.log).await?;
                    }
                    if !std::mem::replace(&mut reported, true) {
                        tracing::warn!(socket = %path.display(), %error, "waiting for the daemon");
                    }
                    // Continue to read standard input while there is space, so that its writer is not blocked
                    // at once.
                    read_input(&mut window, &mut input).await?;
                }
            }
        }
        if window.refused > 0 {
            let failure = Failure::new(format!("{} lines were refused, because the disk is full", window.refused));
            return Err(failure.hint("with at_limit = \"block\" in logd.toml, writers wait for free space"));
        }
        Ok(())
    }
}

/// Refuses a log that the daemon does not have. Without an answer the log may exist: the daemon is starting,
/// or older than this question.
async fn check_configured(log: &str) -> Result<(), Failure> {
    let answer = ec_daemon::control::call(PROGRAM, "inputs", serde_json::Value::Null).await;
    let inputs = answer.ok().and_then(|answer| serde_json::from_value::<Inputs>(answer).ok());
    let Some(logs) = inputs.and_then(|inputs| inputs.logs) else { return Ok(()) };
    if logs.iter().any(|name| name == log) {
        return Ok(());
    }
    let failure = Failure::new(format!("logd.toml has no log {log} for this node"));
    Err(match hint(log, &logs) {
        Some(hint) => failure.hint(hint),
        None => failure,
    })
}

async fn read_input(window: &mut Window, input: &mut tokio::io::Stdin) -> Result<(), Failure> {
    let mut buffer = vec![0; READ_BYTES];
    let pause = tokio::time::sleep(RETRY_DELAY);
    tokio::pin!(pause);
    loop {
        tokio::select! {
            () = &mut pause => return Ok(()),
            read = input.read(&mut buffer), if !window.ended && !window.is_full() => match read? {
                0 => window.end(),
                bytes => window.push(&buffer[..bytes]),
            },
        }
    }
}

async fn send_lines(
    stream: UnixStream,
    id: &str,
    window: &mut Window,
    input: &mut tokio::io::Stdin,
) -> Result<(), std::io::Error> {
    let (reader, mut writer) = stream.into_split();
    let mut acks = BufReader::new(reader).lines();
    writer.write_all(format!("{GREETING}{id}\n{REFUSABLE}\n").as_bytes()).await?;
    window.sent = 0;
    let mut buffer = vec![0; READ_BYTES];
    let mut out: (Vec<u8>, usize) = (Vec::new(), 0);
    while !window.is_done() {
        if out.1 == out.0.len() {
            out = (window.next_bytes(), 0);
        }
        let pending = out.1 < out.0.len();
        tokio::select! {
            ack = acks.next_line() => match ack?.as_deref().map(|line| line.split_once(' ')) {
                Some(Some(("ack", number))) => window.acknowledge(number.parse().unwrap_or(0)),
                Some(Some(("refused", number))) => window.refuse(number.parse().unwrap_or(0)),
                Some(other) => tracing::warn!(?other, "an unexpected response instead of an acknowledgement"),
                None => return Ok(()),
            },
            written = write_some(&mut writer, &out.0[out.1..]), if pending => out.1 += written?,
            read = input.read(&mut buffer), if !window.ended && !window.is_full() => match read? {
                0 => window.end(),
                bytes => window.push(&buffer[..bytes]),
            },
        }
    }
    Ok(())
}

/// Cancellation-safe, unlike `write_all`.
async fn write_some(writer: &mut OwnedWriteHalf, bytes: &[u8]) -> std::io::Result<usize> {
    writer.write(bytes).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_numbered_and_kept_until_acknowledged() {
        let mut window = Window::default();
        window.push(b"a\nb");
        assert_eq!(window.next_bytes(), b"1 a\n");
        window.push(b"c\n\n");
        window.end();
        assert_eq!(window.next_bytes(), b"2 bc\n3 \n");
        window.acknowledge(1);
        // On a new connection unacknowledged lines are sent again.
        window.sent = 0;
        assert_eq!(window.next_bytes(), b"2 bc\n3 \n");
        window.acknowledge(3);
        assert!(window.is_done() && window.bytes == 0);
    }
}
