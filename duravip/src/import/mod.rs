//! `duravip import`: translates a `keepalived.conf` into `duravip.toml`, and lists what has no counterpart.
//!
//! Invariants: every statement and every option on a line is translated or named in a note, and the result is a valid
//! document. A value that the document would refuse is left out, with a note.

mod checks;
mod commands;
mod hooks;
mod notes;
mod render;
mod syntax;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use config_documents::schema::duravip::MAX_VIPS;
use ec_wire::units::HumanDuration;

use crate::effects::address::longest_prefix;
use checks::Checks;
use hooks::Hook;
use notes::Notes;
use syntax::Statement;
pub use syntax::SyntaxError;

/// Without one of these, weights do not count in a group.
const GROUP_WEIGHTS: [&str; 2] = ["global_tracking", "sync_group_tracking_weight"];

/// The result of a translation.
#[derive(Debug)]
pub struct Imported {
    /// The text of `duravip.toml`.
    pub document: String,
    /// What has no counterpart, or needs a decision, each with its file and line.
    pub notes: Vec<String>,
    /// There is no address to translate.
    pub is_empty: bool,
}

/// Translates a file. `node` is the name of this node in `cluster.toml`, and `id` selects its conditional
/// lines.
pub fn import(path: &Path, node: &str, id: &str) -> Result<Imported, SyntaxError> {
    let content = syntax::read(path, id)?;
    let dir = path.parent().unwrap_or(path).to_owned();
    let mut translation = Translation { node, dir, ..Translation::default() };
    // What is referred to comes first, wherever the file has it.
    let mut statements: Vec<&Statement> = content.statements.iter().collect();
    statements.sort_by_key(|statement| {
        ["vrrp_instance", "vrrp_sync_group"].iter().position(|kind| *kind == statement.keyword())
    });
    statements.into_iter().for_each(|statement| translation.read(statement));
    if !content.other_ids.is_empty() {
        let ids = content.other_ids.into_iter().collect::<Vec<_>>().join(", @");
        translation.notes.add(format!("the lines for @{ids} do not apply to {id}; --config-id selects others"));
    }
    translation.complete();
    let (document, is_empty) = (render::document(&translation), translation.instances.is_empty());
    Ok(Imported { document, notes: translation.notes.into_lines(), is_empty })
}

#[derive(Debug, Default)]
struct Translation<'a> {
    node: &'a str,
    dir: PathBuf,
    instances: Vec<Instance>,
    addresses: BTreeSet<IpAddr>,
    checks: Checks,
    hooks: BTreeMap<String, Hook>,
    /// The interface of instances without one.
    default_interface: Option<String>,
    /// The longest `preempt_delay`.
    mature: Option<HumanDuration>,
    notes: Notes,
}

/// An instance, or all instances of a group.
#[derive(Debug, Default)]
struct Instance {
    /// As in the file.
    written_name: String,
    name: String,
    at: String,
    /// The others follow the first one.
    addresses: Vec<Address>,
    checks: BTreeSet<String>,
    hooks: Vec<String>,
    is_master: bool,
    priority: Option<u8>,
    /// `nopreempt`: its addresses stay where they are.
    stays: bool,
}

impl Instance {
    fn is_preferred(&self) -> bool {
        !self.stays && (self.is_master || self.priority == Some(u8::MAX))
    }

    fn absorb(&mut self, other: Self) {
        self.addresses.extend(other.addresses);
        self.checks.extend(other.checks);
        self.hooks.extend(other.hooks);
        self.stays |= other.stays;
    }
}

#[derive(Debug)]
struct Address {
    address: IpAddr,
    /// Only if it is that of a network.
    prefix_length: Option<u8>,
    interface: String,
}

