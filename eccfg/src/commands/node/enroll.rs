//! `eccfg node enroll`.

use std::path::{Path, PathBuf};

use ec_daemon::enroll::{enroll_with_names, installed_units};
use ec_daemon::identity::{Identity, IdentityError, JoinToken, check_node_name};
use ec_daemon::os::new_files::NewFiles;
use ec_daemon::os::{files, node_files};
use ec_daemon::proxy;
use ec_wire::ServerUrl;
use ec_wire::text::shell_word;

use crate::context::Context;
use crate::error::CommandError;
use crate::settings::read_secret;

/// Make this machine a node of the cluster
///
/// Exchanges a token of `eccfg node token` for a key and a certificate. The token is sent only after the
/// server has proved that it belongs to the cluster that issued the token. With the default identity, the
/// servers are written to /etc/eccluster/boot.toml, unless it exists.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node enroll --node web4 --server https://n1.example.com:2027 --token-file token.txt")]
pub struct Args {
    /// The node's name, in lower case: web4 or web4.example.com
    #[arg(long, value_name = "NAME")]
    node: String,
    /// A further host name or IP address for the node's certificate; repeatable
    #[arg(long = "name", value_name = "HOST")]
    names: Vec<String>,
    /// The token of `eccfg node token` (or --token-file)
    #[arg(long, value_name = "TOKEN", required_unless_present = "token_file")]
    token: Option<String>,
    /// A file whose first line is the token
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// The directory of the key, the certificate and the CA [default: /etc/eccluster/identity]
    #[arg(long, value_name = "DIR")]
    identity: Option<PathBuf>,
    /// Replace an existing identity
    #[arg(long)]
    replace: bool,
    /// Let services.toml in the repository decide which packages and services this machine has
    #[arg(long)]
    managed: bool,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    check_node_name(&args.node).map_err(|error| {
        let lower = args.node.to_lowercase();
        let hint = match check_node_name(&lower) {
            Ok(()) => format!("use its lower-case form: {lower}"),
            Err(_) => "such as web4 or web4.example.com".to_owned(),
        };
        CommandError::usage(error.to_string(), hint)
    })?;
    let token = token(args, cx)?;
    let dir = args.identity.as_ref().map_or_else(|| cx.environment.identity(), |dir| cx.environment.absolute(dir));
    if !args.replace
        && let Ok(present) = Identity::load(&dir)
    {
        return Err(CommandError::failed(format!(
            "{} holds the identity of {} already",
            dir.display(),
            present.node()
        ))
        .or_hint("--replace replaces it"));
    }
    let settings = cx.settings_without_login()?;
    cx.use_proxy(&settings)?;
    let servers = settings.servers;
    if servers.is_empty() {
        return Err(CommandError::NoServer);
    }
    let enrolment =
        Enrolment { servers: &servers, token: &token, node: &args.node, names: &args.names, replace: args.replace };
    let (identity, note) = enrolment.obtain_identity(&dir).await?;
    let mut next = write_boot(cx, &dir, &servers)?;
    let unmanaged = args.managed.then(|| node_files::set_managed(cx.environment.machine_config())).flatten();
    for note in note.into_iter().chain(unmanaged) {
        cx.ui.note(note);
    }
    let subcluster = &identity.peer().subcluster;
    if !cx.ui.json() {
        cx.ui.progress(format!(
            "Enrolled {} into the subcluster {subcluster}; its identity is in {}",
            args.node,
            dir.display()
        ))?;
    }
    let config = cx.environment.machine_config();
    let is_machines = dir == config.join(node_files::IDENTITY);
    let started = is_machines.then(|| installed_units::start_agent(config, &args.node, subcluster)).flatten();
    if let Some(started) = &started {
        next = started.next();
        if let Some(problem) = &started.problem {
            cx.ui.note(problem);
        }
    }
    let failure = started.as_ref().and_then(installed_units::Started::failure);
    let ended = failure.map_or(Ok(0), |message| Err(CommandError::failed(message)));
    if cx.ui.json() {
        let mut result =
            serde_json::json!({ "node": args.node, "subcluster": subcluster, "identity": dir, "next": next });
        if let Some(started) = started {
            result["started"] = started.units.into();
        }
        cx.ui.json_document(&result)?;
        return ended;
    }
    if let Some(started) = started.filter(|started| !started.units.is_empty()) {
        cx.ui.progress(format!("Started {}, now and at every boot", started.units.join(", ")))?;
    }
    cx.ui.progress(format!("Next: {next}"))?;
    ended
}

/// The exchange of a token for an identity, which `eccluster join` uses too.
pub struct Enrolment<'a> {
    pub servers: &'a [ServerUrl],
    pub token: &'a JoinToken,
    pub node: &'a str,
    /// Further names for the certificate.
    pub names: &'a [String],
    /// An existing identity may be replaced.
    pub replace: bool,
}

