//! Metrics of the HTTP server.

use std::sync::Mutex;
use std::time::Duration;

use ec_daemon::telemetry::Metrics as Registry;
use ec_wire::sync::locked;
use http::StatusCode;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use super::App;
use crate::app::diagnosis::findings::Tracked;

/// The HTTP server's metrics, and the registry that `/metrics` renders.
pub struct Metrics {
    /// Shared with all other metrics of the process.
    pub registry: Registry,
    requests: Family<Answered, Counter>,
    seconds: Histogram,
    connections: Gauge,
    in_flight: Gauge,
    watchers: Gauge,
    fetches: Gauge,
    pushes: Gauge,
    ready: Gauge,
    applied: Gauge,
    backup_age: Gauge,
    backup_failed: Gauge,
    findings: Family<FindingLabels, Gauge>,
    findings_since: Family<FindingLabels, Gauge>,
    /// Held while the findings are replaced and rendered, so that no scrape sees a part of them.
    rendering: Mutex<()>,
}

/// The metrics need no login, so they have no subject and no message.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FindingLabels {
    code: &'static str,
    level: &'static str,
    node: String,
    silenced: bool,
}

/// Labels of a response. `route` is the router's template, so the number of values is bounded.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Answered {
    method: &'static str,
    route: String,
    status: u16,
}

impl Metrics {
    pub fn new(registry: Registry) -> Self {
        let this = Self {
            registry,
            requests: Family::default(),
            // 0.5 ms to 8 s: from a cached read to a commit on a slow disk.
            seconds: Histogram::new(exponential_buckets(0.0005, 2.0, 15)),
            connections: Gauge::default(),
            in_flight: Gauge::default(),
            watchers: Gauge::default(),
            fetches: Gauge::default(),
            pushes: Gauge::default(),
            ready: Gauge::default(),
            applied: Gauge::default(),
            backup_age: Gauge::default(),
            backup_failed: Gauge::default(),
            findings: Family::default(),
            findings_since: Family::default(),
            rendering: Mutex::default(),
        };
        this.registry.register(|registry| {
            let mut gauge = |name, help, gauge: &Gauge| registry.register(name, help, gauge.clone());
            gauge("ecconfigd_connections", "Open connections", &this.connections);
            gauge("ecconfigd_requests_in_flight", "Requests being worked on", &this.in_flight);
            gauge("ecconfigd_watchers", "Long polls and event streams", &this.watchers);
            gauge("ecconfigd_git_fetches", "Clones and fetches running", &this.fetches);
            gauge("ecconfigd_git_pushes", "Pushes running", &this.pushes);
            gauge("ecconfigd_ready", "1 when caught up with the log", &this.ready);
            gauge("ecconfigd_applied_index", "The last log index applied here", &this.applied);
            gauge(
                "ecconfigd_backup_age_seconds",
                "Age of the newest scheduled backup, 0 without a schedule",
                &this.backup_age,
            );
            gauge(
                "ecconfigd_backup_failed",
                "1 while the last scheduled backup is one that failed",
                &this.backup_failed,
            );
            registry.register("ecconfigd_findings", "Findings of the whole cluster", this.findings.clone());
            registry.register(
                "ecconfigd_findings_since_seconds",
                "When the oldest finding with these labels began",
                this.findings_since.clone(),
            );
            registry.register("ecconfigd_http_requests", "Requests answered", this.requests.clone());
            registry.register(
                "ecconfigd_http_request_seconds",
                "Time to an answer's head, watches left out",
                this.seconds.clone(),
            );
        });
        this
    }

    /// Counts one response.
    pub fn answered(&self, method: &http::Method, route: Option<&str>, status: StatusCode, took: Duration) {
        let method = match method.as_str() {
            "GET" => "GET",
            "HEAD" => "HEAD",
            "POST" => "POST",
            "PUT" => "PUT",
            "DELETE" => "DELETE",
            _ => "other",
        };
        let route = route.unwrap_or("none");
        let labels = Answered { method, route: route.to_owned(), status: status.as_u16() };
        self.requests.get_or_create(&labels).inc();
        if !route.ends_with("/watch") && !route.ends_with("/target") {
            self.seconds.observe(took.as_secs_f64());
        }
    }

    /// The text of all metrics. Blocks.
    pub(crate) fn render(&self, app: &App) -> String {
        let _rendering = locked(&self.rendering);
        let diagnosis = app.findings.latest.borrow().clone().unwrap_or_default();
        self.sample(app);
        self.set_findings(&diagnosis.findings);
        self.registry.render()
    }

    fn set_findings(&self, findings: &[Tracked]) {
        self.findings.clear();
        self.findings_since.clear();
        for Tracked { found, since_ms, silence, .. } in findings {
            let labels = FindingLabels {
                code: found.kind.code,
                level: found.kind.severity(),
                node: found.node.clone().unwrap_or_default(),
                silenced: silence.is_some(),
            };
            let is_first = self.findings.get_or_create(&labels).inc() == 0;
            let (oldest, since_s) = (self.findings_since.get_or_create(&labels), (since_ms / 1000) as i64);
            oldest.set(if is_first { since_s } else { oldest.get().min(since_s) });
        }
    }

    /// Updates the gauges that are sampled instead of counted.
    fn sample(&self, app: &App) {
        let used = |total: usize, available: usize| total.saturating_sub(available) as i64;
        let (limits, permits) = (app.limits.current(), &app.permits);
        self.connections.set(app.connections.open() as i64);
        self.in_flight.set(used(limits.in_flight, permits.requests.available()));
        self.watchers.set(used(limits.watchers, permits.watchers.available()));
        self.fetches.set(used(limits.fetches, permits.fetches.available()));
        self.pushes.set(used(2 * limits.pushes, permits.pushes.available() + permits.small_pushes.available()));
        self.ready.set(i64::from(app.core.readiness() == ecconfigd_replica::core::Readiness::Ready));
        self.applied.set(app.core.group().applied as i64);
        let backup = app.core.backups().record();
        self.backup_age.set((backup.age_ms(app.core.clock_ms()) / 1000) as i64);
        self.backup_failed.set(i64::from(!backup.failure.is_empty()));
    }
}
