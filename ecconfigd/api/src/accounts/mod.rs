//! Authentication and authorization: who sends a request, and what that caller may do.
//!
//! A caller authenticates with user and password, with an API token (as bearer, or as the password of HTTP
//! Basic), or with the node certificate of its TLS connection. [`Accounts::authenticate`] identifies the
//! caller; [`authorize`] alone decides what it may do.
//!
//! A node may do little: read its own subcluster's repository and `global`, follow its own target, report for
//! itself, renew its own certificate, see the cluster's membership. Nodes that run ecconfigd read every
//! repository, because they replicate them all anyway. No node commits in its own name.

pub mod cache;
mod invitation;
pub(crate) mod join_names;
mod key_uses;
mod known;
pub mod login;
pub mod password;
pub mod permissions;
mod session;
pub mod single_flight;
pub mod throttle;
pub mod token;
pub mod token_uses;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ec_daemon::identity::Peer;
use ec_wire::logins::is_provider_account;
use ec_wire::{AccountRole, CallerKind, NodeRole, Whoami};
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{Author, NodeKind, NodeName, NodeRecord, RepoName, Role, TokenRecord, UserRecord};
use ecconfigd_replica::state::{Permissions, View};
use http::{HeaderMap, header};

use crate::problem::{ApiError, Code};
use login::{LoginError, Logins};
use password::{PasswordError, Secret};
pub use permissions::{Action, authorize};
pub use session::Session;

/// What the audit log has instead of the name of a failed login, unless an account has that name.
pub(crate) const NO_ACCOUNT: &str = "(no account)";

/// How a caller authenticated, with what [`Accounts::revalidate`] needs to check whether that still holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Authentication {
    Password {
        /// Incremented with every change of the account's password or role.
        generation: u64,
    },
    Token {
        id: String,
    },
    /// A login to the console.
    Session {
        id: String,
        /// As for a password.
        generation: u64,
    },
    Certificate {
        peer: Arc<Peer>,
    },
}

impl Authentication {
    fn as_str(&self) -> &'static str {
        match self {
            Self::Password { .. } => "password",
            Self::Token { .. } => "token",
            Self::Session { .. } => "session",
            Self::Certificate { .. } => "certificate",
        }
    }
}

/// An authenticated user or node.
#[derive(Debug, Clone)]
pub struct Caller {
    pub principal: Principal,
    pub authentication: Authentication,
    /// Where the request came from.
    pub address: IpAddr,
}

/// The identity behind a request.
#[derive(Debug, Clone)]
pub enum Principal {
    User {
        name: String,
        /// The highest role that holds everywhere, be it the account's own or that of a group.
        role: Role,
        /// Name and address in the commits of this user.
        author: Author,
        /// What it may do with this login.
        permissions: Arc<Permissions>,
    },
    /// A registered node.
    Node {
        name: NodeName,
        /// As the replicated state has it, not as the certificate says.
        subcluster: RepoName,
        role: NodeRole,
    },
}

impl Caller {
    /// The user's or node's name, for logs.
    pub fn name(&self) -> &str {
        match &self.principal {
            Principal::User { name, .. } => name,
            Principal::Node { name, .. } => name.as_str(),
        }
    }

    /// On whose behalf the caller's writes are done.
    pub fn actor(&self) -> Actor {
        match (&self.principal, &self.authentication) {
            (Principal::User { name, .. }, Authentication::Token { id }) => Actor::user(name, Some(id), self.address),
            // The session becomes the parent of the tokens that it creates.
            (Principal::User { name, .. }, Authentication::Session { id, .. }) if is_provider_account(name) => {
                Actor::user(name, Some(id), self.address)
            }
            (Principal::User { name, .. }, _) => Actor::user(name, None, self.address),
            (Principal::Node { name, .. }, _) => Actor::node(name.as_str(), self.address),
        }
    }

    /// Whether the caller may read all files of a repository.
    pub fn reads_all(&self, repo: &RepoName) -> bool {
        authorize(self, Action::Read(repo)).is_ok()
    }

