//! nginx, Apache and HAProxy: a main process that replaces its workers at a reload.

mod server_state;
mod sites;

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Instant;

use agent_core::Discrepancy;

use super::error::{Error, Result, fail};
use super::includes;
use super::machine::program::{print, run};
use super::machine::{files, sockets};
use super::probe::{Daemon, PATIENCE, RELOAD_TIME, exchange, holds_after_reload};
use super::step::Step;

/// The server answers it itself, so the state of an application behind it does not count.
const REQUEST: &[u8] = b"OPTIONS * HTTP/1.0\r\nUser-Agent: eccluster\r\n\r\n";

pub(super) fn probe_nginx(step: &Step) -> Result {
    let daemon = nginx()?;
    daemon.must_have_workers(step, &daemon.processes, "its error log")?;
    daemon.when_due(step, || {
        let address = daemon.address(|port| port == 80);
        let address = address.or_else(|| daemon.address(|_| true).filter(|_| nginx_has_only_http()));
        address.map_or(Ok(()), |address| exchange(address, REQUEST))
    })
}

/// False if a port may lead to a database or a mail server.
fn nginx_has_only_http() -> bool {
    let is_other = |line: &str| matches!(line.split('{').next().map(str::trim), Some("stream" | "mail"));
    run(&["nginx", "-T"]).is_ok_and(|output| !output.stdout.lines().any(is_other))
}

pub(super) fn reload_apache(step: &Step) -> Result {
    // The main process keeps its environment and its multi-processing module, with the limits of that.
    step.load(step.listed().map(files::name).any(|name| name == "envvars" || name.contains("mpm")))
}

pub(super) fn probe_apache(step: &Step) -> Result {
    let daemon = apache()?;
    daemon.must_have_workers(step, &daemon.processes, "its error log")?;
    daemon.when_due(step, || daemon.address(|_| true).map_or(Ok(()), |address| exchange(address, REQUEST)))
}

/// A frontend may lead to any program, so this asks the worker through the socket of the main process.
pub(super) fn probe_haproxy(step: &Step) -> Result {
    let daemon = haproxy()?;
    step.explained("haproxy", daemon.must_have_workers(step, &daemon.processes, "`journalctl -u haproxy`"))?;
    let Some(answer) = ask_haproxy(&daemon, "@1 show info")? else { return Ok(()) };
    if answer.contains("Uptime") { Ok(()) } else { fail(format!("HAProxy's worker does not answer: {answer}")) }
}

/// Prints each server of HAProxy with its state. Counters are left out, so that nodes which agree print the same.
pub(super) fn list_servers() -> Result {
    // The type 4 selects servers.
    let Some(table) = ask_haproxy(&haproxy()?, "@1 show stat -1 4 -1")? else {
        return fail("HAProxy has no master socket; start it with -S");
    };
    for line in table.lines().filter(|line| !line.starts_with('#')) {
        let fields: Vec<&str> = line.split(',').collect();
        // The columns `pxname`, `svname` and `status`.
        if let Some(status) = fields.get(17) {
            print(&format!("{}/{} {status}", fields[0], fields[1]));
        }
    }
    Ok(())
}

pub(super) fn prove_nginx(step: &Step) -> Result<Vec<Discrepancy>> {
    prove_sites(step, nginx, sites::ignored_by_nginx)
}

pub(super) fn prove_apache(step: &Step) -> Result<Vec<Discrepancy>> {
    prove_sites(step, apache, sites::ignored_by_apache)
}

pub(super) fn prove_haproxy(step: &Step) -> Result<Vec<Discrepancy>> {
    let Ok(daemon) = haproxy() else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for file in includes::unread(&step.installed, haproxy_files(&daemon)).iter().filter(|file| declares_proxy(file)) {
        found.push(includes::discrepancy(
            "HAProxy",
            file,
            "move its sections to haproxy.cfg, or name it with `-f` in the unit",
        ));
    }
    // Old workers alone are no evidence, because the user's `reload` may use the runtime API.
    holds_after_reload(step, RELOAD_TIME, || Ok(!haproxy()?.has_only_old_workers(step)))?;
    // From HAProxy 2.5 on, it counts the reloads that have failed since the last good one.
    let processes = ask_haproxy(&daemon, "show proc")?.unwrap_or_default();
    if processes.contains("[failed: ") && !processes.contains("[failed: 0]") {
        found.push(daemon.refusal(step, "`journalctl -u haproxy`"));
        return Ok(found);
    }
    let declared = server_state::Declared::read(&haproxy_files(&daemon));
    if declared.loads_state {
        let state = ask_haproxy(&daemon, "@1 show servers state")?.unwrap_or_default();
        found.extend(declared.overridden(&state, step));
    }
    Ok(found)
}

fn nginx() -> Result<Daemon> {
    Daemon::named("nginx", &["nginx"])
}

fn apache() -> Result<Daemon> {
    // mod_perl changes the name.
    Daemon::named("Apache", &["apache2", "httpd", "/usr/sbin/apach"])
}

fn haproxy() -> Result<Daemon> {
    Daemon::named("HAProxy", &["haproxy"])
}

fn prove_sites(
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

/// True if a dump would not show the files that the daemon was started with.
fn has_other_main_file(daemon: &Daemon) -> bool {
    let named = [option_values(daemon, "-c"), option_values(daemon, "-f")].concat();
    named.iter().any(|file| file != "/etc/nginx/nginx.conf")
}

fn option_values(daemon: &Daemon, option: &str) -> Vec<String> {
    let mut values = Vec::new();
    for main in daemon.processes.iter().filter(|process| !process.is_child_of(&daemon.processes)) {
        // nginx joins its arguments into a title.
        let line = main.arguments().join(" ");
        let words: Vec<&str> = line.split(' ').collect();
        values.extend(words.windows(2).filter(|pair| pair[0] == option).map(|pair| pair[1].to_owned()));
    }
    values
}

fn haproxy_files(daemon: &Daemon) -> Vec<PathBuf> {
    let mut read = Vec::new();
    for path in option_values(daemon, "-f") {
        read.extend(files::entries(&path).into_iter().filter(|file| files::name(file).ends_with(".cfg")));
        read.push(path.into());
    }
    read
}

/// Maps and the files of filters are not named on the command line.
fn declares_proxy(file: &Path) -> bool {
    let sections = ["frontend ", "backend ", "listen "];
    file.extension().is_some_and(|extension| extension == "cfg" || extension == "conf")
        && includes::statements(file).iter().any(|line| sections.iter().any(|section| line.starts_with(section)))
}

/// Returns `None` if the main process has no socket that this user can reach.
fn ask_haproxy(daemon: &Daemon, command: &str) -> Result<Option<String>> {
    let option = daemon.processes[0].arguments().into_iter().skip_while(|word| word != "-S").nth(1).unwrap_or_default();
    let path = option.split(',').next().unwrap_or_default();
    if !path.starts_with('/') || !sockets::are_visible() {
        return Ok(None);
    }
    ask_socket(path, command).map(Some).map_err(|error| Error::silent(path, error))
}

fn ask_socket(path: &str, command: &str) -> io::Result<String> {
    let mut stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(format!("{command}\n").as_bytes())?;
    stream.shutdown(Shutdown::Write)?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}
