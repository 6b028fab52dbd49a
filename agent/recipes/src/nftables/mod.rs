//! nftables. Its unit stays active after `nft flush ruleset`, so the kernel is asked for what the files declare.
//!
//! Invariant: a table, a chain or a rule that another program adds is no discrepancy.
//! Non-goal: comparing the text of rules, which nft lists in another form than it reads.

mod added;
pub mod firewall;
pub mod reload;
mod restart;
mod rules;
mod syntax;

use std::path::Path;

use agent_core::{Cause, Discrepancy, is_same_unit};
use agent_machine::error::{Result, fail_on};
use agent_machine::program::run;
use agent_machine::{files, systemctl};

use self::added::AddedRules;
use self::rules::{Rules, main_file};
use crate::recipe::Recipe;
use crate::shared::discrepancy;
use crate::step::Step;

/// Its stop removes the tables of all programs.
pub const UNIT: &str = "nftables";
/// The kinds of interfaces that a program creates. A container gets others, such as `veth`, before it boots.
const CREATED_KINDS: [&str; 9] = ["bond", "bridge", "dummy", "ppp", "tun", "vlan", "vrf", "vxlan", "wireguard"];

pub(crate) struct Nftables;

impl Recipe for Nftables {
    fn probe(&self, _: &Step) -> Result {
        let mut tables = Rules::installed().tables;
        for loaded in run(&["nft", "list", "tables"])?.stdout.lines() {
            tables.remove(loaded);
        }
        fail_on(tables.iter().map(|table| format!("the {table} is not loaded")))
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        let rules = Rules::installed();
        let mut found = compare_chains(&rules, &Rules::loaded(&rules.tables)?);
        for file in &step.installed {
            if is_ignored(file, &rules)? {
                let file = file.display().to_string();
                let message = format!("{file} is not loaded, because no file includes it");
                found.push(not_loaded(
                    &file,
                    message,
                    format!("add `include \"{file}\"` to {}", main_file().display()),
                ));
            }
        }
        for name in &rules.interfaces {
            if is_created_interface(name)? && loads_before_network()? {
                let message =
                    format!("no rule will load at boot, because `iif` or `oif` names {name}, which is created later");
                found.push(not_loaded(name, message, "write `iifname` or `oifname` instead".to_owned()));
            }
        }
        Ok(found)
    }
}

pub fn is_firewall(unit: &str) -> bool {
    is_same_unit(unit, UNIT)
}

/// A missing table is left to the probe.
fn compare_chains(rules: &Rules, loaded: &Rules) -> Vec<Discrepancy> {
    let added = AddedRules::read();
    let reload = "run `systemctl reload nftables`";
    let mut found = Vec::new();
    for (chain, table) in rules.chains.iter().filter(|(_, table)| loaded.has(table)) {
        let declared = rules.count(chain);
        let actual = loaded.count(chain);
        if !loaded.has(chain) {
            found.push(not_loaded(chain, format!("the {chain} is not loaded"), reload.to_owned()));
        } else if actual < declared {
            let message =
                format!("the {chain} has lost rules: the files declare {declared}, and the kernel has {actual}");
            found.push(not_loaded(chain, message, reload.to_owned()));
        } else if added.leftover(chain, rules, loaded) > 0 {
            let message = format!("the {chain} still has the rules of earlier revisions");
            found.push(not_loaded(chain, message, format!("begin with `add {table}; add {chain}; flush {chain}`")));
        }
    }
    found
}

/// Whether a file has rules that neither the main file nor another program has loaded.
fn is_ignored(file: &Path, rules: &Rules) -> Result<bool> {
    let Ok(real) = file.canonicalize() else { return Ok(false) };
    if rules.is_incomplete || rules.files.contains(&real) {
        return Ok(false);
    }
    let text = files::text(file);
    let own = Rules::of(&text);
    if own.tables.is_empty() {
        // A part of a chain or a set. Other files may be scripts, or lists that scripts read.
        let is_fragment = file.extension().is_some_and(|extension| extension == "nft");
        return Ok(is_fragment && !syntax::statements(&text).is_empty());
    }
    let loaded = Rules::loaded(&own.tables)?;
    let mut objects = own.tables.iter().chain(own.chains.keys());
    Ok(!objects.any(|object| loaded.has(object) && !rules.has(object)))
}

fn is_created_interface(name: &str) -> Result<bool> {
    if name == "lo" || !Path::new("/sys/devices/virtual/net").join(name).join("ifindex").exists() {
        return Ok(false);
    }
    let shown = run(&["ip", "-json", "-details", "link", "show", "dev", name])?.stdout;
    let links: serde_json::Value = serde_json::from_str(&shown).unwrap_or_default();
    let kind = links[0]["linkinfo"]["info_kind"].as_str().unwrap_or_default();
    let is_from_host = !links[0]["link_netnsid"].is_null();
    Ok(CREATED_KINDS.contains(&kind) && !is_from_host)
}

/// True for the unit of the package. An operator may have made it wait, try again, or create the interface.
fn loads_before_network() -> Result<bool> {
    let shown = systemctl::run(&["show", "--property=Before,ExecStartPre,Restart", "nftables.service"])?.stdout;
    Ok(shown.contains("network-pre.target") && shown.contains("Restart=no") && !shown.contains("ExecStartPre={"))
}

/// It concerns all files, because nft loads them as one.
fn not_loaded(subject: &str, message: String, remedy: String) -> Discrepancy {
    discrepancy(Cause::NotLoaded, subject.to_owned(), message, remedy)
}
