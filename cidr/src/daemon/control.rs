//! The commands of the control socket, which `cidr` on the same machine calls.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cidr_engine::ingest::parse_line;
use cidr_engine::{Address, Block, Day, Family, Format, MaintenanceReport};
use ec_daemon::control::programs::{METRICS, cidr as declared};
use ec_daemon::control::{ControlError, Failure, Parts, Router, Server, ServerOptions};
use ec_daemon::telemetry::Exposition;
use ec_wire::daemons::cidr::Series;
use ec_wire::symptoms;
use ec_wire::sync::blocking;
use ec_wire::timestamps;
use ec_wire::units::HumanDuration;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::http::lookup_lines;
use super::{inputs, maintenance, queries};
use crate::alarms;
use crate::block_lists::ListSummary;
use crate::export;
use crate::service::findings::FIREWALL;
use crate::service::{Service, blocking_command, saved};

/// The name of the control socket for users other than root.
pub const PUBLIC: &str = "cidr-public";
/// Characters of the reason of a block.
const MAX_REASON_CHARS: usize = 200;

/// The arguments of `query`.
#[derive(Debug, Serialize, Deserialize)]
pub struct QueryArgs {
    pub query: String,
    /// `text`, `json` or `csv`.
    #[serde(default = "text")]
    pub format: String,
}

fn text() -> String {
    "text".into()
}

/// The arguments of `count`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CountArgs {
    pub block: String,
    pub series: String,
    /// How far back to count.
    pub last: HumanDuration,
    /// Count on this node only.
    pub local: bool,
}

/// The arguments of `remove`.
#[derive(Debug, Serialize, Deserialize)]
pub struct RemoveArgs {
    pub series: String,
    pub address: String,
}

/// The arguments of `block`.
#[derive(Debug, Serialize, Deserialize)]
pub struct BlockArgs {
    #[serde(alias = "address")]
    pub block: String,
    #[serde(alias = "for", default = "default_block_time")]
    pub duration: HumanDuration,
    pub reason: Option<String>,
}

fn default_block_time() -> HumanDuration {
    HumanDuration::from_secs(3600)
}

/// The answer to `rules`: what `cidr test` needs.
#[derive(Debug, Serialize, Deserialize)]
pub struct Rules {
    /// The effective `cidr.toml`.
    pub document: String,
    /// The addresses that the configuration protects.
    pub never: Vec<String>,
    /// The addresses on the interfaces of all nodes.
    #[serde(default)]
    pub interfaces: Vec<String>,
    /// The logs that have the key `container`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub container_logs: Vec<String>,
}

/// The arguments of `export`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExportArgs {
    /// The target directory on the daemon's machine.
    pub to: PathBuf,
    /// Empty for all series.
    pub series: Vec<String>,
    /// The first day.
    pub from: Option<String>,
    /// The last day.
    pub until: Option<String>,
}

impl ExportArgs {
    /// The first and the last day.
    pub fn days(&self) -> Result<(Day, Day), Failure> {
        let day = |text: &Option<String>, default| text.as_deref().map_or(Ok(default), parse_day);
        Ok((day(&self.from, Day(0))?, day(&self.until, Day(i64::MAX))?))
    }
}

/// Parses `20080423` or `2008-04-23`.
fn parse_day(text: &str) -> Result<Day, Failure> {
    let digits: String = text.chars().filter(|c| *c != '-').collect();
    let number = |range: std::ops::Range<usize>| digits.get(range).and_then(|digits| digits.parse().ok());
    let parts = (digits.len() == 8).then(|| Some((number(0..4)?, number(4..6)?, number(6..8)?))).flatten();
    let day = parts.and_then(|(year, month, day)| Day::from_date(year, month, day));
    day.ok_or_else(|| Failure::new(format!("{text:?} is not a date")).hint("such as 2008-04-23").code("usage"))
}

pub fn parse_format(name: &str) -> Result<Format, Failure> {
    match name {
        "text" => Ok(Format::Text),
        "json" => Ok(Format::Json),
        "csv" => Ok(Format::Csv),
        other => Err(Failure::new(format!("there is no format {other:?}")).hint("text, json or csv")),
    }
}