    /// Whether the caller may read a file.
    pub fn reads(&self, repo: &RepoName, path: &[u8]) -> bool {
        match &self.principal {
            Principal::User { permissions, .. } => permissions.allow(Action::ReadPath(repo, path)),
            Principal::Node { .. } => self.reads_all(repo),
        }
    }

    /// Whether the caller is this node itself.
    pub fn is_node(&self, node: &NodeName) -> bool {
        matches!(&self.principal, Principal::Node { name, .. } if name == node)
    }

    /// Whether the caller is root of a machine that runs ecconfigd, and so has all of the cluster's data on its disk.
    pub fn is_server(&self) -> bool {
        matches!(self.principal, Principal::Node { role: NodeRole::Voter | NodeRole::Learner, .. })
    }

    /// The author of commits that this caller makes.
    pub fn author(&self, cluster: &str) -> Author {
        match &self.principal {
            Principal::User { author, .. } => author.clone(),
            Principal::Node { name, .. } => Author {
                user: format!("node:{name}"),
                name: name.to_string(),
                email: format!("{name}@nodes.{cluster}"),
            },
        }
    }

    /// The response of `/api/v1/whoami`.
    pub fn whoami(&self) -> Whoami {
        let by = self.authentication.as_str().to_owned();
        match &self.principal {
            Principal::User { name, role, permissions, .. } => Whoami {
                kind: CallerKind::User,
                name: name.clone(),
                by,
                subcluster: None,
                role: None,
                account_role: Some((*role).into()),
                limited: !permissions.allow(Action::Command(AccountRole::Reader)),
            },
            Principal::Node { name, subcluster, role } => Whoami {
                kind: CallerKind::Node,
                name: name.to_string(),
                by,
                subcluster: Some(subcluster.to_string()),
                role: Some(*role),
                account_role: None,
                limited: false,
            },
        }
    }
}

/// The way back for a node that was removed or replaced.
pub(crate) const ENROL_AGAIN: &str = "to use the machine again, run `eccfg node enroll --replace` on it with a token of \
     `eccfg node token --node NAME`";

/// The same for a member of a pool.
const JOIN_POOL_AGAIN: &str = "a pool's member that was removed for its silence enrols again by itself; after \
     `eccfg node remove`, run `eccluster leave` on the machine, and then `eccluster join` with the pool's token";

/// How long a server may take to catch up with the majority before it rejects a caller that it does not know.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Authenticates requests against the accounts, tokens and nodes of the replicated state.
pub struct Accounts {
    core: Core,
    logins: Logins,
    sessions: session::LocalSessions,
    pub key_uses: key_uses::KeyUses,
    pub token_uses: token_uses::TokenUses,
}

/// The contents of an `Authorization` header.
enum Credentials {
    Basic { user: String, password: Secret },
    Bearer(Secret),
}

impl Accounts {
    pub fn new(core: Core, password_checks: usize) -> Result<Self, PasswordError> {
        Ok(Self {
            core,
            logins: Logins::new(password_checks)?,
            sessions: session::LocalSessions::default(),
            key_uses: key_uses::KeyUses::default(),
            token_uses: token_uses::TokenUses::default(),
        })
    }

    /// Identifies the caller: `None` for a request without credentials, an error for credentials that are not
    /// valid.
    ///
    /// Credentials in the request take precedence over the connection's certificate: an administrator may
    /// work on a node.
    pub async fn authenticate(
        &self,
        headers: &HeaderMap,
        peer: Option<&Peer>,
        address: IpAddr,
    ) -> Result<Option<Caller>, ApiError> {
        match (credentials(headers)?, peer) {
            (Some(Credentials::Basic { user, password }), _) => self.basic(user, password, address).await.map(Some),
            (Some(Credentials::Bearer(token)), _) => self.bearer(&token, None, address).await.map(Some),
            (None, Some(peer)) => self.node(peer, address).await.map(Some),
            (None, None) => Ok(None),
        }
    }

