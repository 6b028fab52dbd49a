//! Runs queries on the blocking pool and streams their responses.
//!
//! A query is limited in time, rows and memory, and the number of concurrent queries is limited, too. It ends
//! as soon as its client disconnects. The time in which the client reads does not count, since its line may be
//! thin. A client that reads nothing for the rest of the time limit loses its query, or such clients would keep all permits.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cidr_engine::language::Statement;
use cidr_engine::{Format, Networks, QueryError, QueryOptions, Store};
use ec_daemon::control::Failure;
use ec_wire::error::Chain;
use ec_wire::sync::locked;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::calendar::{LocalCalendar, parse_at};
use crate::service::Service;

/// Chunks of 64 KiB that wait for a slow client. When the channel is full, the query waits.
const MAX_QUEUED_CHUNKS: usize = 4;
const PERMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The engine checks for cancellation about every microsecond; the clock is read only once in so many checks.
const CHECKS_PER_CLOCK_READ: u32 = 256;

/// A part of a response, or why the response is incomplete.
pub type Chunk = Result<Bytes, QueryFailure>;

/// Why a query failed.
#[derive(Debug, Clone)]
pub enum QueryFailure {
    /// The query itself is wrong or exceeds a limit. The message may have several lines that mark the wrong
    /// word.
    Invalid(Failure),
    /// This node cannot execute queries now.
    Unavailable(Failure),
    /// Too many queries run.
    Busy,
    Timeout {
        seconds: u64,
    },
}

impl QueryFailure {
    /// The message for the client.
    pub fn failure(&self) -> Failure {
        match self {
            Self::Invalid(failure) | Self::Unavailable(failure) => failure.clone(),
            Self::Busy => Failure::new("too many queries run at this time").hint("try again in a moment").code("busy"),
            Self::Timeout { seconds } => Failure::new(format!("the query took longer than {seconds} s and was ended"))
                .hint("query a shorter range, fewer series or a smaller block")
                .code("slow"),
        }
    }
}

/// Starts a query and returns the chunks of its response. Dropping the receiver cancels the query.
pub async fn start(
    service: &Arc<Service>,
    text: String,
    format: Format,
) -> Result<mpsc::Receiver<Chunk>, QueryFailure> {
    let store = service.require_store().map_err(QueryFailure::Unavailable)?;
    let permit = tokio::time::timeout(PERMIT_TIMEOUT, service.query_permits.clone().acquire_owned()).await;
    let Ok(Ok(permit)) = permit else { return Err(QueryFailure::Busy) };
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let (service, runtime) = (service.clone(), Handle::current());
    tokio::task::spawn_blocking(move || {
        let started = Instant::now();
        let deadline = Deadline::new(&service, &sender);
        let lists = service.lists();
        // Other queries need not look for the files.
        let has_groups = text.split_whitespace().any(|word| word.eq_ignore_ascii_case("by"));
        let networks = if has_groups { service.databases.current() } else { None };
        let calendar = LocalCalendar { now: service.wall_clock() };
        let options = QueryOptions {
            now: calendar.now,
            calendar: Some(&calendar),
            memory_bytes: service.limits.query_memory_mib << 20,
            max_rows: service.limits.query_rows,
            format,
            stop: &|| deadline.is_over(),
            lists: Some(&lists),
            networks: networks.as_ref().map(|networks| networks as &dyn Networks),
        };
        let mut output = ChunkWriter { sender: &sender, deadline: &deadline.at, runtime: &runtime };
        let mut result = store.query(&text, &options, &mut output);
        // Such an error precedes the first row.
        if matches!(result, Err(QueryError::Parse(_))) && store_new_series(&service, &store, &text) {
            result = store.query(&text, &options, &mut output);
        }
        drop(permit);
        service.metrics.query_seconds.observe(started.elapsed().as_secs_f64());
        match result {
            Ok(_) => drop(service.metrics.queries.inc()),
            Err(error) => {
                service.metrics.queries_failed.inc();
                if let Some(mut failure) = deadline.classify(&error, &text) {
                    // A series may be unknown only because its counts are missing.
                    if let QueryFailure::Invalid(invalid) = &mut failure
                        && parse_at(&text, options.now).is_ok()
                        && let Some(since) = crate::coverage::complete_since(&store, &text, options.now)
                    {
                        invalid.message = format!("{}\nnote: {}", invalid.message, crate::coverage::note(&since));
                    }
                    // The channel may be full. The client must learn that the response is incomplete whenever
                    // it reads again, but no thread waits for that.
                    runtime.spawn(async move { sender.send(Err(failure)).await });
                }
            }
        }
    });
    Ok(receiver)
}

