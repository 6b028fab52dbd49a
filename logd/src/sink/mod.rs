//! Sinks: forward a node's logs to other log systems, each under a subscriber of its own.
//!
//! A sink runs on every node and reads the node's own journals, so it scales with the cluster and needs no
//! manager. Delivery is at least once: a checkpoint follows the sink's confirmation, and unconfirmed records
//! are sent again. Every record has an id made of its journal and number, by which a sink can drop duplicates
//! (JetStream does, within its window).
//!
//! A kind of sink implements [`SinkConnection`]: it accepts records and periodically confirms all of them.

mod aside;
mod connect;
mod feed;
mod http;
mod nats;
mod nkey;
mod otlp;
mod otlp_messages;
mod refusals;
mod s3;
mod syslog;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use config_documents::schema::logd::{Sink as Settings, SinkUrl};
use ec_daemon::identity::ReloadingIdentity;
use futures::future::BoxFuture;
use logd_journal::JournalError;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::log::Log;
use crate::node::Logs;
use crate::path::Names;

/// The timeout of a stop. It does not wait for sinks, only for checkpoints that are being written.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A record to send.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Message {
    /// Unique for each record.
    id: String,
    /// Its number in the journal.
    sequence: u64,
    time_us: u64,
    payload: Vec<u8>,
}

/// A connection to a sink.
///
/// All futures may be dropped before completion. The connection is then not used again, and unconfirmed
/// records are sent on the next one.
trait SinkConnection: Send {
    /// Sends records in order.
    fn send<'a>(&'a mut self, messages: &'a [Message]) -> BoxFuture<'a, Result<Sent, SinkError>>;

    /// Returns `Ok` once the sink has everything that was sent.
    fn confirm(&mut self) -> BoxFuture<'_, Result<(), SinkError>>;

    /// True if no more records can be sent, because the confirmation was the end of the connection.
    fn is_spent(&self) -> bool {
        false
    }

    /// When the sink gets what was sent.
    fn delivery(&self) -> Delivery {
        Delivery::Stream
    }

    /// The interval of confirmations. Where they are expensive, this is also the amount of records that a
    /// failure repeats.
    fn confirm_every(&self) -> Duration;

    /// Serves an idle connection and returns when it breaks. May be dropped at any time without consequences.
    fn idle(&mut self) -> BoxFuture<'_, SinkError>;
}

/// When a sink gets records, which decides what follows a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Delivery {
    /// Some time before the confirmation. What is not confirmed is sent again.
    Stream,
    /// With each `send`, whose success is final: it is not sent again after a later failure.
    Requests,
    /// With the confirmation, which can be repeated after a failure.
    Objects,
}

/// The outcome of sending records.
#[derive(Debug, PartialEq, Eq)]
enum Sent {
    All,
    /// `count` records were sent. The next one is longer than the sink accepts, because of `reason`; those
    /// behind it must be sent again.
    Before {
        count: usize,
        reason: String,
    },
    /// `count` records were sent, and are to be confirmed before those behind them are sent.
    Part {
        count: usize,
    },
    /// The sink has answered the first `count` records, and refused `refused` of them without naming them. None of
    /// them may be sent again.
    Refused {
        count: usize,
        refused: usize,
        reason: String,
    },
}

