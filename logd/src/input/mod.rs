//! The sources of log lines.
//!
//! Every log has a unix socket of its own, for `logd send` and for services that want acknowledgements.
//! `input` in `logd.toml` adds another source. What each source guarantees until a line is in the journal is
//! in docs/daemons/logs.md; from the journal on, every line is delivered exactly once.
//!
//! The unix sockets and journald store each line with the user who has sent it. cidr relies on that.

mod container;
mod credentials;
mod drops;
pub mod entries;
mod fifo;
mod file;
mod journald;
pub mod lines;
mod listen;
mod syslog;
mod syslog_net;
pub mod unix;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use config_documents::schema::logd::{ContainerFormat, FilePattern, Input, Log as Settings, Multiline};
use ec_daemon::identity::ReloadingIdentity;
use logd_journal::Batch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::log::Log;
use crate::path::{Names, now_us, render_now};
use entries::Entries;

/// What inputs need to know of their node.
#[derive(Debug, Clone)]
pub struct Context {
    /// The daemon's data directory.
    pub data: PathBuf,
    /// The directory of the logs' own sockets.
    pub sockets: PathBuf,
    pub names: Names,
    /// For syslog over TLS.
    pub identity: Option<Arc<ReloadingIdentity>>,
}

/// The running inputs of a log.
#[derive(Debug)]
pub struct Running {
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Running {
    /// Accepts no more lines, and waits until the accepted ones are on disk.
    pub async fn stop(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

/// What every input shares.
#[derive(Debug, Clone)]
pub(crate) struct Feed {
    pub(crate) log: Arc<Log>,
    pub(crate) max_line_bytes: usize,
    pub(crate) multiline: Option<Multiline>,
    /// Files that are not read.
    pub(crate) exclude: Vec<FilePattern>,
    /// Add the sender and the original message to syslog lines.
    pub(crate) original: bool,
    /// Add the followed file or the unit to lines.
    pub(crate) origin: bool,
    pub(crate) container: Option<ContainerFormat>,
    pub(crate) is_journald: bool,
    /// How long the writer of a followed file is waited for.
    pub(crate) max_quiet: Duration,
    pub(crate) max_connections: usize,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: TaskTracker,
}

/// True if inputs with the old settings can go on running with the new ones.
pub fn same_inputs(old: &Settings, new: &Settings) -> bool {
    let of = |settings: &Settings| {
        (settings.input.clone(), settings.max_line, settings.original, settings.max_quiet, settings.max_connections)
    };
    of(old) == of(new)
        && old.exclude == new.exclude
        && old.multiline == new.multiline
        && old.origin == new.origin
        && old.container == new.container
}

/// Starts the inputs of a log. An input that cannot start (a port in use) logs the error and retries.
pub fn start(log: &Arc<Log>, settings: &Settings, context: &Context) -> Running {
    let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
    let max_line_bytes = usize::try_from(settings.max_line.bytes()).unwrap_or(usize::MAX);
    let feed = Feed {
        log: Arc::clone(log),
        max_line_bytes,
        multiline: settings.multiline.clone(),
        exclude: settings.exclude.clone(),
        original: settings.original,
        origin: settings.origin,
        container: settings.container,
        is_journald: matches!(settings.input, Some(Input::Journald)),
        max_quiet: settings.max_quiet.get(),
        max_connections: usize::try_from(settings.max_connections).unwrap_or(usize::MAX),
        stop: stop.clone(),
        tasks: tasks.clone(),
    };
    let names = Names { log: log.name().into(), ..context.names.clone() };
    let own = context.sockets.join(log.name());
    let path = |pattern| render_now(pattern, &names);
    // Both sockets share the clients, so that one client id has one connection.
    let clients = unix::Clients::default();
    match &settings.input {
        None => {}
        Some(Input::Unix(pattern)) if path(pattern) == own => {}
        Some(Input::Unix(pattern)) => unix::start(&feed, path(pattern), clients.clone()),
        Some(Input::File(pattern)) => file::start(&feed, pattern, &names),
        Some(Input::Fifo(pattern)) => fifo::start(&feed, path(pattern)),
        Some(Input::SyslogUdp(address)) => syslog_net::start_udp(&feed, *address),
        Some(Input::SyslogTcp(address)) => syslog_net::start_tcp(&feed, *address, None),
        Some(Input::SyslogTls(address)) => syslog_net::start_tls(&feed, *address, context.identity.clone()),
        Some(Input::SyslogUnix(pattern)) => syslog_net::start_unix(&feed, path(pattern), &names.node),
        Some(Input::Journald) => journald::start(&feed),
    }
    unix::start(&feed, own, clients);
    Running { stop, tasks }
}

impl Feed {
    /// Adds a line to a batch. This cannot fail for lines within `max_line`, which is below the journal's
    /// limit.
    pub(crate) fn push(&self, batch: &mut Batch, time_us: u64, line: &[u8]) {
        if let Err(error) = batch.push(time_us, line) {
            tracing::error!(log = self.log.name(), %error, "a line cannot be stored and is lost");
        }
    }

    /// The same behind an origin, which may be empty.
    pub(crate) fn push_with_origin(&self, batch: &mut Batch, time_us: u64, origin: &str, line: &[u8]) {
        if origin.is_empty() {
            self.push(batch, time_us, line);
        } else {
            self.push(batch, time_us, &[origin.as_bytes(), line].concat());
        }
    }

    /// Counts truncated lines and logs the first.
    pub(crate) fn count_truncated(&self, truncated: u64) {
        if truncated > 0 && self.log.counters.truncated_lines.fetch_add(truncated, Ordering::Relaxed) == 0 {
            tracing::warn!(
                log = self.log.name(),
                "lines longer than max_line are truncated; each is marked at its end"
            );
        }
    }

    /// Spawns a task that must end before the log is closed.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }
}

/// The complete entries of one piece of input as a batch.
pub(crate) fn batch_of(feed: &Feed, sender: Option<u32>, entries: &mut Entries, bytes: &[u8]) -> Batch {
    let (mut batch, now) = (Batch::new(), now_us());
    batch.set_sender(sender);
    // Lines of the usual 200 bytes grow by an eighth as records.
    batch.reserve(bytes.len() + bytes.len() / 8);
    let counts = entries.feed(bytes, |entry| feed.push(&mut batch, now, entry));
    feed.count_truncated(counts.truncated);
    batch
}