/// The arguments of `lookup`.
#[derive(Debug, Serialize, Deserialize)]
pub struct LookupArgs {
    /// One address per line.
    pub addresses: String,
    /// The default is all lists.
    pub list: Option<String>,
}

/// Binds the socket for all users of this machine, who may do the same as over plain HTTP.
pub fn bind_public(node: &str) -> Result<Server, ControlError> {
    let server = Server::bind(&ServerOptions::new(PUBLIC, node))?;
    let everyone = std::fs::Permissions::from_mode(0o666);
    let opened = std::fs::set_permissions(server.path(), everyone);
    opened.map_err(|source| ControlError::Io { action: "open to all users", path: server.path().into(), source })?;
    Ok(server)
}

type Command = fn(Arc<Service>, Value, Parts) -> Response;

fn add(router: Router, service: &Arc<Service>, name: &'static str, help: &'static str, run: Command) -> Router {
    let service = service.clone();
    router.command(name, help, move |args, parts| run(service.clone(), args, parts))
}

/// The commands that every user of this machine may call.
pub fn public_router(service: Arc<Service>) -> Router {
    let add = |router, name, help, run: Command| add(router, &service, name, help, run);
    let router = add(Router::new(), declared::QUERY.name, declared::QUERY.help, |s, a, p| Box::pin(query(s, a, p)));
    let router = add(router, "add", "Counts lines of the text protocol", |s, a, _| Box::pin(add_lines(s, a)));
    let router =
        add(router, "count", "Counts a block over the last windows of the cluster", |s, a, _| Box::pin(count(s, a)));
    let router = add(router, "remove", "Removes an address from memory", |s, a, _| Box::pin(remove(s, a)));
    let router = add(router, declared::SERIES.name, declared::SERIES.help, |s, _, _| {
        Box::pin(blocking_command(move || Ok(series(&s))))
    });
    let router = add(router, declared::LISTS.name, declared::LISTS.help, |s, _, _| {
        Box::pin(blocking_command(move || Ok(lists(&s))))
    });
    let router = add(router, declared::BLOCKS.name, declared::BLOCKS.help, |s, _, _| {
        Box::pin(blocking_command(move || Ok(json!(s.block_infos()))))
    });
    let router = add(router, "rules", "The series and the protected addresses", |s, _, _| Box::pin(rules(s)));
    add(router, declared::LOOKUP.name, declared::LOOKUP.help, |s, a, p| Box::pin(lookup(s, a, p)))
}

pub fn router(service: Arc<Service>) -> Router {
    let add = |router, name, help, run: Command| add(router, &service, name, help, run);
    let router = add(public_router(service.clone()), "accept-list", "Uses a list that was not accepted", |s, a, _| {
        Box::pin(accept_list(s, a))
    });
    // These events come from root, so they may set off alarms.
    let router = add(router, "add", "Counts lines of the text protocol", |s, a, _| Box::pin(add_lines_of_root(s, a)));
    let router = add(router, declared::BLOCK.name, declared::BLOCK.help, |s, a, _| Box::pin(block(s, a)));
    let router = add(router, declared::UNBLOCK.name, declared::UNBLOCK.help, |s, a, _| Box::pin(unblock(s, a)));
    let router = add(router, declared::STATUS.name, declared::STATUS.help, |s, _, _| {
        Box::pin(blocking_command(move || Ok(status(&s))))
    });
    let router = add(router, symptoms::COMMAND, symptoms::HELP, |s, _, _| {
        Box::pin(blocking_command(move || Ok(json!(s.symptoms()))))
    });
    let router = add(router, "maintain", "Builds days, condenses and expires now", |s, _, _| Box::pin(maintain(s)));
    let router = add(router, "verify", "Reads every byte of the store", |s, _, p| Box::pin(verify(s, p)));
    let router = add(router, "export", "Exports counts as Parquet", |s, a, p| Box::pin(export(s, a, p)));
    add(router, METRICS.name, METRICS.help, |s, _, _| {
        Box::pin(blocking_command(move || Ok(json!(Exposition::Text.encode(s.metrics.registry.render())))))
    })
}

type Response = futures::future::BoxFuture<'static, Result<Value, Failure>>;