    /// Waits until this server has applied everything that the majority had committed when it was called. An
    /// account, token or node that is not known here may already exist elsewhere, because this server may
    /// have just started or lag behind. So no credentials are rejected before this has succeeded; where it
    /// cannot, the response is 503.
    pub(crate) async fn catch_up(&self) -> Result<(), ApiError> {
        let caught_up = self.core.timing().within(CATCH_UP_TIMEOUT, self.core.linearize()).await;
        caught_up.map_err(|_| ()).and_then(|done| done.map_err(drop)).map_err(|()| {
            let message = "credentials cannot be checked: this server has not caught up with the majority";
            ApiError::new(Code::Unavailable, message).hint("try again, or ask another server").not_done()
        })
    }

    /// Whether the caller would still be authenticated as the same principal. Responses that outlast a
    /// request (event streams) check this again before every event.
    pub fn revalidate(&self, caller: &Caller) -> bool {
        match (&caller.principal, &caller.authentication) {
            (Principal::User { name, permissions, .. }, Authentication::Password { generation }) => {
                matches!(self.user_with_password(name), Ok(Some(record)) if record.generation == *generation)
                    && self.has_permissions(name, None, permissions)
            }
            (Principal::User { name, permissions, .. }, Authentication::Token { id }) => {
                let token = self.core.accounts().token(id).ok().flatten().filter(|token| token.user == *name);
                token.is_some() && self.has_permissions(name, Some(id), permissions)
            }
            (Principal::User { name, permissions, .. }, Authentication::Session { id, generation }) => {
                matches!(self.core.accounts().user(name), Ok(Some(record)) if record.generation == *generation)
                    && matches!(self.session_record(id), Ok(Some(_)))
                    && self.has_permissions(name, None, permissions)
            }
            (Principal::Node { name, subcluster, .. }, Authentication::Certificate { peer }) => {
                let view = self.core.authority().view();
                let record = view.nodes.get(name).filter(|record| record.subcluster == *subcluster);
                record.is_some_and(|record| is_on_record(&view, record, peer))
                    && view.believes_issuer(peer)
                    && !peer.has_expired()
            }
            _ => false,
        }
    }

    fn has_permissions(&self, user: &str, token: Option<&str>, permissions: &Permissions) -> bool {
        matches!(self.core.accounts().permissions(user, token), Ok(Some(now)) if now.is_same(permissions))
    }

    /// Hashes a new password within the limits that verifications have.
    pub async fn hash_password(&self, password: Secret) -> Result<String, ApiError> {
        self.logins.hash(password).await.map_err(password_error)
    }

    /// What the audit log says about the name of a failed login. One that is no account's may be a password that was
    /// typed into the wrong field.
    pub(crate) fn recordable(&self, claimed: &str) -> String {
        let is_token = claimed.strip_prefix("token ").is_some_and(token::is_id);
        let is_known = is_token || matches!(self.core.accounts().user(claimed), Ok(Some(_)));
        if is_known { claimed.to_owned() } else { NO_ACCOUNT.to_owned() }
    }

    /// Refuses a further token of a user who has too many.
    pub(crate) fn check_token_count(&self, user: &str) -> Result<(), ApiError> {
        if self.core.accounts().tokens(Some(user))?.len() < token::MAX_PER_USER {
            return Ok(());
        }
        Err(ApiError::new(Code::TooMany, format!("{user} has {} tokens", token::MAX_PER_USER)).hint("revoke some"))
    }

    /// Number of argon2 runs since the start.
    pub fn password_runs(&self) -> u64 {
        self.logins.runs()
    }

    async fn basic(&self, user: String, password: Secret, address: IpAddr) -> Result<Caller, ApiError> {
        if token::split(password.expose()).is_some() {
            return self.bearer(&password, Some(&user), address).await;
        }
        let record = self.user_with_password(&user)?;
        let stored = hash_of(&record);
        let record = match self.logins.check(&user, &password, stored, address).await {
            Err(LoginError::Wrong) => {
                self.catch_up().await?;
                let current = self.user_with_password(&user)?;
                if hash_of(&current) == stored {
                    return Err(self.wrong_password());
                }
                self.logins.check(&user, &password, hash_of(&current), address).await.map_err(login_error)?;
                current
            }
            checked => checked.map(|()| record).map_err(login_error)?,
        };
        let record = record.ok_or_else(|| login_error(LoginError::Wrong))?;
        let generation = record.generation;
        let caller = self.user(record, Authentication::Password { generation }, address)?;
        caller.ok_or_else(|| login_error(LoginError::Wrong))
    }

