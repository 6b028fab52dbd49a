//! The paths of a machine that a service names one by one: `edits` and `links`. Only `services.toml` has these keys.
//!
//! Invariant: on one node, such a path belongs to one service, and is either edited or a link.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::agent::{RawService, Service, has_plain_names};
use super::{Checker, DocumentKind};
use crate::location::{KeyPath, shortened};
use crate::{Document, Item, Mistake, Mistakes, Value};
use ec_wire::names;

/// The longest name of a file on Linux.
const MAX_NAME_BYTES: usize = 255;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RawEdit {
    pub path: Option<String>,
    pub line: Option<String>,
    pub matching: Option<String>,
    pub block: Option<String>,
    pub before: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeclaredFiles {
    /// In the order in which they were written.
    pub edits: Vec<Edit>,
    /// The target of each link, by its path.
    pub links: BTreeMap<String, String>,
}

/// Lines that a service owns in a file of the machine. It is serialized with the keys of the document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Edit {
    #[serde(skip)]
    pub name: String,
    pub path: String,
    #[serde(flatten)]
    pub lines: Lines,
    /// New lines go before the first line that matches this pattern. Otherwise they go to the end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Lines {
    /// The line takes the place of the one that matches, or is added.
    Set {
        line: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        matching: Option<String>,
    },
    Removed {
        matching: String,
    },
    /// The name of a file or template in the layers.
    Block {
        block: String,
    },
}

impl DeclaredFiles {
    pub fn is_empty(&self) -> bool {
        self.edits.is_empty() && self.links.is_empty()
    }

    /// Returns the paths of the edited files and of the links.
    pub fn paths(&self) -> BTreeSet<&str> {
        self.edits.iter().map(|edit| &edit.path).chain(self.links.keys()).map(String::as_str).collect()
    }

    pub fn edits_of(&self, path: &str) -> impl Iterator<Item = &Edit> {
        self.edits.iter().filter(move |edit| edit.path == path)
    }

    pub fn is_edited(&self, path: &str) -> bool {
        self.edits_of(path).next().is_some()
    }

    /// Returns the names of the files in the layers that have its blocks.
    pub fn blocks(&self) -> impl Iterator<Item = &str> {
        self.edits.iter().filter_map(Edit::block)
    }
}

impl Edit {
    pub fn block(&self) -> Option<&str> {
        match &self.lines {
            Lines::Block { block } => Some(block),
            Lines::Set { .. } | Lines::Removed { .. } => None,
        }
    }
}

pub(super) fn resolve(raw: &RawService, path: &KeyPath, check: &mut Checker<'_>) -> DeclaredFiles {
    let mut declared = DeclaredFiles::default();
    let edits = path.key("edits");
    for name in written_keys(&edits, check) {
        if let Some(edit) = raw.edits.as_ref().and_then(|all| all.get(&name)) {
            declared.edits.extend(resolve_edit(&name, edit, &edits.key(&name), check));
        }
    }
    for (link, target) in raw.links.iter().flatten() {
        let at = path.key("links").key(link);
        check_path(link, &at, check);
        if target.is_empty() || target.contains(char::is_control) {
            check.refuse(&at, "a link needs a target, without control characters");
        }
        if declared.is_edited(link) {
            check.refuse(&at, format!("{link} is both edited and a link"));
        }
        declared.links.insert(link.clone(), target.clone());
    }
    declared
}

/// Refuses a path that two services name.
pub(super) fn check_owners(services: &[Service], check: &mut Checker<'_>) {
    let mut owners: BTreeMap<&str, &str> = BTreeMap::new();
    for (index, service) in services.iter().enumerate() {
        for path in service.declared_files.paths() {
            let Some(other) = owners.insert(path, &service.name) else { continue };
            let key = if service.declared_files.is_edited(path) { "edits" } else { "links" };
            let message = format!("the services {other} and {} both change {path}", service.name);
            let at = KeyPath::keys(["service"]).index(index).key(key);
            check.refuse_with_hint(&at, message, "give all changes of one file to one service");
        }
    }
}

