//! nftables. Its unit stays active after `nft flush ruleset`, so the kernel is asked for the declared tables.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::error::{Result, fail_on};
use super::machine::files;
use super::machine::program::run;

/// As deep as nft follows `include`.
const DEPTH: u8 = 16;

/// What files of rules say. Tables and chains are written as in a command: `table ip nat`, `chain ip nat out`.
#[derive(Default)]
pub(crate) struct Rules {
    /// The tables that exist after the files are loaded.
    pub(crate) tables: BTreeSet<String>,
    /// Their chains, each with its table.
    pub(crate) chains: BTreeMap<String, String>,
    /// The tables that the files delete by name.
    pub(crate) deleted: BTreeSet<String>,
    /// The tables and chains whose rules the files remove by name.
    emptied: BTreeSet<String>,
    /// The files have `flush ruleset`.
    flushes: bool,
    /// An included file was not found, so nft may know of more.
    pub(crate) is_incomplete: bool,
    /// The family and the name of the last table, to which the chains of its block belong.
    last_table: String,
}

impl Rules {
    pub(crate) fn installed() -> Rules {
        let of_fedora = Path::new("/etc/sysconfig/nftables.conf");
        let main = if of_fedora.exists() { of_fedora } else { Path::new("/etc/nftables.conf") };
        Rules::of(&files::text(main))
    }

    pub(crate) fn of(text: &str) -> Rules {
        let mut rules = Rules::default();
        rules.apply(text, DEPTH);
        rules
    }

    /// Whether it has a table or a chain.
    pub(crate) fn has(&self, object: &str) -> bool {
        self.tables.contains(object) || self.chains.contains_key(object)
    }

    /// Whether loading the files makes a table anew.
    pub(crate) fn replaces(&self, table: &str) -> bool {
        self.flushes || self.deleted.contains(table)
    }

    /// Returns the tables with a chain that keeps its former rules when the files are loaded.
    pub(crate) fn growing_tables(&self) -> BTreeSet<&String> {
        let mut tables = BTreeSet::new();
        for (chain, table) in &self.chains {
            if !self.replaces(table) && !self.emptied.contains(table) && !self.emptied.contains(chain) {
                tables.insert(table);
            }
        }
        tables
    }

    fn apply(&mut self, text: &str, depth: u8) {
        let lines = text.lines().filter_map(|line| line.split('#').next());
        for statement in lines.flat_map(|line| line.split([';', '{', '}'])) {
            let words: Vec<&str> = statement.split_whitespace().map(|word| word.trim_matches('"')).collect();
            match words.as_slice() {
                ["include", path @ ..] if depth > 0 => self.include(&path.join(" "), depth - 1),
                ["flush", "ruleset"] => {
                    self.flushes = true;
                    self.tables.clear();
                    self.chains.clear();
                }
                ["table", name @ ..] | ["add" | "create", "table", name @ ..] => {
                    self.last_table = with_family(name);
                    self.tables.insert(format!("table {}", self.last_table));
                }
                ["delete" | "destroy", "table", name @ ..] => {
                    let table = format!("table {}", with_family(name));
                    self.tables.remove(&table);
                    self.chains.retain(|_, its_table| *its_table != table);
                    self.deleted.insert(table);
                }
                ["flush", "table", name @ ..] => {
                    self.emptied.insert(format!("table {}", with_family(name)));
                }
                ["flush" | "delete" | "destroy", "chain", table @ .., name] => {
                    self.emptied.insert(format!("chain {} {name}", with_family(table)));
                }
                ["chain", table @ .., name] | ["add" | "create", "chain", table @ .., name] => {
                    let table = if table.is_empty() { self.last_table.clone() } else { with_family(table) };
                    self.chains.insert(format!("chain {table} {name}"), format!("table {table}"));
                }
                _ => {}
            }
        }
    }

    fn include(&mut self, pattern: &str, depth: u8) {
        let mut found = files::matching(&Path::new("/etc").join(pattern));
        found.retain(|file| file.is_file());
        self.is_incomplete |= found.is_empty() && !files::is_pattern(pattern);
        for file in found {
            self.apply(&files::text(&file), depth);
        }
    }
}

pub(super) fn probe() -> Result {
    let mut tables = Rules::installed().tables;
    for loaded in run(&["nft", "list", "tables"])?.stdout.lines() {
        tables.remove(loaded);
    }
    fail_on(tables.iter().map(|table| format!("the {table} is not loaded")))
}

/// A table without a family is one of IPv4.
fn with_family(name: &[&str]) -> String {
    let family = if name.len() == 1 { "ip " } else { "" };
    format!("{family}{}", name.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_follow_includes_and_deletions() {
        let dir = tempfile::tempdir().unwrap();
        let include = format!("include \"{}/*.nft\"", dir.path().display());
        std::fs::write(dir.path().join("x.nft"), "add table nat\ntable ip old; delete table old\n# table c").unwrap();
        let rules = Rules::of(&format!("table early\nflush ruleset\ntable inet a {{ # b\n}}\n{include}"));
        assert_eq!(Vec::from_iter(rules.tables), ["table inet a", "table ip nat"]);
        assert_eq!(Vec::from_iter(rules.deleted), ["table ip old"]);
        assert!(!rules.is_incomplete);
    }

    #[test]
    fn chains_are_found_in_both_notations() {
        let rules = Rules::of("table inet a { chain in { accept; }; }; table b {}\nadd chain inet a out");
        assert_eq!(Vec::from_iter(rules.tables), ["table inet a", "table ip b"]);
        assert_eq!(Vec::from_iter(rules.chains.into_keys()), ["chain inet a in", "chain inet a out"]);
    }

    #[test]
    fn table_grows_unless_its_chains_are_emptied() {
        let rules = Rules::of(
            "delete table inet a; flush table inet b; flush chain inet c in; flush chain inet d in\n\
             table inet a { chain in {} }\ntable inet b { chain in {} }\ntable inet c { chain in {} }\n\
             table inet d { chain in {}; chain out {} }",
        );
        assert_eq!(Vec::from_iter(rules.growing_tables()), ["table inet d"]);
        assert!(Rules::of("flush ruleset; table inet a { chain in {} }").growing_tables().is_empty());
    }

    #[test]
    fn missing_include_makes_the_rules_incomplete() {
        assert!(Rules::of("include \"/nonexistent/my rules.nft\"").is_incomplete);
        assert!(!Rules::of("include \"/nonexistent/*.nft\"").is_incomplete);
    }
}