    /// An account that may not log in with a password is treated like one that does not exist, so that the answer
    /// reveals neither its password nor which accounts may.
    fn user_with_password(&self, name: &str) -> Result<Option<UserRecord>, ApiError> {
        let allowed = self.core.people().password_accounts()?;
        let is_allowed = allowed.is_none_or(|accounts| accounts.iter().any(|account| account == name));
        if !is_allowed || is_provider_account(name) {
            return Ok(None);
        }
        Ok(self.core.accounts().user(name)?)
    }

    fn wrong_password(&self) -> ApiError {
        let error = login_error(LoginError::Wrong);
        if !matches!(self.core.people().password_accounts(), Ok(Some(_))) {
            return error;
        }
        error.hint("only some accounts may log in with a password; people log in through the provider")
    }

    /// Authenticates a token as its owner. A user name that came with it must be the owner's, empty, or one
    /// of the usual placeholders.
    async fn bearer(&self, text: &Secret, user: Option<&str>, address: IpAddr) -> Result<Caller, ApiError> {
        if let Some(caller) = self.owner(text, user, address)? {
            return Ok(caller);
        }
        self.logins.check_throttle(address).map_err(login_error)?;
        self.catch_up().await?;
        self.owner(text, user, address)?.ok_or_else(|| self.wrong_token(address))
    }

    fn wrong_token(&self, address: IpAddr) -> ApiError {
        let error = login_error(self.logins.record_failure(address));
        if self.core.people().mappings().unwrap_or_default().is_empty() {
            return error;
        }
        error.hint("if your login has ended, run `eccfg login` again")
    }

    fn owner(&self, text: &Secret, user: Option<&str>, address: IpAddr) -> Result<Option<Caller>, ApiError> {
        let named = |record: &TokenRecord| match user {
            None | Some("" | "token" | "x-access-token") => true,
            Some(user) => user == record.user,
        };
        let Some(token) = self.find_token(text)?.filter(named) else { return Ok(None) };
        let Some(owner) = self.core.accounts().user(&token.user)? else { return Ok(None) };
        self.token_uses.add(&token.id);
        self.user(owner, Authentication::Token { id: token.id }, address)
    }

    pub(crate) fn find_token(&self, text: &Secret) -> Result<Option<TokenRecord>, ApiError> {
        let Some((id, secret)) = token::split(text.expose()) else { return Ok(None) };
        let record = self.core.accounts().token(id)?;
        Ok(record.filter(|record| token::matches(secret, &record.secret_sha256)))
    }

    /// Identifies the node behind a certificate that TLS verified when the connection was opened. Expiry and
    /// registration are checked here again for every request, because a connection may outlive its
    /// certificate and its node.
    pub(crate) async fn node(&self, peer: &Peer, address: IpAddr) -> Result<Caller, ApiError> {
        if peer.has_expired() {
            let message = format!("the certificate of node {} has expired", peer.node);
            return Err(ApiError::new(Code::Unauthorized, message)
                .hint("connect with the renewed certificate, or correct the server's clock"));
        }
        let caller = self.registered_or_readmitted(peer, address).await?;
        if let Authentication::Certificate { peer } = &caller.authentication
            && self.core.authority().is_use_unrecorded(peer)
        {
            self.key_uses.add(peer);
        }
        Ok(caller)
    }

    /// Identifies the node behind an expired certificate, for its renewal. Only the node's present key counts.
    pub(crate) async fn expired_node(&self, peer: &Peer, address: IpAddr) -> Result<Caller, ApiError> {
        self.catch_up().await?;
        let caller = self.registered_or_readmitted(peer, address).await?;
        if !self.core.authority().view().has_present_key(peer) {
            let message = format!("this certificate has expired, and node {} has a newer key", peer.node);
            return Err(ApiError::new(Code::Forbidden, message).hint(ENROL_AGAIN));
        }
        // After a restore, this supersedes the key that the node had at the time of the backup.
        self.core.authority().record_use(peer).await?;
        Ok(caller)
    }

