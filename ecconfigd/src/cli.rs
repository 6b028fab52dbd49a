//! The command line of `ecconfigd`.

use std::ffi::OsString;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, CommandFactory as _, Parser, Subcommand};
use cluster::command_line::{self, Failure};
use cluster::documents::schema::values::{HostPort, ValueError};
use cluster::documents::{Findings, LocalError};
use cluster::error::Chain;
use cluster::http_client::{ClientError, ServerUrl};
use cluster::identity::{IdentityError, JoinToken};
use cluster::installed_units::{self, Started};
use cluster::shutdown::{Reason, Shutdown};
use cluster::telemetry::{self, TelemetryOptions};
use tokio::sync::watch;

use crate::backup;
use crate::error::Error;
use crate::init::{self, InitError};
use crate::join::{self, JoinError};
use crate::server::{self, Reloaded, Server, StartError};

/// How often a server that stopped because of a full disk checks the free space.
const FREE_SPACE_CHECK: Duration = Duration::from_secs(1);
/// How long, and how often, a restart within the process is retried.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);
const RESTART_PAUSE: Duration = Duration::from_millis(200);
/// How long the service manager waits for a server that is not ready.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(10);

/// The configuration server: git repositories, JSON API and watch streams for a cluster of nodes.
#[derive(Debug, Parser)]
#[command(
    name = "ecconfigd",
    bin_name = "ecconfigd",
    version,
    infer_long_args = true,
    disable_help_subcommand = true,
    after_help = "Exit status: 0 done, 1 failed, 2 wrong usage, 3 conflict."
)]
struct Cli {
    #[command(flatten)]
    telemetry: TelemetryOptions,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Init(Init),
    Join(Join),
    Restore(backup::command::Args),
    Run(Run),
}