#[derive(Debug, thiserror::Error)]
enum SinkError {
    #[error("cannot reach {address}")]
    Connect { address: String, source: std::io::Error },
    #[error("the connection broke")]
    Io(#[from] std::io::Error),
    #[error("unexpected reply {0:?}")]
    Protocol(String),
    #[error("it refused a record: {0}")]
    Refused(String),
    #[error("it answered {status}: {message}")]
    Http { status: ::http::StatusCode, message: String, retry_after: Option<Duration> },
    #[error("a request failed")]
    Request(#[source] reqwest::Error),
    #[error("it ended the connection without ending TLS, as some receivers always do: its lines are sent once more")]
    NoTlsEnd,
    #[error("a line is too long for it and waits: {0}")]
    TooLarge(String),
    #[error("cannot store a line that is too long for it in {}", path.display())]
    StoreOversized { path: PathBuf, source: std::io::Error },
    #[error("invalid credentials: {0}")]
    Credentials(&'static str),
    #[error("it did not respond in time")]
    Timeout,
    #[error("a CA of the cluster has ended, so the sink has to prove its name again")]
    CaEnded,
    #[error("TLS cannot be used: {0}")]
    Tls(String),
    #[error("cannot read {}", path.display())]
    Secret { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Journal(#[from] JournalError),
}

impl SinkError {
    /// True if the same request may succeed in a moment.
    fn is_transient(&self) -> bool {
        match self {
            Self::Http { status, .. } => status.is_server_error() || matches!(status.as_u16(), 408 | 429),
            other => matches!(other, Self::Request(_) | Self::Timeout),
        }
    }

    /// How long the sink wants no request.
    fn retry_after(&self) -> Duration {
        match self {
            Self::Http { retry_after, .. } => retry_after.unwrap_or_default(),
            _ => Duration::ZERO,
        }
    }

    /// URLs are left out: they may contain signatures.
    fn request(error: reqwest::Error) -> Self {
        Self::Request(error.without_url())
    }
}

/// What sinks need to know of their node.
#[derive(Debug, Clone)]
pub struct Context {
    pub names: Names,
    /// The node's certificate, for sinks that require one. Its CA is trusted if the sink has none of its own.
    pub identity: Option<Arc<ReloadingIdentity>>,
    /// The daemon's data directory, where refused lines are saved.
    pub data: PathBuf,
    /// The directory with each sink's node-local files: `NAME` with credentials, `NAME.ca.pem`. They are not
    /// in the configuration, so that committers cannot read secrets.
    pub secrets: PathBuf,
}

/// Metrics of one log and one sink since the sink was configured.
#[derive(Debug, Default)]
pub struct SinkMetrics {
    /// Records that the sink has confirmed.
    pub confirmed: AtomicU64,
    /// Connections and batches that failed.
    pub failures: AtomicU64,
    /// Records that were too long or refused, and are saved on the node.
    pub oversized: AtomicU64,
    /// Records that the sink refused.
    pub refused: AtomicU64,
    /// Those of them that could not be saved.
    pub lost: AtomicU64,
    /// The size of the files with saved records.
    pub aside_bytes: AtomicU64,
    /// Records wait for a sink that is unreachable or refuses them.
    pub waiting: AtomicBool,
}

impl SinkMetrics {
    /// A short description of problems; `None` without any.
    pub fn state(&self) -> Option<String> {
        match (self.waiting.load(Relaxed), self.oversized.load(Relaxed)) {
            (false, 0) => None,
            (true, 0) => Some("waits".into()),
            (false, oversized) => Some(format!("{oversized} aside")),
            (true, oversized) => Some(format!("waits, {oversized} aside")),
        }
    }
}

/// The metrics of every sink and log.
pub type AllSinkMetrics = Vec<((String, String), Arc<SinkMetrics>)>;

/// What earlier connections have shown about a receiver.
#[derive(Default)]
struct Learned {
    tls_ends: Arc<syslog::TlsEnds>,
    object_limits: Arc<s3::Limits>,
}

/// Sink and log.
type Pair = (String, String);

struct Running {
    settings: Settings,
    metrics: Arc<SinkMetrics>,
    stop: CancellationToken,
}

/// The running sinks of this node.
#[derive(Default)]
pub struct Sinks {
    running: BTreeMap<Pair, Running>,
    tasks: TaskTracker,
}

impl Sinks {
    /// Subscribes the sinks to the journals, which then keep their records. Called before anything else
    /// changes, because it can fail.
    pub fn subscribe(configured: &BTreeMap<String, Settings>, logs: &Logs) -> Result<(), JournalError> {
        pairs(configured, logs)
            .into_iter()
            .try_for_each(|(_, (settings, log))| log.journal().ensure_subscriber(&settings.subscriber))
    }

    /// Applies a new configuration. Sinks whose settings did not change keep running.
    pub fn configure(&mut self, configured: &BTreeMap<String, Settings>, logs: &Logs, context: &Context) {
        let pairs = pairs(configured, logs);
        self.running.retain(|pair, running| {
            let unchanged = pairs.get(pair).is_some_and(|(configured, _)| *configured == running.settings);
            if !unchanged {
                running.stop.cancel();
            }
            unchanged
        });
        for (pair, (settings, log)) in pairs {
            if self.running.contains_key(&pair) {
                continue;
            }
            let (stop, metrics) = (CancellationToken::new(), Arc::new(SinkMetrics::default()));
            let feed = feed::Feed {
                sink: pair.0.clone(),
                settings: settings.clone(),
                log,
                context: context.clone(),
                metrics: metrics.clone(),
                learned: Learned::default(),
                stop: stop.clone(),
            };
            self.tasks.spawn(feed.run());
            self.running.insert(pair, Running { settings, metrics, stop });
        }
    }

    pub fn metrics(&self) -> AllSinkMetrics {
        self.running.iter().map(|(pair, running)| (pair.clone(), running.metrics.clone())).collect()
    }

    /// Stops all sinks; unconfirmed records are sent after the next start.
    pub async fn stop(&mut self) {
        self.running.values().for_each(|running| running.stop.cancel());
        self.running.clear();
        self.tasks.close();
        let _ = tokio::time::timeout(STOP_TIMEOUT, self.tasks.wait()).await;
    }
}

/// The pairs of sinks and logs. A log that is no longer configured is still drained.
fn pairs(configured: &BTreeMap<String, Settings>, logs: &Logs) -> BTreeMap<Pair, (Settings, Arc<Log>)> {
    let mut pairs = BTreeMap::new();
    for (name, settings) in configured {
        for log in logs.all().into_iter().filter(|log| settings.accepts(log.name())) {
            pairs.insert((name.clone(), log.name().to_owned()), (settings.clone(), log));
        }
    }
    pairs
}

async fn open(
    sink: &str,
    settings: &Settings,
    names: &Names,
    log: &Arc<Log>,
    context: &Context,
    learned: &Learned,
) -> Result<Box<dyn SinkConnection>, SinkError> {
    let connector = connect::Connector { sink, secrets: &context.secrets, identity: context.identity.as_ref() };
    match &settings.url {
        SinkUrl::Nats(address) => Ok(Box::new(nats::Nats::connect(address, false, &connector, settings, names).await?)),
        SinkUrl::NatsTls(address) => {
            Ok(Box::new(nats::Nats::connect(address, true, &connector, settings, names).await?))
        }
        SinkUrl::SyslogTls(address) => {
            Ok(Box::new(syslog::Syslog::connect(address, &connector, names, learned.tls_ends.clone()).await?))
        }
        SinkUrl::S3(url) => {
            let limits = learned.object_limits.clone();
            Ok(Box::new(s3::ObjectStore::open(url, &connector, settings, names, limits).await?))
        }
        SinkUrl::Otlp(url) => Ok(Box::new(otlp::Otlp::open(url, &connector, settings, names, Arc::clone(log)).await?)),
    }
}

/// The default directory of sinks' node-local files.
pub fn default_secrets() -> PathBuf {
    ec_daemon::os::node_files::config_dir().join("sinks")
}
