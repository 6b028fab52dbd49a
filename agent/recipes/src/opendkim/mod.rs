//! OpenDKIM. A restart fails the mail that it is signing, so it is reloaded wherever that has the same result.

use std::io::{self, Read, Write};
use std::path::Path;

use agent_machine::error::{Error, Result, fail};
use agent_machine::program::{Output, attempt, print, run};
use agent_machine::{files, sockets};

use crate::recipe::Recipe;
use crate::shared::probe::{Daemon, connect, connect_unix};
use crate::shared::startup::Startup;
use crate::step::Step;

const CONFIG: &str = "/etc/opendkim.conf";
const STARTUP: Startup = Startup { process: "opendkim", path: CONFIG, needs_restart };
/// The beginnings of the settings that count only at the start. An included file may have any.
const AT_START: &str = "socket userid umask pidfile background basedirectory changerootdirectory autorestart syslog \
                        enablecoredumps milterdebug querycache popdbfile include";

pub(crate) struct OpenDkim;

impl Recipe for OpenDkim {
    fn check(&self, step: &Step) -> Result {
        STARTUP.remember(step);
        print(&run(&["opendkim", "-n", "-x", CONFIG])?.stderr);
        // OpenDKIM opens the keys of a table only when it has a mail to sign.
        let table = setting("KeyTable").unwrap_or_default();
        let table = table.trim_start_matches("refile:").trim_start_matches("file:");
        for (number, line) in (1_u32..).zip(files::text(table).lines()) {
            let key = line.split('#').next().unwrap_or_default().splitn(3, ':').nth(2).unwrap_or_default().trim();
            let is_changed = [CONFIG, table, key].iter().any(|file| step.changes(Path::new(file)));
            if !is_changed || !key.starts_with('/') || key.contains('%') {
                continue;
            }
            if as_daemon(&["test", "-r", key]).is_err() {
                return fail(format!("{table}:{number}: OpenDKIM's user cannot read {key}"));
            }
            check_key(key)?;
        }
        setting("KeyFile").map_or(Ok(()), |key| check_key(&key))
    }

    fn reload(&self, step: &Step) -> Result {
        // At its start it reads its files as root. If it cannot read them at a reload, it keeps the old ones.
        let can_reload = as_daemon(&["opendkim", "-n", "-x", CONFIG]).is_ok();
        STARTUP.load(step, can_reload && setting("Include").is_none() && setting("ChangeRootDirectory").is_none())
    }

    fn restart(&self, step: &Step) -> Result {
        self.reload(step)
    }

    fn probe(&self, _: &Step) -> Result {
        let daemon = Daemon::named("OpenDKIM", &["opendkim"])?;
        if let Some(address) = daemon.address(|_| true) {
            return connect(address).and_then(negotiate).map_err(|error| Error::silent(address, error));
        }
        let socket = daemon.option("-p").or_else(|| setting("Socket")).unwrap_or_default();
        let path = socket.trim_start_matches("local:").trim_start_matches("unix:");
        if !path.starts_with('/') || !sockets::are_visible() {
            return daemon.must_listen();
        }
        connect_unix(path).and_then(negotiate).map_err(|error| Error::silent(path, error))
    }

    fn has_proof(&self) -> bool {
        false
    }
}

/// OpenDKIM starts with any content, and then defers each mail that it should sign.
fn check_key(path: &str) -> Result {
    let text = files::text(path);
    let is_key = if text.starts_with("-----") {
        // The machine may have no openssl.
        let tested = attempt(&["openssl", "pkey", "-noout", "-passin", "pass:", "-in", path]);
        tested.map_or_else(|_| text.contains("PRIVATE KEY"), |output| output.is_success)
    } else {
        // DER, its base64, or the placeholder of a trial run.
        text.starts_with(['0', 'M']) || text.contains("<secret ")
    };
    if is_key { Ok(()) } else { fail(format!("{path}: invalid private key")) }
}

/// Begins and ends a session of the milter protocol. A packet has a length of 32 bits, a letter, and data.
fn negotiate(mut stream: impl Read + Write) -> io::Result<()> {
    // Version 6, all actions, all steps.
    stream.write_all(b"\0\0\0\x0dO\0\0\0\x06\0\0\x01\xff\0\x1f\xff\xff")?;
    let mut answer = [0_u8; 17];
    stream.read_exact(&mut answer)?;
    if answer[4] != b'O' {
        return Err(io::Error::other("it does not speak the milter protocol"));
    }
    stream.write_all(b"\0\0\0\x01Q")
}

fn as_daemon(argv: &[&str]) -> Result<Output> {
    let Some(id) = setting("UserID").filter(|_| nix::unistd::geteuid().is_root()) else { return run(argv) };
    let (user, group) = match id.split_once(':') {
        Some((user, group)) => (user, group.to_owned()),
        None => (id.as_str(), run(&["id", "--group", &id])?.stdout),
    };
    let mut all = vec!["setpriv", "--reuid", user, "--regid", group.trim(), "--init-groups"];
    all.extend_from_slice(argv);
    run(&all)
}

fn setting(name: &str) -> Option<String> {
    files::text(CONFIG).lines().rev().find_map(|line| {
        let (key, value) = line.split('#').next()?.trim().split_once(char::is_whitespace)?;
        key.eq_ignore_ascii_case(name).then(|| value.trim().to_owned())
    })
}

fn needs_restart(_file: &str, line: &str) -> bool {
    AT_START.split(' ').any(|start| line.to_ascii_lowercase().starts_with(start))
}
