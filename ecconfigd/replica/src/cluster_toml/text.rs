//! Edits the text of `cluster.toml`: appends entries, and removes one that is as a server wrote it.
//!
//! Everything else stays as it is, byte for byte: comments, order, format, line ends. So the document is
//! edited as text, and the parser only confirms that nothing but the entry has changed.

use std::collections::BTreeSet;
use std::ops::Range;

use config_documents::KeyPath;
use config_documents::schema::cluster::ADDED_MARK as MARK;
use toml::{Table, Value};

/// The keys that a server writes.
const KEYS: [&str; 4] = ["address", "subcluster", "ports", "duravip"];
/// The further keys that it writes for a member of a pool.
const POOL_KEYS: [&str; 3] = ["groups", "pool", "ready"];
/// The port that `cluster.toml` omits.
const DEFAULT_PORT: u16 = 2027;

/// The entry of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) node: String,
    /// The host at which the other nodes reach it, if that is known.
    pub(crate) host: Option<String>,
    /// The port of its ecconfigd, if it has one.
    pub(crate) port: Option<u16>,
    pub(crate) subcluster: String,
    /// Whether it takes part in DuraVIP.
    pub(crate) duravip: bool,
}

impl std::fmt::Display for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let quoted = |text: &str| Value::String(text.to_owned());
        writeln!(f, "{}    {MARK}", header(&self.node))?;
        if let Some(host) = &self.host {
            writeln!(f, "address = {}", quoted(host))?;
        }
        writeln!(f, "subcluster = {}", quoted(&self.subcluster))?;
        if let Some(port) = self.port.filter(|port| *port != DEFAULT_PORT) {
            writeln!(f, "ports = {{ ecconfigd = {port} }}")?;
        }
        if !self.duravip {
            writeln!(f, "duravip = false")?;
        }
        Ok(())
    }
}

fn header(node: &str) -> String {
    // Quotes a name with dots.
    format!("[{}]", KeyPath::keys(["node", node]))
}

/// Whether the document has a table for this node. It is not parsed.
pub(crate) fn has_header(text: &str, node: &str) -> bool {
    let header = header(node);
    text.lines().any(|line| line.trim_start().starts_with(&header))
}

/// The members of pools that the document names; none if it is not valid.
pub(super) fn pool_members_of(text: &str) -> BTreeSet<String> {
    let document: Table = text.parse().unwrap_or_default();
    let nodes = document.get("node").and_then(Value::as_table).into_iter().flatten();
    nodes.filter(|(_, entry)| entry.get("pool").is_some()).map(|(node, _)| node.clone()).collect()
}

/// The document without those entries of these nodes that are as a server wrote them.
pub(super) fn without_written(text: &str, nodes: &BTreeSet<String>) -> String {
    let headers: BTreeSet<String> = nodes.iter().map(|node| header(node)).collect();
    without_marked(text, |header| headers.contains(header))
}

/// The document with further entries at its end.
pub(crate) fn with_entries(text: &str, entries: &[impl ToString]) -> String {
    let line_end = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let mut new = text.to_owned();
    for entry in entries {
        if !new.is_empty() && !new.ends_with('\n') {
            new.push_str(line_end);
        }
        if !new.is_empty() {
            new.push_str(line_end);
        }
        new.push_str(&entry.to_string().replace('\n', line_end));
    }
    new
}

/// The document without the node's entry; `None` if there is none, or an operator has changed it.
pub(crate) fn without_entry(text: &str, node: &str) -> Option<String> {
    take_entry(text, node).map(|(rest, _)| rest)
}

/// Like [`without_entry`], with the entry as the second text.
pub(crate) fn take_entry(text: &str, node: &str) -> Option<(String, String)> {
    let mut expected: Table = text.parse().ok()?;
    let removed = expected.get_mut("node")?.as_table_mut()?.remove(node)?;
    if !has_only_written_keys(removed.as_table()?) {
        return None;
    }
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let first = lines.iter().position(|line| marked_header(line) == Some(&header(node)))?;
    let entry = lines_of_entry(&lines, first)?;
    let new = [&lines[..entry.start], &lines[entry.end..]].concat().concat();
    let taken = lines[first..entry.end].concat().replace("\r\n", "\n");
    let same = |found: &Table| *found == expected || (found.get("node").is_none() && is_without_nodes(&expected));
    new.parse().is_ok_and(|found: Table| same(&found)).then_some((new, taken))
}

