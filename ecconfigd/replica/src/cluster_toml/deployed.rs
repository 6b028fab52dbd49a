//! The servers' entries in a `cluster.toml` that comes from a source.
//!
//! The source does not know of nodes that enrol. So a deployment keeps their entries, until the source names the node.

use std::collections::BTreeSet;

use config_documents::schema::cluster::ADDED_MARK;
use repos::{Draft, Oid, RepoPath};
use toml::Table;

use super::merge::{read, write};
use super::text::{nodes_of, with_entries, without_written_entries, written_entries};
use super::{FILE, FIRST_REMARK};
use crate::error::{Error, Result};

/// Returns the source's tree with the entries that servers wrote to the present one, for these nodes.
pub(crate) fn with_server_entries(
    draft: &mut Draft,
    source: Oid,
    present: Oid,
    registered: &BTreeSet<String>,
) -> Result<Oid> {
    let path = path();
    let exists = draft.entry(source, &path).map_err(Error::internal)?.is_some();
    let document = match read(draft, source, &path)? {
        Some(document) => document,
        // The gate refuses it.
        None if exists => return Ok(source),
        None => String::new(),
    };
    let present = read(draft, present, &path)?.unwrap_or_default();
    let completed = completed(&document, &present, registered);
    if completed == document { Ok(source) } else { write(draft, source, &path, completed) }
}

/// Whether two trees have the same document, apart from what the servers do: add, move and remove their entries.
pub(crate) fn is_same_for_operator(draft: &Draft, one: Oid, other: Oid) -> Result<bool> {
    let one = read(draft, one, &path())?.unwrap_or_default();
    let other = read(draft, other, &path())?.unwrap_or_default();
    Ok(has_same_settings(&one, &other))
}

/// Whether an operator has set anything in the document of a tree.
pub(crate) fn has_settings_of_operator(draft: &Draft, tree: Oid) -> Result<bool> {
    let document = read(draft, tree, &path())?.unwrap_or_default();
    let rest = without_written_entries(&with_first_entry_marked(&document));
    Ok(!rest.parse::<Table>().is_ok_and(|table| table.is_empty()))
}

fn path() -> RepoPath {
    FILE.parse().expect("the name of a file is a path")
}

/// An entry keeps its mark when it is copied to the source, or when an operator changes one of its values.
fn has_same_settings(one: &str, other: &str) -> bool {
    let common: BTreeSet<String> = nodes_of(one).intersection(&nodes_of(other)).cloned().collect();
    without_written_entries(one).trim_end() == without_written_entries(other).trim_end()
        && entries_without_subclusters(one, &common) == entries_without_subclusters(other, &common)
}

fn entries_without_subclusters(document: &str, nodes: &BTreeSet<String>) -> BTreeSet<String> {
    let mut entries = BTreeSet::new();
    for entry in written_entries(document, nodes) {
        let is_changed_by_servers = |line: &str| line.starts_with("subcluster") || line.starts_with("ready");
        let lines: Vec<&str> = entry.lines().filter(|line| !is_changed_by_servers(line)).collect();
        entries.insert(lines.join("\n"));
    }
    entries
}

fn completed(source: &str, present: &str, registered: &BTreeSet<String>) -> String {
    let unnamed: BTreeSet<String> = registered.difference(&nodes_of(source)).cloned().collect();
    with_entries(source, &written_entries(&with_first_entry_marked(present), &unnamed))
}

/// The first server writes its own entry too, with a remark at the address in place of the mark.
fn with_first_entry_marked(document: &str) -> String {
    let mut lines: Vec<String> = document.lines().map(str::to_owned).collect();
    if let Some(address) = lines.iter().position(|line| line.ends_with(FIRST_REMARK)).filter(|at| *at > 0) {
        lines[address] = lines[address].trim_end_matches(FIRST_REMARK).trim_end().to_owned();
        lines[address - 1].push_str(&format!("    {ADDED_MARK}"));
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "[node.n1]\naddress = \"h\"            # where the other nodes reach it\n";

    fn entry(node: &str) -> String {
        format!("\n[node.{node}]    # added by eccluster\nduravip = false\n")
    }

    fn nodes(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn unchanged_source_gives_the_present_document() {
        let present = format!("{FIRST}{}{}", entry("z"), entry("a"));
        assert_eq!(completed(FIRST, &present, &nodes(&["n1", "a", "z"])), present);
    }

    #[test]
    fn named_and_removed_nodes_lose_their_entries() {
        let present = format!("{FIRST}{}{}{}", entry("a"), entry("b"), entry("gone"));
        let source = format!("{FIRST}\n[node.a]\ngroups = [\"web\"]\n");
        assert_eq!(completed(&source, &present, &nodes(&["n1", "a", "b"])), format!("{source}{}", entry("b")));
    }

    #[test]
    fn edit_of_a_marked_entry_is_a_difference() {
        let deployed = format!("{FIRST}{}subcluster = \"west\"\n", entry("a"));
        for (present, is_same) in [
            (format!("{deployed}{}", entry("enrolled")), true),
            (deployed.replace("west", "east"), true),
            (FIRST.to_owned(), true),
            (deployed.replace("false", "true"), false),
            (deployed.replace("duravip = false\n", ""), false),
            (format!("{deployed}groups = [\"web\"]\n"), false),
        ] {
            assert_eq!(has_same_settings(&deployed, &present), is_same, "{present}");
        }
    }

    #[test]
    fn first_server_keeps_its_entry() {
        assert_eq!(completed("", FIRST, &nodes(&["n1"])), "[node.n1]    # added by eccluster\naddress = \"h\"\n");
    }

    #[test]
    fn entry_of_an_operator_follows_the_source() {
        let present = format!("{FIRST}{}groups = [\"web\"]\n", entry("a"));
        assert_eq!(completed(FIRST, &present, &nodes(&["n1", "a"])), FIRST);
    }
}
