//! The daemon's metrics, and the registry behind `/metrics`.

use ec_daemon::telemetry;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use crate::alarms::Usage;

/// The label of an input.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct InputLabel {
    /// `unix`, `udp`, `http`, `log` or `control`.
    pub input: &'static str,
}

/// The label of a CIDR server.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ServerLabel {
    /// The server's node.
    pub server: String,
}

/// The label of a series.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct SeriesLabel {
    pub series: String,
}

/// The label of a kind of findings.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CodeLabel {
    code: &'static str,
}

pub struct Metrics {
    pub registry: telemetry::Metrics,
    /// Events that were counted.
    pub events: Family<InputLabel, Counter>,
    /// Lines and batches that were refused.
    pub refused: Family<InputLabel, Counter>,
    /// Windows written to the outbox, one per series.
    pub windows: Counter,
    /// Windows that could not be written.
    pub windows_lost: Counter,
    /// Uploaded records merged into the store.
    pub merged: Counter,
    /// Uploaded records that had been merged before.
    pub repeated: Counter,
    /// Uploaded records that could not be decoded.
    pub malformed: Counter,
    /// Records in the outbox that a server has not acknowledged.
    pub waiting: Family<ServerLabel, Gauge>,
    /// Queries that succeeded.
    pub queries: Counter,
    pub queries_failed: Counter,
    pub query_seconds: Histogram,
    /// Thresholds that this node found reached.
    pub alarms: Family<SeriesLabel, Counter>,
    matched: Family<SeriesLabel, Counter>,
    blocks: Gauge,
    displaced: Counter,
    watched: Gauge,
    forgotten: Counter,
    findings: Family<CodeLabel, Gauge>,
}

impl Metrics {
    /// Registers all metrics.
    pub fn new(node: &str) -> Self {
        let metrics = Self {
            registry: telemetry::Metrics::new("cidr", node),
            events: Family::default(),
            refused: Family::default(),
            windows: Counter::default(),
            windows_lost: Counter::default(),
            merged: Counter::default(),
            repeated: Counter::default(),
            malformed: Counter::default(),
            waiting: Family::default(),
            queries: Counter::default(),
            queries_failed: Counter::default(),
            // 20 µs to 84 s.
            query_seconds: Histogram::new(exponential_buckets(0.00002, 4.0, 12)),
            alarms: Family::default(),
            matched: Family::default(),
            blocks: Gauge::default(),
            displaced: Counter::default(),
            watched: Gauge::default(),
            forgotten: Counter::default(),
            findings: Family::default(),
        };
        metrics.registry.register(|registry| {
            registry.register("cidr_events", "Events counted", metrics.events.clone());
            registry.register("cidr_refused", "Lines and batches not counted", metrics.refused.clone());
            let mut counter = |name, help, counter: &Counter| registry.register(name, help, counter.clone());
            counter("cidr_windows", "Windows queued for delivery, once for each series", &metrics.windows);
            counter("cidr_windows_lost", "Windows that could not be queued for delivery", &metrics.windows_lost);
            counter("cidr_merged", "Records merged into the store", &metrics.merged);
            counter("cidr_repeated", "Records that had been merged before", &metrics.repeated);
            counter("cidr_malformed", "Received records that were malformed", &metrics.malformed);
            counter("cidr_queries", "Queries answered", &metrics.queries);
            counter("cidr_queries_failed", "Queries that ended with an error", &metrics.queries_failed);
            counter("cidr_blocks_displaced", "Blocks that ended early at max_blocks", &metrics.displaced);
            counter("cidr_watched_forgotten", "Addresses that alarms forgot at max_watched", &metrics.forgotten);
            registry.register("cidr_alarms", "Thresholds found reached", metrics.alarms.clone());
            registry.register("cidr_lines_matched", "Lines of logs that matched", metrics.matched.clone());
            registry.register("cidr_blocks", "Running blocks", metrics.blocks.clone());
            registry.register("cidr_watched", "Addresses with recent events of an alarm", metrics.watched.clone());
            registry.register("cidr_findings", "Findings in cidr status", metrics.findings.clone());
            registry.register("cidr_waiting", "Records that wait for a CIDR server", metrics.waiting.clone());
            registry.register("cidr_query_seconds", "Time of a query", metrics.query_seconds.clone());
        });
        metrics
    }

    /// Only one thread at a time calls this.
    pub fn set_usage(&self, usage: &Usage) {
        self.blocks.set(usage.blocks as i64);
        self.watched.set(usage.watched as i64);
        self.displaced.inc_by(usage.overflow.displaced - self.displaced.get());
        self.forgotten.inc_by(usage.forgotten - self.forgotten.get());
    }

    pub fn set_findings(&self, code: &'static str, count: usize) {
        self.findings.get_or_create(&CodeLabel { code }).set(count as i64);
    }

    pub fn count_matched(&self, series: &str, lines: u64) {
        self.matched.get_or_create(&SeriesLabel { series: series.into() }).inc_by(lines);
    }

    /// Adds what an input received.
    pub fn count_input(&self, input: &'static str, counted: u64, refused: u64) {
        if counted > 0 {
            self.events.get_or_create(&InputLabel { input }).inc_by(counted);
        }
        if refused > 0 {
            self.refused.get_or_create(&InputLabel { input }).inc_by(refused);
        }
    }
}
