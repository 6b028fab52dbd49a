//! The entries of `cluster.toml` in a rollback.
//!
//! An entry returns to what it was, unless the earlier one is [outdated](Entries::is_outdated). The document is edited
//! as text, so that its comments stay, and the parser confirms the result.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::KeyPath;
use config_documents::schema::cluster::ADDED_MARK;
use toml::{Table, Value};

/// One version of `cluster.toml`.
#[derive(Debug)]
pub struct Entries {
    text: String,
    nodes: Table,
}

/// A text from which the tables of some nodes were taken.
#[derive(Default)]
struct Split {
    rest: String,
    /// The headers and keys of each node.
    tables: BTreeMap<String, String>,
}

impl Entries {
    /// A text that is not valid has no entries. The gate accepts no such text.
    pub fn parse(text: &str) -> Self {
        Self { text: text.to_owned(), nodes: nodes_of(text) }
    }

    /// Returns the nodes whose entries differ, or that only one of the versions has.
    pub fn differences(&self, other: &Self) -> BTreeSet<String> {
        let all = self.nodes.keys().chain(other.nodes.keys());
        all.filter(|node| self.entry(node) != other.entry(node)).cloned().collect()
    }

    /// Whether the step from `before` to `after` changes entries, and is a rollback to this version.
    pub fn is_restored_by(&self, before: &Self, after: &Self) -> bool {
        // The history does not say which nodes were enrolled, so the result does.
        let is_kept = |node: &String| {
            before.entry(node) == after.entry(node) && self.is_outdated(node, after.subcluster_of(node), before)
        };
        self.differences(after).iter().all(is_kept) && !before.differences(after).is_empty()
    }

    /// Whether a node has enrolled, moved, got another address or been removed since this version. `subcluster` is the one in which the node
    /// is enrolled now.
    pub(super) fn is_outdated(&self, node: &str, subcluster: Option<&str>, present: &Self) -> bool {
        match subcluster {
            Some(_) if self.subcluster_of(node) != subcluster => true,
            // The servers maintain the entry of a pool's member.
            Some(_) if present.entry(node).is_some_and(|entry| entry.get("pool").is_some()) => true,
            Some(_) => self.is_added_by_server(node) && self.address_of(node) != present.address_of(node),
            // Servers add only enrolled nodes. Any other entry may be that of a planned machine.
            None => present.entry(node).is_none() && self.is_added_by_server(node),
        }
    }

    /// Returns the text of this version without the entries of these nodes, if they can be cut by lines.
    pub fn without(&self, nodes: &BTreeSet<String>) -> Option<String> {
        let mut expected = self.nodes.clone();
        expected.retain(|node, _| !nodes.contains(node));
        let text = split(&self.text, nodes).rest;
        (nodes_of(&text) == expected).then_some(text)
    }

    /// Returns the text of this version, in which these nodes have the entries of `present`, or none.
    pub(super) fn with_entries_of(&self, present: &Self, nodes: &BTreeSet<String>) -> String {
        let mut expected = self.nodes.clone();
        for node in nodes {
            match present.entry(node) {
                Some(entry) => expected.insert(node.clone(), entry.clone()),
                None => expected.remove(node.as_str()),
            };
        }
        // Another order of the same entries is worth no commit.
        if expected == present.nodes {
            return present.text.clone();
        }
        let mut text = split(&self.text, nodes).rest;
        let mut tables = split(&present.text, nodes).tables;
        for (node, entry) in present.nodes.iter().filter(|(node, _)| nodes.contains(node.as_str())) {
            let table = tables.remove(node).unwrap_or_else(|| document_of(table_of(node, entry.clone())));
            append(&mut text, &table);
        }
        // An inline table can be neither extended nor cut by lines.
        if nodes_of(&text) == expected { text } else { document_of(expected) }
    }

    fn entry(&self, node: &str) -> Option<&Value> {
        self.nodes.get(node)
    }

    fn address_of(&self, node: &str) -> Option<&Value> {
        self.entry(node)?.get("address")
    }

    fn subcluster_of(&self, node: &str) -> Option<&str> {
        Some(self.entry(node)?.get("subcluster").and_then(Value::as_str).unwrap_or("default"))
    }

    fn is_added_by_server(&self, node: &str) -> bool {
        let header = format!("[{}]", KeyPath::keys(["node", node]));
        let mut marked = self.text.lines().filter_map(|line| line.trim_end().strip_suffix(ADDED_MARK));
        marked.any(|found| found.trim() == header)
    }
}

fn nodes_of(text: &str) -> Table {
    let mut document: Table = text.parse().unwrap_or_default();
    match document.remove("node") {
        Some(Value::Table(nodes)) => nodes,
        _ => Table::new(),
    }
}

fn document_of(nodes: Table) -> String {
    table_of("node", Value::Table(nodes)).to_string()
}

fn table_of(key: &str, value: Value) -> Table {
    let mut table = Table::new();
    table.insert(key.to_owned(), value);
    table
}

/// Takes the tables of these nodes out of a text, as far as they have headers of their own.
fn split(text: &str, nodes: &BTreeSet<String>) -> Split {
    let mut parts = Split::default();
    let mut owner: Option<String> = None;
    for line in text.split_inclusive('\n') {
        let content = line.trim();
        if content.starts_with('[') {
            owner = nodes_of(content).keys().find(|node| nodes.contains(node.as_str())).cloned();
            // The empty line before a table goes with it.
            if owner.is_some() && parts.rest.ends_with("\n\n") {
                parts.rest.pop();
            }
        }
        // A comment may be about the next table.
        let is_setting = !content.is_empty() && !content.starts_with('#');
        match &owner {
            Some(node) if is_setting => parts.tables.entry(node.clone()).or_default().push_str(line),
            _ => parts.rest.push_str(line),
        }
    }
    parts
}

/// Adds a table after an empty line.
fn append(text: &mut String, table: &str) {
    while !text.is_empty() && !text.ends_with("\n\n") {
        text.push('\n');
    }
    text.push_str(table);
}
