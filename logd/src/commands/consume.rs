//! `logd read`: gives the lines of a log to a program, and takes its acknowledgements.

use std::io::{BufRead as _, IsTerminal as _, Write as _};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use ec_daemon::command_line::Failure;
use ec_daemon::control::{Client, ControlError, call};
use ec_wire::backoff::Backoff;
use serde_json::json;
use tokio::sync::oneshot;

use super::print_lines::make_visible;
use crate::control::messages::{PROGRAM, Records, RecordsArgs};
use crate::path::rfc3339_local;

/// How long a request waits for new lines.
const WAIT_MS: u32 = 10_000;
/// The interval of checkpoints, each of which costs the disk two syncs.
const CHECKPOINT_EVERY: Duration = Duration::from_millis(100);
/// The delay after a failure of the daemon or the command.
const BACKOFF: std::ops::Range<Duration> = Duration::from_millis(500)..Duration::from_secs(30);

/// Pass the lines of a log to a program that has its own subscriber
///
/// Lines are printed as `NUMBER LINE`. The program writes `ack NUMBER` to the standard input of this command once it
/// has finished with all lines up to that number. Lines that were not acknowledged are delivered again by the next
/// call. With --exec, a command gets the lines without numbers, and its exit status 0 acknowledges them.
///
/// The subscriber is one that no manager and no sink reads as: `logd subscriber add NAME --log LOG`.
#[derive(Debug, Args)]
pub struct Read {
    /// The log
    #[arg(value_name = "LOG")]
    log: String,
    /// The subscriber
    #[arg(long, value_name = "NAME")]
    subscriber: String,
    /// Run a shell command for each batch of lines, which are its standard input
    #[arg(long, value_name = "COMMAND")]
    exec: Option<String>,
    /// The maximum number of lines in a batch
    #[arg(long, value_name = "LINES", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    batch: u32,
    /// End when everything that exists is acknowledged, instead of waiting for new lines
    #[arg(long)]
    once: bool,
}

/// What the thread that takes acknowledgements has to know.
#[derive(Debug)]
struct Progress {
    /// The daemon has answered without refusing the subscriber for good.
    answered: AtomicBool,
    /// The number after the last line that was printed.
    given: AtomicU64,
    /// The number after the last line that was acknowledged.
    acknowledged: AtomicU64,
    /// With `--once`: the number after the last line; else never reached.
    end: AtomicU64,
}

