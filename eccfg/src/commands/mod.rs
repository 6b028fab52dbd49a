//! The commands, one file each; the doc comment of a file's `Args` is the command's help.

mod adopt;
mod agent;
mod audit;
mod backup;
mod bootstrap;
pub mod cli;
mod clone;
mod cluster_commands;
mod cluster_new_epoch;
mod cluster_rotate_ca;
mod cluster_version;
mod commit;
mod completions;
mod confirm;
mod connect;
mod console;
pub(crate) mod delegation;
mod delete;
mod deploy;
mod diff;
mod doctor;
mod effective;
mod forget;
mod group;
mod import;
mod log;
mod login;
mod logout;
mod man;
pub(crate) mod node;
mod overlay;
mod password;
mod provider;
mod pull;
mod put;
mod recipes;
mod render;
mod resolve;
mod revert;
mod rollback;
mod rollout;
mod run;
mod running;
mod secret;
mod service;
mod show;
mod silence;
mod source;
mod status;
mod stored;
mod subcluster;
mod test_alert;
mod token;
mod trial;
mod user;
mod validate;
mod wait;
mod watch;

use ec_client::linked_agent::LinkedAgent;
use ec_daemon::telemetry::{self, TelemetryOptions};
use ec_wire::RevisionSpec;

use self::cli::Cli;
pub use self::node::leave;
use crate::context::Context;
use crate::environment::Environment;
use crate::error::CommandError;
use crate::output::Ui;

/// The commands of `eccfg`. The variants have no doc comments, because those would replace the help in the
/// commands' files.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Bootstrap(bootstrap::Args),
    Pull(pull::Args),
    Commit(commit::Args),
    Try(trial::Args),
    Deploy(deploy::Args),
    Source(source::Args),
    Confirm(confirm::Args),
    Wait(wait::Args),
    Rollout(rollout::Args),
    Status(status::Args),
    Diff(diff::Args),
    Revert(revert::Args),
    Rollback(rollback::Args),
    Adopt(adopt::Args),
    Resolve(resolve::Args),
    Delete(delete::Args),
    Forget(forget::Args),
    Clone(clone::Args),
    Overlay(overlay::Args),
    Put(put::Args),
    Secret(secret::Args),
    Log(log::Args),
    Show(show::Args),
    Effective(effective::Args),
    Render(render::Args),
    Service(service::Args),
    Run(run::Args),
    Recipes(recipes::Args),
    Import(import::Args),
    Validate(validate::Args),
    Watch(watch::Args),
    Doctor(doctor::Args),
    Silence(silence::Args),
    TestAlert(test_alert::Args),
    Backup(backup::Args),
    Cluster(cluster_commands::Args),
    Subcluster(subcluster::Args),
    Node(node::Args),
    Membership(delegation::membership::Args),
    Info(delegation::info::Args),
    Broadcast(delegation::broadcast::Args),
    Unicast(delegation::unicast::Args),
    Retrieve(delegation::retrieve::Args),
    #[command(name = "retrieve_node")]
    RetrieveNode(delegation::retrieve_node::Args),
    Flush(delegation::flush::Args),
    Console(console::Args),
    User(user::Args),
    Group(group::Args),
    Token(token::Args),
    Password(password::Args),
    Connect(connect::Args),
    Login(login::Args),
    Logout(logout::Args),
    Provider(provider::Args),
    Audit(audit::Args),
    Agent(agent::Args),
    Completions(completions::Args),
    Man(man::Args),
}

/// Runs a command. Returns its exit status if it did not fail.
pub fn dispatch(cli: Cli, environment: Environment, linked: LinkedAgent, ui: &mut Ui) -> Result<u8, CommandError> {
    let mut cx = Context::new(environment, cli.common, ui);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|source| CommandError::caused_by("the runtime cannot start", source))?;
    // The agent is a daemon and configures its log itself.
    if cx.options.debug && !matches!(cli.command, Command::Agent(_)) {
        let log = "warn,eccfg=debug,ec_client=debug,ec_daemon=debug,repos=debug".to_owned();
        // In a process that runs several commands, as tests do, the first one's log stays.
        let _ = telemetry::init_command(&TelemetryOptions { log, ..TelemetryOptions::default() });
    }
    runtime.block_on(run(cli.command, linked, &mut cx))
}

