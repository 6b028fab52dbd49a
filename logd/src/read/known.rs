//! Refuses names of logs, nodes and subclusters that do not exist: a typing error must not look like a log
//! without lines.

use std::collections::BTreeSet;
use std::path::PathBuf;

use config_documents::hint::nearest;
use config_documents::schema::logd::{PathPattern, PathPiece};
use ec_daemon::control::Failure;

use serde::{Deserialize, Serialize};

use super::Filter;
use super::lacks::Lacks;
use crate::manager::catalog::{find, has_any};
use crate::manager::identity;
use crate::manager::scope::Scope;
use crate::path::Names;

/// What the aggregated files of a manager contain.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Files {
    /// The `logfile` of the manager.
    pub pattern: String,
    pub logs: Vec<String>,
    #[serde(default)]
    pub nodes: Vec<String>,
    #[serde(default)]
    pub subclusters: Vec<String>,
    /// The directory of the manager's state.
    #[serde(default)]
    pub state: Option<PathBuf>,
    #[serde(default)]
    pub lacks: Lacks,
}

impl Files {
    /// Adds to a filter what it needs to know of the manager. Blocks on the disk.
    pub fn complete(&self, filter: &mut Filter) {
        filter.known_logs.clone_from(&self.logs);
        filter.former = self.state.as_deref().map(identity::former).unwrap_or_default().into();
        filter.lacks.clone_from(&self.lacks);
    }
}

/// Names that a hint lists.
const LISTED: usize = 12;

/// Refuses a log that neither the configuration nor any file has.
fn check_log(pattern: &PathPattern, log: &str, configured: &[String]) -> Result<(), Failure> {
    let logs = [log.to_owned()];
    // Only the hint needs the names of all files.
    let is_configured = configured.contains(&logs[0]);
    if !is_configured && pattern.has(&PathPiece::Log) && has_any(pattern, &Scope { logs: &logs, ..Scope::default() }) {
        return Ok(());
    }
    check("log", &logs, configured, || in_files(pattern, &PathPiece::Log, |names| names.log))
}

/// The same for all names of a filter.
pub fn check_names(pattern: &PathPattern, filter: &Filter, configured: &Files) -> Result<(), Failure> {
    check_log(pattern, &filter.log, &configured.logs)?;
    for (kind, piece, names) in
        [("node", PathPiece::Node, &filter.nodes), ("subcluster", PathPiece::Subcluster, &filter.subclusters)]
    {
        if !names.is_empty() && !pattern.has(&piece) {
            let message = format!("the lines of all {kind}s are in the same files: {pattern}");
            return Err(Failure::new(message).hint(format!("{piece} in logfile separates them")));
        }
    }
    let is_unseen = |node: &&String| {
        let scope = Scope { nodes: std::slice::from_ref(*node), ..Scope::default() };
        let is_in_former = || filter.former.iter().any(|former| !former.find(&scope).is_empty());
        !configured.nodes.contains(node) && !has_any(pattern, &scope) && !is_in_former()
    };
    let unseen: Vec<String> = filter.nodes.iter().filter(is_unseen).cloned().collect();
    check("node", &unseen, &configured.nodes, || in_files(pattern, &PathPiece::Node, |names| names.node))?;
    let subclusters = || in_files(pattern, &PathPiece::Subcluster, |names| names.subcluster);
    check("subcluster", &filter.subclusters, &configured.subclusters, subclusters)
}

/// What is no longer configured may still have files.
fn in_files(pattern: &PathPattern, piece: &PathPiece, of: fn(Names) -> String) -> BTreeSet<String> {
    if !pattern.has(piece) {
        return BTreeSet::new();
    }
    find(pattern).into_iter().map(|file| of(file.names)).collect()
}

fn check(
    kind: &str,
    names: &[String],
    configured: &[String],
    in_files: impl FnOnce() -> BTreeSet<String>,
) -> Result<(), Failure> {
    if names.iter().all(|name| configured.contains(name)) {
        return Ok(());
    }
    let mut known = in_files();
    known.extend(configured.iter().cloned());
    let Some(unknown) = names.iter().find(|name| !known.contains(*name)) else { return Ok(()) };
    let failure = Failure::new(format!("there is no {kind} {unknown}")).code("not_found");
    Err(match hint(unknown, &known.into_iter().collect::<Vec<_>>()) {
        Some(hint) => failure.hint(hint),
        None => failure,
    })
}

/// The nearest of the known names, else the first ones.
pub fn hint(written: &str, known: &[String]) -> Option<String> {
    match nearest(written, known.iter().map(String::as_str)) {
        Some(near) => Some(format!("did you mean {near}?")),
        None if known.is_empty() => None,
        None if known.len() <= LISTED => Some(format!("there are {}", known.join(", "))),
        None => Some(format!("there are {} and {} more", known[..LISTED].join(", "), known.len() - LISTED)),
    }
}
