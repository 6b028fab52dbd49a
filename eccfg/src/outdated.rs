//! Where the nodes do not run the files that a preview starts from.
//!
//! The lines of a preview are those of the edits against the working copy's revisions. A service that has failed, waits for
//! another one or waits for its ring runs other files, so its node changes in more lines than these. That is said in notes.
//!
//! Non-goal: knowing whether the edits correct a failure. `eccfg try` asks the nodes.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use config_plan::{Change, NodeSpec};
use ec_wire::Head;
use ec_wire::changes::WORKING_COPY;
use ec_wire::report::Partial;
use repos::Oid;
use repos::worktree::WorkingCopy;

use crate::context::blocking;
use crate::error::CommandError;
use crate::node_specs::Reported;
use crate::trees::{CommittedFiles, with_edits};
use crate::update::{self, UpdateError};

/// By repository.
type Heads = BTreeMap<String, Head>;

/// A service whose files on some nodes are not those of the working copy's revisions.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Outdated {
    service: String,
    /// The revisions that it runs, in words. `None` if it was never installed.
    runs: Option<String>,
    /// The working copy's revisions of the same repositories.
    base: String,
    cause: Cause,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// No failure keeps it back, as when its ring has not begun.
    NoFailure,
    HasFailed,
    WaitsFor(String),
    /// It waits for a service that the edits change.
    LetInBy {
        corrected: String,
        /// The node's failed services that the edits do not change. A report names only one that a service waits for.
        other_failures: Vec<String>,
    },
}

/// What the servers know about one node.
#[derive(Clone, Copy)]
struct Node<'a> {
    spec: &'a NodeSpec,
    runs: &'a Partial,
    /// The service that its failure is blamed on.
    failed: Option<&'a String>,
}

/// Returns the outdated services, each with its nodes. `only` names the one node that counts.
pub async fn services(
    wc: &WorkingCopy,
    edited: &BTreeSet<String>,
    reported: &Reported,
    only: Option<&str>,
) -> Result<BTreeMap<Outdated, Vec<String>>, CommandError> {
    let mut reported = reported.clone();
    reported.nodes.retain(|node| only.is_none_or(|only| node.name == only));
    let wc = wc.clone();
    let edited = edited.clone();
    blocking(move || find(&wc, &edited, &reported)).await
}

impl Outdated {
    /// Returns the note about these nodes.
    pub fn note(&self, nodes: &str) -> String {
        let Self { service, runs, base, cause } = self;
        let state = match runs {
            Some(runs) => format!("{service} runs {runs} on {nodes}, and its files differ in {base}"),
            None => format!("{service} of {base} is not installed on {nodes}"),
        };
        match cause {
            Cause::NoFailure => state,
            Cause::HasFailed => format!("{state}; it has failed"),
            Cause::WaitsFor(failed) => format!("{state}; it waits for {failed}"),
            Cause::LetInBy { corrected, other_failures } => {
                let mut note = format!("{state}; if these edits correct {corrected}, {service} gets {base} too");
                if !other_failures.is_empty() {
                    note.push_str(&format!(", unless it also waits for {}", other_failures.join(" or ")));
                }
                note
            }
        }
    }
}

/// Leaves out the plans that cannot be made, because the command reports those itself. Blocks.
fn find(
    wc: &WorkingCopy,
    edited: &BTreeSet<String>,
    reported: &Reported,
) -> Result<BTreeMap<Outdated, Vec<String>>, UpdateError> {
    let base = update::bases(wc)?;
    let committed = CommittedFiles::open(wc)?;
    let after = with_edits(&committed, wc.root(), edited);
    let mut found: BTreeMap<Outdated, Vec<String>> = BTreeMap::new();
    let Ok(edits) = Change::new(&committed, &after, edited) else { return Ok(found) };

    // Nodes that run the same revisions share the trees and their planners.
    for (heads, nodes) in by_revisions(reported).into_iter().filter(|(heads, _)| **heads != base) {
        for (node, services) in outdated_at(wc, heads, &committed, &nodes) {
            let changed = edits.services_on(node.spec).unwrap_or_default();
            for service in services {
                found.entry(node.describe(service, &base, &changed)).or_default().push(node.spec.name.clone());
            }
        }
    }
    found.values_mut().for_each(|nodes| nodes.sort());
    Ok(found)
}

