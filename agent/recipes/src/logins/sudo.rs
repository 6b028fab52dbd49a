//! Whether sudo gives people what the lists say. `sudo --list` decides, and `cvtsudoers` finds the file of a rule.
//!
//! Only the permission to run every command as root counts. A rule of the machine for single commands contradicts no
//! list.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use agent_core::{Cause, Discrepancy};
use agent_machine::files;
use agent_machine::processes::uptime;
use agent_machine::program::{attempt, run_with_input};
use serde::{Deserialize, Serialize};

use super::SUDOERS;
use crate::step::Step;

const MAIN: &str = "/etc/sudoers";
/// Rules and groups from a directory service change without a trace in the files.
const ANSWER_LIFETIME_S: u64 = 24 * 3600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Permission {
    None,
    WithPassword,
    WithoutPassword,
}

/// sudo is asked only after a change, because it can log and mail a complaint about its own setup at every call.
#[derive(Serialize, Deserialize)]
struct Answer {
    inputs_digest: String,
    found: Vec<Discrepancy>,
}

/// The files that sudo reads, with their lines apart from includes.
#[derive(Debug, Default)]
struct Sudoers(BTreeMap<PathBuf, Vec<String>>);

/// `accounts` says for each name whether the lists give it sudo.
pub(super) fn prove(step: &Step, accounts: &BTreeMap<&str, bool>) -> Vec<Discrepancy> {
    let mut sudoers = Sudoers::default();
    sudoers.include(Path::new(MAIN));
    let inputs_digest = digest_of(&sudoers, accounts);
    let note = step.note("sudo");
    if let Some(answer) = note.read::<Answer>().filter(|answer| answer.inputs_digest == inputs_digest) {
        return answer.found;
    }
    let found = accounts.iter().filter_map(|(name, has_sudo)| discrepancy(&sudoers, name, *has_sudo)).collect();
    let answer = Answer { inputs_digest, found };
    note.write(&answer);
    answer.found
}

fn digest_of(sudoers: &Sudoers, accounts: &BTreeMap<&str, bool>) -> String {
    let period = uptime().as_secs() / ANSWER_LIFETIME_S;
    let databases = ["/etc/group", "/etc/passwd", "/etc/nsswitch.conf"].map(files::text);
    let written: Vec<_> = sudoers.0.keys().map(|file| files::modified(file)).collect();
    files::digest([format!("{sudoers:?} {accounts:?} {period} {databases:?} {written:?}")])
}

fn discrepancy(sudoers: &Sudoers, name: &str, has_sudo: bool) -> Option<Discrepancy> {
    let listing = attempt(&["sudo", "--non-interactive", "-ll", "--other-user", name]).ok()?.stdout;
    let effect = match (has_sudo, permission_in(&listing)?) {
        (true, Permission::WithoutPassword) | (false, Permission::None) => return None,
        (true, Permission::WithPassword) => format!("sudo asks {name} for a password"),
        (true, Permission::None) => format!("sudo refuses {name}"),
        (false, _) => format!("{name} can use sudo, although no file of `logins` allows that"),
    };
    let (cause, reason, remedy) =
        if has_sudo && !files::text(SUDOERS).lines().any(|line| line == super::sudo_rule(name)) {
            (Cause::NotLoaded, format!("{SUDOERS} lacks the rule"), "commit any change of a list".to_owned())
        } else if has_sudo && !sudoers.0.contains_key(Path::new(SUDOERS)) {
            let remedy = "run `visudo`, and append `@includedir /etc/sudoers.d`";
            (Cause::NotLoaded, format!("{MAIN} does not include {SUDOERS}"), remedy.to_owned())
        } else {
            let remedy =
                format!("change the rule with `visudo FILE`, or run `gpasswd --delete {name} GROUP` for its group");
            (Cause::Overridden, sudoers.describe_rules_for(name), remedy)
        };
    Some(Discrepancy {
        cause,
        subject: format!("sudo of {name}"),
        committed: has_sudo.to_string(),
        files: BTreeSet::new(),
        message: format!("{effect}: {reason}"),
        remedy,
    })
}