/// The servers do not see `agent.toml`, so they could not require `control` for its blocks, nor authorize its commands.
pub(super) fn refuse_in_agent_toml(document: &Document) -> Result<(), Mistakes> {
    let mut mistakes = Mistakes::new();
    let Some(Value::Array(services)) = document.root.entries.get("service").map(|item| &item.value) else {
        return Ok(());
    };
    for service in services {
        let Value::Table(keys) = &service.value else { continue };
        let is_refused = |key: &str, item: &Item| match key {
            "edits" | "links" => true,
            // Those of a recipe have no effect here.
            "commands" => item.file == document.file,
            _ => false,
        };
        for (key, item) in keys.entries.iter().filter(|(key, item)| is_refused(key, item)) {
            mistakes.push(Mistake::at_location(&item.location(), format!("only services.toml can have \"{key}\"")));
        }
    }
    mistakes.into_result(())
}

/// Refuses a service that no file affects. Removing the whole service instead would leave its last edit in place.
pub(super) fn refuse_without_files(service: &KeyPath, check: &mut Checker<'_>) {
    let mut mistake = check.effective.mistake(service, "the key \"paths\" is missing").with_key(&service.key("paths"));
    if !check.effective.file().ends_with(DocumentKind::Agent.file_name()) {
        mistake = mistake.with_hint("name its files in `install`; to undo its last edit or link, write edits = {}");
    }
    check.mistakes.push(mistake);
}

/// Refuses a service whose last package has left its list.
pub(super) fn refuse_without_packages(service: &KeyPath, check: &mut Checker<'_>) {
    let mistake = check.effective.mistake(&service.key("packages"), "this service has no package left");
    check.mistakes.push(mistake.with_hint(
        "name the packages to uninstall in `removes`, or delete the service; to undo its last edit or link, write \
         edits = {}",
    ));
}

fn written_keys(table: &KeyPath, check: &Checker<'_>) -> Vec<String> {
    match check.effective.get(table).map(|item| &item.value) {
        Some(Value::Table(table)) => table.entries.keys().cloned().collect(),
        _ => Vec::new(),
    }
}

fn resolve_edit(name: &str, raw: &RawEdit, at: &KeyPath, check: &mut Checker<'_>) -> Option<Edit> {
    if let Some(reason) = names::item_name_error(name) {
        check.refuse(at, reason);
    }
    check_pattern(raw.matching.as_deref(), &at.key("matching"), check);
    check_pattern(raw.before.as_deref(), &at.key("before"), check);
    let lines = resolve_lines(raw, at, check);
    let Some(path) = raw.path.clone() else {
        check.missing(at, "path");
        return None;
    };
    check_path(&path, &at.key("path"), check);
    Some(Edit { name: name.to_owned(), path, lines: lines?, before: raw.before.clone() })
}

fn resolve_lines(raw: &RawEdit, at: &KeyPath, check: &mut Checker<'_>) -> Option<Lines> {
    match (raw.line.clone(), raw.matching.clone(), raw.block.clone()) {
        (Some(line), matching, None) => {
            if line.contains(['\n', '\r', '\0']) {
                let hint = "put several lines into a file, and name that file in `block`";
                check.refuse_with_hint(&at.key("line"), "`line` must be one line", hint);
            }
            Some(Lines::Set { line, matching })
        }
        (None, Some(matching), None) => {
            if raw.before.is_some() {
                check.refuse(&at.key("before"), "an edit without `line` removes lines, so `before` has no effect");
            }
            Some(Lines::Removed { matching })
        }
        (None, None, Some(block)) => {
            let has_layer = matches!(block.split_once('/'), Some(("default" | "global", _)));
            if !has_plain_names(&block) || has_layer || block.contains('\n') || block.ends_with(".j2") {
                let message = format!("\"{}\" is not the name of a file in the layers", shortened(&block));
                let hint = "put the lines into default/hosts or default/hosts.j2, and write block = \"hosts\"";
                check.refuse_with_hint(&at.key("block"), message, hint);
            }
            Some(Lines::Block { block })
        }
        (None, None, None) => {
            check.refuse(at, "an edit needs `line`, `matching` or `block`");
            None
        }
        (_, _, Some(_)) => {
            check.refuse(&at.key("block"), "an edit with `block` has neither `line` nor `matching`");
            None
        }
    }
}

