//! From settings to a client: servers, trust and credentials. On a terminal, prompts fill the gaps.
//!
//! The trusted CA is the one that was named, the working copy's, or that of this node's identity. Where none
//! is known, the user may type the CA's fingerprint; there is no trust on first use. A missing login is
//! prompted for on a terminal. Without one, a command on a node that can read its identity acts as the node,
//! and any other command goes unauthenticated.

use std::path::Path;
use std::sync::Arc;

use ec_daemon::client::{ApiClient, Credentials};
use ec_daemon::identity::{
    Fingerprint, Identity, Peer, ReloadingIdentity, are_later_cas_of_cluster, are_other_cas_of_cluster,
};
use ec_wire::{ClientError, ServerUrl};
use repos::worktree::WorkingCopy;
use zeroize::Zeroizing;

use crate::client::ConfigClient;
use crate::context::Context;
use crate::environment::Environment;
use crate::error::CommandError;
use crate::machine;
use crate::settings::{Login, Settings};
use crate::working_copy::{self, CopyMetadata};

/// The identity that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// This machine's node, with its certificate.
    Node,
    /// Any identity that may read.
    Read,
    /// The same for a command that can do without a server: nothing is asked on a terminal.
    Unprompted,
    /// A user's login that is stored or given. Nothing is asked on a terminal.
    StoredLogin,
    /// A user's login: the changes are recorded under that name.
    User,
    /// A user's login with the password: a token does not count.
    Password,
    /// No identity, also where one is stored.
    Anonymous,
}

impl Access {
    fn may_prompt(self) -> bool {
        !matches!(self, Self::Unprompted | Self::StoredLogin)
    }
}

/// The user that `ecconfigd init` creates.
const FIRST_USER: &str = "admin";

