//! HAProxy. Its main process replaces the workers at a reload, and answers questions about them.

mod server_state;

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::path::{Path, PathBuf};

use agent_core::Discrepancy;
use agent_machine::error::{Error, Result, fail};
use agent_machine::program::print;
use agent_machine::{files, sockets};

use crate::recipe::Recipe;
use crate::shared::includes;
use crate::shared::probe::{Daemon, RELOAD_TIME, connect_unix, holds_after_reload};
use crate::step::Step;

pub(crate) struct HaProxy;

impl Recipe for HaProxy {
    /// A frontend may lead to any program, so this asks the worker through the socket of the main process.
    fn probe(&self, step: &Step) -> Result {
        let daemon = haproxy()?;
        step.explained("haproxy", daemon.must_have_workers(step, &daemon.processes, "`journalctl -u haproxy`"))?;
        let Some(answer) = ask_haproxy(&daemon, "@1 show info")? else { return Ok(()) };
        if answer.contains("Uptime") { Ok(()) } else { fail(format!("HAProxy's worker does not answer: {answer}")) }
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        let Ok(daemon) = haproxy() else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        for file in includes::unread(&step.installed, haproxy_files(&daemon)).iter().filter(|file| declares_proxy(file))
        {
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

    /// `servers` is for `eccfg run`, and prints each server with its state. Counters are left out, so that nodes which
    /// agree print the same.
    fn own_step(&self, step: &Step) -> Result {
        if step.name != "servers" {
            return Err(Error::Usage);
        }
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
}

fn haproxy() -> Result<Daemon> {
    Daemon::named("HAProxy", &["haproxy"])
}

fn haproxy_files(daemon: &Daemon) -> Vec<PathBuf> {
    let mut read = Vec::new();
    for path in daemon.option_values("-f") {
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
    let option = daemon.option("-S").unwrap_or_default();
    let path = option.split(',').next().unwrap_or_default();
    if !path.starts_with('/') || !sockets::are_visible() {
        return Ok(None);
    }
    ask_socket(path, command).map(Some).map_err(|error| Error::silent(path, error))
}

fn ask_socket(path: &str, command: &str) -> io::Result<String> {
    let mut stream = connect_unix(path)?;
    stream.write_all(format!("{command}\n").as_bytes())?;
    stream.shutdown(Shutdown::Write)?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}
