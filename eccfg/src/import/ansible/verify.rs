//! Compares what an import has written with what the user's `ansible-inventory` lists.
//!
//! Invariant: a difference names a variable, and never shows its value.
//!
//! Non-goals: roles, of which `ansible-inventory` knows nothing, and evaluating the templates in values.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};

use config_documents::SearchPath;
use config_documents::schema::cluster::RawNode;
use config_plan::templates::yaml::{Vault, template_text};
use config_plan::templates::{Dialect, ROLES_KEY, YAML_VARIABLES};
use minijinja::Value;
use minijinja::value::ValueKind;
use serde_json::Value as Json;

use super::files::{read, refused};
use super::inventory::{ALL, Inventory, UNGROUPED};
use super::magic::is_overridden;
use super::values::{Variables, is_login, items_of, listed, pairs_of, parse_variables};
use super::vault::{Secret, output_of, with_password};
use super::{Layers, Project, Result};

/// The answer of `ansible-inventory --list`.
pub struct Listing {
    inventory: Inventory,
    /// By host.
    variables: Json,
}

impl Listing {
    pub fn fetch(project: &Project, layers: &Layers) -> Result<Self> {
        let mut command = Command::new("ansible-inventory");
        command.current_dir(&project.directory).stdin(Stdio::null()).env("ANSIBLE_INVENTORY_EXPORT", "false");
        command.arg("--list").arg("--playbook-dir").arg(&project.directory);
        for path in &layers.inventories {
            command.arg("--inventory").arg(path);
        }
        if let Some(file) = &project.vault_password_file {
            with_password(&mut command, file);
        }
        let answer = output_of(&mut command).and_then(|output| Ok(serde_json::from_slice::<Json>(&output)?));
        let answer =
            answer.map_err(|error| refused(&project.directory, format!("ansible-inventory has failed: {error}")))?;

        let mut inventory = Inventory::new();
        for (name, group) in answer.as_object().into_iter().flatten().filter(|(name, _)| *name != "_meta") {
            inventory.group(name).hosts.extend(texts(&group["hosts"]).map(str::to_owned));
            texts(&group["children"]).for_each(|child| inventory.add_child(name, child));
        }
        Ok(Self { inventory, variables: answer["_meta"]["hostvars"].clone() })
    }

    /// `nodes` are the entries of the written `cluster.toml`, in its order. The layers are read from `root`.
    pub fn differences(
        &self,
        layers: &Layers,
        root: &Path,
        nodes: &[(String, RawNode)],
        dialect: &Dialect,
    ) -> Result<Vec<String>> {
        let hosts = self.inventory.members(ALL);
        let mut differences = Vec::new();
        for host in layers.host_names.keys().filter(|host| !hosts.contains(host.as_str())) {
            differences.push(format!("the host {host} exists only here"));
        }

        let mut files = BTreeMap::new();
        let secrets = layers.secrets.values().map(|secret| (secret.expression(), secret)).collect();
        for host in hosts {
            let Some((name, node)) = nodes.iter().find(|(name, _)| layers.host_names.get(host) == Some(name)) else {
                differences.push(format!("the host {host} exists only in Ansible"));
                continue;
            };
            let search_path = SearchPath::of_node(name, node.groups.as_deref().unwrap_or_default());
            let ours = variables_in(root, &search_path, &mut files)?;
            differences.extend(self.compare_variables(host, &ours, &secrets));
        }
        // A note has named the nodes that the inventory lacks.
        let mut imported = nodes.to_vec();
        imported.retain(|(name, _)| layers.nodes.iter().any(|(other, _)| other == name));
        differences.extend(self.compare_groups(layers, &imported, dialect));
        Ok(differences)
    }

    fn compare_variables(&self, host: &str, ours: &Variables, secrets: &Secrets<'_>) -> Vec<String> {
        let theirs = &self.variables[host];
        let mut names: BTreeSet<&String> = ours.keys().collect();
        names.extend(theirs.as_object().into_iter().flatten().map(|(name, _)| name));
        let mut differences = Vec::new();
        for name in names.into_iter().filter(|name| *name != ROLES_KEY && !is_login(name) && !is_overridden(name)) {
            let verdict = match (ours.get(name), theirs.get(name)) {
                (Some(ours), Some(theirs)) if is_same(ours, theirs, secrets) => continue,
                (Some(_), Some(_)) => "has another value in Ansible",
                (Some(_), None) => "is set only here",
                (None, _) => "is set only in Ansible",
            };
            differences.push(format!("{host}: {name} {verdict}"));
        }
        differences
    }

