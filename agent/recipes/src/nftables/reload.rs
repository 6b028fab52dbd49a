//! Compares the kernel's tables and chains before and after a reload of the firewall.
//!
//! Files that replace only their own tables leave a table behind when they stop declaring it, and so a rollback could not
//! remove a new table. Files with `flush ruleset` remove the tables of other programs.
//!
//! Invariant: the agent deletes only what one of its reloads has created, and no table that has another program's chain.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use agent_machine::Obstacle;
use agent_machine::files::{read_record, write_record};
use agent_machine::program::{run, run_with_input};
use serde::{Deserialize, Serialize};

use super::firewall::{FormerRules, OWN_PREFIX};
use super::{AddedRules, Rules, restart};

/// In the data directory: [`FirewallReload::declared`].
const RECORD: &str = "firewall-tables.json";

/// Where a declared table or chain comes from.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Origin {
    /// A reload has created it.
    Created,
    /// It was loaded before the files declared it.
    Found,
}

/// A reload that has begun.
pub struct FirewallReload {
    data: PathBuf,
    rules: Rules,
    before: Rules,
    /// The service loads its rules with a restart, and so may rely on the stop to remove the former ones.
    restarts: bool,
    /// The tables and chains that these files declare, and those of earlier files that are still loaded.
    declared: BTreeMap<String, Origin>,
}

/// Records what the installed files declare, before an update replaces them. The agent may never have loaded them.
pub fn note_former_rules(data: &Path) -> Result<(), Obstacle> {
    let mut declared = read(data);
    let rules = Rules::installed();
    for object in rules.tables.iter().chain(rules.chains.keys()) {
        declared.entry(object.clone()).or_insert(Origin::Found);
    }
    store(data, &declared)?;
    Ok(AddedRules::note_former(&rules)?)
}

impl FirewallReload {
    /// Records what the installed files declare.
    pub fn begin(data: &Path, restarts: bool) -> Result<Self, Obstacle> {
        if restarts {
            restart::restore_unit()?;
        }
        let mut declared = read(data);
        let rules = Rules::installed();
        let before = loaded()?;
        declared.retain(|object, _| before.has(object));
        let tables = rules.tables.iter().map(|table| (table, table));
        for (object, table) in tables.chain(&rules.chains) {
            if !before.has(object) || rules.replaces(table) {
                declared.insert(object.clone(), Origin::Created);
            } else {
                declared.entry(object.clone()).or_insert(Origin::Found);
            }
        }
        store(data, &declared)?;
        Ok(Self { data: data.to_owned(), rules, before, restarts, declared })
    }

    /// After a successful reload: deletes what was created and is no longer declared. Returns warnings.
    pub fn finish(mut self) -> Result<Vec<String>, Obstacle> {
        let after = loaded()?;
        let mut warnings = self.losses(&after);
        for table in self.rules.growing_tables() {
            warnings.push(format!(
                "the rules do not empty the {table} first, so a rule that you remove or roll back stays in force; \
                 begin with `{table}` and `delete {table}`"
            ));
        }

        let mut due = Vec::new();
        for object in self.declared.keys().filter(|object| after.has(object) && !self.rules.has(object)) {
            if self.may_delete(object, &after) {
                due.push(object);
            } else {
                warnings.push(format!("the {object} is no longer declared, and stays because others may use it"));
            }
        }
        delete(&due, &after)?;
        self.declared.retain(|object, _| self.rules.has(object));
        store(&self.data, &self.declared)?;
        if let Err(error) = AddedRules::note_reload(&self.rules) {
            tracing::warn!(%error, "rules that stay after this reload will raise no finding");
        }
        if let Err(error) = self.adapt_unit() {
            warnings.push(format!("a restart of the unit may remove the tables of other programs: {error}"));
        }
        Ok(warnings)
    }

    /// A restart may keep the tables only if loading the files removes their former rules.
    fn adapt_unit(&self) -> Result<(), Obstacle> {
        if self.restarts || !self.rules.growing_tables().is_empty() {
            return restart::restore_unit();
        }
        restart::spare_tables()
    }

    /// Returns a warning for each table that the reload has taken from other programs, or in which it has taken chains.
    fn losses(&self, after: &Rules) -> Vec<String> {
        let mut warnings = Vec::new();
        let returning = FormerRules::new(&self.data).returning();
        for table in self.before.tables.difference(&after.tables) {
            if self.is_foreign(table) && !returning.contains(table) {
                warnings.push(format!("the reload has removed the {table}, which the committed rules do not declare"));
            }
        }
        let mut shared = BTreeSet::new();
        for (chain, table) in &self.before.chains {
            if !after.has(chain) && !self.declared.contains_key(chain) && after.has(table) {
                shared.insert(table);
            }
        }
        for table in shared {
            warnings.push(format!(
                "the reload has removed chains of the {table}, which the committed rules do not declare"
            ));
        }
        warnings
    }

    fn may_delete(&self, object: &str, loaded: &Rules) -> bool {
        let is_created = |object: &str| self.declared.get(object) == Some(&Origin::Created);
        let mut its_chains = loaded.chains.iter().filter(|(_, table)| *table == object);
        !self.rules.is_incomplete && is_created(object) && its_chains.all(|(chain, _)| is_created(chain))
    }

    fn is_foreign(&self, table: &str) -> bool {
        let name = table.rsplit(' ').next().unwrap_or_default();
        let is_created = self.declared.get(table) == Some(&Origin::Created);
        !name.starts_with(OWN_PREFIX) && !is_created && !self.rules.deleted.contains(table)
    }
}

fn read(data: &Path) -> BTreeMap<String, Origin> {
    read_record(&data.join(RECORD))
}

fn store(data: &Path, declared: &BTreeMap<String, Origin>) -> Result<(), Obstacle> {
    write_record(&data.join(RECORD), declared)
}

/// The kernel's tables and chains, without their rules.
fn loaded() -> Result<Rules, Obstacle> {
    Ok(Rules::of(&run(&["nft", "list", "chains"])?.stdout))
}

/// Deletes tables and chains in one transaction.
fn delete(objects: &[&String], loaded: &Rules) -> Result<(), Obstacle> {
    // A chain cannot be deleted before the rules that jump to it.
    let mut flushes = String::new();
    let mut deletions = String::new();
    for object in objects {
        let goes_with_its_table = loaded.chains.get(*object).is_some_and(|table| objects.contains(&table));
        if !goes_with_its_table {
            tracing::info!(object, "deleting what the rules no longer declare");
            flushes.push_str(&format!("flush {object}\n"));
            deletions.push_str(&format!("delete {object}\n"));
        }
    }
    if !deletions.is_empty() {
        run_with_input(&["nft", "--file", "-"], &(flushes + &deletions))?;
    }
    Ok(())
}
