//! The `notify` scripts of instances and groups. Each becomes a hook that runs once for all their addresses.

use std::collections::BTreeMap;
use std::path::Path;

use super::commands::command;
use super::notes::Notes;
use super::syntax::Statement;
use super::values::item_name;

/// The scripts that can become `released`, the most suitable first.
const ON_RELEASE: [&str; 3] = ["notify_backup", "notify_fault", "notify_stop"];

#[derive(Debug, Default, PartialEq)]
pub(super) struct Hook {
    pub(super) acquired: Option<Vec<String>>,
    pub(super) released: Option<Vec<String>>,
}

pub(super) fn is_notification(keyword: &str) -> bool {
    matches!(keyword, "notify" | "notify_master") || ON_RELEASE.contains(&keyword)
}

/// Adds the hooks of an instance or group to `hooks`, and returns their names.
pub(super) fn translate(
    block: &Statement,
    dir: &Path,
    hooks: &mut BTreeMap<String, Hook>,
    notes: &mut Notes,
) -> Vec<String> {
    let mut scripts: BTreeMap<&str, (&Statement, Vec<String>)> = BTreeMap::new();
    for line in block.statements().iter().filter(|line| is_notification(line.keyword())) {
        if scripts.contains_key(line.keyword()) {
            notes.about(line, "only the first of these is used");
        } else if let Some(command) = command(line, "the script", dir, notes) {
            scripts.insert(line.keyword(), (line, command));
        }
    }
    let mut specific = Hook { acquired: scripts.remove("notify_master").map(|(_, command)| command), released: None };
    for (line, command) in ON_RELEASE.iter().filter_map(|keyword| scripts.get(keyword)) {
        let text = match specific.released.get_or_insert_with(|| command.clone()) == command {
            true => {
                "becomes released, which runs whenever the node loses the address, and not when it starts without it"
            }
            false => "left out: released is one command for every loss of the address",
        };
        notes.about(line, text);
    }
    let general = scripts.remove("notify").map(|(line, command)| {
        notes.about(line, "runs with MASTER when the node gets the address, and with BACKUP when it loses it; never with FAULT or STOP");
        Hook { acquired: Some(with_state(&command, block, "MASTER")), released: Some(with_state(&command, block, "BACKUP")) }
    });
    let mut names = Vec::new();
    for hook in general.into_iter().chain([specific]).filter(|hook| *hook != Hook::default()) {
        let name = item_name(block.value(), |name| hooks.contains_key(name));
        notes.add(format!(
            "[hooks.{name}] is killed after 10s; set its timeout, and required = true if clients depend on it"
        ));
        hooks.insert(name.clone(), hook);
        names.push(name);
    }
    names
}

/// Appends the arguments that keepalived passes to `notify`.
fn with_state(command: &[String], block: &Statement, state: &str) -> Vec<String> {
    let priority = block.statements().iter().rfind(|line| line.keyword() == "priority").map_or("100", Statement::value);
    let (kind, priority) = if block.keyword() == "vrrp_instance" { ("INSTANCE", priority) } else { ("GROUP", "0") };
    let mut command = match command {
        [shell, option, line] if option == "-c" && shell.ends_with("sh") => {
            vec![shell.clone(), option.clone(), format!("{line} \"$@\""), shell.clone()]
        }
        words => words.to_vec(),
    };
    command.extend([kind, block.value(), state, priority].map(str::to_owned));
    command
}
