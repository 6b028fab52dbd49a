//! The sites that nginx ignores, although its check passes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use agent_core::{Cause, Discrepancy};
use agent_machine::error::Result;
use agent_machine::files;
use agent_machine::program::run;

use crate::shared::web::{cached, unread_sites};
use crate::step::Step;

pub(super) fn ignored(step: &Step) -> Result<Vec<Discrepancy>> {
    cached(step, "/etc/nginx", || {
        let dump = run(&["nginx", "-T"])?;
        let headers = dump.stdout.lines().filter_map(|line| line.strip_prefix("# configuration file "));
        let read: Vec<&Path> = headers.filter_map(|header| header.strip_suffix(':')).map(Path::new).collect();
        let mut found = unread_sites("nginx", step, &read);
        found.extend(dump.stderr.lines().filter_map(|warning| ignored_name(warning, &read, step)));
        // nginx warns once for each address.
        found.sort_by(|one, other| one.subject.cmp(&other.subject));
        found.dedup_by(|one, other| one.subject == other.subject);
        Ok(found)
    })
}

/// Reads `conflicting server name "NAME" on ADDRESS, ignored`. The first server with a name keeps it.
fn ignored_name(warning: &str, read: &[&Path], step: &Step) -> Option<Discrepancy> {
    let (_, rest) = warning.split_once("conflicting server name \"")?;
    let (name, address) = rest.strip_suffix(", ignored")?.split_once("\" on ")?;
    // Default servers have these placeholders, and are not chosen by their names.
    if matches!(name, "" | "_") {
        return None;
    }
    let mut declaring: Vec<&Path> = Vec::new();
    for file in read {
        declaring.extend(std::iter::repeat_n(file, declarations(&files::text(file), name)));
    }
    let (first, later) = declaring.split_first()?;
    // One file often has a name twice, for HTTP and for HTTPS.
    let others: Vec<&Path> = later.iter().copied().filter(|file| file != first).collect();
    let ignored: BTreeSet<PathBuf> =
        files::leading_to(&step.installed, if others.is_empty() { later } else { &others });
    let is_committed = !files::leading_to(&step.installed, [first]).is_empty();
    Some(Discrepancy {
        cause: if is_committed { Cause::NotLoaded } else { Cause::Overridden },
        subject: name.to_owned(),
        committed: String::new(),
        message: format!(
            "{}: nginx ignores the server name {name} on {address}, which {} has first",
            ignored.last()?.display(),
            first.display()
        ),
        files: ignored,
        remedy: "remove the name from one server, and run `systemctl reload nginx`".to_owned(),
    })
}

/// Counts the directives `server_name` that have this name.
fn declarations(text: &str, name: &str) -> usize {
    let code: Vec<&str> = text.lines().filter_map(|line| line.split('#').next()).collect();
    let mut count = 0;
    for directive in code.join(" ").split([';', '{', '}']) {
        let mut words = directive.split_whitespace().map(|word| word.trim_matches(['"', '\'']));
        if words.next() == Some("server_name") && words.any(|word| word.eq_ignore_ascii_case(name)) {
            count += 1;
        }
    }
    count
}