    async fn registered_or_readmitted(&self, peer: &Peer, address: IpAddr) -> Result<Caller, ApiError> {
        if let Ok(caller) = self.registered(peer, address) {
            return Ok(caller);
        }
        self.catch_up().await?;
        let refused = match self.registered(peer, address) {
            Err(refused) => refused,
            found => return found,
        };
        if self.core.backups().readmit(&Actor::anonymous(address), peer).await? {
            self.registered(peer, address)
        } else {
            Err(refused)
        }
    }

    fn registered(&self, peer: &Peer, address: IpAddr) -> Result<Caller, ApiError> {
        // Certificates are on record before their nodes get them, so this one's node was removed.
        let unregistered = || {
            let message = format!("the node {} was removed from this cluster", peer.node);
            let was_member = self.core.pools().all().iter().any(|pool| pool.has_named(&peer.node));
            let hint = if was_member { JOIN_POOL_AGAIN } else { ENROL_AGAIN };
            ApiError::new(Code::Forbidden, message).hint(hint).certificate_revoked()
        };
        let name: NodeName = peer.node.parse().map_err(|_| unregistered())?;
        let record = self.core.nodes().get(&name).map_err(|_| unregistered())?;
        let view = self.core.authority().view();
        if !is_on_record(&view, &record, peer) {
            let message = format!("this certificate is not among the newest that were issued to node {name}");
            return Err(ApiError::new(Code::Forbidden, message)
                .hint(format!("another machine may have replaced this one; {ENROL_AGAIN}"))
                .certificate_revoked());
        }
        if !view.believes_issuer(peer) {
            let message = format!("this certificate of node {name} is of a CA that is being replaced, or has ended");
            let hint = format!("connect with the renewed certificate; if there is none, {ENROL_AGAIN}");
            return Err(ApiError::new(Code::Unauthorized, message).hint(hint));
        }
        // A certificate keeps its role when its server is promoted or demoted, so the member's record decides.
        let role = match self.core.members().get(&name) {
            _ if record.kind == NodeKind::Client || peer.role == NodeRole::Client => NodeRole::Client,
            Some(member) if member.voter => NodeRole::Voter,
            Some(_) => NodeRole::Learner,
            None => peer.role,
        };
        // The same holds for its subcluster when the node is moved.
        let principal = Principal::Node { name, subcluster: record.subcluster.clone(), role };
        Ok(Caller { principal, authentication: Authentication::Certificate { peer: Arc::new(peer.clone()) }, address })
    }

    /// `None` if the account was removed meanwhile.
    fn user(
        &self,
        record: UserRecord,
        authentication: Authentication,
        address: IpAddr,
    ) -> Result<Option<Caller>, ApiError> {
        let token = match &authentication {
            Authentication::Token { id } => Some(id.as_str()),
            _ => None,
        };
        let Some(permissions) = self.core.accounts().permissions(&record.name, token)? else { return Ok(None) };
        let author = author_of(&record, &self.core.cluster());
        let principal = Principal::User { name: record.name, role: permissions.role(), author, permissions };
        Ok(Some(Caller { principal, authentication, address }))
    }
}

/// The name and address in the commits of an account.
pub(crate) fn author_of(record: &UserRecord, cluster: &str) -> Author {
    let or = |text: &str, other: String| if text.is_empty() { other } else { text.to_owned() };
    Author {
        user: record.name.clone(),
        name: or(&record.full_name, record.name.clone()),
        email: or(&record.email, format!("{}@{cluster}", record.name)),
    }
}

fn hash_of(record: &Option<UserRecord>) -> Option<&str> {
    record.as_ref().map(|record| record.password_hash.as_str())
}

/// Whether a certificate was issued to the node as it is registered now. Without this check, a machine whose
/// name was removed and given to another machine would be let in again. Between bootstrap and its
/// registration the first node has no certificate on record.
pub fn issued_to(record: &NodeRecord, fingerprint: &str) -> bool {
    record.certificates.is_empty() || record.certificates.iter().any(|known| known.fingerprint == fingerprint)
}

