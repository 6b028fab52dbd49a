//! nginx, Apache and HAProxy: a main process that replaces its workers at a reload.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use super::error::{Error, Result, fail};
use super::machine::program::run;
use super::machine::{files, sockets};
use super::probe::{Daemon, PATIENCE, exchange};
use super::step::Step;

/// The server answers it itself, so the state of an application behind it does not count.
const REQUEST: &[u8] = b"OPTIONS * HTTP/1.0\r\nUser-Agent: eccluster\r\n\r\n";

pub(super) fn probe_nginx(step: &Step) -> Result {
    let daemon = Daemon::named("nginx", &["nginx"])?;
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
    // mod_perl changes the name.
    let daemon = Daemon::named("Apache", &["apache2", "httpd", "/usr/sbin/apach"])?;
    daemon.must_have_workers(step, &daemon.processes, "its error log")?;
    daemon.when_due(step, || daemon.address(|_| true).map_or(Ok(()), |address| exchange(address, REQUEST)))
}

/// A frontend may lead to any program, so this asks the worker through the socket of the main process.
pub(super) fn probe_haproxy(step: &Step) -> Result {
    let daemon = Daemon::named("HAProxy", &["haproxy"])?;
    step.explained("haproxy", daemon.must_have_workers(step, &daemon.processes, "`journalctl -u haproxy`"))?;
    let option = daemon.processes[0].arguments().into_iter().skip_while(|word| word != "-S").nth(1).unwrap_or_default();
    let path = option.split(',').next().unwrap_or_default();
    if !path.starts_with('/') || !sockets::are_visible() {
        return Ok(());
    }
    let answer = ask_haproxy(path).map_err(|error| Error::silent(path, error))?;
    if answer.contains("Uptime") { Ok(()) } else { fail(format!("HAProxy's worker does not answer: {answer}")) }
}

fn ask_haproxy(path: &str) -> io::Result<String> {
    let mut stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(b"@1 show info\n")?;
    stream.shutdown(Shutdown::Write)?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}
