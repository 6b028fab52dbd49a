//! `ansible.cfg`: where the inventory and the roles are. Every other setting is named, unless it is known to be harmless.

use std::path::{Path, PathBuf};

use config_documents::{Mistake, Position};

use super::files::{entries, read, refused};
use super::{Project, Result};

const FILE: &str = "ansible.cfg";
const INVENTORIES: [&str; 8] =
    ["inventory", "inventory.ini", "inventory.yml", "inventory.yaml", "hosts", "hosts.ini", "hosts.yml", "hosts.yaml"];
/// The other sections are about connections and output.
const SECTIONS: [&str; 4] = ["defaults", "DEFAULT", "inventory", "vars_host_group_vars"];
/// A setting with one of these words in its name changes no variable.
const HARMLESS: &str = "any ask become bin cache caching callback callbacks collections color cow display executable \
    forks gather gathering handlers host interpreter interval library log module nocolor nocows pipelining poll port \
    key remote retry show stdout strategy timeout tmp transport user vault verbosity warnings";
/// Settings in the environment that `ansible-playbook` would follow.
const VARIABLES: [&str; 6] = [
    "ANSIBLE_CONFIG",
    "ANSIBLE_HASH_BEHAVIOUR",
    "ANSIBLE_INVENTORY",
    "ANSIBLE_JINJA2_NATIVE",
    "ANSIBLE_PRECEDENCE",
    "ANSIBLE_ROLES_PATH",
];

pub(super) struct Config {
    /// Files and directories, at least one. The later one wins.
    pub inventories: Vec<PathBuf>,
    /// The first one that has a role wins.
    pub role_paths: Vec<PathBuf>,
}

struct Setting {
    section: String,
    key: String,
    value: String,
    at: Position,
}

impl Config {
    pub fn read(project: &Project, notes: &mut Vec<String>) -> Result<Self> {
        entries(&project.directory)?;
        let path = project.directory.join(FILE);
        let file = path.display().to_string();
        let settings = if path.exists() { parse(&file, &read(&path)?)? } else { Vec::new() };

        let mut inventories = Vec::from_iter(project.inventory.clone());
        let mut role_paths = vec![project.directory.join("roles")];
        for setting in &settings {
            match (setting.section.as_str(), setting.key.as_str()) {
                ("defaults", "inventory") if project.inventory.is_some() => {}
                ("defaults", "inventory") => inventories = setting.inventories(project, &file)?,
                ("defaults", "roles_path") => role_paths.extend(setting.paths(':', project)),
                _ => notes.extend(setting.remark().map(|remark| format!("{file}:{}: {remark}", setting.at.line))),
            }
        }
        for name in VARIABLES.iter().filter(|name| project.environment.variable(name).is_some()) {
            notes.push(format!("the import does not follow {name} of your environment"));
        }

        if inventories.is_empty() {
            inventories.push(usual_inventory(&project.directory, notes)?);
        }
        Ok(Self { inventories, role_paths })
    }
}

impl Setting {
    fn paths(&self, separator: char, project: &Project) -> Vec<PathBuf> {
        let home = Path::new(project.environment.text("HOME").unwrap_or("/"));
        let names = self.value.trim_matches(['"', '\'']).split(separator).map(str::trim);
        let resolve = |name: &str| match name.strip_prefix("~/") {
            Some(rest) => home.join(rest),
            None => project.directory.join(name).components().collect(),
        };
        names.filter(|name| !name.is_empty()).map(resolve).collect()
    }

    fn inventories(&self, project: &Project, file: &str) -> Result<Vec<PathBuf>> {
        let paths = self.paths(',', project);
        let Some(missing) = paths.iter().find(|path| !path.exists()) else { return Ok(paths) };
        let hint = if self.value.contains('#') {
            "behind a setting, only ` ;` begins a comment"
        } else {
            "name the inventory with --inventory"
        };
        let message = format!("the inventory {} does not exist", missing.display());
        Err(Mistake::at(file, self.at, message).with_hint(hint).into())
    }

    /// Returns what the user has to know about a setting that the import does not follow.
    fn remark(&self) -> Option<String> {
        let is_harmless = self.key.split('_').any(|word| HARMLESS.split(' ').any(|harmless| harmless == word));
        match (self.key.as_str(), self.value.as_str()) {
            (key @ ("remote_port" | "remote_user"), _) => {
                Some(format!("{key} is not imported; set {} if a template uses it", key.replace("remote", "ansible")))
            }
            _ if is_harmless || !SECTIONS.contains(&self.section.as_str()) => None,
            ("hash_behaviour", "replace") => None,
            ("hash_behaviour", _) => {
                Some("hash_behaviour = merge is not supported: use the filter combine, or vars.toml".into())
            }
            ("ansible_managed", _) => Some("ansible_managed is not imported; set it in default/vars.yml".into()),
            (key, _) => Some(format!("the import does not follow {key}, so values may differ")),
        }
    }
}

/// Parses as Python's `configparser` does for Ansible.
fn parse(file: &str, text: &str) -> Result<Vec<Setting>> {
    let mut settings: Vec<Setting> = Vec::new();
    let mut section = "";
    // The indentation of the setting that a deeper line continues.
    let mut open = None;
    for (number, whole) in (1..).zip(text.lines()) {
        let line = without_comment(whole).trim();
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        let at = Position { line: number, column: 1 };
        let indentation = whole.len() - whole.trim_start().len();
        if let Some(setting) = settings.last_mut().filter(|_| open.is_some_and(|outer| indentation > outer)) {
            setting.value.extend(["\n", line]);
        } else if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.rsplit_once(']')) {
            section = name;
            open = None;
        } else if let Some((key, value)) = line.split_once(['=', ':']).filter(|_| !section.is_empty()) {
            let key = key.trim().to_lowercase();
            settings.push(Setting { section: section.to_owned(), key, value: value.trim().to_owned(), at });
            open = Some(indentation);
        } else {
            return Err(Mistake::at(file, at, "expected a section such as [defaults], or KEY = VALUE below one").into());
        }
    }
    Ok(settings)
}

fn without_comment(line: &str) -> &str {
    let start = line.match_indices(';').map(|(at, _)| at).find(|at| line[..*at].ends_with(char::is_whitespace));
    &line[..start.unwrap_or(line.len())]
}

fn usual_inventory(directory: &Path, notes: &mut Vec<String>) -> Result<PathBuf> {
    let mut found = INVENTORIES.iter().map(|name| directory.join(name)).filter(|path| path.exists());
    let Some(first) = found.next() else {
        return Err(refused(directory, "no inventory was found").with_hint("name it with --inventory").into());
    };
    for other in found {
        notes.push(format!("{} is not read, since the inventory is {}", other.display(), first.display()));
    }
    Ok(first)
}
