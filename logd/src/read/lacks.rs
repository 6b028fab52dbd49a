//! What a search could not see. An empty result must not look like a complete one.

use config_documents::schema::logd::PathPattern;
use serde::{Deserialize, Serialize};

use super::Filter;
use crate::manager::{catalog, coverage};
use crate::path::{rfc3339_local, root};

/// How a note begins if the manager cannot write. A client of another machine then prefers another manager.
pub(crate) const STALLED: &str = "lines may be missing: ";
/// The nodes that one note names. The others are counted.
const NAMED_NODES: usize = 10;

/// Why a manager does not have the newest lines.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Lacks {
    /// What keeps the manager from writing.
    pub stalled: Vec<String>,
    pub unreachable: Vec<Source>,
    pub behind: Vec<Source>,
}

/// A node, or one of its logs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Source {
    pub node: String,
    pub subcluster: String,
    /// All logs without one.
    pub log: Option<String>,
    /// The time of the first line that is missing, if it is known.
    pub since_us: Option<u64>,
}

impl Source {
    fn concerns(&self, filter: &Filter) -> bool {
        let allows = |allowed: &[String], name: &String| allowed.is_empty() || allowed.contains(name);
        let is_later = self.since_us.zip(filter.until_us).is_some_and(|(since_us, until_us)| until_us <= since_us);
        allows(&filter.nodes, &self.node)
            && allows(&filter.subclusters, &self.subcluster)
            && self.log.as_ref().is_none_or(|log| *log == filter.log)
            && !is_later
    }
}

/// The time from which on the files are complete, if the search begins before it.
pub fn complete_since(pattern: &PathPattern, filter: &Filter) -> Option<String> {
    let patterns = filter.former.iter().map(|former| former.pattern()).chain([pattern]);
    patterns.filter_map(|pattern| coverage::complete_since(pattern, &filter.log, filter.since_us)).max()
}

/// A sentence for each other reason why lines of a search may be missing. Blocks on the disk.
pub fn notes(pattern: &PathPattern, filter: &Filter) -> Vec<String> {
    let Lacks { stalled, unreachable, behind } = &filter.lacks;
    let mut notes: Vec<String> = stalled.iter().map(|why| format!("{STALLED}{why}")).collect();
    if let Some(nodes) = nodes_of(unreachable, filter) {
        notes.push(format!("the newest lines may be missing: the manager cannot reach {nodes}"));
    }
    if let Some(nodes) = nodes_of(behind, filter) {
        let first_us = behind.iter().filter(|source| source.concerns(filter)).map(|source| source.since_us).min();
        let lines =
            first_us.flatten().map_or("the newest lines".into(), |us| format!("lines since {}", rfc3339_local(us)));
        notes.push(format!("{lines} may be missing: the manager is behind with {} of {nodes}", filter.log));
    }
    notes.extend(note_of_links(pattern, filter));
    for former in filter.former.iter() {
        let pattern = former.pattern();
        if !former.is_present() {
            notes.push(format!(
                "older lines may be missing: {} lacks the files of a previous logfile; mount them, or run `logd \
                 accept-loss`",
                root(pattern).display()
            ));
        } else if !filter.applies_to(pattern) {
            notes.push(format!("older lines are left out: {pattern} does not separate the selected nodes"));
        } else {
            notes.extend(note_of_links(pattern, filter));
        }
    }
    notes
}

fn note_of_links(pattern: &PathPattern, filter: &Filter) -> Option<String> {
    let links = catalog::dangling_links(pattern, &filter.scope(std::slice::from_ref(&filter.log)));
    let first = links.first()?.display();
    Some(match links.len() {
        1 => format!("some lines may be missing: the target of the link {first} is missing"),
        all => format!("some lines may be missing: the targets of {all} links are missing, such as that of {first}"),
    })
}

fn nodes_of(sources: &[Source], filter: &Filter) -> Option<String> {
    let nodes: Vec<&str> = sources.iter().filter(|one| one.concerns(filter)).map(|one| one.node.as_str()).collect();
    match nodes.len() {
        0 => None,
        1..=NAMED_NODES => Some(nodes.join(", ")),
        all => Some(format!("{} and {} more", nodes[..NAMED_NODES].join(", "), all - NAMED_NODES)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn notes_name_only_what_the_search_selects() {
        let source = |node: &str| Source { node: node.into(), ..Source::default() };
        let behind = Source { log: Some("mail".into()), since_us: Some(50), ..source("n2") };
        let lacks = Lacks { stalled: Vec::new(), unreachable: vec![source("n1")], behind: vec![behind] };
        let all = Filter { log: "mail".into(), lacks, ..Filter::default() };
        let dir = tempfile::tempdir().unwrap();
        let pattern: PathPattern = format!("{}/%{{l}}", dir.path().display()).parse().unwrap();
        let found = notes(&pattern, &all);
        assert!(found[0].ends_with("cannot reach n1") && found[1].ends_with("behind with mail of n2"), "{found:?}");
        assert_eq!(notes(&pattern, &Filter { nodes: vec!["n2".into()], ..all.clone() }), found[1..]);
        assert_eq!(notes(&pattern, &Filter { log: "web".into(), ..all.clone() }), found[..1]);
        assert_eq!(notes(&pattern, &Filter { until_us: Some(50), ..all }), found[..1]);
    }
}
