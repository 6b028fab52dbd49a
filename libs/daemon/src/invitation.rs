//! An invitation is a join token together with the servers that accept it, so that `eccluster join` needs nothing else.
//!
//! The client that has asked for the token appends them.
//!
//! ```text
//! line 1          the node that the token is bound to, pool:NAME, or nothing
//! further lines   HOST:PORT#NODE, for each address of a server
//! ```

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use config_documents::schema::values::{Host, HostPort};
use ec_wire::{ClusterMember, MAX_LISTED_SERVERS, ServerUrl};
use futures::future::join_all;
use zeroize::Zeroizing;

use crate::identity::{IdentityError, JoinToken};
use crate::own_address;

/// Begins the text of every join token.
pub const PREFIX: &str = crate::identity::TOKEN_PREFIX;
/// No name of a node has a colon.
const POOL_MARK: &str = "pool:";

#[derive(Debug, Clone)]
pub struct Invitation {
    pub token: JoinToken,
    /// The only name that the token admits.
    pub node: Option<String>,
    /// The pool whose members the token admits.
    pub pool: Option<String>,
    /// Empty for a plain token.
    pub servers: Vec<ServerUrl>,
}

impl Invitation {
    pub async fn new(token: JoinToken, node: Option<String>, members: &[ClusterMember]) -> Self {
        Self { token, node, pool: None, servers: servers_of(members).await }
    }

    /// Returns the text form, which includes the secret.
    pub fn expose(&self) -> Zeroizing<String> {
        let pool = self.pool.as_ref().map(|pool| format!("{POOL_MARK}{pool}"));
        let mut lines = vec![pool.or_else(|| self.node.clone()).unwrap_or_default()];
        lines.extend(self.servers.iter().map(line_of));
        self.token.expose_with_appendix(&lines.join("\n"))
    }
}

impl FromStr for Invitation {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let (token, appendix) = JoinToken::parse_with_appendix(text)?;
        let mut lines = appendix.lines();
        let admitted = lines.next().unwrap_or_default();
        let pool = admitted.strip_prefix(POOL_MARK).map(str::to_owned);
        let node = (!admitted.is_empty() && pool.is_none()).then(|| admitted.to_owned());
        let servers: Result<_, _> = lines.map(str::parse).collect();
        let servers = servers.map_err(|_| IdentityError::Token("the address of a server in it is invalid"))?;
        Ok(Self { token, node, pool, servers })
    }
}

/// Returns the addresses at which a machine that knows nothing of the cluster may reach these servers.
pub async fn servers_of(members: &[ClusterMember]) -> Vec<ServerUrl> {
    join_all(members.iter().take(MAX_LISTED_SERVERS).map(urls_of)).await.concat()
}

/// Returns the servers to try: those that the user has given, or else those of an invitation.
pub fn candidates(given: &[ServerUrl], invited: &[ServerUrl]) -> Vec<ServerUrl> {
    if given.is_empty() {
        return invited.to_vec();
    }
    given.iter().flat_map(|server| with_node_names(server, invited)).collect()
}

/// Any server of the invitation may answer at a given address, such as that of a load balancer.
fn with_node_names(server: &ServerUrl, invited: &[ServerUrl]) -> Vec<ServerUrl> {
    if server.node().is_some() || invited.is_empty() {
        return vec![server.clone()];
    }
    let nodes = invited.iter().filter_map(ServerUrl::node);
    let mut named: Vec<ServerUrl> = nodes.filter_map(|node| server.with_node(node).ok()).collect();
    named.dedup();
    named
}

pub(crate) fn line_of(server: &ServerUrl) -> String {
    let node = server.node().map(|node| format!("#{node}")).unwrap_or_default();
    format!("{}{node}", server.authority())
}

/// Returns the address that a server advertises. A host name is followed by its IP address, because the new machine may
/// not know the name.
async fn urls_of(member: &ClusterMember) -> Vec<ServerUrl> {
    let mut addresses = vec![member.address.clone()];
    if let Ok(HostPort { host: Host::Name(name), port }) = member.address.parse()
        && let Some(ip) = ip_of(&name).await
    {
        addresses.push(SocketAddr::new(ip, port).to_string());
    }
    addresses.iter().filter_map(|address| format!("{address}#{}", member.node).parse().ok()).collect()
}

/// A machine's own name often resolves to a loopback address, or not at all.
async fn ip_of(host: &str) -> Option<IpAddr> {
    let resolved = own_address::resolve(&host.parse().ok()?).await;
    let usable = resolved.iter().map(SocketAddr::ip).filter(own_address::is_for_others);
    if let Some(ip) = usable.min_by_key(IpAddr::is_ipv6) {
        return Some(ip);
    }
    let is_own_name = nix::unistd::gethostname().is_ok_and(|own| own.eq_ignore_ascii_case(host));
    let is_this_machine = is_own_name || (!resolved.is_empty() && host != "localhost");
    if is_this_machine { own_address::primary() } else { None }
}
