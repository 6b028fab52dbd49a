//! Compares the kernel's tables before and after a reload of the firewall.
//!
//! Files that replace only their own tables leave a table behind when they stop declaring it, and so a rollback could not
//! remove a new table. Files with `flush ruleset` remove the tables of other programs.
//!
//! Invariant: the agent deletes only a table that one of its reloads has created, and to which no other program has added
//! a chain.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use cluster_api::error::Chain;
use cluster_daemon::os::files;

use super::Obstacle;
use super::firewall::{FormerRules, OWN_PREFIX, names};
use crate::agent::recipe_steps::{Rules, run_program};

/// In the data directory: the [`Created`] tables.
const RECORD: &str = "firewall-tables.json";

/// The tables that reloads have created, each with the names of the chains that the files have declared meanwhile.
type Created = BTreeMap<String, BTreeSet<String>>;

/// A reload that has begun.
pub(crate) struct FirewallReload {
    data: PathBuf,
    rules: Rules,
    before: Vec<String>,
    created: Created,
}

impl FirewallReload {
    /// Records the tables that the installed files are about to create.
    pub(crate) fn begin(data: &Path) -> Result<Self, Obstacle> {
        let record = std::fs::read(data.join(RECORD)).unwrap_or_default();
        let mut created: Created = serde_json::from_slice(&record).unwrap_or_default();
        let rules = Rules::installed();
        let before = names()?;
        created.retain(|table, _| before.contains(table));
        for table in &rules.tables {
            if !before.contains(table) || created.contains_key(table) {
                created.entry(table.clone()).or_default().extend(rules.chains.iter().cloned());
            }
        }
        let reload = Self { data: data.to_owned(), rules, before, created };
        reload.store()?;
        Ok(reload)
    }

    /// After a successful reload: deletes the created tables that are no longer declared. Returns warnings.
    pub(crate) fn finish(mut self) -> Result<Vec<String>, Obstacle> {
        let after = names()?;
        let returning = FormerRules::new(&self.data).returning();
        let mut warnings = Vec::new();
        for table in &self.before {
            if !after.contains(table) && !returning.contains(table) && self.is_foreign(table) {
                warnings.push(format!("the reload has removed the {table}, which the committed rules do not declare"));
            }
        }
        for (table, chains) in &self.created {
            if after.contains(table) && !self.rules.tables.contains(table) {
                warnings.extend(delete_unless_shared(table, chains)?);
            }
        }
        self.created.retain(|table, _| self.rules.tables.contains(table));
        self.store()?;
        Ok(warnings)
    }

    fn is_foreign(&self, table: &str) -> bool {
        let name = table.rsplit(' ').next().unwrap_or_default();
        !name.starts_with(OWN_PREFIX) && !self.created.contains_key(table) && !self.rules.deleted.contains(table)
    }

    fn store(&self) -> Result<(), Obstacle> {
        let text = serde_json::to_vec(&self.created).expect("its keys are strings");
        files::write_atomic(&self.data.join(RECORD), &text, 0o600)
            .map_err(|error| Obstacle::Temporary(Chain(&error).to_string()))
    }
}

/// Returns a warning if the table stays.
fn delete_unless_shared(table: &str, own_chains: &BTreeSet<String>) -> Result<Option<String>, Obstacle> {
    let listed = run_program(&["nft", "--terse", &format!("list {table}")])?.stdout;
    if let Some(chain) = Rules::of(&listed).chains.difference(own_chains).next() {
        return Ok(Some(format!("the {table} is no longer declared, and stays because of the chain {chain}")));
    }
    tracing::info!(table, "deleting a table that the rules no longer declare");
    run_program(&["nft", &format!("delete {table}")])?;
    Ok(None)
}
