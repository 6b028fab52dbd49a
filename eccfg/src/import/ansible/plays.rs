//! Finds what the rest of a project does to variables: plays, tasks, plugins and other inventories. None of it is
//! imported, so all of it is named.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use config_plan::templates::yaml::read_value;
use minijinja::Value;

use super::Result;
use super::files::{canonical, entries, extension_of, files_in, may_be_yaml, name_of, read};
use super::inventory::Inventory;
use super::roles::Role;
use super::values::{Templates, Variables, entries_of, items_of, listed, templates_in, text_of};

/// These directories have no plays and no tasks of the project.
const SKIPPED: [&str; 7] =
    ["ansible_collections", "files", "molecule", "node_modules", "site-packages", "templates", "tests"];
const LISTS_OF_TASKS: [&str; 7] = ["tasks", "pre_tasks", "post_tasks", "handlers", "block", "rescue", "always"];
/// The keys beside a role's name that are no variables.
const ROLE_KEYWORDS: [&str; 9] =
    ["role", "name", "tags", "when", "vars", "become", "become_user", "delegate_to", "environment"];

#[derive(Default)]
pub(super) struct Plays {
    /// By file or role: the ways in which it sets variables, each with the names that are known.
    setters: BTreeMap<String, BTreeMap<String, BTreeSet<String>>>,
    /// For each role that is named, the `hosts` of the plays that list it.
    uses: BTreeMap<String, Vec<String>>,
    /// The words in the templates of all roles.
    words: BTreeSet<String>,
    remarks: Vec<String>,
    /// The directories that have plays.
    directories: BTreeSet<PathBuf>,
    /// Vault files that a play or a task may load.
    pub vaults: Vec<PathBuf>,
    /// The templates that are not in the `templates` of a role.
    pub templates: Templates,
}

impl Plays {
    /// `imported` are the directories whose `group_vars` and `host_vars` are read.
    pub fn scan(project: &Path, imported: &[&Path], roles: &[Role]) -> Result<Self> {
        let words = roles.iter().flat_map(|role| role.templates.values()).flatten().cloned().collect();
        let mut plays = Self { words, ..Self::default() };
        let imported: Vec<PathBuf> = imported.iter().map(|directory| canonical(directory)).collect();
        let by_directory: BTreeMap<PathBuf, &Role> =
            roles.iter().map(|role| (canonical(&role.directory), role)).collect();

        // Each directory with the role that it belongs to.
        let mut rest: Vec<_> = roles.iter().map(|role| (role.directory.clone(), Some(role))).collect();
        rest.push((project.to_owned(), None));
        let mut unread = Vec::new();
        while let Some((directory, role)) = rest.pop() {
            for path in entries(&directory)? {
                let name = name_of(&path);
                if (name == "templates" && role.is_none()) || extension_of(&path) == "j2" {
                    plays.templates.extend(templates_in(&path)?);
                } else if !path.is_dir() {
                    plays.scan_file(&path, role);
                } else if name == "group_vars" || name == "host_vars" {
                    if !imported.contains(&canonical(&directory)) {
                        plays.remark(&path, "is not read: it is beside neither the inventory nor ansible.cfg");
                        unread.push(path);
                    }
                } else if name == "vars" || name == "defaults" {
                    plays.find_vaults(&path)?;
                } else if ["vars_plugins", "filter_plugins", "test_plugins"].contains(&name) {
                    plays.remark(&path, "has plugins, which do not run here");
                } else if !SKIPPED.contains(&name)
                    && !path.is_symlink()
                    && !by_directory.contains_key(&canonical(&path))
                {
                    rest.push((path, role));
                }
            }
        }

        for path in unread {
            if path.parent().is_some_and(|parent| plays.directories.contains(parent)) {
                plays.find_vaults(&path)?;
            }
        }
        plays.judge_variables_of(project, &imported);

        let missing = listed(plays.uses.keys().filter(|used| !roles.iter().any(|role| role.name == **used)));
        if !missing.is_empty() {
            plays.remarks.push(format!("these roles were not found, so their variables are missing: {missing}"));
        }
        Ok(plays)
    }

    pub fn notes(&self) -> Vec<String> {
        let mut notes = self.remarks.clone();
        for (place, ways) in &self.setters {
            let described = ways.iter().map(|(way, names)| match listed(names) {
                names if names.is_empty() => way.clone(),
                names => format!("{way} ({names})"),
            });
            notes.push(format!("{place} has what is not imported: {}", listed(described)));
        }
        notes
    }

