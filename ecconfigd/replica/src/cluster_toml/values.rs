//! Sets a value of an entry in the text of `cluster.toml`, in whichever way an operator has written the entry.
//!
//! Everything else stays as it is, byte for byte. The parser confirms that no other value has changed.

use std::collections::BTreeMap;
use std::ops::Range;

use config_documents::KeyPath;
use config_documents::schema::cluster::Node;
use serde::Deserialize;
use toml::{Spanned, Table, Value};

/// Where the names and values of the nodes stand.
#[derive(Deserialize)]
struct Spans {
    node: BTreeMap<Spanned<String>, EntrySpans>,
}

#[derive(Deserialize)]
struct EntrySpans {
    subcluster: Option<Spanned<String>>,
    duravip: Option<Spanned<bool>>,
    witness: Option<Spanned<bool>>,
}

impl EntrySpans {
    fn of(&self, key: &str) -> Option<Range<usize>> {
        match key {
            "subcluster" => self.subcluster.as_ref().map(Spanned::span),
            "duravip" => self.duravip.as_ref().map(Spanned::span),
            "witness" => self.witness.as_ref().map(Spanned::span),
            _ => None,
        }
    }
}

/// The document with the node in this subcluster. `None` if it has no entry, or none that can be edited.
pub(crate) fn with_subcluster(text: &str, node: &str, subcluster: &str) -> Option<String> {
    with_value(text, node, "subcluster", &subcluster.into())
}

/// Likewise with the node as no member of DuraVIP.
pub(crate) fn without_duravip(text: &str, node: &Node) -> Option<String> {
    let text = with_value(text, &node.name, "duravip", &false.into())?;
    if node.witness { with_value(&text, &node.name, "witness", &false.into()) } else { Some(text) }
}

fn with_value(text: &str, node: &str, key: &str, value: &Value) -> Option<String> {
    let mut expected: Table = text.parse().ok()?;
    expected.get_mut("node")?.get_mut(node)?.as_table_mut()?.insert(key.to_owned(), value.clone());

    let spans: Spans = toml::from_str(text).ok()?;
    let (name, entry) = spans.node.iter().find(|(name, _)| name.get_ref() == node)?;
    let candidates = match entry.of(key) {
        Some(former) => vec![replaced(text, former, &value.to_string())],
        None => with_key(text, node, name.span().end, &format!("{key} = {value}")),
    };
    candidates.into_iter().find(|new| new.parse::<Table>().is_ok_and(|found| found == expected))
}

/// The text with a further key for the node whose name ends at this offset, once for each way to write a table.
fn with_key(text: &str, node: &str, name_end: usize, key: &str) -> Vec<String> {
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let inserted = |at: usize, new: String| replaced(text, at..at, &new);
    let line_start = text[..name_end].rfind('\n').map_or(0, |at| at + 1);
    let line_end = text[name_end..].find(['\r', '\n']).map_or(text.len(), |at| name_end + at);
    let table_start = text[name_end..line_end].find('{').map_or(line_end, |at| name_end + at + 1);
    vec![
        // [node.NAME]
        inserted(line_end, format!("{newline}{key}")),
        // NAME = { KEY = VALUE }
        inserted(table_start, format!(" {key},")),
        // NAME = {}
        inserted(table_start, format!(" {key} ")),
        // NAME.KEY = VALUE
        inserted(line_start, format!("{}.{key}{newline}", &text[line_start..name_end])),
        // [node.NAME.ports]
        inserted(line_start, format!("[{}]{newline}{key}{newline}", KeyPath::keys(["node", node]))),
    ]
}

fn replaced(text: &str, range: Range<usize>, new: &str) -> String {
    [&text[..range.start], new, &text[range.end..]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_entry_gets_its_subcluster() {
        for (before, after) in [
            ("[node.a]\nsubcluster = 'west' # why\n", "[node.a]\nsubcluster = \"east\" # why\n"),
            ("[node.a] # ours\r\n[node.b]\r\n", "[node.a] # ours\r\nsubcluster = \"east\"\r\n[node.b]\r\n"),
            ("[node.b]\nsubcluster = 'x'\n[node.a]", "[node.b]\nsubcluster = 'x'\n[node.a]\nsubcluster = \"east\""),
            ("[node]\na = { witness = true }\n", "[node]\na = { subcluster = \"east\", witness = true }\n"),
            ("node.a.witness = true\n", "node.a.subcluster = \"east\"\nnode.a.witness = true\n"),
            ("[node.a.ports]\nlogd = 4\n", "[node.a]\nsubcluster = \"east\"\n[node.a.ports]\nlogd = 4\n"),
        ] {
            assert_eq!(with_subcluster(before, "a", "east").as_deref(), Some(after));
        }
        assert_eq!(with_subcluster("[node.b]\n", "a", "east"), None);
    }
}