impl Context<'_> {
    /// A client for the servers that the settings or the metadata of `wc` name.
    pub async fn connect(&mut self, wc: Option<&WorkingCopy>, access: Access) -> Result<ConfigClient, CommandError> {
        let settings = self.settings()?.clone();
        let metadata = wc.map(CopyMetadata::load).transpose()?.unwrap_or_default();
        let servers = servers(&settings, &metadata, &self.environment)?;
        self.use_proxy(&settings)?;
        let identity = node_identity(&self.environment, access)?;
        if let Some(wc) = wc {
            refresh_ca(wc, &settings, &self.environment);
        }
        if let (Access::Node, Some(identity)) = (access, &identity) {
            let ca_pem = identity.current().ca_pem().to_owned();
            if known_ca(&settings, wc, None)?
                .is_some_and(|known| !is_issued_by(identity, &known) && !are_later_cas_of_cluster(&known, &ca_pem))
            {
                return Err(wrong_cluster(&self.environment));
            }
            let client =
                learning(ApiClient::as_node(servers, identity.clone())?, &settings, &self.environment, &ca_pem);
            return Ok(ConfigClient::new(client, ca_pem));
        }
        let known = known_ca(&settings, wc, identity.as_deref())?;
        let ca_pem = match newest_ca(known, &self.environment).or_else(|| self.typed_ca.clone()) {
            Some(pem) => pem,
            None if !access.may_prompt() => return Err(unknown_ca()),
            None => self.prompt_for_ca(&servers).await?,
        };
        // This machine may be a node of one cluster and have a working copy of another, which does not know
        // its identity.
        let identity = identity.filter(|identity| is_issued_by(identity, &ca_pem));
        let credentials = self.credentials(&settings, &metadata, identity, access, &ca_pem)?;
        tracing::debug!(?servers, ?credentials, "connecting");
        let client = learning(ApiClient::new(servers, &ca_pem, credentials)?, &settings, &self.environment, &ca_pem);
        Ok(ConfigClient::new(client, ca_pem))
    }

    /// Like [`connect`](Self::connect), for a command that needs the working copy only to find the servers.
    pub async fn connect_as(&mut self, access: Access) -> Result<ConfigClient, CommandError> {
        let wc = self.working_copy_if_any()?;
        self.connect(wc.as_ref(), access).await
    }

    fn credentials(
        &mut self,
        settings: &Settings,
        metadata: &CopyMetadata,
        identity: Option<Arc<ReloadingIdentity>>,
        access: Access,
        ca_pem: &str,
    ) -> Result<Credentials, CommandError> {
        if access == Access::Anonymous {
            return Ok(Credentials::None);
        }
        let username = settings.username.clone().or_else(|| metadata.username.clone());
        if let Some(credentials) = of_login(&settings.login, username.as_ref(), access) {
            return Ok(credentials);
        }
        // An explicit user name asks for that user's login, not for this node's identity.
        if let (Some(identity), Access::Read | Access::Unprompted, None) = (identity, access, &settings.username) {
            return Ok(Credentials::Identity(identity));
        }
        if let Some((owner, login)) = machine::login(&self.environment, ca_pem)?
            && (username.is_none() || username == owner)
            && let Some(credentials) = of_login(&login, owner.as_ref(), access)
        {
            return Ok(credentials);
        }
        let terminal = self.ui.terminal().filter(|_| access.may_prompt());
        let Some(terminal) = terminal else { return Ok(Credentials::None) };
        let no_login = |error| CommandError::caused_by("no login was given", error);
        let username = match username {
            Some(username) => username,
            None => {
                let answer = terminal.ask(&format!("User name [{FIRST_USER}]: ")).map_err(no_login)?;
                if answer.trim().is_empty() { FIRST_USER.to_owned() } else { answer.trim().to_owned() }
            }
        };
        let password = terminal.ask_secret(&format!("Password of {username}: ")).map_err(no_login)?;
        Ok(Credentials::Basic { username, password: Zeroizing::new(password) })
    }

    /// Asks for the fingerprint of the CA. The operator who set the cluster up can read it there, and typing
    /// it proves that this is the right cluster.
    async fn prompt_for_ca(&mut self, servers: &[ServerUrl]) -> Result<String, CommandError> {
        let terminal = self.ui.terminal().ok_or_else(unknown_ca)?;
        let answer = terminal.ask("SHA-256 fingerprint of the cluster's CA: ").map_err(|_| unknown_ca())?;
        let fingerprint: Fingerprint =
            answer.trim().parse().map_err(|error| CommandError::caused_by("this is not a fingerprint", error))?;
        let (client, pinned) = ApiClient::pinned(servers.to_vec(), fingerprint)?;
        client.get_bytes("/api/v1/ca", 1 << 20).await?;
        self.typed_ca = pinned.ca_pem();
        self.typed_ca.clone().ok_or_else(|| CommandError::failed("the server sent no CA certificate"))
    }

    /// The node that a command is about when no option names one.
    pub fn node(&mut self, wc: Option<&WorkingCopy>) -> Result<String, CommandError> {
        if let Some(name) = self.environment.text("ECCFG_NODE") {
            return Ok(name.to_owned());
        }
        if let Some(node) = wc.map(CopyMetadata::load).transpose()?.and_then(|metadata| metadata.node) {
            return Ok(node);
        }
        let certified = certified_peer(&self.environment).map(|peer| peer.node);
        Ok(certified.unwrap_or_else(|| self.environment.short_host_name().to_owned()))
    }
}

/// Makes a client learn the other servers, unless `--server` asks for certain ones. On a node of this cluster the list
/// is beside its identity, where the agent renews it. A user who cannot write there keeps another one.
fn learning(client: ApiClient, settings: &Settings, environment: &Environment, ca_pem: &str) -> ApiClient {
    let authorities = Fingerprint::of_pem_bundle(ca_pem);
    let Some(ca) = authorities.first().filter(|_| !settings.has_server_option) else { return client };
    let of_user = environment.user_state().map(|dir| dir.join(format!("servers-{:.16}.json", ca.to_string())));
    let identity = environment.identity();
    let is_node = read_ca(&identity.join("ca.pem")).is_ok_and(|pem| Fingerprint::of_pem_bundle(&pem).contains(ca));
    let is_writable = is_node && nix::unistd::access(identity.as_path(), nix::unistd::AccessFlags::W_OK).is_ok();
    let of_user = of_user.filter(|_| !is_writable);
    let of_node = is_node.then(|| identity.join(ec_daemon::client::SERVERS_FILE));
    client.learning_servers(of_user.into_iter().chain(of_node).collect())
}

fn unknown_ca() -> CommandError {
    CommandError::failed("the cluster's CA is not known")
        .or_hint("run the `eccfg connect` line of `eccfg user invite NAME`, or name a server's ca.pem with --ca FILE")
}

