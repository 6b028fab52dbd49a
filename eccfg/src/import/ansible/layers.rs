//! Makes the nodes, the `vars.yml` of each layer and the grants of secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use config_documents::schema::cluster::RawNode;
use config_documents::schema::values::Host;
use config_plan::templates::yaml::write_variables;
use config_plan::templates::{ROLES_KEY, YAML_VARIABLES};
use ec_wire::names::node_name_error;
use indexmap::{IndexMap, IndexSet};
use minijinja::Value;

use super::Result;
use super::files::refused;
use super::inventory::{ALL, Inventory, UNGROUPED};
use super::plays::Plays;
use super::ranks::{Ranks, Winners, winners};
use super::roles::Role;
use super::sources::Source;
use super::values::{Variables, listed};
use super::vault::Secret;

/// What was read from a project.
pub(super) struct Input<'a> {
    pub inventory: &'a Inventory,
    pub ranks: &'a Ranks<'a>,
    pub roles: &'a [Role],
    pub plays: &'a Plays,
}

#[derive(Default)]
pub struct Layers {
    /// Paths of a working copy, with their text.
    pub documents: Vec<(String, String)>,
    /// In the order of the inventory, which `hostvars` keeps.
    pub nodes: Vec<(String, RawNode)>,
    /// The nodes of each group, in Ansible's order.
    pub groups: IndexMap<String, Vec<String>>,
    /// By name. Each has at least one node.
    pub secrets: IndexMap<String, Secret>,
    /// For each vault file that was not decrypted, the values that may be wrong.
    pub doubts: Vec<String>,
    pub notes: Vec<String>,
    pub(super) inventories: Vec<PathBuf>,
    /// By their names in Ansible.
    pub(super) host_names: BTreeMap<String, String>,
    pub(super) group_names: BTreeMap<String, String>,
}

/// What a vault file that was not decrypted may replace.
#[derive(Default)]
struct Doubt<'a> {
    hosts: IndexSet<&'a str>,
    variables: BTreeSet<&'a str>,
}

impl Layers {
    pub(super) fn new(
        input: &Input<'_>,
        inventories: Vec<PathBuf>,
        secrets: IndexMap<String, Secret>,
        notes: Vec<String>,
    ) -> Result<Self> {
        let mut layers = Self { inventories, secrets, notes, ..Self::default() };
        layers.choose_names(input.inventory)?;
        layers.add_groups(input)?;
        layers.add_hosts(input)?;
        layers.drop_unused_secrets();
        Ok(layers)
    }

    fn choose_names(&mut self, inventory: &Inventory) -> Result<()> {
        let mut taken: BTreeSet<String> = inventory.hosts.keys().chain(inventory.groups.keys()).cloned().collect();
        for host in inventory.hosts.keys() {
            let name = self.name_here("host", host, node_name_error(host), &mut taken)?;
            self.host_names.insert(host.clone(), name);
        }
        for group in inventory.groups.keys() {
            let clash = inventory.hosts.contains_key(group).then(|| "a host has that name".to_owned());
            let obstacle = node_name_error(group).or(clash).filter(|_| group != ALL);
            let name = self.name_here("group", group, obstacle, &mut taken)?;
            self.group_names.insert(group.clone(), name);
        }
        Ok(())
    }

    /// Returns the name itself, or a free one if there is an obstacle.
    fn name_here(
        &mut self,
        kind: &str,
        name: &str,
        obstacle: Option<String>,
        taken: &mut BTreeSet<String>,
    ) -> Result<String> {
        let Some(reason) = obstacle else { return Ok(name.to_owned()) };
        let plain = name.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let candidates = [plain.clone(), format!("{kind}-{plain}")];
        let free = candidates.into_iter().find(|other| node_name_error(other).is_none() && !taken.contains(other));
        let other = free.ok_or_else(|| refused(Path::new(name), format!("rename this {kind}: {reason}")))?;
        taken.insert(other.clone());
        self.notes.push(format!("the {kind} {name} is called {other} here ({reason}); change templates that name it"));
        Ok(other)
    }

    fn add_groups(&mut self, input: &Input<'_>) -> Result<()> {
        for group in input.inventory.groups.keys() {
            let name = self.group_names[group].clone();
            let nodes = input.inventory.members(group).iter().map(|host| self.host_names[*host].clone()).collect();
            self.groups.insert(name.clone(), nodes);

            let mut variables = input.ranks.layer_of_group(group);
            if group != ALL {
                self.add_layer(&name, variables)?;
                continue;
            }
            let roles: Vec<_> = input.roles.iter().filter_map(Role::entry).collect();
            if !roles.is_empty() {
                variables.insert(ROLES_KEY.to_owned(), Value::from_pairs(roles));
            }
            self.add_layer("default", variables)?;
        }
        Ok(())
    }