/// The document without the servers' entries of nodes that it names a second time; `None` if it has none, or is
/// invalid for another reason.
pub(crate) fn without_repeated_entries(text: &str) -> Option<String> {
    if text.parse::<Table>().is_ok() {
        return None;
    }
    // Only a valid document says which nodes it names, so all entries of the servers are left out first.
    let named: BTreeSet<String> = nodes_of(&without_marked(text, |_| true)).iter().map(|node| header(node)).collect();
    // A table such as `[node.NAME.ports]` names the node too, but only adds to the server's entry.
    let clashes = |kept: &str| without_marked(text, |header| header != kept).parse::<Table>().is_err();
    let new = without_marked(text, |header| named.contains(header) && clashes(header));
    new.parse::<Table>().is_ok().then_some(new)
}

/// The document without those entries that are as a server wrote them and have one of these headers.
fn without_marked(text: &str, is_chosen: impl Fn(&str) -> bool) -> String {
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let chosen = (0..lines.len()).filter(|first| marked_header(lines[*first]).is_some_and(&is_chosen));
    let removed: BTreeSet<usize> = chosen.filter_map(|first| lines_of_entry(&lines, first)).flatten().collect();
    lines.iter().enumerate().filter(|(number, _)| !removed.contains(number)).map(|(_, line)| *line).collect()
}

/// The document without all entries that are as a server wrote them.
pub(super) fn without_written_entries(text: &str) -> String {
    without_marked(text, |_| true)
}

/// The entries of these nodes that are as a server wrote them, in the order of the document.
pub(super) fn written_entries(text: &str, nodes: &BTreeSet<String>) -> Vec<String> {
    let headers: BTreeSet<String> = nodes.iter().map(|node| header(node)).collect();
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let mut entries = Vec::new();
    for (first, line) in lines.iter().enumerate() {
        if marked_header(line).is_some_and(|header| headers.contains(header))
            && let Some(entry) = lines_of_entry(&lines, first)
        {
            entries.push(lines[first..entry.end].concat());
        }
    }
    entries
}

/// The header in this line, if a server wrote it.
fn marked_header(line: &str) -> Option<&str> {
    line.trim_end().strip_suffix(MARK).map(str::trim)
}

/// The lines of the entry with its header in the line `first`, with the empty line before it; `None` if an operator
/// has added a key or a comment.
fn lines_of_entry(lines: &[&str], first: usize) -> Option<Range<usize>> {
    // Up to the next empty line, comment or header: those belong to what follows.
    let is_key = |line: &&&str| !line.trim().is_empty() && !line.trim_start().starts_with(['#', '[']);
    let end = first + 1 + lines[first + 1..].iter().take_while(is_key).count();
    let keys = lines[first + 1..end].concat();
    if keys.contains('#') || !has_only_written_keys(&keys.parse().ok()?) {
        return None;
    }
    // A key behind an empty line or a comment would pass to the entry before.
    let mut following = lines[end..].iter().map(|line| line.trim_start());
    if following.find(|line| !line.is_empty() && !line.starts_with('#')).is_some_and(|line| !line.starts_with('[')) {
        return None;
    }
    let has_gap = first > 0 && lines[first - 1].trim().is_empty();
    Some(first - usize::from(has_gap)..end)
}

fn has_only_written_keys(entry: &Table) -> bool {
    let is_in_pool = entry.contains_key("pool");
    entry.keys().all(|key| KEYS.contains(&key.as_str()) || (is_in_pool && POOL_KEYS.contains(&key.as_str())))
}

/// The nodes that the document names; none if it is not valid.
pub(crate) fn nodes_of(text: &str) -> BTreeSet<String> {
    let document: Table = text.parse().unwrap_or_default();
    let nodes = document.get("node").and_then(Value::as_table);
    nodes.into_iter().flat_map(|nodes| nodes.keys().cloned()).collect()
}

