//! Reads what files of rules declare. The listings of nft have the same syntax.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use agent_machine::error::Result;
use agent_machine::files;
use agent_machine::program::run;

use super::syntax::{Statement, statements};

/// As deep as nft follows `include`.
const DEPTH: u8 = 16;
const FAMILIES: [&str; 6] = ["ip", "ip6", "inet", "arp", "bridge", "netdev"];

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
    /// The chain whose block is open.
    open_chain: Option<String>,
    /// The number of rules, by chain.
    counts: BTreeMap<String, usize>,
    /// The files that were read, with links resolved.
    pub(super) files: BTreeSet<PathBuf>,
    /// The words that follow `iif` or `oif`. nft resolves an interface among them when it loads the rule.
    pub(super) interfaces: BTreeSet<String>,
    /// The words of each `define`.
    variables: BTreeMap<String, Vec<String>>,
}

impl Rules {
    pub(crate) fn installed() -> Rules {
        let mut rules = Rules::default();
        rules.read(main_file(), DEPTH);
        rules
    }

    /// Returns what the kernel has in some tables. The others are not listed, because they can be very large.
    pub(super) fn loaded(tables: &BTreeSet<String>) -> Result<Rules> {
        let mut rules = Rules::default();
        for table in run(&["nft", "list", "tables"])?.stdout.lines().filter(|table| tables.contains(*table)) {
            rules.apply(&run(&["nft", "--terse", "list", table])?.stdout, 0);
        }
        Ok(rules)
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
        self.chains.iter().filter(|(chain, _)| self.grows(chain)).map(|(_, table)| table).collect()
    }

    /// Whether a declared chain keeps its former rules when the files are loaded.
    pub(super) fn grows(&self, chain: &str) -> bool {
        let Some(table) = self.chains.get(chain) else { return false };
        !self.replaces(table) && !self.emptied.contains(table) && !self.emptied.contains(chain)
    }

    /// Returns the number of rules in a chain.
    pub(super) fn count(&self, chain: &str) -> usize {
        self.counts.get(chain).copied().unwrap_or_default()
    }

    fn read(&mut self, file: &Path, depth: u8) {
        self.files.extend(file.canonicalize());
        self.apply(&files::text(file), depth);
    }

    fn apply(&mut self, text: &str, depth: u8) {
        for Statement { words, opens_block } in statements(text) {
            match words.as_slice() {
                ["}"] => self.open_chain = None,
                ["include", path] if depth > 0 => self.include(path, depth - 1),
                ["define" | "redefine", name, "=", value @ ..] => {
                    self.variables.insert(format!("${name}"), self.expand(value));
                }
                [
                    "include" | "define" | "redefine" | "undefine" | "type" | "policy" | "flags" | "comment"
                    | "devices",
                    ..,
                ] => {}
                rule if self.open_chain.is_some() => self.add_rule(self.open_chain.clone().unwrap_or_default(), rule),
                command => self.apply_command(command, opens_block),
            }
        }
    }

