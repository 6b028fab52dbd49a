//! Brings back the rules that a first firewall has displaced.
//!
//! Its file may begin with `flush ruleset`, and stopping its unit removes all tables. So the tables are saved before its
//! first start, those of other programs once more before it leaves, and the missing ones are loaded afterwards.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ec_daemon::os::files;
use ec_wire::error::Chain;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Obstacle, firewall_restart};
use crate::recipe_steps::{Rules, run_program, run_with_input};

/// Our daemons keep their own tables right.
pub(super) const OWN_PREFIX: &str = "eccluster";

#[derive(Default, Serialize, Deserialize)]
struct Saved {
    /// By the line that `nft list tables` prints.
    tables: BTreeMap<String, Table>,
    /// The firewall is leaving.
    is_due: bool,
}

#[derive(Serialize, Deserialize)]
struct Table {
    /// The command that reads the text.
    loader: Vec<String>,
    text: String,
}

/// `firewall.json` in the agent's data directory.
#[derive(Clone)]
pub(crate) struct FormerRules(PathBuf);

impl FormerRules {
    pub(crate) fn new(data: &Path) -> Self {
        Self(data.join("firewall.json"))
    }

    /// Before the firewall's first start.
    pub(crate) fn save(&self) -> Result<(), Obstacle> {
        self.write(&Saved { tables: present()?, is_due: false })
    }

    /// Before it leaves, while its files are in place.
    pub(crate) fn add_others(&self) -> Result<(), Obstacle> {
        let mut saved = self.read();
        let own = Rules::installed().tables;
        saved.tables.extend(present()?.into_iter().filter(|(name, _)| !own.contains(name)));
        saved.is_due = true;
        self.write(&saved)
    }

    /// Loads the tables that the kernel lacks, if the firewall is leaving.
    pub(crate) fn restore(&self) -> Result<(), Obstacle> {
        let saved = self.read();
        if !saved.is_due {
            return Ok(());
        }
        let loaded = names()?;
        let mut result = Ok(());
        for (name, table) in saved.tables.iter().filter(|(name, _)| !loaded.contains(name)) {
            tracing::info!(name, "restoring the rules from before the firewall");
            let loader: Vec<&str> = table.loader.iter().map(String::as_str).collect();
            // One table that fails must not keep the others away.
            result = result.and(run_with_input(&loader, &table.text).map(drop));
        }
        Ok(result?)
    }

    /// Returns the tables that come back when the firewall has left.
    pub(super) fn returning(&self) -> Vec<String> {
        let saved = self.read();
        if saved.is_due { saved.tables.into_keys().collect() } else { Vec::new() }
    }

    /// Restores them for the last time, and the unit with them.
    pub(crate) fn finish(&self) -> Result<(), Obstacle> {
        if self.read().is_due {
            self.restore()?;
            firewall_restart::restore_unit()?;
            files::remove(&self.0).map_err(|error| Obstacle::Temporary(Chain(&error).to_string()))?;
        }
        Ok(())
    }

    fn read(&self) -> Saved {
        read_record(&self.0)
    }

    fn write(&self, saved: &Saved) -> Result<(), Obstacle> {
        write_record(&self.0, saved)
    }
}

/// A record that is missing or damaged is empty.
pub(super) fn read_record<T: DeserializeOwned + Default>(path: &Path) -> T {
    serde_json::from_slice(&std::fs::read(path).unwrap_or_default()).unwrap_or_default()
}

pub(super) fn write_record(path: &Path, record: &impl Serialize) -> Result<(), Obstacle> {
    let text = serde_json::to_vec(record).expect("its maps have strings as keys");
    files::write_atomic(path, &text, 0o600).map_err(|error| Obstacle::Temporary(Chain(&error).to_string()))
}

fn names() -> Result<Vec<String>, Obstacle> {
    Ok(run_program(&["nft", "list", "tables"])?.stdout.lines().map(str::to_owned).collect())
}

fn present() -> Result<BTreeMap<String, Table>, Obstacle> {
    let mut tables = BTreeMap::new();
    for line in names()? {
        let ["table", family, name] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
        if name.starts_with(OWN_PREFIX) {
            continue;
        }
        // Another program may have deleted it meanwhile.
        let Ok(listed) = run_program(&["nft", "list", "table", family, name]) else { continue };
        let table = of_iptables(family, name, &listed.stdout)
            .unwrap_or_else(|| Table { loader: ["nft", "--file", "-"].map(str::to_owned).into(), text: listed.stdout });
        tables.insert(line, table);
    }
    Ok(tables)
}

/// nft cannot write all rules of iptables back, and ufw and Docker use those.
fn of_iptables(family: &str, name: &str, listed: &str) -> Option<Table> {
    let program = match family {
        "ip" => "iptables-nft",
        "ip6" => "ip6tables-nft",
        _ => return None,
    };
    let chains = ["INPUT", "FORWARD", "OUTPUT", "PREROUTING", "POSTROUTING"];
    if !chains.iter().any(|chain| listed.contains(&format!("chain {chain} {{"))) {
        return None;
    }
    let text = run_program(&[&format!("{program}-save"), "--table", name]).ok()?.stdout;
    text.lines().any(|line| line == "COMMIT").then(|| Table { loader: vec![format!("{program}-restore")], text })
}