    fn add_hosts(&mut self, input: &Input<'_>) -> Result<()> {
        let Input { inventory, ranks, roles, plays } = *input;
        let mut ranked = inventory.ranked_groups()?;
        // A node without groups is in `ungrouped` anyway. It needs the name only for that layer.
        ranked.retain(|group| *group != UNGROUPED || ranks.has_sources(group));
        let members: Vec<_> = ranked.iter().map(|group| (*group, inventory.members(group))).collect();
        let runners: Vec<_> = roles.iter().map(|role| (role, plays.hosts_of(&role.name, inventory))).collect();

        let mut doubts = BTreeMap::new();
        for host in inventory.hosts.keys().map(String::as_str) {
            let groups: Vec<&str> =
                members.iter().filter(|(_, hosts)| hosts.contains(host)).map(|(group, _)| *group).collect();
            let sources = ranks.of_host(host, &groups);
            let values = winners(sources.iter().copied());
            let name = self.host_names[host].clone();
            self.add_layer(&name, ranks.layer_of_host(&values, &groups))?;

            self.grant(&values, &name);
            for (role, _) in runners.iter().filter(|(_, hosts)| hosts.contains(host)) {
                self.grant_of_role(role, &values, &name);
            }
            add_doubts(host, &sources, roles, &mut doubts);

            let address = self.address(host, &values);
            let groups = groups.iter().rev().map(|group| self.group_names[*group].clone()).collect();
            self.nodes.push((name, RawNode { address, groups: Some(groups), ..RawNode::default() }));
        }
        self.describe(&doubts, roles);
        Ok(())
    }

    fn address(&mut self, host: &str, values: &Winners<'_>) -> Option<Host> {
        let Some((name, winner)) = values.get_key_value("ansible_ssh_host").or(values.get_key_value("ansible_host"))
        else {
            return host.parse().ok();
        };
        let address = winner.value.as_str().and_then(|text| text.parse().ok());
        if address.is_none() {
            self.notes.push(format!("{name} of {host} is no plain address; give the node one in cluster.toml"));
        }
        address
    }

    fn grant(&mut self, values: &Winners<'_>, node: &str) {
        for (variable, winner) in values {
            for secret in winner.source.secrets.get(*variable).into_iter().flatten() {
                self.secrets[secret].nodes.insert(node.to_owned());
            }
        }
    }

    fn grant_of_role(&mut self, role: &Role, of_host: &Winners<'_>, node: &str) {
        let mut values = role.default_values();
        values.retain(|name, _| !of_host.contains_key(name));
        values.extend(role.var_values());
        self.grant(&values, node);
    }

    fn drop_unused_secrets(&mut self) {
        let unused = listed(self.secrets.values().filter(|secret| secret.nodes.is_empty()).map(|secret| &secret.name));
        if !unused.is_empty() {
            self.notes.push(format!(
                "no host is known to have these vault values, so they are not stored; a template that needs one is \
                 refused until you run `eccfg secret set`: {unused}"
            ));
        }
        self.secrets.retain(|_, secret| !secret.nodes.is_empty());
    }

    fn describe(&mut self, doubts: &BTreeMap<&str, Doubt<'_>>, roles: &[Role]) {
        for (file, Doubt { hosts, variables }) in doubts {
            let mut doubt =
                format!("{file} is encrypted by Ansible Vault, so its variables are missing on {}", listed(hosts));
            if !variables.is_empty() {
                doubt += &format!("; it may replace these values, which would then be wrong: {}", listed(variables));
            }
            self.doubts.push(doubt);
        }
        for role in roles {
            for source in role.defaults.iter().chain(&role.vars).filter(|source| source.is_locked) {
                self.doubts.push(format!(
                    "{} is encrypted by Ansible Vault, so any value in the templates of the role {} may be wrong",
                    source.name, role.name
                ));
            }
        }
    }

    fn add_layer(&mut self, layer: &str, variables: Variables) -> Result<()> {
        if !variables.is_empty() {
            let path = format!("{layer}/{YAML_VARIABLES}");
            let text = write_variables(variables).map_err(|error| refused(Path::new(&path), error))?;
            self.documents.push((path, text));
        }
        Ok(())
    }
}

/// A vault file may replace the defaults of roles and what the sources before it set, unless a later source sets that.
fn add_doubts<'a>(host: &'a str, sources: &[&'a Source], roles: &'a [Role], doubts: &mut BTreeMap<&'a str, Doubt<'a>>) {
    for (position, locked) in sources.iter().enumerate().filter(|(_, source)| source.is_locked) {
        let (earlier, later) = sources.split_at(position);
        let later = winners(later.iter().copied());
        let of_roles = roles.iter().flat_map(|role| role.default_values().into_keys());
        let replaceable = of_roles.chain(winners(earlier.iter().copied()).into_keys());
        let doubt = doubts.entry(&locked.name).or_default();
        doubt.hosts.insert(host);
        doubt.variables.extend(replaceable.filter(|name| !later.contains_key(name)));
    }
}