fn parse_args<T: DeserializeOwned>(args: Value) -> Result<T, Failure> {
    serde_json::from_value(args)
        .map_err(|error| Failure::new(format!("the command's arguments: {error}")).code("usage"))
}

fn parse<T: std::str::FromStr<Err: std::fmt::Display>>(text: &str) -> Result<T, Failure> {
    text.parse().map_err(|error: T::Err| Failure::new(error.to_string()).code("usage"))
}

async fn query(service: Arc<Service>, args: Value, parts: Parts) -> Result<Value, Failure> {
    let QueryArgs { query, format } = parse_args(args)?;
    let response = queries::start(&service, query.clone(), parse_format(&format)?).await;
    let mut chunks = response.map_err(|failure| failure.failure())?;
    let mut notes = serde_json::Map::new();
    if let Some(since) = queries::complete_since(&service, &query).await {
        notes.insert("complete_since".into(), since.into());
    }
    if let Some(lacks) = queries::lacks(&service) {
        notes.insert("lacks".into(), lacks.into());
    }
    loop {
        let chunk = tokio::select! {
            chunk = chunks.recv() => chunk,
            () = parts.closed() => return Ok(Value::Null),
        };
        match chunk {
            None if notes.is_empty() => return Ok(Value::Null),
            None => return Ok(Value::Object(notes)),
            // A chunk consists of whole rows.
            Some(Ok(bytes)) => parts.send(String::from_utf8_lossy(&bytes)).await?,
            Some(Err(failure)) => return Err(failure.failure()),
        }
    }
}

async fn add_lines(service: Arc<Service>, args: Value) -> Result<Value, Failure> {
    let text: String = parse_args(args)?;
    let received = inputs::count_all(&service, text.into()).await;
    let (counted, refused) = received.totals();
    service.metrics.count_input("control", counted, refused);
    Ok(json!({ "counted": counted, "refused": refused, "why": received.first_error() }))
}

async fn add_lines_of_root(service: Arc<Service>, args: Value) -> Result<Value, Failure> {
    if service.settings().alarms().is_empty() {
        return add_lines(service, args).await;
    }
    let text: String = parse_args(args.clone())?;
    let response = add_lines(service.clone(), args).await?;
    // The client will send them again.
    if response["counted"] == 0 {
        return Ok(response);
    }
    let watching = blocking(move || {
        let lines = text.lines().filter_map(|line| parse_line(line.as_bytes()).ok().flatten());
        let events = lines.filter_map(|line| Some((std::str::from_utf8(line.series).ok()?, line.address, line.amount)));
        service.watch(events);
    });
    let _ = watching.await;
    Ok(response)
}

async fn rules(service: Arc<Service>) -> Result<Value, Failure> {
    blocking_command(move || {
        let settings = service.settings();
        let interfaces = service.with_alarms(|alarms, _| alarms.interfaces());
        let never = settings.protected().blocks().iter().map(Block::to_string).collect();
        let interfaces = interfaces.blocks().iter().map(Block::to_string).collect();
        let container_logs = settings.container_logs.iter().cloned().collect();
        Ok(json!(Rules { document: settings.document.clone(), never, interfaces, container_logs }))
    })
    .await
}

async fn block(service: Arc<Service>, args: Value) -> Result<Value, Failure> {
    let BlockArgs { block, duration, reason } = parse_args(args)?;
    let (block, usage) = (parse::<Block>(&block)?, |message: &str| Failure::new(message).code("usage"));
    // A mistyped length would block a good part of the Internet.
    if block.length() < if block.family() == Family::V4 { 8 } else { 16 } {
        return Err(usage("a block is at most a /8, or a /16 of IPv6"));
    }
    if duration < HumanDuration::from_secs(1) || duration > HumanDuration::from_days(366) {
        return Err(usage("--for must be between a second and a year"));
    }
    if reason.as_ref().is_some_and(|text| text.chars().count() > MAX_REASON_CHARS || text.contains(char::is_control)) {
        return Err(usage(&format!("--reason must be one line of at most {MAX_REASON_CHARS} characters")));
    }
    if service.settings().version.is_empty() {
        return Err(Failure::new("no configuration was applied yet"));
    }
    blocking_command(move || {
        let made = service.block(block, (duration.as_millis() / 1_000) as i64, reason.as_deref());
        let made = made.map_err(|error| Failure::of(&error))?;
        save_and_publish(&service);
        Ok(json!(made))
    })
    .await
}