/// Reads the output of `sudo -ll`, in which the last entry wins. Returns `None` if that is no listing.
fn permission_in(listing: &str) -> Option<Permission> {
    if listing.contains("is not allowed to run sudo") {
        return Some(Permission::None);
    }
    let (defaults, entries) = listing.split_once("may run the following commands")?;
    let mut permission = Permission::None;
    for entry in entries.split("RunAsUsers:").skip(1) {
        let mut targets = entry.lines().next().unwrap_or_default().split(',').map(str::trim);
        if !targets.any(|user| ["ALL", "root", "#0"].contains(&user)) || entry.contains("!root") {
            continue;
        }
        let (options, commands) = entry.split_once("Commands:")?;
        let deciding = if options.contains("authenticate") { options } else { defaults };
        for command in commands.lines().map(str::trim) {
            match command {
                "ALL" if deciding.contains("!authenticate") => permission = Permission::WithoutPassword,
                "ALL" => permission = Permission::WithPassword,
                "!ALL" => permission = Permission::None,
                _ => {}
            }
        }
    }
    Some(permission)
}

impl Sudoers {
    fn include(&mut self, file: &Path) {
        if self.0.contains_key(file) {
            return;
        }
        self.0.insert(file.to_owned(), Vec::new());
        for line in files::text(file).replace("\\\n", " ").lines().map(str::trim) {
            let (directive, argument) = line.split_once([' ', '\t']).unwrap_or_default();
            let target = file.with_file_name(argument.trim().trim_matches('"'));
            match directive {
                "@include" | "#include" => self.include(&target),
                "@includedir" | "#includedir" => self.include_directory(&target),
                _ => self.0.entry(file.to_owned()).or_default().push(line.to_owned()),
            }
        }
    }

    fn include_directory(&mut self, directory: &Path) {
        for file in files::entries(directory) {
            if !files::name(&file).contains('.') && !files::name(&file).ends_with('~') {
                self.include(&file);
            }
        }
    }

    /// Names the machine's rules that apply to an account, with their files.
    fn describe_rules_for(&self, name: &str) -> String {
        let filter = format!("--match=user={name}");
        let convert =
            ["cvtsudoers", "-f", "sudoers", "--expand-aliases", "--suppress=defaults", "--match-local", &filter];
        let mut found = Vec::new();
        for (file, lines) in self.0.iter().filter(|(file, _)| *file != Path::new(SUDOERS)) {
            // A rule may use the aliases of any file.
            let aliases = self.0.values().flatten().filter(|line| is_alias(line));
            let rules = lines.iter().filter(|line| !is_alias(line));
            let text: String = aliases.chain(rules).map(|line| format!("{line}\n")).collect();
            let Ok(matching) = run_with_input(&convert, &text) else {
                continue;
            };
            for rule in matching.stdout.replace("\\\n", " ").lines().filter(|rule| is_for_all_commands(rule)) {
                found.push(format!("{} has `{rule}`", file.display()));
            }
        }
        if found.is_empty() { format!("`sudo -ll -U {name}` shows the rules") } else { found.join(", and ") }
    }
}

fn is_alias(line: &str) -> bool {
    line.split_whitespace().next().is_some_and(|word| word.ends_with("_Alias") && !word.starts_with('#'))
}

fn is_for_all_commands(rule: &str) -> bool {
    rule.split(',').any(|command| command.ends_with("ALL"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_entry_for_all_commands_decides() {
        let listed = "may run the following commands\nRunAsUsers: ALL\nOptions: !authenticate\nCommands:\n\tALL\n";
        for (later, permission) in [
            ("RunAsUsers: root\nCommands:\n\t/bin/ls", Permission::WithoutPassword),
            ("RunAsUsers: postgres\nCommands:\n\tALL", Permission::WithoutPassword),
            ("RunAsUsers: root\nCommands:\n\tALL", Permission::WithPassword),
            ("RunAsUsers: ALL\nCommands:\n\t!ALL", Permission::None),
        ] {
            assert_eq!(permission_in(&format!("{listed}{later}")), Some(permission), "{later}");
        }
        assert_eq!(permission_in(""), None);
    }
}