/// Create a cluster of one node.
///
/// Writes the cluster's certificate authority, the node's identity, the password of the first user (admin)
/// and the repositories `default` (or the named subcluster) and `global` to the data directory. An
/// interrupted init can be repeated.
#[derive(Debug, Args)]
struct Init {
    /// The data directory
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// This node's name: one lower-case word
    #[arg(long, value_name = "NAME")]
    node: String,
    /// The address to listen on; may be repeated, such as for 0.0.0.0:2027 and [::]:2027
    #[arg(long, value_name = "ADDR:PORT", required = true)]
    listen: Vec<HostPort>,
    /// The address at which others reach this server, if not the first listen address
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<HostPort>,
    /// The subcluster this node belongs to
    #[arg(long, value_name = "NAME", default_value = "default")]
    subcluster: String,
    /// The cluster's name, for display
    #[arg(long, value_name = "NAME", default_value = "eccluster")]
    cluster_name: String,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Join an existing cluster.
///
/// Exchanges a token of `eccfg node token` for a certificate. The token is sent only after the server has
/// proved that it belongs to the cluster that issued it. Start the node with `ecconfigd run` afterwards: it
/// replicates everything first, and votes once it has caught up. An interrupted join can be repeated with the
/// same token.
#[derive(Debug, Args)]
struct Join {
    /// The data directory
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// This node's name: one lower-case word
    #[arg(long, value_name = "NAME")]
    node: String,
    /// The address to listen on; may be repeated, such as for 0.0.0.0:2027 and [::]:2027
    #[arg(long, value_name = "ADDR:PORT", required = true)]
    listen: Vec<HostPort>,
    /// The address at which others reach this server, if not the first listen address
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<HostPort>,
    /// A server of the cluster; may be repeated
    #[arg(long, value_name = "URL", required = true)]
    server: Vec<ServerUrl>,
    /// The one-time token of `eccfg node token` (or --token-file)
    // The aliases are abbreviations of the first release, which had no --token-file.
    #[arg(long, aliases = ["t", "to", "tok", "toke"], value_name = "TOKEN", required_unless_present = "token_file")]
    token: Option<JoinToken>,
    /// A file whose first line is the token
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// Replicate everything, but never vote
    #[arg(long)]
    learner: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Run the server until it is stopped.
///
/// SIGTERM and SIGINT shut it down gracefully, SIGHUP reloads ecconfigd.toml. Inherited sockets (LISTEN_FDS,
/// as systemd passes them) are served in addition to the addresses in `ecconfigd.toml`.
#[derive(Debug, Args)]
struct Run {
    /// The data directory that init or join made
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The address to listen on, instead of those in ecconfigd.toml; may be repeated
    #[arg(long, value_name = "ADDR:PORT")]
    listen: Vec<HostPort>,
    /// The present address of another server, when all servers have moved; may be repeated. The cluster
    /// stores the new address
    #[arg(long, value_name = "NODE=HOST:PORT", value_parser = peer)]
    peer: Vec<(String, HostPort)>,
    /// Write the addresses to this file, one a line, once the server listens
    #[arg(long, value_name = "FILE")]
    port_file: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
enum BadPeer {
    #[error("expected NODE=HOST:PORT")]
    Form,
    #[error(transparent)]
    Node(#[from] IdentityError),
    #[error("{0}: {1}")]
    Address(String, ValueError),
}

/// Parses `NODE=HOST:PORT`.
fn peer(text: &str) -> Result<(String, HostPort), BadPeer> {
    let (node, address) = text.split_once('=').ok_or(BadPeer::Form)?;
    cluster::identity::check_node_name(node)?;
    let parsed = address.parse().map_err(|error| BadPeer::Address(address.to_owned(), error))?;
    Ok((node.to_owned(), parsed))
}

/// The command line, for completions and manual pages.
pub fn command() -> clap::Command {
    Cli::command()
}

/// Runs `ecconfigd` as a program. `args` are its arguments, with or without the program's name in front.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut args: Vec<OsString> = args.into_iter().collect();
    let named = args.first().is_some_and(|first| Path::new(first).file_name().is_some_and(|name| name == "ecconfigd"));
    if !named {
        args.insert(0, "ecconfigd".into());
    }
    command_line::main(args, dispatch)
}

fn dispatch(cli: Cli) -> Result<(), Failure> {
    telemetry::init(&cli.telemetry).map_err(|error| Failure::new(Chain(&error).to_string()).usage())?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(format!("cannot start threads: {error}")))?;
    match cli.command {
        Command::Init(options) => runtime.block_on(run_init(options)),
        Command::Join(options) => runtime.block_on(run_join(options)),
        Command::Restore(args) => runtime.block_on(backup::command::run(args)),
        Command::Run(options) => runtime.block_on(run(options, &cli.telemetry.log)),
    }
}

async fn run_init(options: Init) -> Result<(), Failure> {
    let init_options = init::Options {
        data: options.data,
        node: options.node,
        listen: options.listen,
        advertise: options.advertise,
        subcluster: options.subcluster,
        cluster: options.cluster_name,
        config: cluster::node_files::writable_config_dir(),
    };
    let mut report = init::init(&init_options).await.map_err(init_failure)?;
    if !options.json {
        print(&format!(
            "Created cluster {} with node {}\n  server:   {}\n  CA:       {}\n  user:     {}\n  password: in {}",
            report.cluster,
            report.node,
            report.url,
            report.ca.display(),
            init::ADMIN,
            report.admin_password_file.display(),
        ));
    }
    if let Some(units) = start_units(&init_options.data, &report.node, &init_options.subcluster) {
        report.next = units.next();
        report.started = units.units;
        report.notes.extend(units.problem);
    }
    print_end(options.json.then_some(&report), &report.started, &report.next)?;
    print_notes(&report.notes);
    Ok(())
}

/// Starts the programs of this machine where it has units for them.
fn start_units(data: &Path, node: &str, subcluster: &str) -> Option<Started> {
    installed_units::start_server(&cluster::node_files::config_dir(), data, node, subcluster)
}

/// Prints the whole report as JSON, or the end of its text.
fn print_end(json: Option<&impl serde::Serialize>, started: &[&str], next: &str) -> Result<(), Failure> {
    if let Some(report) = json {
        print(&serde_json::to_string(report).map_err(|error| Failure::new(error.to_string()))?);
        return Ok(());
    }
    if !started.is_empty() {
        print(&format!("Started {}, now and at every boot", started.join(", ")));
    }
    print(&format!("Next: {next}"));
    Ok(())
}

/// The way out where files of others are in the data directory.
pub(crate) const EMPTY_DIRECTORY: &str = "move it away, or name an empty directory with --data";

fn init_failure(error: InitError) -> Failure {
    let message = Chain(&error).to_string();
    match error {
        InitError::Done { data } => Failure::new(message).conflict().hint(format!(
            "ecconfigd run --data {} starts it; a second cluster needs a directory of its own",
            data.display()
        )),
        InitError::Name(_) => Failure::new(message).usage(),
        InitError::Lock(_) => Failure::new(message).conflict(),
        InitError::InTheWay(_) => Failure::new(message).conflict().hint(EMPTY_DIRECTORY),
        _ => Failure::new(message).hint("repeat the command when the cause is fixed"),
    }
}

async fn run_join(options: Join) -> Result<(), Failure> {
    let token = join_token(&options)?;
    let join_options = join::Options {
        data: options.data,
        node: options.node,
        listen: options.listen,
        advertise: options.advertise,
        servers: options.server,
        token,
        learner: options.learner,
        config: cluster::node_files::writable_config_dir(),
    };
    let shutdown = Shutdown::on_signals().map_err(|error| Failure::new(format!("cannot wait for signals: {error}")))?;
    let mut report = tokio::select! {
        report = join::join(&join_options) => report.map_err(join_failure)?,
        // Dropping the join removes what it has created.
        _ = shutdown.requested() => {
            return Err(Failure::new("interrupted").hint("the command can be repeated with the same token"));
        }
    };
    if !options.json {
        print(&format!(
            "Joined cluster {} as node {} of subcluster {}\n  server:   {}\n  CA:       {}\n  SHA-256:  {}",
            report.cluster,
            report.node,
            report.subcluster,
            report.url,
            report.ca.display(),
            report.ca_fingerprint,
        ));
    }
    if let Some(units) = start_units(&join_options.data, &report.node, &report.subcluster) {
        report.next = units.next();
        report.started = units.units;
        report.notes.extend(units.problem);
    }
    print_end(options.json.then_some(&report), &report.started, &report.next)?;
    print_notes(&report.notes);
    Ok(())
}

fn join_token(options: &Join) -> Result<JoinToken, Failure> {
    let path = match (&options.token, &options.token_file) {
        (Some(token), _) => return Ok(token.clone()),
        (None, Some(path)) => path,
        (None, None) => return Err(Failure::new("no token was given").usage()),
    };
    let text = cluster::files::read_text(path)
        .map_err(|error| Failure::new(format!("cannot read {}: {error}", path.display())))?;
    let token = text.lines().next().unwrap_or_default().trim().parse();
    token.map_err(|error: IdentityError| Failure::new(format!("{}: {}", path.display(), Chain(&error))).usage())
}

fn join_failure(error: JoinError) -> Failure {
    let message = Chain(&error).to_string();
    match error {
        JoinError::Done { data } => Failure::new(message).conflict().hint(format!(
            "ecconfigd run --data {} starts it; a second cluster needs a directory of its own",
            data.display()
        )),
        JoinError::Name(_) => Failure::new(message).usage(),
        JoinError::Lock(_) => Failure::new(message).conflict(),
        JoinError::InTheWay(_) => Failure::new(message).conflict().hint(EMPTY_DIRECTORY),
        JoinError::Request(ClientError::Api(error)) if error.status < 500 => Failure::new(message)
            .hint("eccfg node token creates a new token, eccfg node replace one for a name that is in use"),
        JoinError::Request(error) if error.had_no_effect() => {
            Failure::new(message).hint("nothing was created, and the token is still good")
        }
        _ => Failure::new(message)
            .hint("repeat the command with the same token when the cause is fixed; it continues where it stopped"),
    }
}

async fn run(options: Run, log: &str) -> Result<(), Failure> {
    raise_file_limit();
    return_large_blocks();
    let failed = |message: String| Failure::new(message);
    let shutdown = Shutdown::on_signals().map_err(|error| failed(format!("cannot wait for signals: {error}")))?;
    let inherited = cluster::listen::inherited().map_err(|error| failed(format!("inherited sockets: {error}")))?;
    // Subscribed before the settings are read for the first time, so that a SIGHUP during the start is not
    // lost.
    let mut reloads = shutdown.reloads();
    let mut restarting: Option<Instant> = None;
    loop {
        // Duplicates, so that the sockets stay open when the server is restarted within the process.
        let sockets: std::io::Result<Vec<_>> = inherited.iter().map(std::net::TcpListener::try_clone).collect();
        let sockets = sockets.map_err(|error| failed(format!("inherited sockets: {error}")))?;
        let listen = options.listen.clone();
        let peers = options.peer.iter().map(|(node, address)| (node.clone(), address.to_string())).collect();
        let server_options =
            server::Options { data: options.data.clone(), listen, peers, inherited: sockets, settings: None };
        let server = match Server::start(server_options).await {
            Ok(server) => server,
            Err(error) if error.is_disk_full(&options.data).await => {
                tracing::error!(error = %Chain(&error), "the disk is full: the server starts when there is free space");
                cluster::service_manager::set_status("the disk is full: waiting for free space");
                // Units that are ordered after this one, such as the agent's, need not wait.
                cluster::service_manager::notify_ready();
                if wait_for_free_space(&options.data, 0, &shutdown).await { continue } else { return Ok(()) }
            }
            // Work of the previous run that exceeded the shutdown timeout may still hold the state open.
            Err(error) if restarting.is_some_and(|since| since.elapsed() < RESTART_TIMEOUT) => {
                tracing::warn!(error = %Chain(&error), "the server cannot restart yet");
                tokio::time::sleep(RESTART_PAUSE).await;
                continue;
            }
            Err(error) => return Err(start_failure(error)),
        };
        if let Some(path) = &options.port_file {
            let lines: String = server.addresses().iter().map(|address| format!("{address}\n")).collect();
            let written = cluster::files::write_atomic(path, lines.as_bytes(), 0o644);
            written.map_err(|error| failed(Chain(&error).to_string()))?;
        }
        let addresses: Vec<String> = server.addresses().iter().map(ToString::to_string).collect();
        cluster::service_manager::set_status(&format!("listening on {}", addresses.join(", ")));
        notify_when_ready(&server, &shutdown);
        let control = crate::control::serve(&server, &shutdown);
        use_filter(&server, log);
        let (mut failure, mut restart) = (None, false);
        tokio::select! {
            () = reload_on_sighup(&server, &mut reloads, log) => {}
            reason = shutdown.requested() => tracing::info!(%reason, "stopping"),
            why = server.failed() => match why {
                server::Failure::Fatal(why) => failure = Some(why),
                // Reads are served until there is free space.
                server::Failure::DiskFull(_) => {
                    restart = wait_for_free_space(&options.data, server.unstored_bytes(), &shutdown).await;
                }
            },
        }
        tokio::select! {
            _ = server.shutdown() => {}
            // A second signal means: do not wait for requests in flight.
            () = hurried(&shutdown) => restart = false,
        }
        if let Some((stop, task)) = control {
            stop.cancel();
            let _ = task.await;
        }
        match failure {
            None if restart => {
                tracing::info!("the disk has free space again: restarting");
                restarting = Some(Instant::now());
            }
            None => return Ok(()),
            Some(why) => {
                shutdown.trigger(Reason::Requested);
                return Err(Failure::new(why));
            }
        }
    }
}

/// Notifies the service manager once requests can be answered. After the timeout it is notified all the same: a
/// server without a majority is useful, and must not be ended for its state.
fn notify_when_ready(server: &Server, shutdown: &Shutdown) {
    let app = server.app().clone();
    shutdown.spawn(async move {
        let _ = app.core.wait_ready(NOTIFY_TIMEOUT).await;
        cluster::service_manager::notify_ready();
    });
}

/// Reloads `ecconfigd.toml` at every SIGHUP.
async fn reload_on_sighup(server: &Server, reloads: &mut watch::Receiver<u64>, log: &str) {
    while reloads.changed().await.is_ok() {
        let _reload = cluster::service_manager::Reload::begin();
        match server.reload() {
            Ok(Reloaded { changed, after_restart }) => {
                use_filter(server, log);
                tracing::info!(?changed, "reloaded ecconfigd.toml");
                if !after_restart.is_empty() {
                    tracing::warn!(keys = ?after_restart, "changes of these keys take effect after a restart");
                }
            }
            Err(error) => {
                tracing::error!(error = %Chain(&error), "ecconfigd.toml is invalid; the settings in force are kept")
            }
        }
    }
    std::future::pending().await
}

/// Applies the log filter of `ecconfigd.toml`, or else that of the command line.
fn use_filter(server: &Server, log: &str) {
    if let Err(error) = telemetry::set_filter(server.log().as_deref().unwrap_or(log)) {
        tracing::error!(error = %Chain(&error), "the log filter is invalid; the present one is kept");
    }
}

/// Waits until the disk has free space again, also to store this much; false if shutdown is requested first.
async fn wait_for_free_space(data: &Path, to_store: u64, shutdown: &Shutdown) -> bool {
    loop {
        // First of all: what a start needs may be more than can be known.
        tokio::select! {
            _ = shutdown.requested() => return false,
            () = tokio::time::sleep(FREE_SPACE_CHECK) => {}
        }
        if server::has_free_space(data, to_store).await {
            return true;
        }
    }
}

async fn hurried(shutdown: &Shutdown) {
    shutdown.forced().await;
    tracing::warn!("second signal: not waiting for requests in flight");
}

fn start_failure(error: StartError) -> Failure {
    let message = Chain(&error).to_string();
    match error {
        StartError::NoCluster { .. } => {
            Failure::new(message).hint("ecconfigd init creates a cluster there, ecconfigd join joins an existing one")
        }
        StartError::Lock(_) => Failure::new(message).conflict(),
        StartError::Identity(IdentityError::Missing { .. }) => Failure::new(message)
            .hint("the cluster's state is there, the node's key is missing: restore DIR/identity from a backup"),
        StartError::Core(Error::Internal(why)) => Failure::new(format!("the replicated state cannot be opened: {why}")),
        StartError::Config(LocalError::Refused(findings)) => findings_failure(&findings),
        _ => Failure::new(message),
    }
}

/// Prints the findings in a file, one a line, with the first hint on a line of its own.
fn findings_failure(findings: &Findings) -> Failure {
    let mut findings: Vec<_> = findings.iter().cloned().collect();
    let hint = findings.first_mut().and_then(|first| first.hint.take());
    let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
    Failure { hint, ..Failure::new(lines.join("\n")) }
}

/// Raises the limit of open files: every watcher is a file descriptor, and the usual soft limit of 1024
/// exists only for programs that use `select`.
fn raise_file_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE)
        && soft < hard
    {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
}

/// Makes the allocator return the working memory of password hashing to the kernel when it is freed. glibc
/// would raise its own threshold after the first such block and keep all later ones.
fn return_large_blocks() {
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "neither nix nor the standard library has this call")]
    // SAFETY: mallopt takes plain numbers and changes a setting of the allocator; no memory of ours is
    // involved.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 1 << 20);
    }
}

pub(crate) fn print_notes(notes: &[String]) {
    for note in notes {
        let _ = writeln!(std::io::stderr().lock(), "note: {note}");
    }
}

pub(crate) fn print(text: &str) {
    // A closed stdout does not undo the command.
    let _ = writeln!(std::io::stdout().lock(), "{text}");
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn command_line_definition_is_valid() {
        Cli::command().debug_assert();
    }
}