/// Lists each node under all revisions that one of its services runs.
fn by_revisions(reported: &Reported) -> HashMap<&Heads, Vec<Node<'_>>> {
    let mut alike: HashMap<&Heads, Vec<Node<'_>>> = HashMap::new();
    for spec in &reported.nodes {
        let Some(runs) = reported.runs.get(&spec.name) else { continue };
        let node = Node { spec, runs, failed: reported.failed_services.get(&spec.name) };
        let mut distinct: HashSet<&Heads> = runs.held.values().map(|held| &held.runs).collect();
        distinct.insert(&runs.revisions);
        for heads in distinct {
            alike.entry(heads).or_default().push(node);
        }
    }
    alike
}

/// Returns for each of these nodes the services that run `heads`, and have other plans in `committed`. A working copy may lack
/// the objects of `heads`, as it does before a pull. Then nothing is known.
fn outdated_at<'a>(
    wc: &WorkingCopy,
    heads: &Heads,
    committed: &CommittedFiles,
    nodes: &[Node<'a>],
) -> Vec<(Node<'a>, BTreeSet<String>)> {
    if heads.is_empty() {
        return nodes.iter().map(|node| (*node, node.never_installed())).collect();
    }
    let mut outdated = Vec::new();
    let Some(running) = files_at(wc, heads) else { return outdated };
    let Ok(paths) = committed.paths_changed_since(&running) else { return outdated };
    let Ok(change) = Change::new(&running, committed, &paths) else { return outdated };
    for node in nodes {
        let mut services = change.services_on(node.spec).unwrap_or_default();
        services.retain(|service| node.runs_of(service) == heads);
        if !services.is_empty() {
            outdated.push((*node, services));
        }
    }
    outdated
}

fn files_at(wc: &WorkingCopy, heads: &Heads) -> Option<CommittedFiles> {
    let mut commits = BTreeMap::new();
    for (repo, head) in heads {
        commits.insert(repo.clone(), head.commit.parse::<Oid>().ok()?);
    }
    CommittedFiles::at(wc, &commits).ok()
}

impl Node<'_> {
    fn runs_of(&self, service: &str) -> &Heads {
        self.runs.held.get(service).map_or(&self.runs.revisions, |held| &held.runs)
    }

    fn never_installed(&self) -> BTreeSet<String> {
        let absent = self.runs.held.iter().filter(|(name, held)| held.runs.is_empty() && *name != WORKING_COPY);
        absent.map(|(name, _)| name.clone()).collect()
    }

    /// `changed` are the services that the edits change.
    fn describe(&self, service: String, base: &Heads, changed: &BTreeSet<String>) -> Outdated {
        let heads = self.runs_of(&service);
        let mut runs = Vec::new();
        let mut lacks = Vec::new();
        for (repo, head) in base.iter().filter(|(repo, head)| heads.get(*repo) != Some(*head)) {
            runs.extend(heads.get(repo).map(|own| format!("r{} of {repo}", own.revision)));
            lacks.push(format!("r{} of {repo}", head.revision));
        }
        let runs = (!runs.is_empty()).then(|| runs.join(" and "));
        let cause = self.cause(&service, changed);
        Outdated { service, runs, base: lacks.join(" and "), cause }
    }

    fn cause(&self, service: &str, changed: &BTreeSet<String>) -> Cause {
        let Some(failed) = self.failure_behind(service) else { return Cause::NoFailure };
        if failed == service {
            return Cause::HasFailed;
        }
        if !changed.contains(failed) {
            return Cause::WaitsFor(failed.to_owned());
        }
        let mut other_failures = Vec::new();
        for (name, held) in &self.runs.held {
            if held.failure.is_some() && !changed.contains(name) {
                other_failures.push(name.clone());
            }
        }
        Cause::LetInBy { corrected: failed.to_owned(), other_failures }
    }

    /// Returns the failed service that keeps a service back. That may be the service itself.
    fn failure_behind(&self, service: &str) -> Option<&str> {
        match self.runs.held.get_key_value(service) {
            Some((name, held)) if held.failure.is_some() => Some(name.as_str()),
            Some((_, held)) => held.behind.as_deref(),
            // A node that has not held the failed service has refused the whole update.
            None => self.failed.filter(|failed| !self.runs.held.contains_key(*failed)).map(String::as_str),
        }
    }
}
