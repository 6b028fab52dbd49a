//! `cidr.toml`: series of counts per address, the servers that store them, and retention.

mod blocks;
mod never;
mod source;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::values::{Pattern, ValueError, invalid, string_value};
use super::{Checker, Context, DocumentKind, Schema};
use crate::location::{KeyPath, shortened};
use crate::{Effective, Mistake};
pub use blocks::{Across, AddressBlock, Alarm, Blocked, RawAlarm, RawBlocked};
use ec_wire::names;
use ec_wire::units::HumanDuration;
pub use never::never_lists;
pub use source::{LogSource, Ready};

/// `cidr.toml` as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawCidr {
    pub servers: Option<RawServers>,
    pub as_logger: Option<RawAsLogger>,
    pub maintain: Option<RawMaintain>,
    pub series: Option<BTreeMap<String, RawSeries>>,
    pub blocked: Option<RawBlocked>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawServers {
    pub nodes: Option<Vec<String>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawAsLogger {
    pub log_interval: Option<HumanDuration>,
    pub base_dir: Option<PathBuf>,
    pub series_include_default: Option<IncludeDefault>,
    pub series_include: Option<Vec<Pattern>>,
    pub series_exclude: Option<Vec<Pattern>>,
}

/// Whether a series is stored when no pattern matches it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum IncludeDefault {
    All,
    None,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawMaintain {
    pub retention: Option<Days>,
    pub condense: Option<Days>,
    pub series: Option<BTreeMap<String, RawMaintainSeries>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawMaintainSeries {
    pub retention: Option<Days>,
    pub condense: Option<Days>,
}

/// A duration, or a number of days as in Momentum's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Days(pub HumanDuration);

impl<'de> Deserialize<'de> for Days {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Written;
        impl serde::de::Visitor<'_> for Written {
            type Value = Days;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number of days, or a duration such as \"30d\"")
            }

            fn visit_i64<E: serde::de::Error>(self, days: i64) -> Result<Days, E> {
                let number =
                    u32::try_from(days).map_err(|_| E::invalid_value(serde::de::Unexpected::Signed(days), &self))?;
                Ok(Days(HumanDuration::from_days(number.into())))
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Days, E> {
                text.parse().map(Days).map_err(E::custom)
            }
        }
        deserializer.deserialize_any(Written)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawSeries {
    pub log: Option<String>,
    #[serde(rename = "use")]
    pub ready: Option<Ready>,
    pub pattern: Option<Pattern>,
    pub patterns: Option<Vec<Pattern>>,
    pub timezone: Option<String>,
    pub monitor: Option<Monitor>,
    pub persist: Option<bool>,
    pub alarm: Option<RawAlarm>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Cidr {
    /// The nodes that store windows and answer queries; empty: each node stores its own.
    pub servers: Vec<String>,
    pub as_logger: AsLogger,
    /// Applies to series without an entry in `maintain_series`.
    pub maintain: Maintain,
    pub maintain_series: BTreeMap<String, Maintain>,
    pub series: BTreeMap<String, Series>,
    pub blocked: Blocked,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AsLogger {
    /// The length of a window.
    pub log_interval: HumanDuration,
    /// The directory of the windows; `None`: inside the daemon's data directory.
    pub base_dir: Option<PathBuf>,
    pub include_default: IncludeDefault,
    /// Series that are stored.
    pub include: Vec<Pattern>,
    /// Series that are not stored.
    pub exclude: Vec<Pattern>,
}

impl AsLogger {
    /// True when the windows of a series are stored. `exclude` has precedence over `include`.
    pub fn includes(&self, series: &str) -> bool {
        let matches = |patterns: &[Pattern]| patterns.iter().any(|pattern| pattern.regex().is_match(series));
        !matches(&self.exclude) && (self.include_default == IncludeDefault::All || matches(&self.include))
    }
}

/// The retention of windows, and the age at which they are condensed to days.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Maintain {
    /// Whole days; `None`: unlimited.
    pub retention: Option<HumanDuration>,
    /// The age of a window, in whole days; zero: as soon as its day is over. `None`: never.
    pub condense: Option<HumanDuration>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Series {
    /// `None` for a series that programs send.
    pub source: Option<LogSource>,
    /// The sliding window in memory.
    pub monitor: Monitor,
    /// Preserve the monitor's windows across restarts.
    pub persist: bool,
    pub alarm: Option<Alarm>,
}

impl Cidr {
    /// The settings for a series, or the general ones.
    pub fn maintain_of(&self, series: &str) -> Maintain {
        self.maintain_series.get(series).copied().unwrap_or(self.maintain)
    }
}

/// A sliding window in memory: `300,6` has six windows of 300 seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("{window_s},{windows}")]
pub struct Monitor {
    /// The length of each window in seconds.
    pub window_s: u32,
    pub windows: u32,
}

impl Default for Monitor {
    fn default() -> Self {
        Self { window_s: 300, windows: 6 }
    }
}

/// How long windows are kept if the document says neither that nor which series to store nor where.
const DEFAULT_RETENTION: Days = Days(HumanDuration::from_days(30));

/// Bounds the memory of a monitor: each window holds every address that was counted in it.
const MAX_WINDOWS: u32 = 1_440;

impl FromStr for Monitor {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let expected = || invalid(format!("\"{}\" is not SECONDS,WINDOWS such as \"300,6\"", shortened(text)));
        let (seconds, windows) = text.split_once(',').ok_or_else(expected)?;
        let number = |text: &str| text.trim().parse::<u32>().map_err(|_| expected());
        let (window_s, windows) = (number(seconds)?, number(windows)?);
        if !(1..=86_400).contains(&window_s) || !(1..=MAX_WINDOWS).contains(&windows) {
            return Err(invalid(format!("a window has 1 to 86400 seconds, and there are 1 to {MAX_WINDOWS} of them")));
        }
        Ok(Self { window_s, windows })
    }
}

string_value!(Monitor, "SECONDS,WINDOWS such as \"300,6\"");

impl Schema for Cidr {
    const KIND: DocumentKind = DocumentKind::Cidr;
    type Raw = RawCidr;

    fn resolve(raw: RawCidr, context: &Context<'_>, check: &mut Checker<'_>) -> Self {
        let servers = raw.servers.unwrap_or_default().nodes.unwrap_or_default();
        check_servers(&servers, context, check);
        let raw_logger = raw.as_logger.unwrap_or_default();
        let has_maintain = raw.maintain.is_some();
        let raw_maintain = raw.maintain.unwrap_or_default();
        let path = KeyPath::keys(["maintain"]);
        // If the document selects nothing, everything is stored, but not for ever. Named servers may have years
        // of counts from nodes whose own documents say more.
        let stores_by_default = raw_logger.series_include_default.is_none() && raw_logger.series_include.is_none();
        let implied = (stores_by_default && !has_maintain && servers.is_empty()).then_some(DEFAULT_RETENTION);
        let retention = raw_maintain.retention.or(implied);
        let condense = raw_maintain.condense;
        let maintain = resolve_maintain(retention, condense, &path, check);
        let mut maintain_series = BTreeMap::new();
        for (name, raw) in raw_maintain.series.unwrap_or_default() {
            let path = path.key("series").key(&name);
            check_series_name(&name, &path, check);
            let retention = raw.retention.or(maintain.retention.map(Days));
            let condense = raw.condense.or(maintain.condense.map(Days));
            maintain_series.insert(name, resolve_maintain(retention, condense, &path, check));
        }
        let mut series = BTreeMap::new();
        for (name, raw) in raw.series.unwrap_or_default() {
            let path = KeyPath::keys(["series", &name]);
            check_series_name(&name, &path, check);
            let resolved = resolve_series(raw, &path, check);
            series.insert(name, resolved);
        }
        let as_logger = resolve_logger(raw_logger, check);
        let blocked = blocks::resolve_blocked(raw.blocked.unwrap_or_default(), check);
        Self { servers, as_logger, maintain, maintain_series, series, blocked }
    }
}

fn check_servers(servers: &[String], context: &Context<'_>, check: &mut Checker<'_>) {
    let path = KeyPath::keys(["servers", "nodes"]);
    for (index, node) in servers.iter().enumerate() {
        if !context.knows(node) {
            check.unknown_node(&path.index(index), node, context);
        } else if servers[..index].contains(node) {
            check.refuse(&path.index(index), format!("the node {node} is listed twice"));
        }
    }
}

/// A series cannot have a name that is a keyword of the query language, or that is not allowed in a file
/// name.
fn check_series_name(name: &str, path: &KeyPath, check: &mut Checker<'_>) {
    if let Some(reason) = names::item_name_error(name) {
        check.refuse(path, reason);
    } else if name.eq_ignore_ascii_case("union") {
        check.refuse(path, format!("\"{name}\" is a keyword of the query language"));
    }
}

fn resolve_maintain(
    retention: Option<Days>,
    condense: Option<Days>,
    path: &KeyPath,
    check: &mut Checker<'_>,
) -> Maintain {
    let (retention, condense) = (retention.map(|Days(days)| days), condense.map(|Days(days)| days));
    let day = HumanDuration::from_days(1);
    for (key, written) in [("retention", retention), ("condense", condense)] {
        if let Some(written) = written
            && ((written < day && key == "retention") || written.as_millis() % day.as_millis() != 0)
        {
            check.refuse_with_hint(
                &path.key(key),
                format!("{key} must be whole days, not \"{written}\""),
                "such as \"30d\"",
            );
        }
    }
    if let (Some(retention), Some(condense)) = (retention, condense)
        && condense > retention
    {
        let message =
            format!("condense = \"{condense}\" has no effect: windows are removed after retention = \"{retention}\"");
        check.refuse(&path.key("condense"), message);
    }
    Maintain { retention, condense }
}

fn resolve_logger(raw: RawAsLogger, check: &mut Checker<'_>) -> AsLogger {
    let path = KeyPath::keys(["as_logger"]);
    let log_interval = raw.log_interval.unwrap_or(HumanDuration::from_secs(60));
    let (ms, day_ms) = (log_interval.as_millis(), HumanDuration::from_days(1).as_millis());
    if ms == 0 || ms % 1_000 != 0 || ms > day_ms {
        check.refuse(
            &path.key("log_interval"),
            "log_interval must be whole seconds, at most a day, because files are named by the second",
        );
    }
    if raw.base_dir.as_ref().is_some_and(|dir| !dir.is_absolute()) {
        check.refuse(&path.key("base_dir"), "base_dir must be an absolute path");
    }
    // A list of what to store excludes the rest.
    let implied = if raw.series_include.is_some() { IncludeDefault::None } else { IncludeDefault::All };
    let include_default = raw.series_include_default.unwrap_or(implied);
    AsLogger {
        log_interval,
        base_dir: raw.base_dir,
        include_default,
        include: raw.series_include.unwrap_or_default(),
        exclude: raw.series_exclude.unwrap_or_default(),
    }
}

/// A note about a placeholder that does not exist. Daemons take it as a part of the directory's name.
pub fn notes(effective: &Effective) -> Option<Mistake> {
    let dir = effective.decode::<RawCidr>().ok()?.as_logger?.base_dir?;
    let rest = dir.to_string_lossy().replace("%{n}", "").replace("%{s}", "");
    let path = KeyPath::keys(["as_logger", "base_dir"]);
    let note = effective
        .mistake(&path, "this directory has a % in its name")
        .with_hint("%{n} is the node, %{s} its subcluster");
    rest.contains('%').then_some(note)
}

fn resolve_series(raw: RawSeries, path: &KeyPath, check: &mut Checker<'_>) -> Series {
    let source = source::resolve(&raw, path, check);
    // Ready patterns bring an alarm with them, which counts over all nodes.
    let is_ready = raw.ready.is_some();
    let across = if is_ready { Across::Subcluster } else { Across::Node };
    let alarm = raw.alarm.or_else(|| is_ready.then(RawAlarm::default));
    let alarm = alarm.map(|alarm| blocks::resolve_alarm(alarm, across, &path.key("alarm"), check));
    let counts_lines = source.as_ref().is_some_and(LogSource::counts_lines);
    if !counts_lines && alarm.is_some_and(|alarm| alarm.is_minimum) {
        let hint = "give the series a log, and a pattern without the group \"ip\"";
        check.refuse_with_hint(&path.key("alarm").key("below"), "below counts lines, and not addresses", hint);
    }
    let alarm = alarm.map(|alarm| Alarm { counts_lines, ..alarm });
    Series { source, monitor: raw.monitor.unwrap_or_default(), persist: raw.persist.unwrap_or(false), alarm }
}
