//! The sites that nginx or Apache ignore, although their check passes.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use agent_core::{Cause, Discrepancy};

use crate::recipe_steps::error::Result;
use crate::recipe_steps::includes;
use crate::recipe_steps::machine::files;
use crate::recipe_steps::machine::processes::uptime;
use crate::recipe_steps::machine::program::run;
use crate::recipe_steps::step::Step;

/// After this time, an edit outside of the program's directory is noticed too.
const CACHE_SECONDS: u64 = 3600;

pub(super) fn ignored_by_nginx(step: &Step) -> Result<Vec<Discrepancy>> {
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

pub(super) fn ignored_by_apache(step: &Step) -> Result<Vec<Discrepancy>> {
    let is_debian = Path::new("/etc/apache2/envvars").exists();
    cached(step, if is_debian { "/etc/apache2" } else { "/etc/httpd" }, || {
        let dump = run(&[if is_debian { "apachectl" } else { "httpd" }, "-t", "-D", "DUMP_INCLUDES"])?;
        let entries = dump.stdout.lines().filter_map(|line| line.split_once(") "));
        let read: Vec<&Path> = entries.map(|(_, file)| Path::new(file)).collect();
        Ok(unread_sites("Apache", step, &read))
    })
}

/// Asks again only if a file has changed. The programs load all certificates for a dump, and may log their warnings.
fn cached(step: &Step, directory: &str, ask: impl FnOnce() -> Result<Vec<Discrepancy>>) -> Result<Vec<Discrepancy>> {
    let mut state = vec![(uptime().as_secs() / CACHE_SECONDS).to_string()];
    for file in files::below(Path::new(directory)).iter().chain(&step.installed) {
        let changed =
            file.metadata().ok().filter(|found| found.is_file()).map(|found| (found.ctime(), found.ctime_nsec()));
        state.push(format!("{} {changed:?}", file.display()));
    }
    let state = files::digest(state);
    let note = step.note("sites");
    if let Some((noted, found)) = note.read::<(String, Vec<Discrepancy>)>()
        && noted == state
    {
        return Ok(found);
    }
    let found = ask()?;
    note.write(&(state, &found));
    Ok(found)
}

fn unread_sites(program: &str, step: &Step, read: &[&Path]) -> Vec<Discrepancy> {
    let Some(main) = read.first() else { return Vec::new() };
    let remedy = format!("give it a name that {} includes, or remove it", main.display());
    let unread = includes::unread(&step.installed, read).into_iter().filter(|file| is_meant_to_be_read(file));
    unread.map(|file| includes::discrepancy(program, &file, &remedy)).collect()
}

/// True for a `*.conf` in a directory of drop-ins, and for any file that declares a site.
fn is_meant_to_be_read(file: &Path) -> bool {
    let statements = includes::statements(file);
    let directory = file.parent().map(files::name).unwrap_or_default();
    let is_drop_in =
        files::name(file).ends_with(".conf") && (directory.ends_with(".d") || directory.ends_with("-enabled"));
    (is_drop_in && !statements.is_empty()) || statements.iter().any(|line| opens_site(line))
}

fn opens_site(line: &str) -> bool {
    line.starts_with("<VirtualHost") || line.split_once('{').is_some_and(|(name, _)| name.trim() == "server")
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
