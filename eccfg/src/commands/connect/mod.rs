//! `eccfg connect`.
//!
//! Invariants:
//! * The secret and the password go only to a server of the CA whose fingerprint the invitation has.
//! * A mistake on this machine, such as a directory that is in the way, is found before the invitation is used up.
//! * The settings and working copies of another cluster are not changed.

mod checkout;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ec_daemon::client::{ApiClient, Call, Credentials};
use ec_daemon::identity::Fingerprint;
use ec_daemon::invitation::candidates;
use ec_daemon::os::files::read_text;
use ec_daemon::user_invitation::{InvitedAccount, UserInvitation};
use ec_wire::invitations::InvitationAcceptance;
use ec_wire::logins::CompletedLogin;
use ec_wire::{ClientError, ServerUrl};
use repos::worktree::{WorkingCopy, WorktreeError};

use super::login::stored::LoginFiles;
use super::password::new_password;
use crate::client::ConfigClient;
use crate::context::Context;
use crate::environment::Environment;
use crate::error::{CommandError, diagnose};
use crate::settings::{LOGIN_VARIABLES, Secret, Settings, read_secret};

/// The working copy's name in the current directory, unless the user names one.
const DEFAULT_DIRECTORY: &str = "conf";
const NEW_INVITATION_HINT: &str = "copy the whole line that `eccfg user invite NAME` has printed for an administrator";
const OTHER_SETTINGS_HINT: &str =
    "the invitation was not used; move that file away, or set XDG_CONFIG_HOME to another directory";

/// Set up this machine with an invitation: log in, and create a working copy
///
/// Checks the servers against the CA's fingerprint in the invitation, and asks you for a new password. With an
/// invitation of `eccfg user invite --provider`, you log in with a browser instead. The login is stored in
/// ~/.config/eccluster, as by `eccfg login`.
///
/// The working copy is --wc DIR, by default the one that you are in, or else ./conf. Plain `git push` works there too.
/// If this machine reaches the servers at another address, add --server.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg connect ecinvite_…
  eccfg connect --token-file invitation.txt --wc ~/conf")]
pub struct Args {
    /// The invitation of `eccfg user invite`; other users of this machine can see it here, but not in --token-file
    #[arg(value_name = "INVITATION")]
    invitation: Option<String>,
    /// Read the new password from the first line of standard input
    #[arg(long)]
    password_stdin: bool,
}

/// The `--json` output.
#[derive(serde::Serialize)]
struct ConnectedJson {
    #[serde(flatten)]
    login: CompletedLogin,
    working_copy: Option<PathBuf>,
}

/// The cluster of the invitation, one of whose servers has proved to belong to its CA.
struct Cluster {
    /// That server comes first.
    servers: Vec<ServerUrl>,
    /// The CA that the server has proved.
    ca: Fingerprint,
    ca_pem: String,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let invitation = read_invitation(args, cx)?;
    let settings = cx.settings_without_login()?;
    cx.use_proxy(&settings)?;
    let cluster = Cluster::find(&invitation, &settings).await?;
    let anonymous = cluster.client(Credentials::None)?;

    // Check this machine while the invitation is still valid.
    let files = LoginFiles::of(&cx.environment)?;
    let is_known = is_configured(&files, &cluster)?;
    files.create_directory()?;
    let root = working_copy_root(&settings, &cx.environment)?;
    let existing = checkout::existing(&root, &cluster)?;

    let password = match &invitation.account {
        Some(account) => Some(accept(account, args, &anonymous, cx).await?),
        None => None,
    };
    // From here on, `eccfg login` needs no options, should a later step fail.
    if !is_known {
        files.store_cluster(&cluster.servers, &cluster.ca_pem)?;
    }
    let (token, login) = match invitation.account.zip(password) {
        Some((account, password)) => log_in_with_password(&cluster, account.name, &password, cx).await?,
        None => log_in_through_provider(&anonymous, cx).await?,
    };
    files.store(&token, &anonymous, cx)?;
    cx.ui.progress(format!("Logged in as {} until {}", login.user, login.expires))?;
    for name in LOGIN_VARIABLES.into_iter().filter(|name| cx.environment.text(name).is_some()) {
        cx.ui.warning(format!("{name} overrides this login; run `unset {name}`"));
    }