    fn apply_command(&mut self, words: &[&str], opens_block: bool) {
        match words {
            ["flush", "ruleset"] => {
                self.flushes = true;
                self.tables.clear();
                self.chains.clear();
                self.counts.clear();
            }
            ["table", name @ ..] | ["add" | "create", "table", name @ ..] => {
                self.last_table = with_family(name);
                self.tables.insert(format!("table {}", self.last_table));
            }
            ["delete" | "destroy", "table", name @ ..] => {
                let table = format!("table {}", with_family(name));
                self.tables.remove(&table);
                self.empty_table(&table);
                self.chains.retain(|_, its_table| *its_table != table);
                self.deleted.insert(table);
            }
            ["flush", "table", name @ ..] => {
                let table = format!("table {}", with_family(name));
                self.empty_table(&table);
                self.emptied.insert(table);
            }
            [verb @ ("flush" | "delete" | "destroy"), "chain", table @ .., name] => {
                let chain = format!("chain {} {name}", with_family(table));
                if *verb != "flush" {
                    self.chains.remove(&chain);
                }
                self.counts.remove(&chain);
                self.emptied.insert(chain);
            }
            ["chain", table @ .., name] | ["add" | "create", "chain", table @ .., name] => {
                let table = if table.is_empty() { self.last_table.clone() } else { with_family(table) };
                let chain = format!("chain {table} {name}");
                self.open_chain = opens_block.then(|| chain.clone());
                self.chains.insert(chain, format!("table {table}"));
            }
            ["add" | "insert", "rule", family, table, name, rule @ ..] if FAMILIES.contains(family) => {
                self.add_rule(format!("chain {family} {table} {name}"), rule);
            }
            ["add" | "insert", "rule", table, name, rule @ ..] => {
                self.add_rule(format!("chain ip {table} {name}"), rule)
            }
            // A count may be too low, but never too high.
            ["delete" | "destroy", "rule", ..] | ["flush", "ruleset", _] => self.counts.clear(),
            _ => {}
        }
    }

    fn add_rule(&mut self, chain: String, words: &[&str]) {
        *self.counts.entry(chain).or_default() += 1;
        for rest in words.split(|word| matches!(*word, "iif" | "oif")).skip(1) {
            self.interfaces.extend(self.expand(operand(rest)));
        }
    }

    fn empty_table(&mut self, table: &str) {
        self.counts.retain(|chain, _| self.chains.get(chain).is_none_or(|its_table| its_table != table));
    }

    /// Replaces variables by their values.
    fn expand(&self, words: &[&str]) -> Vec<String> {
        let mut expanded = Vec::new();
        for word in words {
            match self.variables.get(*word) {
                Some(value) => expanded.extend_from_slice(value),
                None => expanded.push((*word).to_owned()),
            }
        }
        expanded
    }

    fn include(&mut self, pattern: &str, depth: u8) {
        let mut found = files::matching(&Path::new("/etc").join(pattern));
        found.retain(|file| file.is_file());
        self.is_incomplete |= found.is_empty() && !files::is_pattern(pattern);
        for file in found {
            self.read(&file, depth);
        }
    }
}

/// Returns the file that the unit loads.
pub(super) fn main_file() -> &'static Path {
    let of_fedora = Path::new("/etc/sysconfig/nftables.conf");
    if of_fedora.exists() { of_fedora } else { Path::new("/etc/nftables.conf") }
}

/// Returns the single value or the set with which the words begin.
fn operand<'w>(words: &'w [&'w str]) -> &'w [&'w str] {
    match words {
        ["==" | "!=" | "eq" | "ne" | "vmap", rest @ ..] => operand(rest),
        ["{", rest @ ..] => rest.split(|word| *word == "}").next().unwrap_or_default(),
        _ => words.get(..1).unwrap_or_default(),
    }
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
    fn each_rule_counts_once() {
        let rules = Rules::of(
            "table inet a { set s { type mark; elements = { 1,\n2 } }\nchain in { type filter hook input priority 0\n\
             policy drop; tcp dport { 1, # one\n2 } \\\n accept comment \"a; chain b # {\"\njump { drop; drop; }; }\n}\n\
             add chain inet a gone; add rule inet a in drop; delete chain inet a gone",
        );
        assert_eq!(rules.count("chain inet a in"), 3);
        assert_eq!(Vec::from_iter(rules.chains.into_keys()), ["chain inet a in"]);
    }

    #[test]
    fn interfaces_are_found_in_sets_and_variables() {
        let rules = Rules::of("define x=\"a\"; add rule t c iif != { $x, b } oif c iifname d accept");
        assert_eq!(Vec::from_iter(rules.interfaces), ["a", "b", "c"]);
    }

    #[test]
    fn missing_include_makes_the_rules_incomplete() {
        assert!(Rules::of("include \"/nonexistent/my rules.nft\"").is_incomplete);
        assert!(!Rules::of("include \"/nonexistent/*.nft\"").is_incomplete);
    }
}