async fn unblock(service: Arc<Service>, args: Value) -> Result<Value, Failure> {
    // A server sends named arguments, and the command line the address alone.
    let block: String = parse_args(args.get("address").unwrap_or(&args).clone())?;
    blocking_command(move || {
        let wanted = parse(&block)?;
        let removed = service.unblock(&wanted);
        save_and_publish(&service);
        let by_hand = service.with_alarms(|alarms, now| alarms.by_hand_around(&wanted, now));
        if let Some(other) = by_hand.iter().find(|other| removed.is_empty() || other.contains(&wanted)) {
            let gone: Vec<&str> = removed.iter().map(|entry| entry.block.as_str()).collect();
            let gone = if gone.is_empty() { String::new() } else { format!("removed {}, but ", gone.join(", ")) };
            return Err(Failure::new(format!("{gone}{other} was blocked by hand, and stays"))
                .hint(format!("cidr unblock {other} removes it")));
        }
        if removed.is_empty() {
            return Err(
                Failure::new(format!("no alarm blocks {block}")).hint("cidr lookup shows the lists that have it")
            );
        }
        Ok(json!(removed))
    })
    .await
}

/// What an operator has changed is in effect when the command returns, and a crash does not undo it.
fn save_and_publish(service: &Service) {
    saved::save_alarms(service);
    service.publish_blocks();
}

async fn count(service: Arc<Service>, args: Value) -> Result<Value, Failure> {
    let CountArgs { block, series, last, local } = parse_args(args)?;
    let block: Block = parse(&block)?;
    let last_s = last.as_millis().div_ceil(1_000);
    let count = if local {
        service.count_of_this_node(&series, &block, last_s).await?
    } else {
        service.count(&series, &block, last_s).await?
    };
    serde_json::to_value(count).map_err(|error| Failure::of(&error))
}

async fn remove(service: Arc<Service>, args: Value) -> Result<Value, Failure> {
    let RemoveArgs { series, address } = parse_args(args)?;
    let address: Address = parse(&address)?;
    Ok(json!({ "missing": service.remove(&series, address).await }))
}

/// The stored series, and those that are only in memory yet. Blocks on the store.
pub fn series(service: &Service) -> Value {
    let iso = |timestamp: i64| timestamps::format(jiff::SignedDuration::from_secs(timestamp)).unwrap_or_default();
    let mut all: BTreeMap<String, Series> = BTreeMap::new();
    for (name, first, last) in service.store().map(|store| store.available()).unwrap_or_default() {
        let series = all.entry(name).or_default();
        series.first = Some(iso(first));
        series.last = Some(iso(last));
    }
    for (name, (window_s, windows)) in service.with_counters(|counters, _| counters.monitor_shapes()) {
        all.entry(name).or_default().monitor = Some(format!("{window_s},{windows}"));
    }
    let named: Vec<Series> = all.into_iter().map(|(name, series)| Series { series: name, ..series }).collect();
    json!(named)
}

pub fn lists(service: &Service) -> Value {
    let mut lists = service.settings().lists.summaries(service.wall_clock());
    let blocked = service.blocked.load().list.clone();
    if !blocked.is_empty() {
        let (list, path) = (alarms::LIST.to_owned(), "alarms".to_owned());
        lists.push(ListSummary { list, entries: blocked.len(), refused: 0, age_s: 0, path, kept: None });
    }
    json!(lists)
}

async fn lookup(service: Arc<Service>, args: Value, parts: Parts) -> Result<Value, Failure> {
    let LookupArgs { addresses, list } = parse_args(args)?;
    let rows = blocking_command(move || {
        let blocked = service.blocked.load_full();
        let lists = &service.lists_with(&blocked);
        if let Some(name) = list.as_deref().filter(|name| lists.get(name).is_none()) {
            let known: Vec<&str> = lists.iter().map(|(name, _)| name).collect();
            return Err(Failure::new(format!("there is no list {name:?}")).hint(format!("lists: {}", known.join(", "))));
        }
        Ok(lookup_lines(lists, &blocked, list.as_deref(), &addresses))
    });
    parts.send(rows.await?).await?;
    Ok(Value::Null)
}

