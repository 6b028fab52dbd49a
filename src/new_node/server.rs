//! The data directory and the addresses of a new server.
//!
//! It advertises an IP address by default. That gets into its certificate and into `cluster.toml`, so neither nodes nor
//! their daemons need DNS.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};
use std::path::PathBuf;

use config_documents::schema::values::{Host, HostPort};
use ec_daemon::command_line::Failure;
use ec_wire::ServerUrl;
use ecconfigd::setup::init::{CONFIG_FILE, IDENTITY_DIR, link_identity};

use super::NewNode;

const DEFAULT_PORT: u16 = 2027;
/// As the unit names it.
const DEFAULT_DATA: &str = "/var/lib/eccluster/ecconfigd";

// Not a doc comment, which would replace the help of the commands.
#[derive(clap::Args)]
#[group(id = "new_server")]
pub(crate) struct Options {
    /// The address at which others reach this server [default: this machine's IP address]
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: Option<String>,
    /// The address that the server listens on [default: 0.0.0.0:2027]
    #[arg(long, value_name = "ADDR:PORT")]
    listen: Option<HostPort>,
    /// The server's data directory [default: /var/lib/eccluster/ecconfigd]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

pub(crate) struct NewServer {
    pub(crate) data: PathBuf,
    pub(crate) listen: HostPort,
    pub(crate) advertise: HostPort,
}

impl NewServer {
    /// Completes the options with this machine's address, and checks that a server could start with them.
    pub(crate) fn check(options: &Options, own_ip: Option<IpAddr>) -> Result<Self, Failure> {
        let data = std::path::absolute(options.data.as_deref().unwrap_or(DEFAULT_DATA.as_ref()))?;
        if data.join(CONFIG_FILE).exists() {
            return Err(Failure::new(format!("{} already contains a cluster; nothing was changed", data.display()))
                .hint("if that server is no longer needed, move the directory away")
                .conflict());
        }
        let advertise = options.advertised(own_ip)?;
        let listen = options.listen.clone().unwrap_or_else(|| all_addresses(&advertise, own_ip));
        if let Err(error) = TcpListener::bind(listen.to_string()) {
            return Err(
                Failure::new(format!("cannot listen on {listen}: {error}")).hint("--listen names another address")
            );
        }
        Ok(Self { data, listen, advertise })
    }

    /// Returns the URL for the programs of this machine.
    pub(crate) fn local_url(&self) -> Result<ServerUrl, Failure> {
        let mut address = self.listen.clone();
        if is_wildcard(&address) {
            address.host = Host::Ip(Ipv4Addr::LOCALHOST.into());
        }
        address.to_string().parse().map_err(|error| Failure::of(&error))
    }

    /// Makes the server's identity that of the machine.
    pub(crate) fn share_identity(&self, node: &NewNode<'_>) {
        // An empty directory would be kept in place of the link.
        let _ = std::fs::remove_dir(node.identity_dir());
        link_identity(&node.identity_dir(), &self.data.join(IDENTITY_DIR));
    }
}

impl Options {
    fn advertised(&self, own_ip: Option<IpAddr>) -> Result<HostPort, Failure> {
        let port = self.listen.as_ref().map_or(DEFAULT_PORT, |listen| listen.port);
        if let Some(text) = &self.advertise {
            let address = text.parse().map(|host| HostPort { host, port }).or_else(|_| text.parse());
            let invalid = Failure::new(format!("--advertise: other machines cannot connect to {text:?}")).usage();
            return address.ok().filter(|address| !is_wildcard(address)).ok_or(invalid);
        }
        if let Some(listen) = self.listen.as_ref().filter(|listen| !is_wildcard(listen)) {
            return Ok(listen.clone());
        }
        let ip = own_ip.unwrap_or_else(|| {
            super::note("this machine has no network address, so other machines cannot reach its server");
            Ipv4Addr::LOCALHOST.into()
        });
        Ok(HostPort { host: Host::Ip(ip), port })
    }
}

/// `[::]` accepts IPv4 too, but cannot be bound where IPv6 is disabled.
fn all_addresses(advertise: &HostPort, own_ip: Option<IpAddr>) -> HostPort {
    let needs_ipv6 = matches!(advertise.host, Host::Ip(IpAddr::V6(_))) || own_ip.is_some_and(|ip| ip.is_ipv6());
    let any: IpAddr = if needs_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    HostPort { host: Host::Ip(any), port: advertise.port }
}

fn is_wildcard(address: &HostPort) -> bool {
    matches!(address.host, Host::Ip(ip) if ip.is_unspecified())
}
