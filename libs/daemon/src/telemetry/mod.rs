//! Telemetry: logs on stderr, as text or JSON, and metrics for Prometheus.
//!
//! Logs are written only to stderr; files, rotation and shipping are the task of the parent process. A daemon
//! never blocks on its log ([`init`]). Neither logs nor metrics have secrets: the `Debug` output of every
//! type with a secret omits it.

mod exposition;
mod log_queue;
mod metrics;
mod process;
mod request_id;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::panic::PanicHookInfo;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::{Args, ValueEnum};
use tracing_subscriber::filter::{EnvFilter, LevelFilter};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer, Registry, fmt, reload};

use self::log_queue::{Line, LogQueue};
use crate::os::panics;
pub use exposition::Exposition;
pub use metrics::{CONTENT_TYPE, Metrics};
pub use request_id::RequestId;

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The logging options of all daemons.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Logging")]
pub struct TelemetryOptions {
    /// What to log: a level, or `target=level` pairs separated by commas
    #[arg(long, env = "ECCLUSTER_LOG", value_name = "FILTER", default_value = "info", hide_env_values = true)]
    pub log: String,
    /// How log lines look
    #[arg(long, env = "ECCLUSTER_LOG_FORMAT", value_name = "FORMAT", value_enum, default_value_t)]
    pub log_format: LogFormat,
}

impl TelemetryOptions {
    /// Reads the options from the environment, for programs without command line options for them.
    pub fn from_env() -> Self {
        let log = std::env::var("ECCLUSTER_LOG").unwrap_or_else(|_| "info".into());
        let json = std::env::var("ECCLUSTER_LOG_FORMAT").is_ok_and(|format| format.eq_ignore_ascii_case("json"));
        Self { log, log_format: if json { LogFormat::Json } else { LogFormat::Text } }
    }
}

