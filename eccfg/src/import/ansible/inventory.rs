//! The hosts and groups of an inventory, and its YAML form.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use indexmap::{IndexMap, IndexSet};
use minijinja::Value;
use minijinja::value::ValueKind;

use super::files::{extension_of, files_in, may_be_yaml, name_of, read, refused};
use super::values::{Variables, entries_of, parse_variables};
use super::{Result, ini, patterns};

pub(super) const ALL: &str = "all";
pub(super) const UNGROUPED: &str = "ungrouped";

/// What Ansible skips in a directory, apart from `.ini`.
const SKIPPED_NAMES: [&str; 3] = ["group_vars", "host_vars", "vars_plugins"];
const SKIPPED_EXTENSIONS: [&str; 11] = ["bak", "cfg", "md", "orig", "pyc", "pyo", "retry", "rpm", "rst", "swp", "txt"];

/// Why a part of an inventory is invalid. The caller knows where it is.
pub(super) type Parsed<T> = std::result::Result<T, String>;

/// Everything is in the order of its first mention.
pub(super) struct Inventory {
    pub hosts: IndexMap<String, Variables>,
    pub groups: IndexMap<String, Group>,
}

#[derive(Default)]
pub(super) struct Group {
    pub hosts: IndexSet<String>,
    pub children: IndexSet<String>,
    pub variables: Variables,
    priority: Option<i64>,
}

impl Inventory {
    pub fn new() -> Self {
        let mut inventory = Self { hosts: IndexMap::new(), groups: IndexMap::new() };
        inventory.add_child(ALL, UNGROUPED);
        inventory
    }

    pub fn read(paths: &[PathBuf], notes: &mut Vec<String>) -> Result<Self> {
        let mut inventory = Self::new();
        for path in paths {
            for file in files_of(path, notes)? {
                inventory.read_file(&file, notes)?;
            }
        }
        inventory.complete();
        Ok(inventory)
    }

    fn read_file(&mut self, path: &Path, notes: &mut Vec<String>) -> Result<()> {
        let text = read(path)?;
        let file = path.display().to_string();
        let is_plugin = text.lines().any(|line| line.starts_with("plugin:"));
        if text.starts_with("#!") || is_plugin || extension_of(path) == "toml" {
            let hint =
                "write it to a file with `ansible-inventory --list --yaml --export`, and name that with --inventory";
            return Err(refused(path, "a dynamic inventory, or one in TOML, is not read").with_hint(hint).into());
        }
        let is_yaml = (may_be_yaml(path) && !extension_of(path).is_empty()) || text.starts_with('$');
        match parse_variables(&file, &text) {
            Ok(groups) if is_yaml || groups.keys().all(|name| !name.contains([' ', '='])) => groups
                .iter()
                .try_for_each(|(name, group)| self.add_group(name, group))
                .map_err(|reason| refused(path, reason)),
            Err(mistake) if is_yaml => Err(mistake),
            _ => ini::read(self, &file, &text, notes),
        }
    }

    pub fn group(&mut self, name: &str) -> &mut Group {
        self.groups.entry(name.to_owned()).or_default()
    }

    pub fn add_child(&mut self, parent: &str, child: &str) {
        self.group(parent).children.insert(child.to_owned());
        self.group(child);
    }

    pub fn set_variable(&mut self, group: &str, name: String, value: Value) -> Parsed<()> {
        if name == "ansible_group_priority" {
            let priority = value.to_string().trim().parse().map_err(|_| format!("{name} must be a whole number"))?;
            self.group(group).priority = Some(priority);
        } else {
            self.group(group).variables.insert(name, value);
        }
        Ok(())
    }

    fn add_group(&mut self, name: &str, group: &Value) -> Parsed<()> {
        self.group(name);
        for (key, part) in table(name, group)? {
            for (inner, value) in table(&format!("{name}.{key}"), &part)? {
                match key.as_str() {
                    "hosts" => self.add_hosts(name, &inner, &table(&inner, &value)?)?,
                    "vars" => self.set_variable(name, inner, value)?,
                    "children" => {
                        self.add_group(&inner, &value)?;
                        self.add_child(name, &inner);
                    }
                    _ => return Err(format!("the group {name} has the key {key}; expected hosts, vars or children")),
                }
            }
        }
        Ok(())
    }