/// From when on this server has all counts, if the query begins before that.
pub async fn complete_since(service: &Service, text: &str) -> Option<String> {
    let (store, text, now) = (service.store()?, text.to_owned(), service.wall_clock());
    ec_wire::sync::blocking(move || crate::coverage::complete_since(&store, &text, now)).await.ok()?
}

/// Why this server may lack the newest counts.
pub fn lacks(service: &Service) -> Option<String> {
    let settings = service.settings();
    service.arrivals.lacks(|node| node == service.node || settings.peers.contains_key(node), Instant::now())
}

/// How long a query waits for the first window of a new series.
const NEW_SERIES_TIMEOUT: Duration = Duration::from_secs(3);

/// Stores the windows so far if the query names a series that is counted and not in the store yet: users try a
/// query right after their first event. Returns true if the query should be repeated.
fn store_new_series(service: &Service, store: &Store, text: &str) -> bool {
    let Ok(Statement::Count(query) | Statement::Explain(query)) = parse_at(text, service.wall_clock()) else {
        return false;
    };
    let is_stored = |name: &str| store.available().iter().any(|(known, ..)| known == name);
    let logger = &service.settings().cidr.as_logger;
    let is_counted = |name: &str| service.with_counters(|counters, _| counters.has_series(name));
    let is_new = |name: &&str| logger.includes(name) && !is_stored(name) && is_counted(name);
    let new: Vec<&str> = query.series.names().iter().map(|name| name.value.as_str()).filter(is_new).collect();
    if new.is_empty() {
        return false;
    }
    service.with_counters(|counters, _| counters.end_all());
    let deadline = Instant::now() + NEW_SERIES_TIMEOUT;
    while !new.iter().all(|name| is_stored(name)) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(10));
    }
    true
}

/// Ends a query that timed out or whose client has disconnected.
struct Deadline<'a> {
    sender: &'a mpsc::Sender<Chunk>,
    at: Mutex<Instant>,
    seconds: u64,
    checks: AtomicU32,
}

impl<'a> Deadline<'a> {
    fn new(service: &Service, sender: &'a mpsc::Sender<Chunk>) -> Self {
        let seconds = service.limits.query_seconds;
        Self {
            sender,
            at: Mutex::new(Instant::now() + Duration::from_secs(seconds)),
            seconds,
            checks: AtomicU32::new(0),
        }
    }

    fn is_over(&self) -> bool {
        if self.sender.is_closed() {
            return true;
        }
        let checks = self.checks.fetch_add(1, Ordering::Relaxed);
        checks % CHECKS_PER_CLOCK_READ == CHECKS_PER_CLOCK_READ - 1 && Instant::now() >= *locked(&self.at)
    }

    /// The failure for the client, or `None` if it has disconnected.
    fn classify(&self, error: &QueryError, text: &str) -> Option<QueryFailure> {
        if self.sender.is_closed() {
            return None;
        }
        Some(match error {
            QueryError::Parse(error) => {
                let rendered = error.render(text);
                let message = rendered.trim_end().strip_prefix("error: ").unwrap_or(&rendered);
                QueryFailure::Invalid(Failure::new(message).code("query"))
            }
            QueryError::Condensed { .. } | QueryError::MemoryLimit { .. } | QueryError::RowLimit { .. } => {
                QueryFailure::Invalid(Failure::new(error.to_string()).code("query"))
            }
            // The client read too slowly.
            QueryError::Output(error) if error.kind() == io::ErrorKind::TimedOut => {
                QueryFailure::Timeout { seconds: self.seconds }
            }
            error if error.is_cancelled() => QueryFailure::Timeout { seconds: self.seconds },
            error => {
                tracing::error!(error = %Chain(error), "a query failed");
                QueryFailure::Unavailable(Failure::of(error).code("store"))
            }
        })
    }
}

