//! sudo's files, with `visudo`.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use agent_machine::files;
use agent_machine::program::{Output, attempt};

use super::flaw::{Flaw, says_nothing};

pub(super) const MAIN: &str = "/etc/sudoers";
pub(super) const DIRECTORY: &str = "/etc/sudoers.d";

pub(super) fn check(file: &Path) -> Vec<Flaw> {
    let mut flaws = Vec::new();
    let all = visudo(Path::new(MAIN));
    if let Some(output) = &all {
        flaws.extend(complaints(Path::new(MAIN), output));
    }
    if file == Path::new(MAIN) || !says_nothing(file) {
        flaws.extend(why_unread(file, all.as_ref()));
        flaws.extend(why_distrusted(file));
        flaws.extend(wide_mode(file).filter(|_| all.is_some()));
        // An error in another file keeps `visudo` from some of its tests. Alone, this file lacks the others' aliases.
        let alone = visudo(file).map(|output| complaints(file, &output)).unwrap_or_default();
        flaws.extend(alone.into_iter().filter(Flaw::is_error));
    }
    flaws
}

/// With `--file` it does not insist on the mode 0440, which sudo does not need.
fn visudo(file: &Path) -> Option<Output> {
    attempt(&["visudo", "--check", "--file", &file.to_string_lossy()]).ok()
}

fn complaints(file: &Path, output: &Output) -> Vec<Flaw> {
    let mut flaws: Vec<Flaw> = output.stderr.lines().filter_map(|line| complaint(line, output.is_success)).collect();
    if !output.is_success && !flaws.iter().any(Flaw::is_error) {
        flaws.push(Flaw::error(file, output.stderr.lines().next().unwrap_or("visudo refuses it")));
    }
    flaws
}

/// Reads `FILE:LINE:COLUMN: MESSAGE`. Older releases print no column.
fn complaint(line: &str, is_accepted: bool) -> Option<Flaw> {
    let (place, message) = line.trim_start_matches("Warning: ").split_once(": ")?;
    let mut parts = place.split(':');
    let file = Path::new(parts.next()?);
    let number = parts.next()?.parse().ok()?;
    if message.starts_with("unused ") {
        return None;
    }
    let is_advice = is_accepted || message.ends_with("referenced but not defined");
    let flaw = if is_advice { Flaw::warning(file, message) } else { Flaw::error(file, message) };
    Some(flaw.in_line(number))
}

/// `all` is the result for the main file. If that is a success, it lists the files that sudo reads.
fn why_unread(file: &Path, all: Option<&Output>) -> Option<Flaw> {
    let listed = format!("{}: parsed OK", file.display());
    if file == Path::new(MAIN) || all.is_some_and(|all| all.stdout.lines().any(|line| line == listed)) {
        return None;
    }
    let name = files::name(file);
    if name.contains('.') || name.ends_with('~') {
        Some(Flaw::error(file, "sudo ignores a name that has a dot or ends with ~"))
    } else if file.parent() != Some(Path::new(DIRECTORY)) {
        Some(Flaw::error(file, "sudo reads no subdirectory"))
    } else {
        all?.is_success.then(|| Flaw::warning(file, format!("{MAIN} does not include this file")))
    }
}

fn why_distrusted(file: &Path) -> Option<Flaw> {
    let metadata = file.metadata().ok()?;
    let foreign_writers = if metadata.gid() == 0 { 0o002 } else { 0o022 };
    let is_distrusted = metadata.uid() != 0 || metadata.mode() & foreign_writers != 0;
    is_distrusted.then(|| Flaw::error(file, "sudo ignores a file that a user other than root owns or may write"))
}

fn wide_mode(file: &Path) -> Option<Flaw> {
    let is_wide = file.metadata().ok()?.mode() & 0o777 & !0o440 != 0;
    is_wide.then(|| Flaw::warning(file, "`visudo -c` asks for the mode 0440; set this file's `mode` in .files.toml"))
}
