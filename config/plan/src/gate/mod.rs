//! The gate: the checks that every change passes before it is proposed.
//!
//! Every write path (push, API, console, command line, mirror) passes its proposed trees to [`check`];
//! `eccfg validate` runs the same code on a working copy with [`check_tree`], without a server. A change is
//! refused when a changed file has invalid syntax for its extension, when a document has unknown keys or
//! values of the wrong type, when the daemon of any affected node would refuse its effective document, or
//! when the change is too large. A mistake has file, line and column. What is accepted although it probably
//! has no effect, or was accepted before, is a note.
//!
//! The gate is a pure function of [`Files`]: it does not know git, and its result depends neither on the
//! clock nor on the order of arrival, so all replicas get the same. (Templates have a time limit, and a note
//! says when it was not enough.) Its work is proportional to the change: an unchanged file is read only as a
//! layer of a changed document, and only once; nodes with the same layers are validated once, and so are
//! addresses that nodes with different layers share.
//!
//! Non-goals: names that could harm a checkout, submodules and links are refused where git trees are read
//! (`repos`); path permissions belong to accounts, and [`control`](crate::control) tells them which changes run
//! commands. JSON Schema files under `.schemas/` and external validators will be further stages that add to the same
//! mistakes.

mod addresses;
mod block_lists;
pub(crate) mod cidr;
mod content;
mod costly;
mod credentials;
mod density;
mod duplicates;
pub(crate) mod essential;
mod layers;
mod local_facts;
pub(crate) mod never_lists;
mod nodes;
mod paths;
mod plans;
mod rendered;
mod rings;
mod rules;
mod services;
mod syntax;
mod template_inputs;
mod tree;
mod units;
mod unread;
mod unrendered;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use crate::NodeSpec;
pub(crate) use block_lists::LISTS;
pub(crate) use cidr::FIREWALL_LISTS;
pub use config_documents::{Files, FilesError, Mistake};
pub use costly::WasAccepted;
pub(crate) use costly::perform_job;
pub use credentials::{CredentialRules, SearchHistory, UnlimitedFiles};
pub use paths::oversized;
pub(crate) use plans::is_new_mistake;
use serde::{Deserialize, Serialize};
pub use syntax::check_syntax;
pub use tree::{Tree, check_tree, unparsable_templates};

pub use ec_wire::GLOBAL;

/// Mistakes reported per change. The others are only counted: they show up once these are corrected.
pub const MAX_MISTAKES: usize = 100;

/// Notes reported per change.
pub const MAX_NOTES: usize = 20;

/// A proposed change of one or several repositories, with their trees as they would be after it.
pub struct Proposal<'a> {
    /// All repositories by name, including unchanged ones: a change of `global` is validated against all
    /// subclusters. Repositories that the change does not affect are never read.
    pub repos: BTreeMap<String, ProposedRepo<'a>>,
    /// The nodes that have joined or enrolled, from the replicated state.
    pub nodes: Vec<RegisteredNode>,
    /// Set if the same change was accepted on a former state: the paths, by repository, that others have
    /// changed since then. Only what both changes affect is validated again.
    pub meanwhile: Option<BTreeMap<String, Vec<String>>>,
}

/// A repository after the proposed change.
pub struct ProposedRepo<'a> {
    /// The tree after the change; paths are relative to the repository's root.
    pub files: &'a dyn Files,
    /// The former content of the changed files, if there is one: checks that a former release did not have
    /// apply only to what is new.
    pub before: Option<&'a dyn Files>,
    /// Empty when the repository does not change.
    pub changes: Vec<Change>,
}

/// A changed path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Relative to the repository's root; bytes, because git does not require UTF-8.
    pub path: Vec<u8>,
    pub kind: ChangeKind,
}

/// The type of a changed path after the change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    File {
        /// The length, if it is known without reading the file. [`check_tree`] leaves it out.
        size: Option<u64>,
    },
    /// A symbolic link, which the gate does not follow.
    Symlink,
    Deleted,
}

/// A node of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RegisteredNode {
    pub name: String,
    /// As in its certificate.
    pub subcluster: String,
}