/// Sends the engine's output to the client, and blocks while the client is slow.
struct ChunkWriter<'a> {
    sender: &'a mpsc::Sender<Chunk>,
    deadline: &'a Mutex<Instant>,
    runtime: &'a Handle,
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let (begun, deadline) = (Instant::now(), *locked(self.deadline));
        let slot = tokio::time::timeout_at(deadline.into(), self.sender.reserve());
        match self.runtime.block_on(slot) {
            Ok(Ok(slot)) => {
                *locked(self.deadline) = deadline + begun.elapsed();
                slot.send(Ok(Bytes::copy_from_slice(data)));
                Ok(data.len())
            }
            Ok(Err(_)) => Err(io::ErrorKind::BrokenPipe.into()),
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use cidr_engine::{Counts, Window};

    use super::*;
    use crate::service::QueryLimits;
    use crate::settings::Settings;

    /// A server with 60,000 addresses in the series `big`: two megabytes of text, a quarter of which fits
    /// between a query and its client.
    fn server(dir: &std::path::Path, limits: QueryLimits) -> Arc<Service> {
        let outbox = crate::outbox::Outbox::open(&dir.join("outbox"), "n1").unwrap();
        let (peers, metrics) = (crate::peers::Peers::new(None), crate::metrics::Metrics::new("n1"));
        let service = Service::new("n1".into(), dir.into(), limits, outbox, peers, metrics);
        let mut settings = Settings::none();
        settings.servers = vec!["n1".into()];
        service.apply(settings, &|| false).unwrap();
        let counts = Counts::from_rows((0..60_000).map(|host| (host, 1)).collect(), Vec::new());
        let window = Window { series: "big".into(), node: "n1".into(), start: 0, end: 900, counts };
        service.store().unwrap().commit(None, &[window]).unwrap();
        service
    }

    const ALL: &str = "show count for 0.0.0.0/0 in big";

    #[tokio::test]
    async fn queries_beyond_permits_or_rows_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let limits = QueryLimits { max_queries: 1, query_seconds: 3_600, query_rows: 60_000, query_memory_mib: 64 };
        let service = server(dir.path(), limits);
        let query = |text: &str| start(&service, text.to_owned(), Format::Text);

        let unread = query(ALL).await.unwrap();
        assert!(matches!(query("show count for 0.0.0.7 in big").await, Err(QueryFailure::Busy)));
        drop(unread);
        let mut last = None;
        let mut complete = query(ALL).await.unwrap();
        while let Some(chunk) = complete.recv().await {
            last = Some(chunk);
        }
        assert!(matches!(last, Some(Ok(_))), "as many rows as the limit: {last:?}");

        let mut beyond = query("show count for 0.0.0.0/0 in big cidrsize 31 to 32").await.unwrap();
        while let Some(chunk) = beyond.recv().await {
            last = Some(chunk);
        }
        let Some(Err(QueryFailure::Invalid(failure))) = last else { panic!("{last:?}") };
        assert!(failure.message.contains("60000"), "{failure:?}");
    }

    #[tokio::test]
    async fn stalled_client_times_out_and_frees_its_permit() {
        let dir = tempfile::tempdir().unwrap();
        let limits = QueryLimits { max_queries: 1, query_seconds: 1, query_rows: 1 << 20, query_memory_mib: 64 };
        let service = server(dir.path(), limits);
        let query = |text: &str| start(&service, text.to_owned(), Format::Text);

        let mut stalled = query(ALL).await.unwrap();
        assert!(stalled.recv().await.unwrap().is_ok());
        // The only permit is free again after the timeout of one second; this waits for it up to two.
        let mut other = query("show count for 0.0.0.7 in big").await.unwrap();
        assert_eq!(other.recv().await.unwrap().unwrap(), "0.0.0.7/32         :         1\n");
        // The rest of the response ends with an error.
        let mut last = None;
        while let Some(chunk) = stalled.recv().await {
            last = Some(chunk);
        }
        assert!(matches!(last, Some(Err(QueryFailure::Timeout { seconds: 1 }))), "{last:?}");
    }
}
