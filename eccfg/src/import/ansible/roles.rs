//! The `defaults` and `vars` of roles, and what may differ because no play says which roles run together.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use config_plan::templates::yaml::write_variables;
use minijinja::Value;

use super::Result;
use super::files::{MAX_DEPTH, canonical, entries, name_of};
use super::ranks::{Winners, winners};
use super::sources::{Loader, Sources};
use super::values::{Templates, listed, templates_in};

/// A directory with one of these is a role.
const PARTS: [&str; 7] = ["defaults", "vars", "tasks", "templates", "files", "handlers", "meta"];
/// Other directories of a role that hold no roles.
const EXTRAS: [&str; 3] = ["molecule", "tests", "library"];

pub(super) struct Role {
    /// Its path below the directory of roles, such as `nginx` or `web/nginx`.
    pub name: String,
    pub directory: PathBuf,
    pub defaults: Sources,
    pub vars: Sources,
    /// Files of variables that only a task can load.
    unread: Vec<PathBuf>,
    pub templates: Templates,
}

/// Reads the roles in these directories, ordered by name.
pub(super) fn read(paths: &[PathBuf], loader: &mut Loader) -> Result<Vec<Role>> {
    let mut found = BTreeMap::new();
    for path in paths.iter().filter(|path| path.is_dir()) {
        find(path, &[], &mut found)?;
    }
    // One path of roles may be within another.
    let mut by_depth = Vec::from_iter(found);
    by_depth.sort_by_key(|(name, _)| name.matches('/').count());
    let mut seen = BTreeSet::new();
    by_depth.retain(|(name, directory)| seen.insert(canonical(directory)) || !name.contains('/'));
    by_depth.sort();
    by_depth.into_iter().map(|(name, directory)| Role::read(name, directory, loader)).collect()
}

fn find(directory: &Path, parents: &[&str], found: &mut BTreeMap<String, PathBuf>) -> Result<()> {
    for path in entries(directory)?.iter().filter(|path| path.is_dir() && parents.len() < MAX_DEPTH) {
        let name = name_of(path);
        if !parents.is_empty() && (PARTS.contains(&name) || EXTRAS.contains(&name)) {
            continue;
        }
        let names = [parents, &[name]].concat();
        if PARTS.iter().any(|part| path.join(part).is_dir()) {
            found.entry(names.join("/")).or_insert_with(|| path.clone());
        }
        // A link may lead back up.
        if !path.is_symlink() {
            find(path, &names, found)?;
        }
    }
    Ok(())
}

impl Role {
    fn read(name: String, directory: PathBuf, loader: &mut Loader) -> Result<Self> {
        let mains =
            |part: &str| ["main.yml", "main.yaml", "main.json", "main"].map(|main| directory.join(part).join(main));
        let defaults = loader.first_of(&mains("defaults"), &name)?;
        let vars = loader.first_of(&mains("vars"), &name)?;

        let mut unread = Vec::new();
        for part in ["defaults", "vars"].into_iter().filter(|part| directory.join(part).is_dir()) {
            unread.extend(entries(&directory.join(part))?.into_iter().filter(|path| !mains(part).contains(path)));
        }
        let templates = templates_in(&directory.join("templates"))?;
        Ok(Self { name, directory, defaults, vars, unread, templates })
    }

    pub fn default_values(&self) -> Winners<'_> {
        winners(self.defaults.iter().map(Rc::as_ref))
    }

    pub fn var_values(&self) -> Winners<'_> {
        winners(self.vars.iter().map(Rc::as_ref))
    }

    /// Its entry in a `vars.yml`, unless it has no variables.
    pub fn entry(&self) -> Option<(&str, Value)> {
        let mut parts = Vec::new();
        for (part, values) in [("defaults", self.default_values()), ("vars", self.var_values())] {
            if !values.is_empty() {
                parts
                    .push((part, Value::from_pairs(values.iter().map(|(name, winner)| (*name, winner.value.clone())))));
            }
        }
        (!parts.is_empty()).then(|| (self.name.as_str(), Value::from_pairs(parts)))
    }
}

/// For each name, the roles that set it. Templates of other roles get the value of the last one.
pub(super) struct Setters<'a>(BTreeMap<&'a str, Vec<&'a str>>);

impl<'a> Setters<'a> {
    pub fn of(roles: &'a [Role]) -> Self {
        let defaults = roles.iter().map(|role| (role, role.default_values()));
        let vars = roles.iter().map(|role| (role, role.var_values()));
        let mut setters: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (role, values) in defaults.chain(vars) {
            for name in values.into_keys() {
                let names = setters.entry(name).or_default();
                names.retain(|other| *other != role.name);
                names.push(&role.name);
            }
        }
        Self(setters)
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns the role whose value wins, unless the role `own` sets the name itself.
    pub fn foreign(&self, name: &str, own: Option<&Role>) -> Option<&'a str> {
        let roles = self.0.get(name)?;
        if own.is_some_and(|own| roles.iter().any(|role| *role == own.name)) {
            return None;
        }
        roles.last().copied()
    }
}

/// `of_inventory` has the names that the inventory sets for any host.
pub(super) fn notes(roles: &[Role], of_inventory: &BTreeSet<&str>) -> Vec<String> {
    let setters = Setters::of(roles);
    let mut notes = Vec::from_iter(differing_defaults(roles, &setters));
    for role in roles {
        let Role { name, unread, .. } = role;
        if !unread.is_empty() {
            let files = listed(unread.iter().map(|path| path.display().to_string()));
            notes.push(format!("only a task loads these files of the role {name}, so they are not imported: {files}"));
        }
        let mut contested = Vec::from_iter(role.var_values().into_keys());
        contested.retain(|variable| of_inventory.contains(variable) || setters.0[variable].len() > 1);
        if !contested.is_empty() {
            let names = listed(contested);
            notes.push(format!("these vars of the role {name} win only in templates below {name}/: {names}"));
        }
    }
    notes
}

fn differing_defaults(roles: &[Role], setters: &Setters<'_>) -> Option<String> {
    let mut values: BTreeMap<&str, BTreeSet<Option<String>>> = BTreeMap::new();
    for (name, winner) in roles.iter().flat_map(Role::default_values) {
        values.entry(name).or_default().insert(write_variables([(name.to_owned(), winner.value.clone())]).ok());
    }
    values.retain(|_, written| written.len() > 1);
    let with_winner = |name: &str| format!("{name} ({})", setters.foreign(name, None).unwrap_or_default());
    (!values.is_empty()).then(|| {
        format!(
            "several roles have a default for {}; a template gets the value of the role with its directory's name, or \
             else that of the role in parentheses",
            listed(values.keys().copied().map(with_winner))
        )
    })
}