impl Translation<'_> {
    fn read(&mut self, statement: &Statement) {
        match statement.keyword() {
            "vrrp_instance" => self.instance(statement),
            "vrrp_script" | "vrrp_track_process" => self.checks.define(statement, &self.dir, &mut self.notes),
            "vrrp_sync_group" => self.group(statement),
            "global_defs" => statement.statements().iter().for_each(|inner| self.global(inner)),
            _ => self.notes.untranslated(statement),
        }
    }

    fn global(&mut self, statement: &Statement) {
        match statement.keyword() {
            "default_interface" => self.default_interface = self.notes.parsed(statement, values::interface),
            _ => self.notes.untranslated(statement),
        }
    }

    fn instance(&mut self, statement: &Statement) {
        let written_name = self.notes.value(statement).to_owned();
        let name = values::item_name(&written_name, |name| self.instances.iter().any(|other| other.name == name));
        let mut instance = Instance { written_name, name, at: statement.at.clone(), ..Instance::default() };
        let interface = self.interface_of(statement);
        for inner in statement.statements() {
            match inner.keyword() {
                "interface" => {}
                keyword if hooks::is_notification(keyword) => {}
                "state" => instance.is_master = self.notes.value(inner).eq_ignore_ascii_case("MASTER"),
                "priority" => instance.priority = self.notes.parsed(inner, |text| text.parse().ok()),
                "preempt" | "nopreempt" => {
                    instance.stays = inner.keyword() == "nopreempt";
                    self.notes.rest(inner, &inner.words[1..]);
                }
                "preempt_delay" => self.preempt_delay(inner),
                "virtual_ipaddress" | "virtual_ipaddress_excluded" => {
                    self.notes.rest(inner, &inner.words[1..]);
                    instance
                        .addresses
                        .extend(inner.statements().iter().filter_map(|line| self.address(line, &interface)));
                }
                "track_script" | "track_process" => instance.checks.extend(self.checks.track(inner, &mut self.notes)),
                "track_interface" if inner.block.is_some() => {
                    for line in inner.statements().iter().filter(|line| line.words != [interface.as_str()]) {
                        self.notes
                            .about(line, "write a check for this interface; that of the address is watched anyway");
                    }
                }
                _ => self.notes.untranslated(inner),
            }
        }
        if instance.addresses.is_empty() {
            let text = "has no addresses, and is left out; if its scripts move one, list that in virtual_ipaddress";
            return self.notes.about(statement, text);
        }
        instance.hooks = hooks::translate(statement, &self.dir, &mut self.hooks, &mut self.notes);
        self.instances.push(instance);
    }

    fn interface_of(&mut self, instance: &Statement) -> String {
        let written = instance.statements().iter().rfind(|inner| inner.keyword() == "interface");
        let valid = written.and_then(|line| self.notes.parsed(line, values::interface));
        valid.or(self.default_interface.clone()).unwrap_or_else(|| {
            self.notes.about(instance, "has no interface, so eth0 is assumed");
            "eth0".into()
        })
    }

    fn preempt_delay(&mut self, statement: &Statement) {
        if let Some(delay) = self.notes.parsed(statement, values::seconds) {
            self.notes.about(statement, "the longest of these delays applies to all addresses, as mature");
            self.mature = self.mature.max(Some(delay));
        }
    }

    /// A line of `virtual_ipaddress`: an address with or without its prefix length, then `dev`, `label` and others.
    fn address(&mut self, line: &Statement, interface: &str) -> Option<Address> {
        let Some((address, prefix_length)) = parse_address(line.keyword()) else {
            let is_sequence = line.keyword().starts_with('~');
            self.notes.about(
                line,
                if is_sequence {
                    "left out; list its addresses one by one"
                } else {
                    "not an address that a node can own"
                },
            );
            return None;
        };
        if self.addresses.len() == MAX_VIPS || !self.addresses.insert(address) {
            self.notes.about(line, &format!("left out: an address is listed once, and there are at most {MAX_VIPS}"));
            return None;
        }
        let (mut options, mut interface) = (line.words[1..].to_vec(), interface.to_owned());
        if let Some(at) = options.iter().position(|word| word == "dev")
            && let Some(device) = options.get(at + 1).and_then(|device| values::interface(device))
        {
            interface = device;
            options.drain(at..=at + 1);
        }
        self.notes.rest(line, &options);
        if prefix_length == 0 {
            self.notes.about(line, "the prefix length is left out");
        }
        let prefix_length = (1..longest_prefix(address)).contains(&prefix_length).then_some(prefix_length);
        Some(Address { address, prefix_length, interface })
    }

    /// The instances of a group become one, with the name of the first.
    fn group(&mut self, statement: &Statement) {
        let (mut members, mut checks) = (Vec::new(), Vec::new());
        for inner in statement.statements() {
            match inner.keyword() {
                "group" => inner.statements().iter().for_each(|line| members.extend(self.take_instances(line))),
                "track_script" | "track_process" => checks.extend(self.checks.track(inner, &mut self.notes)),
                keyword if hooks::is_notification(keyword) => {}
                keyword if GROUP_WEIGHTS.contains(&keyword) => {
                    self.notes.about(inner, "the checks of all instances always count for the group");
                }
                name if self.instances.iter().any(|instance| instance.written_name == name) => {
                    self.notes.about(inner, "keepalived ignores it; names belong in group { … }");
                }
                _ => self.notes.untranslated(inner),
            }
        }
        let has_several = members.len() > 1;
        let mut members = members.into_iter();
        let Some(mut first) = members.next() else {
            return self.notes.about(statement, "has no instances, and is left out with its checks and scripts");
        };
        for other in members {
            self.notes
                .add(format!("{}: {}: follows {}, whose state and priority count", other.at, other.name, first.name));
            first.absorb(other);
        }
        first.checks.extend(checks);
        let counts_weights = statement.statements().iter().any(|inner| GROUP_WEIGHTS.contains(&inner.keyword()));
        let weighted = first.checks.iter().filter(|name| self.checks.translated[*name].weight > 0);
        for name in weighted.filter(|_| has_several && !counts_weights) {
            let text = format!("keepalived ignores the weighted check {name} in a group; here it moves the group");
            self.notes.about(statement, &text);
        }
        first.hooks.extend(hooks::translate(statement, &self.dir, &mut self.hooks, &mut self.notes));
        self.instances.push(first);
    }

    fn take_instances(&mut self, line: &Statement) -> Vec<Instance> {
        let mut taken = Vec::new();
        for name in &line.words {
            match self.instances.iter().position(|instance| instance.written_name == *name) {
                Some(at) => taken.push(self.instances.remove(at)),
                None => self.notes.about(line, &format!("there is no instance {name}, or it is in another group")),
            }
        }
        taken
    }

    fn stays(&self) -> bool {
        self.instances.iter().any(|instance| instance.stays)
    }

    /// Notes what depends on the whole file.
    fn complete(&mut self) {
        self.checks.add_untracked(&mut self.notes);
        for instance in &self.instances {
            let text = match (instance.stays, instance.is_preferred()) {
                (true, _) => "with nopreempt, no node is preferred".into(),
                (_, true) => format!("{} is preferred, and all other nodes rank alike", self.node),
                (_, false) => "name the machine with the highest priority as its preference".into(),
            };
            let priority = instance.priority.map(|priority| format!(", priority {priority}")).unwrap_or_default();
            self.notes.add(format!("{}: {}{priority}: {text}", instance.at, instance.name));
        }
        if self.stays() && self.instances.iter().any(|instance| !instance.stays) {
            self.notes.add("nopreempt applies to all addresses here (rebalance = \"manual\")".into());
        }
        if !self.instances.is_empty() {
            self.notes.add("with exactly two members, choose no_quorum, or add a witness".into());
        }
    }
}

/// An address with its prefix length.
fn parse_address(text: &str) -> Option<(IpAddr, u8)> {
    let (address, length) = text.split_once('/').map_or((text, None), |(address, length)| (address, Some(length)));
    let address: IpAddr = address.parse().ok()?;
    let longest = longest_prefix(address);
    let length = length.map_or(Some(longest), |length| length.parse().ok())?;
    let is_special = address.is_unspecified() || address.is_multicast() || address == IpAddr::from([255; 4]);
    (length <= longest && !is_special && address.to_canonical() == address).then_some((address, length))
}

#[cfg(test)]
mod tests;
