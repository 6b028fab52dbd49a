//! What one effective `cidr.toml` does not show: which files feed the firewall, and whether its logs exist.
//!
//! Permissions are decided file by file, and the firewall may be switched on in one layer and fed in another. So a
//! layer that feeds it must have the key `blocked.firewall` itself, and [`super::control`] guards every layer with that
//! key.

use std::collections::{BTreeMap, BTreeSet};

use super::layers::{Parsed, View};
use super::{FilesError, Mistake};
use config_documents::location::{KeyPath, Location};
use config_documents::{DocumentKind, Effective, SearchPath, Table, Value, hint};

/// The directory of the lists that feed the firewall, in each directory of the search path.
pub(crate) const FIREWALL_LISTS: &str = "cidr/firewall/";

/// The keys that decide what is blocked. `*` stands for any series.
pub(crate) const FEEDING_KEYS: &[&[&str]] = &[
    &["blocked"],
    &["series", "*", "log"],
    &["series", "*", "use"],
    &["series", "*", "pattern"],
    &["series", "*", "patterns"],
    &["series", "*", "timezone"],
    &["series", "*", "alarm"],
];

/// About the nodes of one subcluster, with paths of its working copy.
#[derive(Default)]
pub(super) struct Remarks {
    pub(super) refused: Vec<Mistake>,
    /// Alarms that count on each node alone because they do not say otherwise.
    pub(super) per_node: Vec<Mistake>,
    /// Series whose log none of their nodes has.
    pub(super) unknown_logs: Vec<Mistake>,
}

/// True if a layer has the key `blocked.firewall`.
pub(crate) fn names_firewall(layer: &Table) -> bool {
    table(layer, "blocked").is_some_and(|blocked| blocked.entries.contains_key("firewall"))
}

/// The series of an effective document that feed its firewall; `None` if that is off.
pub(crate) fn firewall_series(effective: &Table) -> Option<Vec<&String>> {
    let is_on = table(effective, "blocked")?.entries.get("firewall")?.value == Value::Boolean(true);
    let has_alarm = |series: &Table| series.entries.contains_key("alarm") || series.entries.contains_key("use");
    is_on.then(|| all_series(effective).filter(|(_, series)| has_alarm(series)).map(|(name, _)| name).collect())
}

/// Checks the nodes with these search paths. Documents with syntax errors are reported elsewhere.
pub(super) fn check(view: &View<'_>, subcluster: &str, paths: &[SearchPath]) -> Result<Remarks, FilesError> {
    let mut remarks = Remarks::default();
    // By series and log; `None` once a node has that log.
    let mut unknown: BTreeMap<(String, String), Option<Mistake>> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for path in paths {
        let files = existing(view, subcluster, path, DocumentKind::Cidr)?;
        if files.is_empty() || !seen.insert((files.clone(), existing(view, subcluster, path, DocumentKind::Logd)?)) {
            continue;
        }
        let Ok(cidr) = view.layers(subcluster, path, DocumentKind::Cidr)?.map(|layers| layers.merged()) else {
            continue;
        };
        for file in &files {
            if let Parsed::Document(layer) = view.read_layer(subcluster, file)?.parsed {
                remarks.refused.extend(unguarded_feed(&layer.root, cidr.root()));
            }
        }
        remarks.per_node.extend(per_node_alarms(&cidr));
        let Ok(logd) = view.layers(subcluster, path, DocumentKind::Logd)?.map(|layers| layers.merged()) else {
            continue;
        };
        for (key, note) in logs_of_series(&cidr, logd.root()) {
            let known = unknown.entry(key).or_insert_with(|| note.clone());
            if note.is_none() {
                *known = None;
            }
        }
    }
    remarks.unknown_logs = unknown.into_values().flatten().collect();
    Ok(remarks)
}

fn existing(
    view: &View<'_>,
    subcluster: &str,
    path: &SearchPath,
    kind: DocumentKind,
) -> Result<Vec<String>, FilesError> {
    let mut files = Vec::new();
    for file in path.layers_of(kind.file_name()) {
        if view.read_layer(subcluster, &file)?.digest.is_some() {
            files.push(file);
        }
    }
    Ok(files)
}

