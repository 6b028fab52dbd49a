//! The key `.roles` of a `vars.yml`: the `defaults` and `vars` of Ansible's roles, which have ranks of their own.
//!
//! A template belongs to the role that has the name of its directory. No play says which other roles are beside it, so
//! it sees all of them, at the lowest rank. `hostvars` sees none.

use indexmap::IndexMap;
use minijinja::Value;

use super::python::{is_dict, pairs};

/// No variable of Ansible begins with a dot.
pub const ROLES_KEY: &str = ".roles";

#[derive(Debug, Default)]
pub(super) struct Role {
    /// They lose against the variables of the layers.
    pub defaults: IndexMap<String, Value>,
    /// They win over the variables of the layers.
    pub vars: IndexMap<String, Value>,
}

impl Role {
    /// Reads the value of [`ROLES_KEY`]. The error is a message.
    pub fn parse_all(value: &Value) -> Result<IndexMap<String, Self>, String> {
        let mut roles = IndexMap::new();
        for (name, parts) in table(ROLES_KEY, value)? {
            let mut role = Self::default();
            for (part, variables) in table(&format!("the role {name}"), &parts)? {
                let variables = table(&format!("{part} of the role {name}"), &variables)?;
                match part.as_str() {
                    "defaults" => role.defaults = variables,
                    "vars" => role.vars = variables,
                    _ => return Err(format!("the role {name} has the key {part}; expected defaults or vars")),
                }
            }
            roles.insert(name, role);
        }
        Ok(roles)
    }

    pub fn variables(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.defaults.iter().chain(&self.vars)
    }
}

/// Whether a template is in the directory of a role. `template` is its name in the layers.
pub(super) fn is_in_role(template: &str, role: &str) -> bool {
    template.strip_prefix(role).is_some_and(|rest| rest.starts_with('/'))
}

fn table(what: &str, value: &Value) -> Result<IndexMap<String, Value>, String> {
    if !is_dict(value) && !value.is_none() {
        return Err(format!("{what} must be a table"));
    }
    Ok(pairs(value).into_iter().flatten().map(|(key, entry)| (key.to_string(), entry)).collect())
}