    /// The hosts that certainly run a role: those of the plays that list it, and whose `hosts` are plain names.
    pub fn hosts_of<'i>(&self, role: &str, inventory: &'i Inventory) -> BTreeSet<&'i str> {
        let mut hosts = BTreeSet::new();
        for pattern in self.uses.get(role).into_iter().flatten().filter(|hosts| !hosts.contains(['!', '&', '[', '{'])) {
            for name in pattern.split([',', ':']).map(str::trim) {
                hosts.extend(inventory.members(name));
                hosts.extend(inventory.hosts.get_key_value(name).map(|(host, _)| host.as_str()));
            }
        }
        hosts
    }

    fn find_vaults(&mut self, directory: &Path) -> Result<()> {
        let files = files_in(directory, &|path| path.is_dir() || may_be_yaml(path))?;
        self.vaults.extend(files.into_iter().filter(|path| is_vault(path)));
        Ok(())
    }

    /// The project's own directory is the last of `imported`. Ansible reads it only for a play or an inventory there.
    fn judge_variables_of(&mut self, project: &Path, imported: &[PathBuf]) {
        let has_inventory = imported.iter().filter(|directory| **directory == canonical(project)).count() > 1;
        if has_inventory || self.directories.is_empty() || self.directories.contains(project) {
            return;
        }
        for path in ["group_vars", "host_vars"].map(|name| project.join(name)).iter().filter(|path| path.is_dir()) {
            self.remark(path, "is imported, but Ansible reads it only for playbooks beside it, and there are none");
        }
    }

    fn remark(&mut self, path: &Path, text: &str) {
        self.remarks.push(format!("{} {text}", path.display()));
    }

    fn scan_file(&mut self, path: &Path, role: Option<&Role>) {
        if !["yml", "yaml"].contains(&extension_of(path)) || !path.is_file() {
            return;
        }
        if is_vault(path) {
            return self.vaults.push(path.to_owned());
        }
        let file = path.display().to_string();
        let Ok(document) = read(path).and_then(|text| read_value(&file, &text)) else {
            return self.remark(path, "cannot be read, and may set variables");
        };
        let place = role.map_or(file, |role| format!("the role {}", role.name));
        for entry in items_of(&document) {
            let entry = entries_of(&entry);
            if entry.contains_key("hosts") {
                self.directories.extend(path.parent().map(Path::to_owned));
            }
            self.scan_entry(&place, &entry);
        }
        if let Some(dependencies) = entries_of(&document).get("dependencies").filter(|_| role.is_some()) {
            self.scan_roles(&place, dependencies, None);
        }
    }

    /// Scans a play, a block or a task.
    fn scan_entry(&mut self, place: &str, entry: &Variables) {
        for (key, value) in entry {
            let inner = entries_of(value);
            match key.trim_start_matches("ansible.builtin.") {
                way @ ("vars" | "set_fact") => self.add(place, way, inner.into_keys()),
                way @ ("vars_files" | "vars_prompt" | "include_vars" | "group_by" | "add_host") => {
                    self.add(place, way, []);
                }
                "register" if self.words.contains(&value.to_string()) => {
                    self.add(place, "register", [value.to_string()])
                }
                "template" => {
                    let options = Vec::from_iter(inner.into_keys().filter(|option| changes_syntax(option)));
                    if !options.is_empty() {
                        self.add(place, "options of a template", options);
                    }
                }
                "roles" => self.scan_roles(place, value, entry.get("hosts")),
                "include_role" | "import_role" => {
                    self.add_use(inner.get("name"), None);
                }
                list if LISTS_OF_TASKS.contains(&list) => {
                    items_of(value).iter().for_each(|task| self.scan_entry(place, &entries_of(task)));
                }
                _ => {}
            }
        }
    }

    fn scan_roles(&mut self, place: &str, roles: &Value, hosts: Option<&Value>) {
        for role in items_of(roles) {
            let entry = entries_of(&role);
            // A condition may keep the role from some of the hosts.
            let hosts = hosts.filter(|_| !entry.contains_key("when"));
            self.add_use(entry.get("role").or(entry.get("name")).or(Some(&role)), hosts);
            let mut names = Vec::from_iter(entry.get("vars").map(entries_of).unwrap_or_default().into_keys());
            names.extend(entry.into_keys().filter(|key| !ROLE_KEYWORDS.contains(&key.as_str())));
            if !names.is_empty() {
                self.add(place, "parameters of roles", names);
            }
        }
    }

    fn add_use(&mut self, role: Option<&Value>, hosts: Option<&Value>) {
        let Some(role) = role.and_then(text_of) else { return };
        let patterns = self.uses.entry(role.to_owned()).or_default();
        if let Some(hosts) = hosts {
            let parts = [items_of(hosts), vec![hosts.clone()]].concat();
            patterns.push(listed(parts.iter().filter_map(text_of)));
        }
    }

    fn add(&mut self, place: &str, way: &str, names: impl IntoIterator<Item = String>) {
        self.setters.entry(place.to_owned()).or_default().entry(way.to_owned()).or_default().extend(names);
    }
}

fn is_vault(path: &Path) -> bool {
    read(path).is_ok_and(|text| text.starts_with("$ANSIBLE_VAULT"))
}

/// Whether an option of the module `template` is one that a `#jinja2:` line has to replace.
fn changes_syntax(option: &str) -> bool {
    ["_blocks", "_string", "newline_sequence", "output_encoding"].iter().any(|ending| option.ends_with(ending))
}
