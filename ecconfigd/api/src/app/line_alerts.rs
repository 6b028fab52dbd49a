//! The alerts on lines that each node's `cidr.toml` has at the newest revision.
//!
//! A symptom names only its series. The diagnosis also needs the series' log and patterns, and which other nodes have it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use config_documents::schema::cidr::{Across, Alarm, Cidr, LogSource, Series};
use config_documents::{ConfError, DocumentKind, Files, NodeConf};
use ec_wire::sync::locked;
use ecconfigd_replica::entry::RepoName;

use super::App;
use super::node_repos::NodeRepos;
use super::required_daemons::RequiredDaemons;
use crate::app::diagnosis::findings::lines::LineSearch;
use crate::problem::ApiError;

/// A finding begins a little after its last line, and clocks differ.
const MARGIN_MS: u64 = 60 * 1000;
/// For missing lines, a search shows the last ones that did arrive.
const LAST_LINES_MS: u64 = 24 * 3600 * 1000;
/// A longer expression would not fit into a link, which then shows all lines of the time.
const MAX_FIND_BYTES: usize = 500;

/// By node and series.
pub(crate) type LineAlerts = BTreeMap<String, Arc<BTreeMap<String, LineAlert>>>;

/// A series whose alarm counts lines.
#[derive(Debug)]
pub(crate) struct LineAlert {
    pub log: String,
    pub alarm: Alarm,
    find: String,
    /// The nodes that store the lines.
    managers: Vec<String>,
}

/// The newest result, with the daemons that it was read for. Those are replaced when a node or a head changes.
#[derive(Default)]
pub(super) struct Cache(Mutex<(Arc<RequiredDaemons>, Arc<LineAlerts>)>);

impl App {
    /// Leaves out the nodes whose documents cannot be read, which their daemons report. Blocks.
    pub(crate) fn line_alerts(&self, needs: &Arc<RequiredDaemons>) -> Arc<LineAlerts> {
        let mut known = locked(&self.line_alerts.0);
        if !Arc::ptr_eq(&known.0, needs) {
            *known = (needs.clone(), Arc::new(self.read_line_alerts(needs)));
        }
        known.1.clone()
    }

    fn read_line_alerts(&self, needs: &RequiredDaemons) -> LineAlerts {
        let mut by_subcluster: BTreeMap<RepoName, Vec<String>> = BTreeMap::new();
        for node in self.core.nodes().all() {
            if needs.get(&node.name).is_some_and(|daemons| daemons.iter().any(|daemon| daemon == "cidr")) {
                by_subcluster.entry(node.subcluster.clone()).or_default().push(node.name.to_string());
            }
        }
        let mut alerts = LineAlerts::new();
        for (subcluster, nodes) in by_subcluster {
            match self.line_alerts_in(&subcluster, &nodes) {
                Ok(found) => alerts.extend(found),
                Err(error) => tracing::debug!("the alerts on lines are not known: {}", error.problem().detail),
            }
        }
        alerts
    }

    fn line_alerts_in(&self, subcluster: &RepoName, nodes: &[String]) -> Result<LineAlerts, ApiError> {
        let files = NodeRepos::current(self, subcluster)?.open()?;
        of_nodes(&files, nodes).map_err(|error| ApiError::internal(&error))
    }
}

impl LineAlert {
    /// The lines behind a finding of this node. `None` without a manager, from which the console would read them.
    pub(crate) fn search(&self, node: &str) -> Option<LineSearch> {
        let manager = match self.managers.as_slice() {
            [] => return None,
            [only] => Some(only.clone()),
            _ => None,
        };
        let margin_ms = if self.alarm.is_minimum { LAST_LINES_MS } else { MARGIN_MS };
        Some(LineSearch {
            log: self.log.clone(),
            find: self.find.clone(),
            node: (self.alarm.across == Across::Node).then(|| node.to_owned()),
            manager,
            lookback_ms: self.alarm.within.as_millis() + margin_ms,
        })
    }
}

/// Nodes with the same layers share one reading, which compiles all patterns.
fn of_nodes(files: &dyn Files, nodes: &[String]) -> Result<LineAlerts, ConfError> {
    let Some(first) = nodes.first() else { return Ok(LineAlerts::new()) };
    let first = NodeConf::read(files, first, None)?;
    let mut by_layers: BTreeMap<Vec<String>, Arc<BTreeMap<String, LineAlert>>> = BTreeMap::new();
    let mut alerts = LineAlerts::new();
    for node in nodes {
        let conf = first.for_node(node);
        let mut layers = Vec::new();
        for kind in [DocumentKind::Cidr, DocumentKind::Logd] {
            layers.extend(conf.search_path().layers_of(kind.file_name()));
        }
        layers.retain(|path| !matches!(files.kind(path), Ok(None)));
        let shared = by_layers.entry(layers).or_insert_with(|| Arc::new(of_node(&conf).unwrap_or_default()));
        alerts.insert(node.clone(), shared.clone());
    }
    Ok(alerts)
}

fn of_node(conf: &NodeConf<'_>) -> Result<BTreeMap<String, LineAlert>, ConfError> {
    let cidr: Cidr = conf.load()?;
    let logd = conf.document(DocumentKind::Logd)?.to_json();
    let managers: Vec<String> =
        logd["managers"].as_object().into_iter().flatten().map(|(name, _)| name.clone()).collect();
    let mut alerts = BTreeMap::new();
    for (name, series) in cidr.series {
        if let Series { source: Some(source), alarm: Some(alarm), .. } = series
            && alarm.counts_lines
        {
            let find = expression(&source);
            alerts.insert(name, LineAlert { log: source.log, alarm, find, managers: managers.clone() });
        }
    }
    Ok(alerts)
}

/// One expression for all patterns. cidr also tries a pattern on a line without its header, and a search does not. So an
/// anchor at the beginning is dropped.
fn expression(source: &LogSource) -> String {
    let patterns = source.patterns.iter().map(|pattern| pattern.regex().as_str().trim_start_matches('^'));
    let expression = match patterns.collect::<Vec<_>>().as_slice() {
        [only] => (*only).to_owned(),
        several => format!("(?:{})", several.join(")|(?:")),
    };
    if expression.len() > MAX_FIND_BYTES { String::new() } else { expression }
}