    let client = cluster.client(Credentials::Bearer(token.into()))?;
    let wc = match existing {
        Some(wc) => Some(wc),
        None => checkout::create(&root, &client, cx).await?,
    };
    if let Some(wc) = &wc {
        checkout::share_login_with_git(wc, &files.token, &client, cx).await;
    }
    if cx.ui.json() {
        cx.ui.json_document(&ConnectedJson { login, working_copy: wc.map(|wc| wc.root().to_owned()) })?;
    } else if wc.is_some() {
        cx.ui.progress(format!("Edit the files in {}, and run `eccfg commit` there.", root.display()))?;
    }
    Ok(0)
}

impl Cluster {
    async fn find(invitation: &UserInvitation, settings: &Settings) -> Result<Self, CommandError> {
        // Variables and files may name the servers of another cluster.
        let given = if settings.has_server_option { settings.servers.as_slice() } else { &[] };
        let mut servers = candidates(given, &invitation.servers);
        let (pinned, _) = ApiClient::pinned(servers.clone(), invitation.ca)?;
        // During a rotation, the answer has both CAs.
        let ca_pem = pinned.get_bytes("/api/v1/ca", 1 << 20).await.map_err(not_reached)?;
        let first = pinned.preferred_server();
        // Loopback addresses are the inviter's own. Where one answers, the others may lead to foreign machines.
        servers.retain(|server| is_loopback(server) == is_loopback(&first));
        servers.sort_by_key(|server| *server != first);
        Ok(Self { servers, ca: invitation.ca, ca_pem: String::from_utf8_lossy(&ca_pem).into_owned() })
    }

    /// Whether a file has the proved CA, and none that the cluster lacks. Any server can send further certificates in its
    /// bundle, and any CA can claim a cluster's id.
    fn owns(&self, ca_file: &Path) -> bool {
        let stored = read_text(ca_file).map(|pem| Fingerprint::of_pem_bundle(&pem)).unwrap_or_default();
        let own = Fingerprint::of_pem_bundle(&self.ca_pem);
        stored.contains(&self.ca) && stored.iter().all(|ca| own.contains(ca))
    }

    fn client(&self, credentials: Credentials) -> Result<ConfigClient, CommandError> {
        Ok(ConfigClient::new(ApiClient::new(self.servers.clone(), &self.ca_pem, credentials)?, self.ca_pem.clone()))
    }
}

fn is_loopback(server: &ServerUrl) -> bool {
    let authority = server.authority();
    authority.starts_with("localhost:")
        || authority.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
}

fn read_invitation(args: &Args, cx: &Context<'_>) -> Result<UserInvitation, CommandError> {
    let line = match (&args.invitation, &cx.options.token_file) {
        (Some(text), _) => Secret::new(text.as_str()),
        (None, Some(file)) => read_secret(&cx.environment.absolute(file), "invitation")?,
        (None, None) => return Err(CommandError::usage("no invitation was given", NEW_INVITATION_HINT)),
    };
    // A file may have the whole command.
    let text = line.expose().split_whitespace().last().unwrap_or_default();
    if text.starts_with(ec_daemon::invitation::PREFIX) {
        return Err(CommandError::usage(
            "this is a token for a machine, and no invitation",
            "pass it to `eccluster join`",
        ));
    }
    text.parse::<UserInvitation>().map_err(|error| CommandError::usage(error.to_string(), NEW_INVITATION_HINT))
}

fn not_reached(error: ClientError) -> CommandError {
    let (message, hint) = if error.is_about_certificate() {
        (
            "no server has proved that it belongs to the invitation's cluster",
            "if the CA was replaced, ask for a new invitation",
        )
    } else {
        (
            "no server of the invitation answers",
            "if this machine reaches a server at another address, add --server ADDRESS",
        )
    };
    CommandError::caused_by(message, error).or_hint(&format!("the invitation was not used; {hint}"))
}

