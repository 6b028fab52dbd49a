//! nftables. Its unit stays active after `nft flush ruleset`, so the kernel is asked for the declared tables.

use std::collections::BTreeSet;
use std::path::Path;

use super::error::{Result, fail_on};
use super::machine::files;
use super::machine::program::run;

/// As deep as nft follows `include`.
const DEPTH: u8 = 16;

/// What the installed files say. A table is written as `nft list tables` prints it.
#[derive(Default)]
pub(crate) struct Rules {
    /// The tables that exist after the files are loaded.
    pub(crate) tables: BTreeSet<String>,
    /// The tables that the files delete by name.
    pub(crate) deleted: BTreeSet<String>,
    /// The names of the chains, of whichever table.
    pub(crate) chains: BTreeSet<String>,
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

    fn apply(&mut self, text: &str, depth: u8) {
        let lines = text.lines().filter_map(|line| line.split('#').next());
        for statement in lines.flat_map(|line| line.split([';', '{', '}'])) {
            let words: Vec<&str> = statement.split_whitespace().map(|word| word.trim_matches('"')).collect();
            match words.as_slice() {
                ["include", pattern] if depth > 0 => {
                    for included in files::matching(&Path::new("/etc").join(pattern)) {
                        self.apply(&files::text(&included), depth - 1);
                    }
                }
                ["flush", "ruleset"] => self.tables.clear(),
                ["table", name @ ..] | ["add" | "create", "table", name @ ..] => {
                    self.tables.insert(listed(name));
                }
                ["delete" | "destroy", "table", name @ ..] => {
                    self.tables.remove(&listed(name));
                    self.deleted.insert(listed(name));
                }
                ["chain", .., name] | ["add" | "create", "chain", .., name] => {
                    self.chains.insert((*name).to_owned());
                }
                _ => {}
            }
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
fn listed(name: &[&str]) -> String {
    let family = if name.len() == 1 { "ip " } else { "" };
    format!("table {family}{}", name.join(" "))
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
    }

    #[test]
    fn chains_are_found_in_both_notations() {
        let rules = Rules::of("table inet a { chain in { accept; }; }; table inet b {}\nadd chain inet b out");
        assert_eq!(Vec::from_iter(rules.tables), ["table inet a", "table inet b"]);
        assert_eq!(Vec::from_iter(rules.chains), ["in", "out"]);
    }
}
