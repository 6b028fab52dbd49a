//! The ways in which sshd passes `sshd -t` and runs, but without what was committed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use agent_core::{Cause, Discrepancy};
use agent_machine::error::Result;
use agent_machine::files;

use super::overrides;
use crate::logins;
use crate::shared::sshd::config::{Line, MAIN};
use crate::shared::sshd::{Sshd, restart_command};
use crate::step::Step;

const DROP_INS: &str = "/etc/ssh/sshd_config.d";
/// A drop-in with such an ending is not meant to be read.
const INACTIVE: [&str; 8] = ["~", "bak", "disabled", "dist", "example", "off", "old", "orig"];
/// Older distributions list all of them, whichever the machine has.
const STOCK_KEYS: [&str; 4] = ["ssh_host_dsa_key", "ssh_host_ecdsa_key", "ssh_host_ed25519_key", "ssh_host_rsa_key"];
/// They name a file that sshd opens only when a client connects.
const OPENED_LATER: [&str; 3] = ["banner", "revokedkeys", "trustedusercakeys"];

pub(super) fn prove(step: &Step) -> Result<Vec<Discrepancy>> {
    let mut sshd = Sshd::ask()?;
    let edited = std::env::var("EC_EDITED").unwrap_or_default();
    sshd.config.mark_edited(&serde_json::from_str(&edited).unwrap_or_default());
    let own = &step.installed;
    let mut found = overrides::find(&sshd, own);
    for file in own {
        found.extend(unread_file(&sshd, file));
        found.extend(confined_drop_in(&sshd, file, own));
    }
    for line in sshd.config.lines.iter().filter(|line| line.is_in(own)) {
        found.extend(missing_file(line));
        // An obsolete keyword deserves a warning in an update, but no lasting finding.
        if step.changed.is_some() {
            found.extend(obsolete_keyword(&sshd, line));
        }
    }
    found.extend(sshd.config.lines.iter().filter_map(|line| unloaded_key(&sshd, line, own)));
    // The machine's lines count too, because removing a committed line can put them in effect. The agent's baseline
    // excuses an earlier lockout. Between updates, the recipe `logins` reports these people.
    if step.changed.is_some() {
        found.extend(logins::shut_out_by(&sshd));
    }
    Ok(found)
}

fn unread_file(sshd: &Sshd, file: &Path) -> Option<Discrepancy> {
    if sshd.config.reads(file) || !is_configuration(sshd, file) {
        return None;
    }
    let main = sshd.config.main.display();
    let remedy = if file == Path::new(MAIN) {
        format!("remove `-f {main}` from the command line of sshd, and run {}", restart_command())
    } else if files::name(file).ends_with(".conf") {
        format!("begin {main} with `Include {DROP_INS}/*.conf`, and run {}", restart_command())
    } else {
        "give it a name that ends in .conf".to_owned()
    };
    Some(about_file(file, "sshd does not read it", remedy))
}

/// Other files in `/etc/ssh` may be the client's, keys, or those of a second sshd.
fn is_configuration(sshd: &Sshd, file: &Path) -> bool {
    if file != Path::new(MAIN) && !is_drop_in(file) {
        return false;
    }
    let name = files::name(file);
    let text = files::text(file);
    if INACTIVE.iter().any(|ending| name.ends_with(ending)) || text.lines().all(|line| Line::parse(line).is_none()) {
        return false;
    }
    name.ends_with(".conf") || sshd.settings_of(&text).is_ok()
}

fn is_drop_in(file: &Path) -> bool {
    file.parent() == Some(Path::new(DROP_INS))
}

/// An `Include` that was appended to the main file belongs to the last `Match` block there.
fn confined_drop_in(sshd: &Sshd, file: &Path, own: &BTreeSet<PathBuf>) -> Option<Discrepancy> {
    let lines: Vec<&Line> = sshd.config.lines.iter().filter(|line| line.file.as_deref() == Some(file)).collect();
    let block = lines.first()?.blocks.first()?;
    if !is_drop_in(file) || block.is_in(own) || lines.iter().any(|line| line.criteria().is_empty()) {
        return None;
    }
    if block.value.eq_ignore_ascii_case("all") {
        return None;
    }
    let text = format!("sshd reads it only for `Match {}` of {}", block.value, block.origin());
    Some(about_file(file, &text, format!("move the Include above that line, and run {}", restart_command())))
}

/// sshd starts as long as one host key loads.
fn unloaded_key(sshd: &Sshd, line: &Line, own: &BTreeSet<PathBuf>) -> Option<Discrepancy> {
    if line.setting != "hostkey" && line.setting != "hostcertificate" {
        return None;
    }
    let name = line.words().next()?;
    let path = Path::new(name);
    if !line.is_in(own) && !own.contains(path) {
        return None;
    }
    let mut warnings = sshd.warnings.lines().map(str::trim).filter(|warning| is_about_skipped_key(warning));
    let warning = warnings.find(|warning| warning.split([' ', '"']).any(|word| word == name))?;
    let is_leftover = STOCK_KEYS.contains(&files::name(path)) && !path.exists();
    Some(Discrepancy {
        cause: if is_leftover { Cause::NotLoaded } else { Cause::Refused },
        subject: files::name(path).to_owned(),
        committed: files::digest([name, files::text(path).as_str()]),
        // A certificate also depends on its key, and on the line that names the key.
        files: BTreeSet::new(),
        ..about_line(line, warning, "correct that file or remove the line, until `sshd -t` prints nothing")
    })
}

fn is_about_skipped_key(warning: &str) -> bool {
    let beginnings =
        ["Unable to load host key", "Could not load host", "Certificate file is not", "No matching private"];
    beginnings.iter().any(|beginning| warning.starts_with(beginning))
}

fn missing_file(line: &Line) -> Option<Discrepancy> {
    let path = Path::new(line.value.trim_matches('"'));
    if !OPENED_LATER.contains(&line.setting.as_str()) || !path.is_absolute() || path.exists() {
        return None;
    }
    Some(about_line(line, &format!("{} does not exist", path.display()), "commit that file, or remove the line"))
}

fn obsolete_keyword(sshd: &Sshd, line: &Line) -> Option<Discrepancy> {
    let place = format!("{} line {}: ", line.file.as_ref()?.display(), line.number);
    let warning = sshd.warnings.lines().find_map(|warning| warning.strip_prefix(&place))?;
    let is_ignored = warning.starts_with("Deprecated option") || warning.starts_with("Unsupported option");
    is_ignored.then(|| about_line(line, "this sshd ignores the keyword", "remove the line"))
}

fn about_file(file: &Path, text: &str, remedy: String) -> Discrepancy {
    Discrepancy {
        cause: Cause::NotLoaded,
        subject: files::name(file).to_owned(),
        committed: String::new(),
        files: BTreeSet::from([file.to_owned(), PathBuf::from(MAIN)]),
        message: format!("{}: {text}", file.display()),
        remedy,
    }
}

fn about_line(line: &Line, text: &str, remedy: &str) -> Discrepancy {
    Discrepancy {
        cause: Cause::NotLoaded,
        subject: line.keyword.clone(),
        committed: line.value.clone(),
        files: line.file.iter().cloned().collect(),
        message: format!("{}: {}: {text}", line.origin(), line.keyword),
        remedy: remedy.to_owned(),
    }
}
