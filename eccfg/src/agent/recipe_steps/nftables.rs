//! nftables. Its unit stays active after `nft flush ruleset`, so the kernel is asked for the declared tables.

use std::collections::BTreeSet;
use std::path::Path;

use super::error::{Result, fail_on};
use super::machine::files;
use super::machine::program::run;

/// As deep as nft follows `include`.
const DEPTH: u8 = 16;

/// Returns the tables of the installed files, as `nft list tables` prints them.
pub(crate) fn declared_tables() -> BTreeSet<String> {
    let of_fedora = Path::new("/etc/sysconfig/nftables.conf");
    let mut tables = BTreeSet::new();
    read(if of_fedora.exists() { of_fedora } else { Path::new("/etc/nftables.conf") }, DEPTH, &mut tables);
    tables
}

pub(super) fn probe() -> Result {
    let mut tables = declared_tables();
    for loaded in run(&["nft", "list", "tables"])?.stdout.lines() {
        tables.remove(loaded);
    }
    fail_on(tables.iter().map(|table| format!("the {table} is not loaded")))
}

/// Applies a file to the tables, which are written as `nft list tables` does.
fn read(file: &Path, depth: u8, tables: &mut BTreeSet<String>) {
    let listed = |name: &[&str]| format!("table {}{}", if name.len() == 1 { "ip " } else { "" }, name.join(" "));
    let text = files::text(file);
    let lines = text.lines().filter_map(|line| line.split(['{', '#']).next());
    for statement in lines.flat_map(|line| line.split(';')) {
        let words: Vec<&str> = statement.split_whitespace().map(|word| word.trim_matches('"')).collect();
        match words.as_slice() {
            ["include", pattern] if depth > 0 => {
                for included in files::matching(&Path::new("/etc").join(pattern)) {
                    read(&included, depth - 1, tables);
                }
            }
            ["flush", "ruleset"] => tables.clear(),
            ["table", name @ ..] | ["add" | "create", "table", name @ ..] => tables.extend([listed(name)]),
            ["delete" | "destroy", "table", name @ ..] => tables.retain(|table| *table != listed(name)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_follow_includes_and_deletions() {
        let dir = tempfile::tempdir().unwrap();
        let main = dir.path().join("main");
        let include = format!("include \"{}/*.nft\"", dir.path().display());
        std::fs::write(&main, format!("table early\nflush ruleset\ntable inet a {{ # b\n}}\n{include}")).unwrap();
        std::fs::write(dir.path().join("x.nft"), "add table nat\ntable ip old; delete table old\n# table c").unwrap();
        let mut tables = BTreeSet::new();
        read(&main, DEPTH, &mut tables);
        assert_eq!(Vec::from_iter(tables), ["table inet a", "table ip nat"]);
    }
}