fn table<'a>(parent: &'a Table, key: &str) -> Option<&'a Table> {
    match &parent.entries.get(key)?.value {
        Value::Table(table) => Some(table),
        _ => None,
    }
}

fn all_series(root: &Table) -> impl Iterator<Item = (&String, &Table)> {
    let all = table(root, "series").into_iter();
    all.flat_map(|all| all.entries.keys().filter_map(|name| Some((name, table(all, name)?))))
}

/// A mistake if a layer without `blocked.firewall` changes what the firewall of the effective document drops.
fn unguarded_feed(layer: &Table, effective: &Table) -> Option<Mistake> {
    let firewall = table(effective, "blocked")?.entries.get("firewall")?;
    if !matches!(firewall.value, Value::Boolean(true)) || names_firewall(layer) {
        return None;
    }
    let location = feeding_key(layer, effective)?;
    let message = format!("this changes what the firewall drops, which {} switches on", firewall.file);
    let hint = "move it there, or set blocked.firewall = true in this file, too; both need the control permission";
    Some(Mistake::at_location(&location, message).with_hint(hint))
}

/// The first key of a layer that belongs to `blocked` or to a series with an alarm, or that may remove one.
fn feeding_key(layer: &Table, effective: &Table) -> Option<Location> {
    if let Some(blocked) = layer.entries.get("blocked") {
        return Some(blocked.location());
    }
    let is_feeding = |key: &String| FEEDING_KEYS.iter().any(|path| path.last() == Some(&key.as_str()));
    let removed = layer.unset.iter().filter(|(key, _)| key == "series" || key == "blocked");
    let removed = removed.chain(table(layer, "series").into_iter().flat_map(|all| &all.unset));
    let removed =
        removed.chain(all_series(layer).flat_map(|(_, series)| &series.unset).filter(|(key, _)| is_feeding(key)));
    let feeding = firewall_series(effective).unwrap_or_default();
    let written = all_series(layer).filter(|(name, _)| feeding.contains(name)).flat_map(|(_, series)| &series.entries);
    let written = written.filter(|(key, _)| is_feeding(key)).map(|(_, item)| item.location());
    removed.map(|(_, location)| location.clone()).chain(written).next()
}

fn per_node_alarms(cidr: &Effective) -> impl Iterator<Item = Mistake> {
    let has_scope = |alarm: &Table| alarm.entries.contains_key("across") || alarm.entries.contains_key("below");
    let is_per_node = move |series: &Table| {
        !series.entries.contains_key("use") && table(series, "alarm").is_some_and(|alarm| !has_scope(alarm))
    };
    all_series(cidr.root()).filter(move |(_, series)| is_per_node(series)).map(|(name, _)| {
        cidr.mistake(&KeyPath::keys(["series", name, "alarm"]), "this alarm counts per node")
            .with_hint("across = \"subcluster\" counts the sum over all nodes; across = \"node\" ends this note")
    })
}

/// Each series with its log, and a note if `logd` lacks that.
fn logs_of_series(cidr: &Effective, logd: &Table) -> Vec<((String, String), Option<Mistake>)> {
    let logs: Vec<&str> =
        table(logd, "log").into_iter().flat_map(|logs| logs.entries.keys()).map(|log| &**log).collect();
    let with_note = |(name, series): (&String, &Table)| {
        let Value::String(log) = &series.entries.get("log")?.value else { return None };
        let note = (!logs.contains(&log.as_str())).then(|| {
            let message = format!("logd.toml has no log {log:?}, so this series counts nothing");
            let hint = hint::for_unknown(log, &logs).unwrap_or_else(|| "add the log to logd.toml".into());
            cidr.mistake(&KeyPath::keys(["series", name, "log"]), message).with_hint(hint)
        });
        Some(((name.clone(), log.clone()), note))
    };
    all_series(cidr.root()).filter_map(with_note).collect()
}