/// Only parses the pattern. Nodes read all declarations for every commit, and compiling each would slow that down.
fn check_pattern(pattern: Option<&str>, at: &KeyPath, check: &mut Checker<'_>) {
    let Some(pattern) = pattern else { return };
    if pattern.is_empty() {
        check.refuse(at, "an empty pattern matches every line");
    } else if let Err(error) = regex_syntax::ast::parse::Parser::new().parse(pattern) {
        check.refuse(at, format!("\"{}\" is not a regular expression: {}", shortened(pattern), error.kind()));
    }
}

fn check_path(path: &str, at: &KeyPath, check: &mut Checker<'_>) {
    let names = path.strip_prefix('/').filter(|names| has_plain_names(names) && names.contains('/'));
    let is_valid = names.is_some_and(|names| names.split('/').all(|name| name.len() <= MAX_NAME_BYTES));
    if !is_valid || path.contains(char::is_control) {
        let message = format!("\"{}\" is not the absolute path of a file in a directory below /", shortened(path));
        check.refuse_with_hint(at, message, "write it from the root, without . and ..: \"/etc/hosts\"");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::services::NodeServices;
    use crate::{MemoryFiles, SearchPath};

    fn load(texts: &[(&str, &str)]) -> Result<DeclaredFiles, String> {
        let files = MemoryFiles::from_texts(texts.iter().copied());
        let loaded = NodeServices::load(&files, &SearchPath::of_node("n1", &[]), &[]);
        Ok(loaded.map_err(|error| error.to_string())?.entries["base"].service.declared_files.clone())
    }

    #[test]
    fn layers_merge_and_edits_keep_their_order() {
        let shared = "[service.base.edits]\nz = { path = '/etc/a', line = '1' }\na = { path = '/etc/a', line = '2' }";
        let own = "[service.base.edits]\nz.line = '3'";
        let edits = load(&[("default/services.toml", shared), ("n1/services.toml", own)]).unwrap().edits;
        let set = |line: &str| Lines::Set { line: line.into(), matching: None };
        assert_eq!(Vec::from_iter(edits.into_iter().map(|edit| edit.lines)), [set("3"), set("2")]);
    }

    #[test]
    fn mistakes_are_named_with_their_line() {
        for (keys, expected) in [
            ("edits.a = { line = 'x' }", "the key \"path\" is missing"),
            ("edits.a = { path = 'etc/a', line = 'x' }", "is not the absolute path"),
            ("edits.a = { path = '/etc/a' }", "needs `line`, `matching` or `block`"),
            ("edits.a = { path = '/etc/a', matching = '(' }", "unclosed group"),
            ("edits.a = { path = '/etc/a', matching = '' }", "matches every line"),
            ("edits.a = { path = '/etc/a', line = \"x\\ny\" }", "must be one line"),
            ("edits.a = { path = '/etc/a', block = \"x\\ny\" }", "write block = \"hosts\""),
            ("edits.a = { path = '/etc/a', block = 'a', line = 'x' }", "has neither"),
            ("links = { '/etc/a' = '' }", "a link needs a target"),
            ("links = { '/etc/../a' = 'b' }", "is not the absolute path"),
            ("links = { '/etc/a' = 'b' }\n[service.a]\nlinks = { '/etc/a' = 'c' }", "a and base both change /etc/a"),
        ] {
            let error = load(&[("default/services.toml", &format!("[service.base]\n{keys}"))]).unwrap_err();
            assert!(error.starts_with("default/services.toml:2:") && error.contains(expected), "{error}");
        }
    }

    #[test]
    fn agent_toml_has_no_edits() {
        let document = Document::parse("agent.toml", b"[[service]]\nlinks = { '/etc/a' = 'b' }").unwrap();
        let error = refuse_in_agent_toml(&document).unwrap_err().to_string();
        assert!(error.contains("only services.toml can have \"links\""), "{error}");
    }
}