/// Whether a document has an empty table of nodes, which is not written down.
fn is_without_nodes(document: &Table) -> bool {
    document.get("node").and_then(Value::as_table).is_some_and(Table::is_empty)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn entry(node: &str) -> Entry {
        let (host, port) = (Some("10.0.0.4".to_owned()), Some(2027));
        Entry { node: node.into(), host, port, subcluster: "default".into(), duravip: true }
    }

    const WRITTEN: &str = "[node.n4]    # added by eccluster\naddress = \"10.0.0.4\"\nsubcluster = \"default\"\n";

    #[test]
    fn entries_have_only_what_is_not_the_default() {
        assert_eq!(entry("n4").to_string(), WRITTEN);
        let client = Entry { host: None, port: None, subcluster: "east".into(), duravip: false, ..entry("a.b") };
        let text = "[node.\"a.b\"]    # added by eccluster\nsubcluster = \"east\"\nduravip = false\n";
        assert_eq!(client.to_string(), text);
        let port = Entry { port: Some(4027), ..entry("n4") };
        assert_eq!(port.to_string(), format!("{WRITTEN}ports = {{ ecconfigd = 4027 }}\n"));
    }

    /// Every way in which TOML writes nodes, with and without a last newline.
    #[test]
    fn documents_keep_every_byte_before_new_entries() {
        for text in [
            "",
            "# only a comment",
            "# ours\n[node.b]\naddress = \"x\" # why\n\n\n[node.a]\n",
            "[node]\nb = { address = \"x\" }",
            "node.b.address = \"x\"\n",
            "[node.b]\r\naddress = \"x\"\r\n",
        ] {
            let new = with_entries(text, &[entry("n4"), entry("n5")]);
            assert!(new.starts_with(text), "{new:?}");
            assert_eq!(new.replace("\r\n", "").contains('\n'), !text.contains('\r'), "{new:?}");
            let parsed: Table = new.parse().unwrap_or_else(|error| panic!("{error}\n{new}"));
            assert_eq!(parsed["node"]["n5"]["address"].as_str(), Some("10.0.0.4"));
            let without = without_entry(&without_entry(&new, "n5").unwrap(), "n4").unwrap();
            assert_eq!(without.trim_end(), text.trim_end(), "removed again");
        }
    }

    #[test]
    fn entries_yield_to_those_of_operators() {
        let other = format!("{}[node.n5.ports]\nlogd = 4\n", entry("n5"));
        for own in ["[node.n4]\ngroups = [\"a\"]\n", "[ node.\"n4\" ]\r\n", "[node]\nn4 = { labels = [] }\n"] {
            let appended = without_repeated_entries(&format!("# ours\n\n{WRITTEN}\n{other}{own}"));
            assert_eq!(appended.unwrap(), format!("# ours\n\n{other}{own}"));
            assert_eq!(without_repeated_entries(&format!("{own}\n{WRITTEN}")).unwrap(), own);
        }
        for kept in [
            format!("{WRITTEN}[node.n4.ports]\nlogd = 4\n"),
            format!("{WRITTEN}labels = [\"a\"]\n[node.n4]\n"),
            format!("{WRITTEN}\nlabels = [\"a\"]\n[node.n4]\n"),
            format!("{WRITTEN}[node.n4]\nnot TOML\n"),
            "[node.n4]\n[node.n4]\n".to_owned(),
        ] {
            assert_eq!(without_repeated_entries(&kept), None, "{kept}");
        }
    }

    #[test]
    fn only_untouched_entries_are_removed() {
        let around = |entry: &str| format!("[node.n1]\naddress = \"x\"\n\n{entry}\n# the next one\n[node.n5]\n");
        let removed = without_entry(&around(WRITTEN), "n4").unwrap();
        assert_eq!(removed, "[node.n1]\naddress = \"x\"\n\n# the next one\n[node.n5]\n");
        for edited in [
            WRITTEN.replace("    # added by eccluster", ""),
            WRITTEN.replace("\"10.0.0.4\"", "\"10.0.0.4\" # via the VPN"),
            format!("{WRITTEN}labels = [\"a\"]\n"),
            format!("{WRITTEN}\nlabels = [\"a\"]\n"),
            format!("{WRITTEN}\n[node.n4.ports]\nlogd = 4\n[node.n4.extra]\n"),
            WRITTEN.replace("n4", "n44"),
        ] {
            assert_eq!(without_entry(&around(&edited), "n4"), None, "{edited}");
        }
        assert_eq!(without_entry("not = TOML [", "n4"), None);
    }
}
