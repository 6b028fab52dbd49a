//! Which variables stand for a secret or contain one, found without evaluating them.
//!
//! The rules for `control` ask this about files that no node installs yet, so the variables of all layers count.
//!
//! Invariant: a file with a mistake defines nothing, and hides nothing that other files define.
//!
//! Non-goals: computed names, as in `vars[name]`. The plans of the nodes show what those do.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::ansible::Mentions;
use super::reads::{Role, Scan, file_rules_above};
use super::{FILE_RULES, Renderer, rendered_name};
use config_documents::{ConfError, secrets};

const ITEM: &str = "item";

impl Renderer<'_> {
    /// Returns the ways to secrets in a `vars.yml` or a `.files.toml`. Each is one of its keys, with a secret's file or a
    /// variable that this key names. Other files have none.
    pub fn ways_to_secrets(&self, path: &str) -> Result<BTreeSet<(String, String)>, ConfError> {
        let role = Role::of(path);
        let mut ways = BTreeSet::new();
        if role == Role::Template || !self.follows_ansible()? {
            return Ok(ways);
        }
        let variables = self.variables_with_secrets()?;
        for (key, mentions) in self.scan_if_valid(path, role)?.iter() {
            ways.extend(steps(mentions, &variables).map(|step| (key.clone(), step.to_owned())));
        }
        Ok(ways)
    }

    /// Returns the variables that have a secret for a template. `item` is one if its rule names one.
    pub(super) fn secret_variables(&self, template: &str) -> Result<BTreeSet<String>, ConfError> {
        let mut variables = self.variables_with_secrets()?;
        if variables.is_empty() {
            return Ok(variables);
        }
        let name = template.split_once('/').map_or(template, |(_, name)| name);
        let name = rendered_name(name).unwrap_or(name);
        for rules in file_rules_above(template) {
            let key = name.trim_prefix(rules.trim_end_matches(FILE_RULES));
            let scans = self.scan_valid(&self.shared.layers(&rules, &self.conf)?, Role::FileRules)?;
            if scans.iter().filter_map(|scan| scan.get(key)).any(|rule| steps(rule, &variables).next().is_some()) {
                variables.insert(ITEM.to_owned());
            }
        }
        Ok(variables)
    }

    /// Whether the text of a template names one of these variables.
    pub(super) fn names_one_of(&self, template: &str, variables: &BTreeSet<String>) -> Result<bool, ConfError> {
        if variables.is_empty() {
            return Ok(false);
        }
        let scan = self.scan_if_valid(template, Role::Template)?;
        Ok(scan.values().flat_map(names).any(|name| variables.contains(name)))
    }

    fn variables_with_secrets(&self) -> Result<BTreeSet<String>, ConfError> {
        let mut found = BTreeSet::new();
        if !self.follows_ansible()? || secrets::paths(self.shared.files)?.is_empty() {
            return Ok(found);
        }
        let scans = self.scan_valid(&self.variable_files()?, Role::Variables)?;
        // Each turn adds the variables that refer to those of the turn before.
        loop {
            let values = scans.iter().flat_map(|scan| scan.iter());
            let next: BTreeSet<String> = values
                .filter(|(_, mentions)| steps(mentions, &found).next().is_some())
                .map(|(name, _)| name.clone())
                .collect();
            if next == found {
                return Ok(found);
            }
            found = next;
        }
    }

    fn scan_valid(&self, paths: &[String], role: Role) -> Result<Vec<Rc<Scan>>, ConfError> {
        paths.iter().map(|path| self.scan_if_valid(path, role)).collect()
    }

    /// The scan of a file with a mistake is empty.
    fn scan_if_valid(&self, path: &str, role: Role) -> Result<Rc<Scan>, ConfError> {
        match self.scan(path, role) {
            Err(ConfError::Refused(_)) => Ok(Rc::default()),
            result => result,
        }
    }
}

/// Returns the files of secrets that a value names, and those of these variables that it names.
fn steps<'m>(value: &'m Mentions, variables: &'m BTreeSet<String>) -> impl Iterator<Item = &'m str> {
    let files = value.documents.iter().flatten().map(String::as_str);
    files.chain(names(value).filter(|name| variables.contains(*name)))
}

fn names(mentions: &Mentions) -> impl Iterator<Item = &str> {
    mentions.variables.iter().map(|mention| mention.trim_prefix("vars."))
}