/// Limits for the size of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GateLimits {
    /// For each file.
    pub file_bytes: u64,
    /// For the total of all files that a change adds or modifies, in all repositories.
    pub commit_bytes: u64,
    pub commit_paths: usize,
    /// For rendering the templates that a change affects, on all nodes together.
    pub render_time: Duration,
}

impl Default for GateLimits {
    fn default() -> Self {
        (&config_documents::schema::ecconfigd::Limits::default()).into()
    }
}

impl From<&config_documents::schema::ecconfigd::Limits> for GateLimits {
    fn from(limits: &config_documents::schema::ecconfigd::Limits) -> Self {
        Self {
            file_bytes: limits.file_size.bytes(),
            commit_bytes: limits.commit_size.bytes(),
            commit_paths: limits.commit_paths as usize,
            render_time: limits.render_time.get(),
        }
    }
}

/// The result of the gate.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Report {
    /// Sorted by location, without duplicates, at most [`MAX_MISTAKES`].
    pub mistakes: Vec<Mistake>,
    /// The number of further mistakes.
    pub more: usize,
    /// What is accepted and probably a mistake; sorted, at most [`MAX_NOTES`].
    pub notes: Vec<Mistake>,
    /// The subclusters in which the change is known to leave the plans of all nodes as they are.
    pub unaffected: BTreeSet<String>,
}

impl Report {
    /// True when the change is accepted.
    pub fn is_pass(&self) -> bool {
        self.mistakes.is_empty()
    }

    /// One line per mistake, for a terminal or a git client.
    pub fn lines(&self) -> Vec<String> {
        let mut lines: Vec<String> = self.mistakes.iter().map(Mistake::to_string).collect();
        if self.more > 0 {
            lines.push(format!("… and {} more", self.more));
        }
        lines
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lines().join("\n"))
    }
}

impl RegisteredNode {
    pub fn of(spec: &NodeSpec) -> Self {
        Self { name: spec.name.clone(), subcluster: spec.subcluster.clone() }
    }
}

/// What the gate needs beside a [`Proposal`].
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The nodes whose plans have to be possible.
    pub nodes: &'a [NodeSpec],
    pub limits: &'a GateLimits,
    /// Without it, the report does not say why a template fails: that can show any of its inputs.
    pub may_quote: bool,
    /// The change calls itself a revert. Then a deleted file gives way to the one that the machine had before.
    pub claims_revert: bool,
    pub was_accepted: WasAccepted<'a>,
    /// The trees before the change, by repository, where [`ProposedRepo::before`] has moved files at their new paths.
    pub former_trees: &'a BTreeMap<String, &'a dyn Files>,
}

/// Validates a change. Blocks while it reads files. An error means that a tree could not be read; invalid
/// content results in mistakes.
pub fn check(proposal: &Proposal<'_>, context: Context<'_>) -> Result<Report, FilesError> {
    check_with_history(proposal, context, &BTreeMap::new(), &|_| Ok(()))
}

/// The same on a server, which has the history, and whose trees refuse to read large files. `unlimited` has the changed
/// repositories.
pub fn check_with_history(
    proposal: &Proposal<'_>,
    context: Context<'_>,
    unlimited: &BTreeMap<String, UnlimitedFiles<'_>>,
    search_history: SearchHistory<'_>,
) -> Result<Report, FilesError> {
    let Context { limits, may_quote, was_accepted, .. } = context;
    let precedents = credentials::Precedents { proposal, unlimited, search_history };
    let mut collector = Collector::default();
    paths::check(proposal, limits, &mut collector);
    if collector.is_empty() {
        // A change that exceeds a limit is not read at all.
        costly::check(proposal, was_accepted, &mut collector)?;
        services::check_templates(proposal, context, &mut collector)?;
        credentials::check(precedents, &mut collector)?;
    }
    if collector.is_empty() {
        template_inputs::check(proposal, limits, &mut collector)?;
        local_facts::check(proposal, was_accepted, &mut collector)?;
    }
    if collector.is_empty() {
        // Templates of invalid documents would only repeat their mistakes.
        let mut withheld = Collector::default();
        let receiver = if may_quote { &mut collector } else { &mut withheld };
        collector.unaffected = plans::check(proposal, context, precedents, receiver)?;
        if !withheld.is_empty() {
            collector.add(Mistake::whole("", "a template with hidden inputs cannot be rendered"));
        }
        rings::check(proposal, &mut collector)?;
    }
    Ok(collector.report())
}

