//! What nginx and Apache have in common: a main process that replaces its workers at a reload, and sites in files
//! that it includes.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Instant;

use agent_core::Discrepancy;
use agent_machine::error::Result;
use agent_machine::files;
use agent_machine::processes::uptime;

use super::includes;
use super::probe::{Daemon, RELOAD_TIME, holds_after_reload};
use crate::step::Step;

/// The server answers it itself, so the state of an application behind it does not count.
pub(crate) const REQUEST: &[u8] = b"OPTIONS * HTTP/1.0\r\nUser-Agent: eccluster\r\n\r\n";
/// After this time, an edit outside of the program's directory is noticed too.
const CACHE_SECONDS: u64 = 3600;

pub(crate) fn prove_sites(
    step: &Step,
    find: fn() -> Result<Daemon>,
    ignored: fn(&Step) -> Result<Vec<Discrepancy>>,
) -> Result<Vec<Discrepancy>> {
    let Ok(daemon) = find() else { return Ok(Vec::new()) };
    let begun = Instant::now();
    let mut found = if has_other_main_file(&daemon) { Vec::new() } else { ignored(step)? };
    // Files that are slow to dump are as slow to load.
    let timeout = RELOAD_TIME + begun.elapsed() * 2;
    if !holds_after_reload(step, timeout, || Ok(!find()?.has_only_old_workers(step)))? {
        found.push(daemon.refusal(step, "its error log"));
    }
    Ok(found)
}

/// Asks again only if a file has changed. The programs load all certificates for a dump, and may log their warnings.
pub(crate) fn cached(
    step: &Step,
    directory: &str,
    ask: impl FnOnce() -> Result<Vec<Discrepancy>>,
) -> Result<Vec<Discrepancy>> {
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

pub(crate) fn unread_sites(program: &str, step: &Step, read: &[&Path]) -> Vec<Discrepancy> {
    let Some(main) = read.first() else { return Vec::new() };
    let remedy = format!("give it a name that {} includes, or remove it", main.display());
    let unread = includes::unread(&step.installed, read).into_iter().filter(|file| is_meant_to_be_read(file));
    unread.map(|file| includes::discrepancy(program, &file, &remedy)).collect()
}

/// True if a dump would not show the files that the daemon was started with.
fn has_other_main_file(daemon: &Daemon) -> bool {
    let named = [daemon.option_values("-c"), daemon.option_values("-f")].concat();
    named.iter().any(|file| file != "/etc/nginx/nginx.conf")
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
