//! Prometheus metrics. Names and help texts are part of the interface.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use ec_daemon::telemetry;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

#[derive(Debug, Clone)]
pub struct Metrics {
    pub acquired: Counter,
    pub released: Counter,
    pub announcements: Counter,
    pub leaders: Counter,
    pub lapses: Counter,
    /// Claims of other hosts to addresses of this node.
    pub claims: Counter,
    /// Addresses removed by other programs.
    pub lost: Counter,
    pub hook_failures: Counter,
    pub hooks_running: Gauge,
    pub held: Gauge,
    pub leading: Gauge,
    /// Remaining time of a lease at its renewal, in seconds.
    pub margin: Histogram,
    /// Time from the table that assigns addresses until they are installed, in seconds.
    pub takeover: Histogram,
    /// Delay of the event loop's ticks, in seconds.
    pub lateness: Histogram,
    /// Rejected datagrams: forged, duplicate, or addressed to an earlier incarnation.
    pub dropped: Gauge<f64, AtomicU64>,
    registry: Arc<telemetry::Metrics>,
}

impl Metrics {
    pub fn new(node: &str) -> Self {
        let registry = telemetry::Metrics::new("duravip", node);
        let steps = || [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0].into_iter();
        let metrics = Self {
            acquired: Counter::default(),
            released: Counter::default(),
            announcements: Counter::default(),
            leaders: Counter::default(),
            lapses: Counter::default(),
            claims: Counter::default(),
            lost: Counter::default(),
            hook_failures: Counter::default(),
            hooks_running: Gauge::default(),
            held: Gauge::default(),
            leading: Gauge::default(),
            margin: Histogram::new(steps()),
            takeover: Histogram::new(steps()),
            lateness: Histogram::new([0.0001, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5]),
            dropped: Gauge::default(),
            registry: Arc::new(registry),
        };
        metrics.registry.register(|registry| {
            registry.register("duravip_acquired", "Addresses put on this node", metrics.acquired.clone());
            registry.register("duravip_released", "Addresses taken off this node", metrics.released.clone());
            registry.register("duravip_announcements", "Announcement frames sent", metrics.announcements.clone());
            registry.register("duravip_leader_changes", "Changes of leader seen", metrics.leaders.clone());
            registry.register("duravip_lapses", "Leases that ended without renewal", metrics.lapses.clone());
            registry.register(
                "duravip_claims",
                "Claims of other machines on addresses held here",
                metrics.claims.clone(),
            );
            registry.register("duravip_lost", "Addresses that another program has removed", metrics.lost.clone());
            registry.register("duravip_hook_failures", "Hooks that failed or timed out", metrics.hook_failures.clone());
            registry.register("duravip_hooks_running", "Hooks of an owner that run now", metrics.hooks_running.clone());
            registry.register("duravip_held", "Addresses on this node", metrics.held.clone());
            registry.register("duravip_leading", "1 while this node leads", metrics.leading.clone());
            registry.register(
                "duravip_lease_margin_seconds",
                "Remaining time of a lease at its renewal",
                metrics.margin.clone(),
            );
            registry.register(
                "duravip_takeover_seconds",
                "Time from the assignment of addresses until they are on the interface",
                metrics.takeover.clone(),
            );
            registry.register("duravip_loop_lateness_seconds", "How late the loop was", metrics.lateness.clone());
            registry.register(
                "duravip_dropped_datagrams",
                "Datagrams that failed authentication or were replayed",
                metrics.dropped.clone(),
            );
        });
        metrics
    }

    pub fn render(&self) -> String {
        self.registry.render()
    }
}