/// The directory of `--wc`, else the working copy around the current directory, else the default.
fn working_copy_root(settings: &Settings, environment: &Environment) -> Result<PathBuf, CommandError> {
    if let Some(named) = &settings.wc {
        return Ok(environment.absolute(named));
    }
    match WorkingCopy::discover(environment.current_dir()) {
        Ok(wc) => Ok(wc.root().to_owned()),
        Err(WorktreeError::NotAWorkingCopy(_)) => {
            Ok(environment.absolute(settings.wc_default.as_deref().unwrap_or(Path::new(DEFAULT_DIRECTORY))))
        }
        Err(error) => Err(error.into()),
    }
}

/// Whether `eccfg.toml` names this cluster already. Fails if it may name another one.
fn is_configured(files: &LoginFiles, cluster: &Cluster) -> Result<bool, CommandError> {
    let config = &files.config;
    if !config.exists() {
        return Ok(false);
    }
    let has_servers = !Settings::servers_of_file(config)?.is_empty();
    let hint = match Settings::ca_of_file(config)? {
        Some(file) if has_servers && cluster.owns(&file) => return Ok(true),
        Some(file) if has_servers => format!("{OTHER_SETTINGS_HINT}\n{}", replaced_ca_hint(&file)),
        None if !has_servers && !Settings::has_secret(config)? => return Ok(false),
        _ => OTHER_SETTINGS_HINT.to_owned(),
    };
    let message = format!("{} has settings that are not those of this cluster", config.display());
    Err(CommandError::failed(message).or_hint(&hint))
}

fn replaced_ca_hint(file: &Path) -> String {
    format!("if the cluster's CA was replaced, copy ca.pem from one of its servers to {}", file.display())
}

/// Uses up the invitation, and returns the password that the user has chosen.
async fn accept(
    account: &InvitedAccount,
    args: &Args,
    client: &ConfigClient,
    cx: &mut Context<'_>,
) -> Result<Secret, CommandError> {
    let server = client.api().preferred_server();
    cx.ui.note(format!("the new password of {} goes to {}", account.name, server.authority()));
    let password = new_password(args.password_stdin, &account.name, cx)?;
    let request = InvitationAcceptance { secret: account.secret.to_string(), password: password.expose().to_owned() };
    match client.api().send(Call::post("/api/v1/invitations/accept").json(&request)?).await {
        Ok(_) => Ok(password),
        Err(error) if error.status() == Some(422) => Err(CommandError::caused_by("the password is refused", error)
            .or_hint("the invitation was not used; run the command again")),
        Err(error) => Err(error.into()),
    }
}

async fn log_in_with_password(
    cluster: &Cluster,
    user: String,
    password: &Secret,
    cx: &Context<'_>,
) -> Result<(String, CompletedLogin), CommandError> {
    let client =
        cluster.client(Credentials::Basic { username: user.clone(), password: password.expose().to_owned().into() })?;
    match super::login::create_token(&client, None, cx).await {
        Ok(created) => Ok((created.token, CompletedLogin { user, expires: created.expires })),
        Err(error) => {
            let message = format!("the password is set, but the login has failed: {}", diagnose(&error).message);
            Err(CommandError::failed(message).or_hint(&format!("run `eccfg login --username {user}`")))
        }
    }
}

async fn log_in_through_provider(
    client: &ConfigClient,
    cx: &mut Context<'_>,
) -> Result<(String, CompletedLogin), CommandError> {
    super::login::through_provider(client, None, cx).await?.ok_or_else(|| {
        CommandError::failed(format!(
            "the server {} has no OpenID provider",
            client.api().preferred_server().authority()
        ))
        .or_hint("ask an administrator to set up single sign-on, or to run `eccfg user invite NAME`")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_is_a_loopback_address() {
        let servers = ["localhost:2027", "127.0.0.1:2027", "[::1]:2027", "10.0.0.1:2027", "localhost.example:2027"];
        let found = servers.map(|server| is_loopback(&server.parse().unwrap()));
        assert_eq!(found, [true, true, true, false, false]);
    }
}