/// Logging could not be configured.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The filter is invalid.
    #[error("{filter:?} is not a log filter")]
    Filter { filter: String, source: tracing_subscriber::filter::ParseError },
    /// The filter of the running log was dropped.
    #[error("the log filter cannot be replaced")]
    Gone,
    /// The writer thread could not be started.
    #[error("cannot start writing the log")]
    Writer(#[source] io::Error),
    /// [`init`] was called before.
    #[error("logging is set up already")]
    Twice(#[from] tracing_subscriber::util::TryInitError),
}

/// The timeout for writing the rest of the log before the process ends.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for writing the log after a panic, during which other threads continue.
const PANIC_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// Configures this process to log to stderr without ever blocking on it: lines that do not fit into a queue
/// are dropped, and the log has their number. Messages of panics use the same queue. The process must call
/// [`flush`] before it ends.
pub fn init(options: &TelemetryOptions) -> Result<(), TelemetryError> {
    let lines = LogQueue::new(options.log_format);
    let stderr = io::stderr().as_fd().try_clone_to_owned().map_err(TelemetryError::Writer)?;
    let queue = lines.clone();
    init_with(options, move || Line(queue.clone()))?;
    lines.start(File::from(stderr)).map_err(TelemetryError::Writer)?;
    if QUEUE.set(lines.clone()).is_ok() {
        std::panic::set_hook(Box::new(move |panic| {
            panics::record(&panics::place_of(panic));
            lines.push_always(panic_message(panic).into_bytes());
            lines.flush(PANIC_FLUSH_TIMEOUT);
        }));
    }
    Ok(())
}

/// Like [`init`] for an interactive command: writes to stderr directly, so that log lines and output are in
/// order.
pub fn init_command(options: &TelemetryOptions) -> Result<(), TelemetryError> {
    init_with(options, io::stderr)
}

fn init_with<W>(options: &TelemetryOptions, writer: W) -> Result<(), TelemetryError>
where
    W: for<'a> fmt::MakeWriter<'a> + Send + Sync + 'static,
{
    let (filter, handle) = reload::Layer::new(filter(&options.log)?);
    let layer = layer(options.log_format, writer, io::stderr().is_terminal());
    tracing_subscriber::registry().with(filter).with(layer).try_init()?;
    let _ = FILTER.set(handle);
    Ok(())
}

/// The queue of [`init`].
static QUEUE: OnceLock<Arc<LogQueue>> = OnceLock::new();

/// Waits up to 2 s until the queued lines are written. False means that stderr is blocked, so the caller must
/// not write to it either.
pub fn flush() -> bool {
    QUEUE.get().is_none_or(|queue| queue.flush(EXIT_FLUSH_TIMEOUT))
}

/// Formats a panic like the standard library, whose own hook would block on stderr.
fn panic_message(panic: &PanicHookInfo<'_>) -> String {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    let payload = panic.payload();
    let message =
        payload.downcast_ref::<&str>().copied().or_else(|| payload.downcast_ref::<String>().map(|text| &**text));
    let location = panics::place_of(panic);
    let trace = Backtrace::capture();
    let trace = if trace.status() == BacktraceStatus::Captured { format!("{trace}\n") } else { String::new() };
    format!("\nthread '{name}' panicked at {location}:\n{}\n{trace}", message.unwrap_or("(no message)"))
}

/// The filter of this process's log.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// Replaces the log filter. Has no effect if this process has not called [`init`] or [`init_command`].
pub fn set_filter(text: &str) -> Result<(), TelemetryError> {
    let filter = filter(text)?;
    if let Some(handle) = FILTER.get() {
        handle.reload(filter).map_err(|_| TelemetryError::Gone)?;
    }
    Ok(())
}

fn layer<S, W>(format: LogFormat, writer: W, colours: bool) -> Box<dyn Layer<S> + Send + Sync>
where
    S: tracing::Subscriber + for<'a> tracing_subscriber::registry::LookupSpan<'a>,
    W: for<'a> fmt::MakeWriter<'a> + Send + Sync + 'static,
{
    match format {
        LogFormat::Text => fmt::layer().with_writer(writer).with_ansi(colours).with_target(false).boxed(),
        LogFormat::Json => fmt::layer()
            .json()
            .flatten_event(true)
            .with_current_span(false)
            .with_span_list(true)
            .with_writer(writer)
            .boxed(),
    }
}

/// A level without a target applies to our own programs; libraries log from `warn` unless the filter names
/// them. Openraft logs a warning for every heartbeat without an answer, many times per second; the code that
/// connects to members logs an unreachable one once. Nor does a member whose Raft has stopped, on a full disk
/// perhaps, need an error for every heartbeat that it gets: those who ask it get that error.
fn filter(text: &str) -> Result<EnvFilter, TelemetryError> {
    let quiet = "hyper=warn,h2=warn,rustls=warn,reqwest=warn,notify=warn,openraft=error,openraft::raft::raft_inner=off";
    // Any other word is taken for a target, so a misspelt level would switch off even errors.
    let has_level = text.split(',').any(|part| !part.is_empty() && part.parse::<LevelFilter>().is_ok());
    let full = match text {
        "" => format!("{quiet},info"),
        _ if has_level => format!("{quiet},{text}"),
        _ => format!("{quiet},warn,{text}"),
    };
    full.parse().map_err(|source| TelemetryError::Filter { filter: text.into(), source })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        telemetry: TelemetryOptions,
    }

    #[test]
    fn options_parse_and_filters_are_validated() {
        let program = Program::try_parse_from(["x", "--log", "debug,hyper=trace", "--log-format", "json"]).unwrap();
        assert_eq!(program.telemetry.log_format, LogFormat::Json);
        filter(&program.telemetry.log).unwrap();
        let error = filter("a=b=c").unwrap_err();
        assert!(error.to_string().contains("a=b=c"), "{error}");
    }

    #[test]
    fn filter_without_a_level_keeps_warnings() {
        for (text, expected) in [("warning", true), ("logd=debug", true), ("error", false), ("off,logd=debug", false)] {
            assert_eq!(filter(text).unwrap().to_string().split(',').any(|part| part == "warn"), expected, "{text}");
        }
    }

    #[derive(Clone, Default)]
    struct Lines(std::sync::Arc<std::sync::Mutex<Vec<u8>>>);

    impl std::io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    fn logged(format: LogFormat) -> String {
        let lines = Lines::default();
        let writer = lines.clone();
        let subscriber = tracing_subscriber::registry().with(layer(format, move || writer.clone(), false));
        tracing::subscriber::with_default(subscriber, || {
            let _inside = RequestId::accept(Some("req-1")).span().entered();
            tracing::info!(node = "n1", "served");
        });
        let bytes = lines.0.lock().unwrap().clone();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn log_lines_of_request_have_its_id() {
        let text = logged(LogFormat::Text);
        assert!(text.contains("request{id=req-1}") && text.contains("served node=\"n1\""), "{text}");
        let json: serde_json::Value = serde_json::from_str(&logged(LogFormat::Json)).unwrap();
        assert_eq!(
            (&json["message"], &json["node"], &json["spans"][0]["id"]),
            (&"served".into(), &"n1".into(), &"req-1".into())
        );
    }
}