impl Enrolment<'_> {
    /// Stores the identity in `dir`. Returns it, and the server's note for the operator.
    pub async fn obtain_identity(&self, dir: &Path) -> Result<(Identity, Option<String>), CommandError> {
        let mut new = prepare(dir, self.replace)?;
        let (identity, note) = enroll_with_names(self.servers.to_vec(), self.token, self.node, self.names.to_vec())
            .await
            .map_err(|error| not_enrolled(self.node, error))?;
        // The link of a removed server leads into its data directory, which will be deleted some day.
        let is_servers = |real: PathBuf| real.with_file_name("ecconfigd.toml").exists();
        if dir.is_symlink() && std::fs::canonicalize(dir).is_ok_and(is_servers) {
            let _ = std::fs::remove_file(dir);
        }
        identity
            .store(dir)
            .map_err(|error| CommandError::caused_by("the identity cannot be kept; the token is used up", error))?;
        new.keep();
        Ok((identity, note))
    }
}

fn not_enrolled(node: &str, error: IdentityError) -> CommandError {
    let hint = match &error {
        IdentityError::Request { source, .. } => source.enrolment_hint().or_else(|| source.api()?.problem.hint.clone()),
        _ => None,
    };
    CommandError::Failed { message: format!("{node} is not enrolled"), hint, source: Some(error.into()) }
}

/// Checks that the identity can be written, before the token is used up. What the result has noted is removed
/// again if the command fails.
fn prepare(dir: &Path, replace: bool) -> Result<NewFiles, CommandError> {
    let paths = Identity::paths(dir);
    if let Some(present) = paths.iter().find(|path| std::fs::symlink_metadata(path).is_ok())
        && !replace
    {
        let message = format!("{} is in the way: it is not part of a node's identity", present.display());
        return Err(CommandError::failed(message).or_hint("--replace replaces it; --identity names another directory"));
    }
    // Left by a server whose data directory was deleted.
    if dir.is_symlink() && !dir.exists() {
        let _ = std::fs::remove_file(dir);
    }
    let mut new = NewFiles::default();
    new.expect(dir);
    paths.iter().for_each(|path| new.expect(path));
    let probe = dir.join(".enroll");
    files::create_dirs(dir, 0o755)
        .and_then(|()| files::write_atomic(&probe, b"", 0o600))
        .and_then(|()| files::remove(&probe))
        .map_err(|error| {
            CommandError::caused_by("the identity could not be kept; the token is still good", error)
                .or_hint("run it as root, or name a directory with --identity")
        })?;
    Ok(new)
}

/// Writes the servers and the proxy to the machine's `boot.toml` if this is the machine's identity. Returns the command
/// that starts the agent.
fn write_boot(cx: &mut Context<'_>, identity: &Path, servers: &[ServerUrl]) -> Result<String, CommandError> {
    let config = cx.environment.machine_config();
    let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
    if identity == config.join(node_files::IDENTITY) {
        if let Some(note) = node_files::write_boot(config, &servers) {
            cx.ui.note(note);
        }
        proxy::store_for_machine(config).map_err(|error| {
            CommandError::caused_by("the node is enrolled, but its agent would not reach the servers", error)
                .or_hint("set `proxy` in boot.toml, and start eccfg-agent")
        })?;
        return Ok("eccfg agent".to_owned());
    }
    let servers: String = servers.iter().map(|server| format!(" --server {}", shell_word(server))).collect();
    let mut command = format!("eccfg agent --identity {}{servers}", shell_word(&identity.to_string_lossy()));
    if let Some(proxy) = proxy::current().filter(|_| cx.options.proxy.is_some()) {
        command.push_str(&format!(" --proxy {}", shell_word(&proxy.to_string())));
    }
    if let Some(file) = &cx.options.proxy_password_file {
        let file = cx.environment.absolute(file);
        command.push_str(&format!(" --proxy-password-file {}", shell_word(&file.to_string_lossy())));
    }
    Ok(command)
}

fn token(args: &Args, cx: &Context<'_>) -> Result<JoinToken, CommandError> {
    let text = match (&args.token, &args.token_file) {
        (Some(token), _) => token.trim().to_owned(),
        (None, Some(file)) => read_secret(&cx.environment.absolute(file), "token")?.expose().to_owned(),
        (None, None) => {
            return Err(CommandError::usage(
                "no token was given",
                "`eccfg node token` on a machine of the cluster prints one",
            ));
        }
    };
    text.parse().map_err(|error| {
        CommandError::caused_by("this is not a token for nodes", error)
            .or_hint("`eccfg node token` on a machine of the cluster prints one")
    })
}
