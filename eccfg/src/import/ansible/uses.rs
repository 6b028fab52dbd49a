//! Names the templates and the values that use a variable which only a play could give its right value.
//!
//! Each use is named where it is written. So a chain of variables needs no tracing: its last link has a note.
//!
//! Non-goal: names that a template computes, as in `vars[prefix ~ 'port']`.

use std::collections::BTreeSet;
use std::rc::Rc;

use indexmap::IndexSet;

use super::inventory::ALL;
use super::layers::Input;
use super::magic::{is_of_connection, is_of_play, is_play_hosts};
use super::roles::{Role, Setters};
use super::sources::Source;
use super::values::{Templates, listed};

/// A template, or the value of a variable.
struct Place<'a> {
    /// For notes.
    name: String,
    role: Option<&'a Role>,
    words: &'a BTreeSet<String>,
}

/// A file that is read for several directories has each note once.
pub(super) fn notes(input: &Input<'_>) -> IndexSet<String> {
    let setters = Setters::of(input.roles);
    let of_inventory = input.ranks.names();
    let of_all_hosts = input.ranks.layer_of_group(ALL);

    let mut notes = IndexSet::new();
    for Place { name, role, words } in places(input) {
        let mut undefined = Vec::new();
        let mut of_play = Vec::new();
        let mut of_roles = Vec::new();
        for word in words.iter().map(String::as_str) {
            if is_of_play(word) {
                undefined.push(word);
            } else if is_play_hosts(word) {
                of_play.push(word);
            } else if let Some(winner) = setters.foreign(word, role) {
                // The layers win over other roles.
                if !of_all_hosts.contains_key(word) {
                    of_roles.push(format!("{word} (from {winner})"));
                }
            } else if is_of_connection(word) && !of_inventory.contains(word) && !setters.has(word) {
                undefined.push(word);
            }
        }
        for (what, variables) in [
            ("what only Ansible defines, so it is undefined here", listed(undefined)),
            ("the hosts of the play, which are all nodes here, unlike groups.NAME", listed(of_play)),
            ("variables of roles, as if all roles ran on every host", listed(of_roles)),
        ] {
            if !variables.is_empty() {
                notes.insert(format!("{name} uses {what}: {variables}"));
            }
        }
    }
    notes
}

fn places<'a>(input: &Input<'a>) -> Vec<Place<'a>> {
    let mut places = in_templates(&input.plays.templates, None);
    for source in input.ranks.sources() {
        places.extend(in_values(source, None));
    }
    for role in input.roles {
        places.extend(in_templates(&role.templates, Some(role)));
        for source in role.defaults.iter().chain(&role.vars).map(Rc::as_ref) {
            places.extend(in_values(source, Some(role)));
        }
    }
    places
}

fn in_templates<'a>(templates: &'a Templates, role: Option<&'a Role>) -> Vec<Place<'a>> {
    templates.iter().map(|(path, words)| Place { name: path.display().to_string(), role, words }).collect()
}

fn in_values<'a>(source: &'a Source, role: Option<&'a Role>) -> Vec<Place<'a>> {
    let file = &source.name;
    source.words.iter().map(|(variable, words)| Place { name: format!("{file}: {variable}"), role, words }).collect()
}