    pub fn add_hosts(&mut self, group: &str, pattern: &str, variables: &Variables) -> Parsed<()> {
        let (pattern, port) = patterns::with_port(pattern);
        for host in patterns::expanded(pattern)? {
            // Only the first mention of a host sets its port.
            let first = || port.map(|port| ("ansible_port".to_owned(), Value::from(port))).into_iter().collect();
            self.hosts.entry(host.clone()).or_insert_with(first).extend(variables.clone());
            self.group(group).hosts.insert(host);
        }
        Ok(())
    }

    /// Gives `all` the groups without a parent, and `ungrouped` the hosts without a group.
    fn complete(&mut self) {
        let children: IndexSet<String> = self.groups.values().flat_map(|group| group.children.clone()).collect();
        let tops: Vec<String> =
            self.groups.keys().filter(|name| *name != ALL && !children.contains(*name)).cloned().collect();
        self.group(ALL).children.extend(tops);

        let named = self.groups.iter().filter(|(name, _)| *name != ALL && *name != UNGROUPED);
        let grouped: IndexSet<String> = named.flat_map(|(_, group)| group.hosts.clone()).collect();
        let hosts: Vec<String> = self.hosts.keys().cloned().collect();
        let ungrouped = &mut self.group(UNGROUPED).hosts;
        ungrouped.extend(hosts);
        ungrouped.retain(|host| !grouped.contains(host));
    }

    /// The hosts of a group in Ansible's order: its own, then those of its children, then those of their children.
    pub fn members(&self, group: &str) -> IndexSet<&str> {
        let mut groups = IndexSet::from([group]);
        let mut hosts = IndexSet::new();
        let mut next = 0;
        while let Some(name) = groups.get_index(next).copied() {
            if let Some(group) = self.groups.get(name) {
                hosts.extend(group.hosts.iter().map(String::as_str));
                groups.extend(group.children.iter().map(String::as_str));
            }
            next += 1;
        }
        hosts
    }

    /// All groups apart from `all`. The variables of a later one win.
    pub fn ranked_groups(&self) -> Result<Vec<&str>> {
        let depths = self.depths()?;
        let mut groups: Vec<&str> = self.groups.keys().map(String::as_str).filter(|name| *name != ALL).collect();
        groups.sort_by_key(|name| (depths[name], self.groups[*name].priority.unwrap_or(1), *name));
        Ok(groups)
    }

    /// The longest way from `all` to each group.
    fn depths(&self) -> Result<BTreeMap<&str, usize>> {
        let mut depths: BTreeMap<&str, usize> = self.groups.keys().map(|name| (name.as_str(), 0)).collect();
        let mut rest: Vec<&str> = depths.keys().copied().collect();
        while let Some(parent) = rest.pop() {
            let depth = depths[parent] + 1;
            if depth > self.groups.len() {
                return Err(refused(Path::new(parent), "this group or one of its parents is its own child"));
            }
            for child in &self.groups[parent].children {
                if depths[child.as_str()] < depth {
                    depths.insert(child, depth);
                    rest.push(child);
                }
            }
        }
        Ok(depths)
    }
}

/// Returns the files of an inventory. Ansible skips `*.ini` in a directory. If there is nothing else, the user has
/// named those files to Ansible, so they are read.
fn files_of(path: &Path, notes: &mut Vec<String>) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let counts =
        |path: &Path| !SKIPPED_NAMES.contains(&name_of(path)) && !SKIPPED_EXTENSIONS.contains(&extension_of(path));
    let (ini, others): (Vec<_>, Vec<_>) =
        files_in(path, &counts)?.into_iter().partition(|file| extension_of(file) == "ini");
    if others.is_empty() {
        return Ok(ini);
    }
    for file in ini {
        notes.push(format!("{} is not read, since ansible-core 2.18 skips *.ini in a directory", file.display()));
    }
    Ok(others)
}

fn table(name: &str, value: &Value) -> Parsed<Variables> {
    match value.kind() {
        ValueKind::None => Ok(Variables::new()),
        ValueKind::String => Ok([(value.to_string(), Value::from(()))].into()),
        ValueKind::Map => Ok(entries_of(value)),
        _ => Err(format!("{name} must be a table")),
    }
}
