//! The tables and scripts that cron would ignore. It says so at most in its log, and often skips the whole file.
//!
//! `crontab` checks the times. It knows only the tables of users, so the other rules are those of `cron(8)`.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use agent_machine::files;
use agent_machine::program::{attempt, run_with_input};
use config_documents::recipes::system;
use nix::unistd::User;

use super::flaw::{Flaw, is_remark, says_nothing};
use super::scripts;

/// Commands of the shell with which jobs begin, and that are no programs.
const SHELL_WORDS: [&str; 7] = ["cd", "command", "exec", "export", "for", "if", "source"];

/// Checks a file in `/etc/cron.d`.
pub(super) fn check_drop_in(file: &Path) -> Vec<Flaw> {
    let mut flaws = check_table(file);
    flaws.extend(why_unread(file));
    flaws
}

/// Checks a file in a directory such as `/etc/cron.daily`, which `run-parts` starts.
pub(super) fn check_script(file: &Path) -> Vec<Flaw> {
    if says_nothing(file) {
        return Vec::new();
    }
    let mut flaws = Vec::from_iter(why_unread(file));
    if !scripts::is_executable(file) {
        flaws.push(Flaw::error(file, "cron ignores a script that is not executable (chmod +x)"));
    }
    if let Some(flaw) = scripts::why_without_interpreter(file) {
        flaws.push(flaw);
    } else if is_debian() && !scripts::is_program(file) {
        flaws.push(Flaw::error(file, "cron cannot start a script without a first line such as #!/bin/sh"));
    }
    flaws
}

/// Checks a table whose jobs name their users.
pub(super) fn check_table(file: &Path) -> Vec<Flaw> {
    if says_nothing(file) {
        return Vec::new();
    }
    let text = files::text(file);
    let mut flaws = Vec::from_iter(why_distrusted(file));
    if text.split('\n').any(|line| line.ends_with('\r') && !line.starts_with('#')) {
        flaws.push(Flaw::error(file, "cron misreads lines that end with CR LF"));
    }
    if !text.rsplit('\n').next().is_some_and(is_remark) {
        flaws.push(Flaw::error(file, "cron ignores a file without a line break at its end"));
    }
    let test_option = test_option();
    for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !is_remark(line)) {
        let refusal = test_option.and_then(|option| why_refused(option, line));
        let flaw = refusal.map(|why| Flaw::error(file, why)).or_else(|| check_job(file, line));
        flaws.extend(flaw.map(|flaw| flaw.in_line(number)));
    }
    flaws
}

fn is_debian() -> bool {
    system::names().iter().any(|name| name == "debian")
}

fn why_unread(file: &Path) -> Option<Flaw> {
    let name = files::name(file);
    let is_plain = name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_' || letter == '-');
    let message = if says_nothing(file) {
        return None;
    } else if file.parent()?.parent() != Some(Path::new("/etc")) {
        "cron reads no subdirectory"
    } else if is_debian() && !is_plain {
        "cron ignores a name with anything but letters, digits, _ and -"
    } else if name.starts_with('.') || name.ends_with('~') {
        "cron ignores a name that begins with a dot or ends with ~"
    } else {
        return None;
    };
    Some(Flaw::error(file, message))
}

fn why_distrusted(file: &Path) -> Option<Flaw> {
    let metadata = file.metadata().ok()?;
    let is_distrusted = metadata.uid() != 0 || metadata.mode() & 0o022 != 0;
    is_distrusted.then(|| Flaw::error(file, "cron ignores a file unless root owns it, and no one else may write it"))
}

/// Returns the option with which `crontab` only checks a table. In cronie, Debian's `-n` changes a setting.
fn test_option() -> Option<&'static str> {
    let output = attempt(&["crontab", "-h"]).ok()?;
    let usage = output.stdout + &output.stderr;
    let describes =
        |option: &str| usage.lines().any(|line| line.trim_start().starts_with(option) && line.contains("syntax"));
    ["-n", "-T"].into_iter().find(|option| describes(option))
}

/// Asks about a single line, because `crontab` miscounts lines and ends at the first mistake.
fn why_refused(test_option: &str, line: &str) -> Option<String> {
    let messages = run_with_input(&["crontab", test_option, "-"], &format!("{line}\n")).err()?.to_string();
    // Such as `"-":0: bad minute`. Any other failure is not about the line.
    let (_, reason) = messages.lines().find(|message| message.starts_with("\"-\":"))?.split_once(": ")?;
    Some(format!("cron refuses this line: {reason}"))
}

/// Checks what follows the time. A line that sets a variable has no time.
fn check_job(file: &Path, line: &str) -> Option<Flaw> {
    let time_fields = match line.trim_start().chars().next()? {
        '@' => 1,
        '*' | '0'..='9' => 5,
        _ => return None,
    };
    let mut words = line.split_whitespace().skip(time_fields);
    let user = words.next().unwrap_or_default();
    let command: Vec<&str> = words.collect();
    let is_known = matches!(User::from_name(user), Ok(Some(_)));
    if command.is_empty() || (!is_known && is_command(user)) {
        return Some(Flaw::error(file, "a job needs a user, such as root, between its time and its command"));
    }
    if !is_known {
        // The same update may still create the user.
        return Some(Flaw::warning(file, format!("cron ignores this job while there is no user {user}")));
    }
    let is_cut = command.iter().any(|word| word.replace("\\%", "").contains('%'));
    is_cut.then(|| Flaw::warning(file, "cron ends the command at the first %, unless you write \\%"))
}

/// Whether a word begins a command rather than naming a user.
fn is_command(word: &str) -> bool {
    let is_name = word.chars().all(|letter| letter.is_alphanumeric() || "_-.@".contains(letter));
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let is_program = std::env::split_paths(&search_path).any(|directory| scripts::is_executable(&directory.join(word)));
    !is_name || word == "." || SHELL_WORDS.contains(&word) || is_program
}