async fn accept_list(service: Arc<Service>, args: Value) -> Result<Value, Failure> {
    let name: String = parse_args(args)?;
    blocking_command(move || match service.accept_list(&name) {
        true => Ok(Value::Null),
        false => Err(Failure::new(format!("no new content of a list {name:?} waits"))
            .hint("`cidr lists` shows the lists whose new content waits")),
    })
    .await
}

/// Blocks on the outbox.
fn status(service: &Service) -> Value {
    let settings = service.settings();
    let waiting: Map<String, Value> =
        service.outbox.waiting().unwrap_or_default().into_iter().map(|(name, n)| (name, n.into())).collect();
    let (addresses, refused) = service.with_counters(|counters, _| counters.usage());
    let lists: Map<String, Value> =
        settings.lists.lists.iter().map(|(name, list)| (name.to_owned(), list.len().into())).collect();
    let from_logs = settings.cidr.series.iter().filter_map(|(name, series)| Some((name, &series.source.as_ref()?.log)));
    json!({
        "node": service.node,
        "version": settings.version,
        "servers": settings.servers,
        "store": service.store().map(|store| store.dir().display().to_string()),
        "store_problem": service.store_problem(),
        "waiting": waiting,
        "addresses": addresses,
        "monitor_refused": refused,
        "lists": lists,
        "logs": service.log_reports.all(from_logs),
        "clock_jumped": service.clock.has_jumped(),
        "nftables_problem": service.problems.get(FIREWALL, ""),
        "blocks": service.blocked.load().list.len(),
        "unprotected_nodes": service.unprotected_nodes(&settings),
        "unshared_addresses": service.unshared_addresses(),
        "findings": service.findings(),
    })
}

pub fn maintenance_json(report: MaintenanceReport) -> Value {
    let MaintenanceReport { days, spans, months, merged, condensed, expired } = report;
    json!({ "days": days, "spans": spans, "months": months, "merged": merged, "condensed": condensed, "expired": expired })
}

async fn maintain(service: Arc<Service>) -> Result<Value, Failure> {
    service.require_store()?;
    let report = blocking_command(move || {
        let report = maintenance::maintain(&service, &|| false);
        report.map_err(|error| Failure::of(&error))
    });
    Ok(maintenance_json(report.await?.unwrap_or_default()))
}

async fn export(service: Arc<Service>, args: Value, parts: Parts) -> Result<Value, Failure> {
    let args: ExportArgs = parse_args(args)?;
    let (store, days) = (service.require_store()?, args.days()?);
    let exported = cancellable(&parts, move |stop| export::export(&store, &args.to, &args.series, days, stop)).await?;
    let exported = exported.map_err(|error| Failure::of(&error))?;
    Ok(json!({ "files": exported.files, "rows": exported.rows }))
}

async fn verify(service: Arc<Service>, parts: Parts) -> Result<Value, Failure> {
    let store = service.require_store()?;
    let verified = cancellable(&parts, move |stop| store.verify(stop)).await?.map_err(|error| Failure::of(&error))?;
    let damage = verified.damage.iter().map(|(path, what)| json!({ "file": path, "what": what }));
    Ok(json!({ "files": verified.files, "rows": verified.rows, "damage": damage.collect::<Value>() }))
}

/// Runs long work on the blocking pool, and asks it to stop when the client disconnects.
async fn cancellable<T: Send + 'static>(
    parts: &Parts,
    work: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
) -> Result<T, Failure> {
    let is_closed = Arc::new(AtomicBool::new(false));
    let stop = is_closed.clone();
    let mut result = std::pin::pin!(blocking(move || work(&|| stop.load(Ordering::Relaxed))));
    let result = tokio::select! {
        result = &mut result => result,
        () = parts.closed() => {
            is_closed.store(true, Ordering::Relaxed);
            result.await
        }
    };
    result.map_err(|error| Failure::of(&error))
}
