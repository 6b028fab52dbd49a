//! Checks the changed files with the generator, and their units with systemd. The machine may have invalid quadlets.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use agent_machine::error::{Error, Result, fail_on};
use agent_machine::files;
use agent_machine::program::{attempt, print};

use super::definition::{DIRECTORY, Quadlet, defines, drop_in_target, values};
use super::generator::{Generated, UNREAD_DROP_IN_REMEDY, mentions};
use crate::shared::is_altered;
use crate::step::Step;

pub(super) fn check(step: &Step) -> Result {
    let generated = Generated::read()?;
    let mut mistakes = generator_errors(&generated, step);
    mistakes.extend(unread_drop_ins(&generated, step));
    for quadlet in generated.of_service(step) {
        let changed: Vec<&Path> = step.listed().filter(|path| defines(path, &quadlet.source)).collect();
        if changed.iter().any(|path| is_altered(path)) {
            mistakes.extend(ignored_lines(quadlet)?);
        }
        for path in changed {
            if files::is_private(path) {
                let path = path.display();
                print(&format!("warning: systemd shows {path} to every user; put secrets into an EnvironmentFile"));
            }
            mistakes.extend(check_pull_policy(path));
        }
    }
    if step.undoes.is_some() {
        mistakes.iter().for_each(|mistake| print(&format!("warning: {mistake}")));
        return Ok(());
    }
    fail_on(mistakes)
}

fn generator_errors(generated: &Generated, step: &Step) -> BTreeSet<String> {
    let mut errors = BTreeSet::new();
    for source in files::below(Path::new(DIRECTORY)) {
        let Some(refusal) = generated.refusal(&source) else { continue };
        // An unchanged container is refused if the update removes its network.
        if step.listed().any(|path| defines(path, &source) || mentions(&refusal, path)) {
            errors.insert(refusal);
        }
    }
    // The generator goes on without a drop-in that it cannot parse.
    for drop_in in step.listed().filter(|path| drop_in_target(path).is_some()) {
        errors.extend(generated.errors.iter().filter(|error| mentions(error, drop_in)).cloned());
    }
    errors
}

/// Leaves out a removed drop-in, a link to `/dev/null`, and an adopted drop-in, which changes nothing on the machine.
fn unread_drop_ins(generated: &Generated, step: &Step) -> Vec<String> {
    let written = step.listed().filter(|path| path.is_file() && is_altered(path));
    let reasons = written.filter_map(|path| generated.unread_drop_in(path));
    reasons.map(|reason| format!("{reason}; {UNREAD_DROP_IN_REMEDY}")).collect()
}

/// The generator copies sections such as `[Service]` without checking them.
fn ignored_lines(quadlet: &Quadlet) -> Result<Vec<String>> {
    // Other users must not read the unit.
    let scratch = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir();
    let scratch = scratch.map_err(|error| Error::file("write to", &std::env::temp_dir(), error))?;
    let file = scratch.path().join(&quadlet.unit);
    std::fs::write(&file, &quadlet.text).map_err(|error| Error::file("write", &file, error))?;
    let file = file.display().to_string();
    let output = attempt(&["systemd-analyze", "verify", "--man=no", "--", &file])?;
    // The line numbers are those of the generated unit.
    let messages = output.stderr.lines().filter_map(|line| line.strip_prefix(&file)?.split_once(": "));
    let ignored = messages.filter(|(_, message)| message.to_ascii_lowercase().contains("ignoring"));
    Ok(ignored.map(|(_, message)| format!("{}: {message}", quadlet.source.display())).collect())
}

/// Returns the mistake if the update adds `Pull=always`. Warns of other settings that pull at each start.
fn check_pull_policy(path: &Path) -> Option<String> {
    let policy = pull_policy(path);
    let risk = match policy.as_str() {
        "always" => "a rollback needs the registry",
        "newer" => "any restart may pull another image, which no rollback undoes",
        _ => return None,
    };
    let remedy = "remove that line, and commit a new tag or digest for each release";
    let message = format!("{}: with Pull={policy}, {risk}; {remedy}", path.display());
    if policy == "always" && pull_policy(&files::before_update(path)) != policy {
        return Some(message);
    }
    print(&format!("warning: {message}"));
    None
}

fn pull_policy(path: &Path) -> String {
    values(&files::text(path), "Pull").pop().unwrap_or_default().trim_matches('"').to_ascii_lowercase()
}
