//! The command lines of checks and notifications. None is run here.

use std::path::Path;

use ec_daemon::os::files;

use super::notes::{Notes, USER};
use super::syntax::Statement;

/// Limit of a script that is searched; a larger file is a program.
const SCRIPT_BYTES: u64 = 1 << 20;

/// The command of a statement. `dir` has the configuration, and perhaps copies of its scripts.
pub(super) fn command(statement: &Statement, owner: &str, dir: &Path, notes: &mut Notes) -> Option<Vec<String>> {
    let (command, user) = argv(statement);
    if command.first().is_none_or(String::is_empty) || command.iter().any(|word| word.contains('\0')) {
        notes.about(statement, "not a command");
        return None;
    }
    if !user.is_empty() {
        notes.about(statement, USER);
    }
    note_keepalived(statement, owner, dir, notes);
    Some(command)
}

/// A check that stops keepalived never fails under duravip, and one that looks for it fails everywhere.
pub(super) fn note_keepalived(statement: &Statement, owner: &str, dir: &Path, notes: &mut Notes) {
    let line = statement.words[1..].join(" ");
    let mut depends = names_keepalived(&line);
    for (position, path) in words(&line).enumerate().filter(|(_, word)| word.contains('/')) {
        let path = Path::new(path);
        let is_script = position == 0 || path.extension().is_some_and(|end| end == "sh" || end == "py");
        match [path.to_owned(), dir.join(path.file_name().unwrap_or_default())].iter().find_map(|path| script(path)) {
            Some(text) => depends |= (is_script || text.starts_with("#!")) && names_keepalived(&text),
            None if is_script && !path.starts_with("/dev") => {
                let text = format!(
                    "{} cannot be read here; make sure that it neither stops nor checks for keepalived",
                    path.display()
                );
                notes.about(statement, &text);
            }
            None => {}
        }
    }
    if depends {
        let text = format!(
            "{owner} seems to stop keepalived or to check for it; remove that, and have a check exit with 1 when the service fails"
        );
        notes.about(statement, &text);
    }
}

/// The text of a script; empty for a program.
fn script(path: &Path) -> Option<String> {
    if path.metadata().ok().filter(|file| file.is_file())?.len() > SCRIPT_BYTES {
        return Some(String::new());
    }
    let bytes = files::read_limited(path, SCRIPT_BYTES).ok()??;
    Some(if bytes.contains(&0) { String::new() } else { String::from_utf8_lossy_owned(bytes) })
}

/// Whether a text names the program, its unit or its process. Its directory and comments do not count.
fn names_keepalived(text: &str) -> bool {
    // As in `ps | grep [k]eepalived`.
    let text = text.replace(['[', ']'], "");
    let code = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let mut names =
        code.flat_map(words).filter(|word| *word != "/etc/keepalived").filter_map(|word| word.rsplit('/').next());
    names.any(|name| matches!(name, "keepalived" | "keepalived.service" | "keepalived.pid"))
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_alphanumeric() && !"/._-".contains(c)).filter(|word| !word.is_empty())
}

/// The command in a statement, and the words behind it: after a quoted one these are a user and a group.
fn argv(statement: &Statement) -> (Vec<String>, &[String]) {
    match &statement.words[..] {
        [_, command, rest @ ..] if statement.quoted || rest.is_empty() => (split(command), rest),
        [_, words @ ..] if words.iter().any(|word| SHELL_WORDS.contains(&word.as_str())) => {
            (split(&words.join(" ")), &[])
        }
        [_, words @ ..] => (words.to_vec(), &[]),
        [] => (Vec::new(), &[]),
    }
}

/// Words that only a shell understands.
const SHELL_WORDS: &[&str] = &["|", "||", "&", "&&", ";", "<", ">"];

/// The arguments of a command line. One that needs a shell gets one.
fn split(command: &str) -> Vec<String> {
    let command = command.trim();
    if command.contains("/dev/tcp/") {
        return ["bash", "-c", command].map(str::to_owned).into();
    }
    if command.contains(|c: char| "|&;<>()$`\\\"'*?~".contains(c)) {
        return ["sh", "-c", command].map(str::to_owned).into();
    }
    command.split_whitespace().map(str::to_owned).collect()
}