/// The parts of the gate that parse committed files, and may run in a worker.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Stage {
    /// Each changed file by itself.
    Files,
    /// The merged documents of the nodes.
    Documents,
}

impl Stage {
    fn run(self, proposal: &Proposal<'_>, collector: &mut Collector) -> Result<(), FilesError> {
        match self {
            Self::Files => {
                density::check(proposal, collector)?;
                if !collector.is_over_limit {
                    content::check(proposal, collector)?;
                }
            }
            Self::Documents => {
                block_lists::check(proposal, collector)?;
                nodes::check(proposal, collector)?;
                if collector.is_empty() {
                    services::check(proposal, collector)?;
                }
            }
        }
        Ok(())
    }
}

/// Collects mistakes for a report. One that many nodes share is listed once.
#[derive(Default)]
struct Collector {
    /// The keys have no node.
    mistakes: BTreeMap<Mistake, Nodes>,
    more: usize,
    notes: BTreeSet<Mistake>,
    /// A file has too many keys or patterns to be parsed.
    is_over_limit: bool,
    unaffected: BTreeSet<String>,
}

#[derive(Default)]
struct Nodes {
    /// The file is invalid by itself. Naming the nodes that use it would add nothing.
    by_itself: bool,
    first: Option<String>,
    more: u32,
}

/// Distinct mistakes held while a change is validated. Further ones are only counted, which bounds the
/// memory.
const MAX_COLLECTED: usize = 10 * MAX_MISTAKES;

impl Collector {
    fn is_empty(&self) -> bool {
        self.mistakes.is_empty() && self.more == 0
    }

    /// Adds a mistake that does not depend on a node.
    fn add(&mut self, mistake: Mistake) {
        if let Some(nodes) = self.entry(mistake) {
            *nodes = Nodes { by_itself: true, ..Nodes::default() };
        }
    }

    /// Adds something that is no reason to refuse the change.
    fn note(&mut self, mistake: Mistake) {
        if self.notes.len() < MAX_NOTES {
            self.notes.insert(mistake);
        }
    }

    /// Adds a mistake about the effective document of some nodes.
    fn add_for(&mut self, mistake: Mistake, nodes: &[String]) {
        let Some(entry) = self.entry(mistake).filter(|entry| !entry.by_itself) else { return };
        for node in nodes {
            match &mut entry.first {
                None => entry.first = Some(node.clone()),
                Some(first) => {
                    entry.more += 1;
                    if node < first {
                        first.clone_from(node);
                    }
                }
            }
        }
    }

    /// Adds what a worker has found.
    fn add_report(&mut self, report: Report) {
        for mistake in report.mistakes {
            let nodes =
                Nodes { by_itself: mistake.node.is_none(), first: mistake.node.clone(), more: mistake.more_nodes };
            if let Some(entry) = self.entry(Mistake { node: None, more_nodes: 0, ..mistake })
                && !entry.by_itself
            {
                *entry = nodes;
            }
        }
        self.more += report.more;
        report.notes.into_iter().for_each(|note| self.note(note));
    }

    /// The entry of a mistake; `None` when the collector is full.
    fn entry(&mut self, mistake: Mistake) -> Option<&mut Nodes> {
        if self.mistakes.len() >= MAX_COLLECTED && !self.mistakes.contains_key(&mistake) {
            self.more += 1;
            return None;
        }
        Some(self.mistakes.entry(mistake).or_default())
    }

    fn report(self) -> Report {
        let total = self.mistakes.len() + self.more;
        let with_nodes =
            |(mistake, nodes): (Mistake, Nodes)| Mistake { node: nodes.first, more_nodes: nodes.more, ..mistake };
        let mistakes: Vec<Mistake> = self.mistakes.into_iter().take(MAX_MISTAKES).map(with_nodes).collect();
        let notes = self.notes.into_iter().collect();
        Report { more: total - mistakes.len(), mistakes, notes, unaffected: self.unaffected }
    }
}