/// A node's present key counts even if failed renewals have displaced its certificate from the record.
fn is_on_record(view: &View, record: &NodeRecord, peer: &Peer) -> bool {
    issued_to(record, &peer.fingerprint.to_string()) || view.has_present_key(peer)
}

fn login_error(error: LoginError) -> ApiError {
    match error {
        LoginError::Wrong => ApiError::new(Code::Unauthorized, "wrong user, password or token"),
        LoginError::Throttled(wait) => {
            ApiError::new(Code::TooMany, "too many failed logins from this address").retry_after(wait)
        }
        LoginError::Failed(error) => password_error(error),
    }
}

fn password_error(error: PasswordError) -> ApiError {
    match error {
        PasswordError::Busy => ApiError::new(Code::Overloaded, error.to_string()),
        PasswordError::Length => ApiError::new(Code::Invalid, error.to_string()),
        PasswordError::Corrupt | PasswordError::Hash(_) | PasswordError::Random(_) => ApiError::internal(&error),
    }
}

/// The account or token that a request claims to be of. The audit log gets it through [`Accounts::recordable`].
pub fn claimed_login(headers: &HeaderMap) -> String {
    let token = |secret: &Secret| token::split(secret.expose()).map(|(id, _)| format!("token {id}"));
    let claimed = match credentials(headers) {
        Ok(Some(Credentials::Basic { user, password })) => token(&password).unwrap_or(user),
        Ok(Some(Credentials::Bearer(secret))) => token(&secret).unwrap_or_default(),
        _ => String::new(),
    };
    claimed.chars().filter(|character| !character.is_control()).take(64).collect()
}

/// Parses the `Authorization` header. An unsupported scheme is an error, not an anonymous caller.
fn credentials(headers: &HeaderMap) -> Result<Option<Credentials>, ApiError> {
    let Some(value) = headers.get(header::AUTHORIZATION) else { return Ok(None) };
    let bad = |message: &str| ApiError::new(Code::Unauthorized, message);
    let text = value.to_str().map_err(|_| bad("the Authorization header is not text"))?;
    let (scheme, rest) = text.split_once(' ').ok_or_else(|| bad("the Authorization header has no credentials"))?;
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Ok(Some(Credentials::Bearer(Secret::new(rest.to_owned()))));
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return Err(bad("the authentication scheme must be Basic or Bearer"));
    }
    let decoded =
        STANDARD.decode(rest).ok().and_then(|bytes| String::from_utf8(bytes).ok()).map(zeroize::Zeroizing::new);
    let decoded = decoded.ok_or_else(|| bad("the Basic credentials are not base64 of UTF-8 text"))?;
    let (user, password) = decoded.split_once(':').ok_or_else(|| bad("the Basic credentials have no colon"))?;
    // git and curl send the user of a URL with an empty password first, to learn whether credentials are
    // needed. That is not a failed login.
    if password.is_empty() {
        return Ok(None);
    }
    Ok(Some(Credentials::Basic { user: user.to_owned(), password: Secret::new(password.to_owned()) }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn malformed_authorization_headers_are_refused() {
        let parse = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, value.parse().unwrap());
            credentials(&headers)
        };
        assert!(matches!(parse("bearer x"), Ok(Some(Credentials::Bearer(_)))));
        match parse("Basic YWRtaW46YTpi").unwrap().unwrap() {
            Credentials::Basic { user, password } => assert_eq!((user.as_str(), password.expose()), ("admin", "a:b")),
            Credentials::Bearer(_) => panic!("not a bearer"),
        }
        for bad in ["Basic", "Basic !!", "Basic YWRtaW4=", "Digest x", "Basic /w=="] {
            assert_eq!(parse(bad).err().unwrap().code(), Code::Unauthorized, "{bad}");
        }
        assert!(credentials(&HeaderMap::new()).unwrap().is_none());
        // "admin:", which git sends for https://admin@host before it knows the password.
        assert!(parse("Basic YWRtaW46").unwrap().is_none());
    }
}
