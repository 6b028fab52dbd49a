//! The daemon's metrics in the Prometheus text format.
//!
//! They are computed for each scrape from what the journals report, so there are no counters that could
//! diverge.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ec_daemon::telemetry::Metrics;
use logd_journal::JournalError;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _, text};
use prometheus_client::metrics::MetricType::{self, Counter, Gauge};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use crate::log::Log;
use crate::manager::writer::ManagerMetrics;
use crate::sink::{AllSinkMetrics, SinkMetrics};
use crate::wire::protocol::LogStatus;

/// What metrics are computed from.
pub struct Sources {
    pub status: Result<Vec<LogStatus>, JournalError>,
    pub logs: Vec<Arc<Log>>,
    /// `None` if this node is not a manager.
    pub manager: Option<Arc<ManagerMetrics>>,
    pub sinks: AllSinkMetrics,
}

/// Encodes the metrics of the process and those of the sources as OpenMetrics.
pub fn render(process: &Metrics, sources: &Sources) -> String {
    let mut scrape = Scrape::default();
    match &sources.status {
        Ok(status) => journals(&mut scrape, status, &sources.logs),
        Err(error) => tracing::warn!(%error, "the metrics of the journals are missing"),
    }
    if let Some(metrics) = &sources.manager {
        manager(&mut scrape, metrics);
    }
    if !sources.sinks.is_empty() {
        sinks(&mut scrape, &sources.sinks);
    }
    let mut registry = Registry::default();
    registry.register_collector(Box::new(scrape));
    let mut out = process.render();
    // The end marker comes last, after our own metrics.
    out.truncate(out.trim_end().trim_end_matches("# EOF").len());
    text::encode(&mut out, &registry).expect("writing to a string cannot fail");
    out
}

