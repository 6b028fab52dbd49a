//! HAProxy's `server-state-file`, from which a server keeps its former port, and the address of its former host name.
//!
//! Non-goal: weights and maintenance. To keep those is the purpose of the file.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;

use agent_core::{Cause, Discrepancy};
use agent_machine::files;

use crate::shared::includes;
use crate::step::Step;

/// What HAProxy's files say about its servers.
#[derive(Default)]
pub(super) struct Declared {
    pub(super) loads_state: bool,
    has_resolvers: bool,
    /// By `BACKEND/SERVER`. The branches of an `.if` can declare a server several times.
    servers: BTreeMap<String, Vec<Server>>,
}

struct Server {
    file: PathBuf,
    /// As it is written.
    address: String,
}

impl Declared {
    pub(super) fn read(paths: &[PathBuf]) -> Declared {
        let mut declared = Declared::default();
        let mut section = String::new();
        for file in paths {
            for line in includes::statements(file) {
                let words: Vec<&str> = line.split('#').next().unwrap_or_default().split_whitespace().collect();
                match words[..] {
                    ["backend" | "listen" | "peers" | "ring", name, ..] => name.clone_into(&mut section),
                    ["load-server-state-from-file", "global" | "local"] => declared.loads_state = true,
                    // A disabled server may be a slot that the runtime API fills.
                    ["server", name, address, ..] if !words.contains(&"disabled") => {
                        let server = Server { file: file.clone(), address: address.to_owned() };
                        declared.servers.entry(format!("{section}/{name}")).or_default().push(server);
                    }
                    _ => {}
                }
                declared.has_resolvers |= words.contains(&"resolvers");
            }
        }
        declared
    }

    /// `state` is the answer to `show servers state`.
    pub(super) fn overridden(&self, state: &str, step: &Step) -> Vec<Discrepancy> {
        // HAProxy itself looks names up only at a reload, unless its resolvers keep them up to date.
        let resolves = step.reloaded.is_some() && !self.has_resolvers;
        let mut found = Vec::new();
        for (name, running) in state.lines().filter_map(running_server) {
            let Some([server]) = self.servers.get(&name).map(Vec::as_slice) else { continue };
            if !server.differs(running, resolves) {
                continue;
            }
            found.push(Discrepancy {
                cause: Cause::Overridden,
                committed: server.address.clone(),
                files: files::leading_to(&step.installed, [&server.file]),
                message: format!("HAProxy's server-state-file keeps {name} at {running}, and not {}", server.address),
                remedy: "give the server a new name".to_owned(),
                subject: name,
            });
        }
        found.retain(|one| !one.files.is_empty());
        found
    }
}

impl Server {
    fn differs(&self, running: SocketAddr, resolves: bool) -> bool {
        let Some((host, port)) = self.address.rsplit_once(':') else { return false };
        let Ok(port) = port.parse::<u16>() else { return false };
        if port != running.port() {
            return true;
        }
        if !resolves || running.ip().is_unspecified() {
            return false;
        }
        (host, port).to_socket_addrs().is_ok_and(|mut addresses| addresses.all(|one| one.ip() != running.ip()))
    }
}

/// Reads the columns `be_name`, `srv_name`, `srv_addr` and `srv_port`.
fn running_server(line: &str) -> Option<(String, SocketAddr)> {
    let fields: Vec<&str> = line.split(' ').collect();
    let host: IpAddr = fields.get(4)?.parse().ok()?;
    let port = fields.get(18)?.parse().ok()?;
    Some((format!("{}/{}", fields[1], fields[3]), SocketAddr::new(host, port)))
}
