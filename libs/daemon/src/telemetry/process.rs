//! Metrics of the process, with the names that all Prometheus clients use; they are read from `/proc` at each
//! scrape.

use std::fs;

use procfs::process::Process;
use procfs::{CurrentSI as _, KernelStats};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

#[derive(Debug)]
pub(super) struct ProcessCollector;

impl Collector for ProcessCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let mut put = |name: &str, help: &str, unit: Option<&Unit>, metric: &dyn Metric| {
            metric.put(encoder.encode_descriptor(name, help, unit, metric.kind())?)
        };
        if let Ok(stat) = Process::myself().and_then(|process| process.stat()) {
            let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
            let cpu = ConstCounter::new(seconds(stat.utime + stat.stime));
            put("process_cpu", "Processor time used", Some(&Unit::Seconds), &cpu)?;
            let resident = ConstGauge::new((stat.rss * procfs::page_size()) as i64);
            put("process_resident_memory", "Resident memory", Some(&Unit::Bytes), &resident)?;
            put("process_threads", "Threads", None, &ConstGauge::new(stat.num_threads))?;
            if let Ok(kernel) = KernelStats::current() {
                let started = ConstGauge::new(kernel.btime as f64 + seconds(stat.starttime));
                put("process_start_time", "When the process started", Some(&Unit::Seconds), &started)?;
            }
        }
        if let Ok(open) = fs::read_dir("/proc/self/fd") {
            // Reading the directory needs a descriptor itself.
            let open = open.count().saturating_sub(1) as i64;
            put("process_open_fds", "Open file descriptors", None, &ConstGauge::new(open))?;
        }
        Ok(())
    }
}

/// An object-safe version of `EncodeMetric`, so that one closure can encode metrics of all types.
trait Metric {
    fn kind(&self) -> prometheus_client::metrics::MetricType;
    fn put(&self, encoder: prometheus_client::encoding::MetricEncoder<'_>) -> Result<(), std::fmt::Error>;
}

impl<T: EncodeMetric> Metric for T {
    fn kind(&self) -> prometheus_client::metrics::MetricType {
        self.metric_type()
    }

    fn put(&self, encoder: prometheus_client::encoding::MetricEncoder<'_>) -> Result<(), std::fmt::Error> {
        self.encode(encoder)
    }
}