/// The labels and the value of a sample.
type Sample = (Vec<(&'static str, String)>, u64);

#[derive(Debug)]
struct Family {
    kind: MetricType,
    name: &'static str,
    help: &'static str,
    samples: Vec<Sample>,
}

/// The values at the time of one request.
#[derive(Debug, Default)]
struct Scrape(Vec<Family>);

impl Scrape {
    fn add(&mut self, kind: MetricType, name: &'static str, help: &'static str, samples: Vec<Sample>) {
        self.0.push(Family { kind, name, help, samples });
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for Family { kind, name, help, samples } in &self.0 {
            let help = format!("{help}.");
            let mut family = encoder.encode_descriptor(name, &help, None, *kind)?;
            for (labels, value) in samples {
                let sample = family.encode_family(labels)?;
                match kind {
                    Counter => ConstCounter::new(*value).encode(sample)?,
                    _ => ConstGauge::new(*value).encode(sample)?,
                }
            }
        }
        Ok(())
    }
}

fn journals(scrape: &mut Scrape, status: &[LogStatus], logs: &[Arc<Log>]) {
    let label = |log: &str| vec![("log", log.to_owned())];
    let of_logs = |value: &dyn Fn(&LogStatus) -> u64| -> Vec<Sample> {
        status.iter().map(|log| (label(&log.log), value(log))).collect()
    };
    scrape.add(Gauge, "logd_journal_bytes", "Size of the journal on disk", of_logs(&|log| log.bytes));
    scrape.add(Gauge, "logd_max_backlog_bytes", "Limit of the backlog", of_logs(&|log| log.max_backlog));
    scrape.add(Counter, "logd_cut_lines", "Lines longer than max_line", of_logs(&|log| log.cut_lines));
    scrape.add(Gauge, "logd_disk_full", "1 while the disk is full", of_logs(&|log| log.full.into()));
    scrape.add(Gauge, "logd_blocked", "1 while writers wait at max_backlog", of_logs(&|log| log.blocked.into()));
    let of_own = |value: &dyn Fn(&Log) -> u64| -> Vec<Sample> {
        logs.iter().map(|log| (label(log.name()), value(log))).collect()
    };
    let written = of_own(&|log| log.journal().stats().written().0);
    scrape.add(Counter, "logd_lines", "Lines written to the journal", written);
    let repeated = of_own(&|log| log.counters.repeated_lines.load(Relaxed));
    scrape.add(Counter, "logd_repeated_lines", "Lines that a client sent again", repeated);
    let dropped = of_own(&|log| log.counters.dropped_datagrams.load(Relaxed));
    scrape.add(Counter, "logd_dropped_datagrams", "Syslog datagrams that the kernel dropped", dropped);
    let refused = of_own(&|log| log.counters.refused_lines.load(Relaxed));
    scrape.add(Counter, "logd_refused_lines", "Lines of programs that were refused on a full disk", refused);
    let limits = of_own(&|log| log.counters.connection_limits.load(Relaxed));
    scrape.add(Counter, "logd_connection_limit_reached", "Times that a socket had max_connections", limits);
    let losses = of_own(&|log| log.problems.recent_losses() as u64);
    scrape.add(Gauge, "logd_possible_losses", "Reports of the last day that lines may be missing", losses);
    scrape.add(Counter, "logd_syncs", "Syncs of the journal", of_own(&|log| log.journal().stats().syncs().0));
    let mut lag = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for log in status {
        for one in &log.subscribers {
            let labels = vec![("log", log.log.clone()), ("subscriber", one.name.clone())];
            lag.0.push((labels.clone(), one.records));
            lag.1.push((labels.clone(), one.bytes));
            lag.2.push((labels.clone(), one.seconds));
            lag.3.push((labels, one.dropped));
        }
    }
    scrape.add(Gauge, "logd_subscriber_lag_records", "Records not read yet", lag.0);
    scrape.add(Gauge, "logd_subscriber_lag_bytes", "Size of the unread records on disk", lag.1);
    scrape.add(Gauge, "logd_subscriber_lag_seconds", "Age of the oldest unread record", lag.2);
    scrape.add(Counter, "logd_subscriber_dropped_records", "Records dropped unread at max_backlog", lag.3);
}

fn manager(scrape: &mut Scrape, metrics: &ManagerMetrics) {
    let one = |value: u64| vec![(Vec::new(), value)];
    let counters = [
        ("logd_manager_lines", "Lines written to aggregated files", &metrics.lines),
        ("logd_manager_bytes", "Bytes written to aggregated files", &metrics.bytes),
        ("logd_manager_commits", "Batches of lines made durable", &metrics.commits),
        ("logd_manager_late_lines", "Lines that went to a .late file", &metrics.late_lines),
        ("logd_manager_missing_records", "Records that nodes reported as missing", &metrics.missing_records),
    ];
    for (name, help, value) in counters {
        scrape.add(Counter, name, help, one(value.load(Relaxed)));
    }
    scrape.add(Gauge, "logd_manager_open_files", "Aggregated files open", one(metrics.open_files.load(Relaxed)));
    scrape.add(Gauge, "logd_manager_disk_full", "1 while the disk is full", one(metrics.full.load(Relaxed).into()));
}

fn sinks(scrape: &mut Scrape, sinks: &AllSinkMetrics) {
    let each = |value: &dyn Fn(&SinkMetrics) -> u64| -> Vec<Sample> {
        let labels = |sink: &str, log: &str| vec![("sink", sink.to_owned()), ("log", log.to_owned())];
        sinks.iter().map(|((sink, log), metrics)| (labels(sink, log), value(metrics))).collect()
    };
    let confirmed = each(&|metrics| metrics.confirmed.load(Relaxed));
    scrape.add(Counter, "logd_sink_records", "Records that a sink has confirmed", confirmed);
    let oversized = each(&|metrics| metrics.oversized.load(Relaxed));
    scrape.add(
        Counter,
        "logd_sink_aside_records",
        "Records too long for a sink or refused, put into a file",
        oversized,
    );
    let aside_bytes = each(&|metrics| metrics.aside_bytes.load(Relaxed));
    scrape.add(Gauge, "logd_sink_aside_bytes", "Size of these files", aside_bytes);
    let refused = each(&|metrics| metrics.refused.load(Relaxed));
    scrape.add(Counter, "logd_sink_refused_records", "Records that a sink has refused", refused);
    let lost = each(&|metrics| metrics.lost.load(Relaxed));
    scrape.add(Counter, "logd_sink_lost_records", "Refused records that could not be put into a file", lost);
    let failures = each(&|metrics| metrics.failures.load(Relaxed));
    scrape.add(Counter, "logd_sink_failures", "Connections to a sink that failed or broke", failures);
    let waiting = each(&|metrics| metrics.waiting.load(Relaxed).into());
    scrape.add(Gauge, "logd_sink_waiting", "1 while records wait for a sink that failed", waiting);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_have_escaped_labels_or_none() {
        let log = LogStatus { log: "a\"b".into(), bytes: 7, ..LogStatus::default() };
        let manager = Some(Arc::default());
        let sources = Sources { status: Ok(vec![log]), logs: Vec::new(), manager, sinks: AllSinkMetrics::default() };
        let rendered = render(&Metrics::new("logd", "n1"), &sources);
        let gauge = "on disk.\n# TYPE logd_journal_bytes gauge\nlogd_journal_bytes{log=\"a\\\"b\"} 7\n";
        assert!(rendered.contains(gauge), "{rendered}");
        assert!(rendered.contains("\nlogd_manager_lines_total 0\n"), "{rendered}");
        assert_eq!(rendered.find("# EOF\n"), Some(rendered.len() - "# EOF\n".len()));
    }
}