/// The credentials of a configured login that suffices for `access`.
fn of_login(login: &Login, username: Option<&String>, access: Access) -> Option<Credentials> {
    match login {
        Login::Token(token) if access != Access::Password => {
            Some(Credentials::Bearer(Zeroizing::new(token.expose().to_owned())))
        }
        Login::Password(password) => {
            let username = username.map_or(FIRST_USER, String::as_str).to_owned();
            Some(Credentials::Basic { username, password: Zeroizing::new(password.expose().to_owned()) })
        }
        Login::Token(_) | Login::Missing => None,
    }
}

fn servers(
    settings: &Settings,
    metadata: &CopyMetadata,
    environment: &Environment,
) -> Result<Vec<ServerUrl>, CommandError> {
    if !settings.servers.is_empty() {
        return Ok(settings.servers.clone());
    }
    let known: Result<Vec<ServerUrl>, ClientError> = metadata.servers.iter().map(|url| url.parse()).collect();
    let servers = match known? {
        servers if servers.is_empty() => machine::servers(environment)?,
        servers => servers,
    };
    if servers.is_empty() { Err(CommandError::NoServer) } else { Ok(servers) }
}

/// This machine's identity. Required for [`Access::Node`], optional otherwise.
fn node_identity(environment: &Environment, access: Access) -> Result<Option<Arc<ReloadingIdentity>>, CommandError> {
    let dir = environment.identity();
    match ReloadingIdentity::load(&dir) {
        Ok(identity) => Ok(Some(identity)),
        Err(_) if access != Access::Node => Ok(None),
        Err(error) => {
            Err(CommandError::caused_by(format!("this machine has no usable identity in {}", dir.display()), error)
                .or_hint("`eccfg node enroll` makes one"))
        }
    }
}

/// The node and subcluster in this machine's certificate, if it can be read.
fn certified_peer(environment: &Environment) -> Option<Peer> {
    Identity::load(&environment.identity()).ok().map(|identity| identity.peer().clone())
}

/// Gives a working copy the CAs that its cluster has after a rotation: those of this machine's node, or else newer ones
/// that the user has named.
fn refresh_ca(wc: &WorkingCopy, settings: &Settings, environment: &Environment) {
    let Ok(stored) = read_ca(&working_copy::ca_file(wc)) else { return };
    let named = settings.ca.as_ref().and_then(|file| read_ca(file).ok());
    let named = named.filter(|named| are_later_cas_of_cluster(&stored, named));
    let of_node = machine::ca_pem(environment).filter(|own| are_other_cas_of_cluster(&stored, own));
    if let Some(ca_pem) = of_node.or(named) {
        working_copy::follow_ca(wc, &ca_pem);
    }
}

/// On a node, its own CAs count if they follow the known ones, which a login may have stored before a rotation.
fn newest_ca(known: Option<String>, environment: &Environment) -> Option<String> {
    match (known, machine::ca_pem(environment)) {
        (Some(known), Some(own)) if are_later_cas_of_cluster(&known, &own) => Some(own),
        (known, own) => known.or(own),
    }
}

fn known_ca(
    settings: &Settings,
    wc: Option<&WorkingCopy>,
    identity: Option<&ReloadingIdentity>,
) -> Result<Option<String>, CommandError> {
    if let Some(file) = &settings.ca {
        return read_ca(file).map(Some);
    }
    if let Some(file) = wc.map(working_copy::ca_file).filter(|file| file.exists()) {
        return read_ca(&file).map(Some);
    }
    Ok(identity.map(|identity| identity.current().ca_pem().to_owned()))
}

/// True if `identity` has one of the CAs in `trusted`. A file without any certificate passes here and is
/// reported when it is used.
fn is_issued_by(identity: &ReloadingIdentity, trusted: &str) -> bool {
    Fingerprint::of_pem_bundle(trusted).is_empty() || identity.current().shares_a_ca(trusted)
}

fn wrong_cluster(environment: &Environment) -> CommandError {
    let dir = environment.identity();
    CommandError::failed(format!("the identity in {} belongs to another cluster", dir.display()))
        .or_hint("name the right one with ECCFG_IDENTITY, or log in and leave --auto out")
}

fn read_ca(file: &Path) -> Result<String, CommandError> {
    ec_daemon::os::files::read_text(file).map_err(|source| CommandError::io("read the CA certificate", file, source))
}