    fn compare_groups(&self, layers: &Layers, nodes: &[(String, RawNode)], dialect: &Dialect) -> Vec<String> {
        let mut differences = Vec::new();
        for group in layers.group_names.keys().filter(|group| !self.inventory.groups.contains_key(*group)) {
            differences.push(format!("the group {group} exists only here"));
        }
        for group in self.inventory.groups.keys() {
            let Some(name) = layers.group_names.get(group) else {
                differences.push(format!("the group {group} exists only in Ansible"));
                continue;
            };
            let renamed = |host| layers.host_names.get(host).map_or(host, String::as_str);
            let mut theirs: Vec<&str> = self.inventory.members(group).into_iter().map(renamed).collect();
            let mut ours: Vec<&str> =
                nodes.iter().filter(|(_, node)| is_member(node, name)).map(|(node, _)| node.as_str()).collect();
            dialect.sort_group(name, &mut ours);
            if group == ALL {
                // The listing omits the hosts that are written directly under `all`, which come first.
                theirs.sort_unstable();
                ours.sort_unstable();
            }
            if ours != theirs {
                differences.push(format!(
                    "the group {group} is [{}] here, and [{}] in Ansible",
                    listed(ours),
                    listed(theirs)
                ));
            }
        }
        differences
    }
}

/// By the template that stands for each.
type Secrets<'a> = BTreeMap<String, &'a Secret>;

fn texts(list: &Json) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Json::as_str)
}

fn is_member(node: &RawNode, group: &str) -> bool {
    let groups = node.groups.as_deref().unwrap_or_default();
    group == ALL || groups.iter().any(|own| own == group) || (group == UNGROUPED && groups.is_empty())
}

/// Returns the variables that the files of these layers give. `files` keeps each layer for the next host.
fn variables_in(root: &Path, layers: &SearchPath, files: &mut BTreeMap<String, Variables>) -> Result<Variables> {
    let mut variables = Variables::new();
    for layer in layers.directories().iter().rev() {
        let path = root.join(layer).join(YAML_VARIABLES);
        if !files.contains_key(layer) && path.exists() {
            files.insert(layer.clone(), parse_variables(&path.display().to_string(), &read(&path)?)?);
        }
        variables.extend(files.get(layer).cloned().unwrap_or_default());
    }
    Ok(variables)
}

fn is_same(ours: &Value, theirs: &Json, secrets: &Secrets<'_>) -> bool {
    let secret = template_text(ours).and_then(|text| secrets.get(text));
    // The listing does not decrypt single values.
    if let Some(ciphertext) = theirs.get("__ansible_vault") {
        return secret.is_some()
            || ours.as_str() == Some("")
            || ours.downcast_object_ref::<Vault>().is_some_and(|vault| ciphertext == vault.ciphertext());
    }
    let literal = theirs.get("__ansible_unsafe").unwrap_or(theirs);
    if let Some(secret) = secret {
        let text = secret.value.as_text().unwrap_or_default();
        return if secret.filter.is_some() {
            text.parse::<Json>().is_ok_and(|value| value == *literal)
        } else {
            literal == text
        };
    }
    if let Some(template) = template_text(ours) {
        return theirs == template;
    }
    match (ours.kind(), literal) {
        (ValueKind::Seq, Json::Array(items)) => {
            let ours = items_of(ours);
            ours.len() == items.len() && ours.iter().zip(items).all(|(ours, theirs)| is_same(ours, theirs, secrets))
        }
        (ValueKind::Map, Json::Object(entries)) => {
            let ours = pairs_of(ours);
            let matches = |(key, value): &(Value, Value)| {
                let key = key.as_str().map_or_else(|| serde_json::to_string(key).unwrap_or_default(), str::to_owned);
                entries.get(&key).is_some_and(|theirs| is_same(value, theirs, secrets))
            };
            ours.len() == entries.len() && ours.iter().all(matches)
        }
        // The listing's parser rounds an integer beyond 64 bits, so it has to read ours too.
        (ValueKind::Number, _) if ours.is_integer() => {
            ours.to_string().parse::<Json>().is_ok_and(|ours| ours == *literal)
        }
        // A date.
        (ValueKind::Plain, Json::String(text)) => ours.to_string().replace(' ', "T") == *text,
        _ => serde_json::to_value(ours).is_ok_and(|ours| ours == *literal),
    }
}