async fn run(command: Command, linked: LinkedAgent, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match command {
        Command::Bootstrap(args) => bootstrap::run(&args, cx).await,
        Command::Pull(args) => pull::run(&args, cx).await,
        Command::Commit(args) => commit::run(&args, cx).await,
        Command::Try(args) => trial::run(&args, cx).await,
        Command::Deploy(args) => deploy::run(&args, cx).await,
        Command::Source(args) => source::run(&args, cx).await,
        Command::Confirm(args) => confirm::run(&args, cx).await,
        Command::Wait(args) => wait::run(&args, cx).await,
        Command::Rollout(args) => rollout::run(&args, cx).await,
        Command::Status(args) => status::run(&args, cx).await,
        Command::Diff(args) => diff::run(&args, cx).await,
        Command::Forget(args) => forget::run(&args, cx).await,
        Command::Revert(args) => revert::run(&args, cx).await,
        Command::Rollback(args) => rollback::run(&args, cx).await,
        Command::Adopt(args) => adopt::run(&args, linked, cx).await,
        Command::Resolve(args) => resolve::run(&args, cx).await,
        Command::Delete(args) => delete::run(&args, cx).await,
        Command::Clone(args) => clone::run(&args, cx).await,
        Command::Overlay(args) => overlay::run(&args, cx).await,
        Command::Put(args) => put::run(&args, cx).await,
        Command::Secret(args) => secret::run(&args, cx).await,
        Command::Log(args) => log::run(&args, cx).await,
        Command::Show(args) => show::run(&args, cx).await,
        Command::Effective(args) => effective::run(&args, cx).await,
        Command::Render(args) => render::run(&args, cx).await,
        Command::Recipes(args) => recipes::run(&args, cx),
        Command::Import(args) => import::run(&args, cx).await,
        Command::Validate(args) => validate::run(&args, cx).await,
        Command::Watch(args) => watch::run(&args, cx).await,
        Command::Doctor(args) => doctor::run(&args, cx).await,
        Command::Service(args) => service::run(&args, cx).await,
        Command::Run(args) => run::run(&args, cx).await,
        Command::Silence(args) => silence::run(args, cx).await,
        Command::TestAlert(_) => test_alert::run(cx).await,
        Command::Backup(args) => backup::run(&args, cx).await,
        Command::Cluster(args) => cluster_commands::run(&args, cx).await,
        Command::Subcluster(args) => subcluster::run(&args, cx).await,
        Command::Node(args) => node::run(&args, cx).await,
        Command::Membership(args) => delegation::membership::run(&args, cx).await,
        Command::Info(args) => delegation::info::run(&args, cx).await,
        Command::Broadcast(args) => delegation::broadcast::run(&args, cx).await,
        Command::Unicast(args) => delegation::unicast::run(&args, cx).await,
        Command::Retrieve(args) => delegation::retrieve::run(&args, cx).await,
        Command::RetrieveNode(args) => delegation::retrieve_node::run(&args, cx).await,
        Command::Flush(args) => delegation::flush::run(&args, cx).await,
        Command::Console(args) => console::run(&args, linked, cx).await,
        Command::User(args) => user::run(&args, cx).await,
        Command::Group(args) => group::run(&args, cx).await,
        Command::Token(args) => token::run(&args, cx).await,
        Command::Password(args) => password::run(&args, cx).await,
        Command::Connect(args) => connect::run(&args, cx).await,
        Command::Login(args) => login::run(&args, cx).await,
        Command::Logout(args) => logout::run(&args, cx).await,
        Command::Provider(args) => provider::run(&args, cx).await,
        Command::Audit(args) => audit::run(&args, cx).await,
        Command::Agent(args) => agent::run(&args, linked, cx).await,
        Command::Completions(args) => completions::run(&args, cx),
        Command::Man(args) => man::run(&args, cx),
    }
}

/// A revision that must be named by its number.
fn revision_number(text: &str) -> Result<u64, CommandError> {
    match revision(text)? {
        RevisionSpec::Number(number) => Ok(number),
        RevisionSpec::Commit(id) => {
            Err(CommandError::usage(format!("{id} is not a revision number"), "`eccfg log` lists them"))
        }
    }
}

/// Parses a revision as users write it.
fn revision(text: &str) -> Result<RevisionSpec, CommandError> {
    text.parse().map_err(|error: ec_wire::BadRevision| CommandError::usage(error.to_string(), "`eccfg log` lists them"))
}

/// Whether an argument that stands in place of a file has the form of a revision.
fn is_revision(file: &std::path::Path) -> bool {
    file.to_str().is_some_and(|word| revision(word).is_ok())
}

/// Notes that none of the files was in a state that the command changes.
fn note_no_match(cx: &mut Context<'_>, message: &str) {
    cx.ui.note(message);
}
