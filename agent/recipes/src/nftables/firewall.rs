//! Brings back the rules that a first firewall has displaced.
//!
//! Its file may begin with `flush ruleset`, and stopping its unit removes all tables. So the tables are saved before its
//! first start, those of other programs once more before it leaves, and the missing ones are loaded afterwards.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use agent_machine::Obstacle;
use agent_machine::files::{read_record, write_record};
use agent_machine::program::{run, run_with_input};
use ec_daemon::os::files;
use serde::{Deserialize, Serialize};

use super::{Rules, restart};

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
pub struct FormerRules(PathBuf);

impl FormerRules {
    pub fn new(data: &Path) -> Self {
        Self(data.join("firewall.json"))
    }

    /// Before the firewall's first start.
    pub fn save(&self) -> Result<(), Obstacle> {
        self.write(&Saved { tables: present()?, is_due: false })
    }

    /// Before it leaves, while its files are in place.
    pub fn add_others(&self) -> Result<(), Obstacle> {
        let mut saved = self.read();
        let own = Rules::installed().tables;
        saved.tables.extend(present()?.into_iter().filter(|(name, _)| !own.contains(name)));
        saved.is_due = true;
        self.write(&saved)
    }

    /// Loads the tables that the kernel lacks, if the firewall is leaving.
    pub fn restore(&self) -> Result<(), Obstacle> {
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
    pub fn finish(&self) -> Result<(), Obstacle> {
        if self.read().is_due {
            self.restore()?;
            restart::restore_unit()?;
            files::remove(&self.0).map_err(restart::temporary)?;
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

fn names() -> Result<Vec<String>, Obstacle> {
    Ok(run(&["nft", "list", "tables"])?.stdout.lines().map(str::to_owned).collect())
}

fn present() -> Result<BTreeMap<String, Table>, Obstacle> {
    let mut tables = BTreeMap::new();
    for line in names()? {
        let ["table", family, name] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
        if name.starts_with(OWN_PREFIX) {
            continue;
        }
        // Another program may have deleted it meanwhile.
        let Ok(listed) = run(&["nft", "list", "table", family, name]) else { continue };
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
    let text = run(&[&format!("{program}-save"), "--table", name]).ok()?.stdout;
    text.lines().any(|line| line == "COMMIT").then(|| Table { loader: vec![format!("{program}-restore")], text })
}