impl Read {
    pub async fn run(self, json: bool) -> Result<(), Failure> {
        let progress = Arc::new(Progress {
            answered: AtomicBool::new(false),
            given: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            end: AtomicU64::new(u64::MAX),
        });
        if self.exec.is_none() {
            self.take_acknowledgements(Arc::clone(&progress));
        }
        let mut reported = String::new();
        let mut backoff = Backoff::new(BACKOFF.start, BACKOFF.end);
        loop {
            let error = match self.serve(json, &progress).await {
                Ok(()) => return Ok(()),
                Err(Stop::Final(failure)) => return Err(failure),
                Err(Stop::Retry(error)) => error,
            };
            progress.answered.store(true, SeqCst);
            if error != reported {
                tracing::warn!("{error}; waiting");
                reported = error;
                backoff.reset();
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Holds the subscriber and gives lines until an error occurs.
    async fn serve(&self, json: bool, progress: &Progress) -> Result<(), Stop> {
        let mut holder = Client::connect(PROGRAM).await?;
        let args = json!({ "log": self.log, "subscriber": self.subscriber, "program": std::process::id() });
        let (held, position) = oneshot::channel();
        let mut held = Some(held);
        let holding = holder.call("hold", args, |part| {
            if let Some(held) = held.take() {
                let _ = held.send(part["next"].as_u64().unwrap_or(1));
            }
        });
        let giving = async {
            match position.await {
                Ok(next) => {
                    progress.answered.store(true, SeqCst);
                    self.give(next, json, progress).await
                }
                // The daemon refused, and the other future has the reason.
                Err(_) => std::future::pending().await,
            }
        };
        tokio::select! {
            ended = holding => Err(ended.err().map_or_else(|| Stop::Retry("the daemon stopped".into()), Stop::from)),
            given = giving => given,
        }
    }

    async fn give(&self, mut next: u64, json: bool, progress: &Progress) -> Result<(), Stop> {
        let mut client = Client::connect(PROGRAM).await?;
        let mut text = Vec::new();
        let is_visible = self.exec.is_none() && std::io::stdout().is_terminal();
        loop {
            let args = RecordsArgs {
                log: self.log.clone(),
                subscriber: self.subscriber.clone(),
                next,
                max_records: self.batch,
                wait_ms: if self.once { 0 } else { WAIT_MS },
            };
            let answer = client.call("records", args, |_| {}).await?;
            let records: Records = serde_json::from_value(answer).map_err(|error| Stop::Retry(error.to_string()))?;
            records.gaps.iter().for_each(|gap| tracing::error!("lines are missing: {gap}"));
            if records.records.is_empty() && self.once {
                let given = progress.given.load(SeqCst);
                progress.end.store(given, SeqCst);
                // The last acknowledgement may have come before the end was known.
                if self.exec.is_some() || progress.acknowledged.load(SeqCst) >= given {
                    return Ok(());
                }
                // The other thread ends the process with the last acknowledgement.
                return std::future::pending().await;
            }
            text.clear();
            for (number, time_us, line) in &records.records {
                let line = STANDARD.decode(line).unwrap_or_default();
                if json {
                    let line = String::from_utf8_lossy(&line);
                    let value = json!({ "number": number, "time": rfc3339_local(*time_us), "line": line });
                    text.extend_from_slice(value.to_string().as_bytes());
                } else {
                    if self.exec.is_none() {
                        text.extend_from_slice(format!("{number} ").as_bytes());
                    }
                    if is_visible { make_visible(&line, &mut text) } else { text.extend_from_slice(&line) }
                }
                text.push(b'\n');
            }
            match &self.exec {
                _ if records.records.is_empty() => {}
                Some(command) => {
                    self.execute(command, &text).await?;
                    let args = json!({ "log": self.log, "subscriber": self.subscriber, "next": records.next });
                    client.call("acknowledge", args, |_| {}).await?;
                }
                None => {
                    // After a restart of the daemon, lines are given that the program may have already.
                    let last = records.records.last().map_or(0, |(number, ..)| number + 1);
                    progress.given.fetch_max(last, SeqCst);
                    let mut out = std::io::stdout().lock();
                    out.write_all(&text).and_then(|()| out.flush()).map_err(|error| Stop::Final(error.into()))?;
                }
            }
            next = records.next;
        }
    }

    /// Runs the command with the lines, until it succeeds.
    async fn execute(&self, command: &str, lines: &[u8]) -> Result<(), Stop> {
        let mut backoff = Backoff::new(BACKOFF.start, BACKOFF.end);
        loop {
            let status = run_shell(command, lines).map_err(|error| Stop::Final(error.into()))?;
            if status.success() {
                return Ok(());
            }
            let message = format!("the command failed ({status}); its lines are not acknowledged");
            if self.once {
                return Err(Stop::Final(Failure::new(message)));
            }
            tracing::warn!("{message} and given again");
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Reads acknowledgements in threads of their own: this command may be blocked by its output while the
    /// program waits until its acknowledgement is read.
    fn take_acknowledgements(&self, progress: Arc<Progress>) {
        let (sender, numbers) = channel();
        std::thread::spawn(move || {
            for line in std::io::stdin().lock().lines().map_while(Result::ok) {
                let number = line.trim_prefix("ack ").trim().parse::<u64>();
                match number {
                    Ok(number) => drop(sender.send(number)),
                    Err(_) => tracing::warn!("not \"ack NUMBER\": {line:?}"),
                }
            }
        });
        let (log, subscriber) = (self.log.clone(), self.subscriber.clone());
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let Ok(runtime) = runtime else { std::process::exit(1) };
            while let Some(number) = newest(&numbers) {
                let next = number.saturating_add(1);
                if next > progress.given.load(SeqCst) {
                    tracing::warn!("line {number} was not given, and is not acknowledged");
                    continue;
                }
                let args = json!({ "log": log, "subscriber": subscriber, "next": next });
                let mut reported = String::new();
                while let Err(error) = runtime.block_on(call(PROGRAM, "acknowledge", &args)) {
                    match Stop::from(error) {
                        Stop::Final(failure) => {
                            tracing::error!("cannot acknowledge: {}", failure.message);
                            std::process::exit(1);
                        }
                        Stop::Retry(error) if error != reported => {
                            tracing::warn!("cannot acknowledge: {error}; retrying");
                            reported = error;
                        }
                        Stop::Retry(_) => {}
                    }
                    std::thread::sleep(BACKOFF.start);
                }
                progress.acknowledged.fetch_max(next, SeqCst);
                if next >= progress.end.load(SeqCst) {
                    break;
                }
                std::thread::sleep(CHECKPOINT_EVERY);
            }
            // The program has closed its side, or everything is acknowledged. Until the daemon has answered,
            // it may still refuse the subscriber, which the other thread reports.
            while !progress.answered.load(SeqCst) {
                std::thread::sleep(CHECKPOINT_EVERY);
            }
            std::process::exit(0);
        });
    }
}

/// Waits for a number and returns the newest one; `None` at the end.
fn newest(numbers: &Receiver<u64>) -> Option<u64> {
    let mut newest = numbers.recv().ok()?;
    loop {
        match numbers.recv_timeout(Duration::ZERO) {
            Ok(number) => newest = newest.max(number),
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => return Some(newest),
        }
    }
}

fn run_shell(command: &str, lines: &[u8]) -> std::io::Result<std::process::ExitStatus> {
    let mut child = Command::new("sh").args(["-c", command]).stdin(Stdio::piped()).spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // A command may end before it has read everything; its status decides.
        let _ = stdin.write_all(lines);
    }
    child.wait()
}

/// Why lines are no longer given.
enum Stop {
    Final(Failure),
    /// Such as a daemon that restarts, or another reader.
    Retry(String),
}

impl From<ControlError> for Stop {
    fn from(error: ControlError) -> Self {
        match error {
            ControlError::Refused(refused) if matches!(refused.code.as_str(), "not_found" | "conflict") => {
                Self::Final(ControlError::from(refused).into())
            }
            error => Self::Retry(ec_wire::error::Chain(&error).to_string()),
        }
    }
}
