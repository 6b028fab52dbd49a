//! The commands, one file each; the doc comment of a file's `Args` is the command's help.

mod adopt;
mod agent;
mod audit;
mod backup;
mod bootstrap;
mod clone;
mod cluster_version;
mod commit;
mod completions;
mod confirm;
mod console;
pub(crate) mod delegation;
mod delete;
mod diff;
mod doctor;
mod effective;
mod group;
mod import;
mod log;
mod login;
mod man;
mod node;
mod overlay;
mod password;
mod pull;
mod put;
mod recipes;
mod render;
mod resolve;
mod revert;
mod rollback;
mod rollout;
mod running;
mod show;
mod status;
mod stored;
mod subcluster;
mod token;
mod trial;
mod user;
mod validate;
mod wait;
mod watch;

use cluster::api::{RevisionSpec, ServerUrl};
use cluster::error::Chain;
use cluster::sync;
use cluster::telemetry::{self, TelemetryOptions};
use repos::RepoPath;
use repos::worktree::{WorkingCopy, WorktreeError};

use crate::cli::{Cli, CommonOptions};
pub use crate::connect::Access;
use crate::environment::Environment;
use crate::error::CommandError;
use crate::output::Ui;
use crate::settings::Settings;
use crate::working_copy;
pub use validate::finding_line;

/// The commands of `eccfg`. The variants have no doc comments, because those would replace the help in the
/// commands' files.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Bootstrap(bootstrap::Args),
    Pull(pull::Args),
    Commit(commit::Args),
    Try(trial::Args),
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
    Clone(clone::Args),
    Overlay(overlay::Args),
    Put(put::Args),
    Log(log::Args),
    Show(show::Args),
    Effective(effective::Args),
    Render(render::Args),
    Recipes(recipes::Args),
    Import(import::Args),
    Validate(validate::Args),
    Watch(watch::Args),
    Doctor(doctor::Args),
    Backup(backup::Args),
    Cluster(cluster_version::Args),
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
    Login(login::Args),
    Audit(audit::Args),
    Agent(agent::Args),
    Completions(completions::Args),
    Man(man::Args),
}

/// What every command is passed.
pub struct Context<'a> {
    pub environment: Environment,
    /// The options that all commands have.
    pub options: CommonOptions,
    pub ui: &'a mut Ui,
    settings: Option<Settings>,
}

/// The subcluster where none is configured.
const DEFAULT_SUBCLUSTER: &str = "default";

/// Runs a command. Returns its exit status if it did not fail.
pub fn dispatch(cli: Cli, environment: Environment, ui: &mut Ui) -> Result<u8, CommandError> {
    let mut cx = Context { environment, options: cli.common, ui, settings: None };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|source| CommandError::caused_by("the runtime cannot start", source))?;
    // The agent is a daemon and configures its log itself.
    if cx.options.debug && !matches!(cli.command, Command::Agent(_)) {
        let log = "warn,eccfg=debug,cluster=debug,repos=debug".to_owned();
        // In a process that runs several commands, as tests do, the first one's log stays.
        let _ = telemetry::init_command(&TelemetryOptions { log, ..TelemetryOptions::default() });
    }
    runtime.block_on(run(cli.command, &mut cx))
}

async fn run(command: Command, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match command {
        Command::Bootstrap(args) => bootstrap::run(&args, cx).await,
        Command::Pull(args) => pull::run(&args, cx).await,
        Command::Commit(args) => commit::run(&args, cx).await,
        Command::Try(args) => trial::run(&args, cx).await,
        Command::Confirm(args) => confirm::run(&args, cx).await,
        Command::Wait(args) => wait::run(&args, cx).await,
        Command::Rollout(args) => rollout::run(&args, cx).await,
        Command::Status(args) => status::run(&args, cx).await,
        Command::Diff(args) => diff::run(&args, cx).await,
        Command::Revert(args) => revert::run(&args, cx).await,
        Command::Rollback(args) => rollback::run(&args, cx).await,
        Command::Adopt(args) => adopt::run(&args, cx).await,
        Command::Resolve(args) => resolve::run(&args, cx).await,
        Command::Delete(args) => delete::run(&args, cx).await,
        Command::Clone(args) => clone::run(&args, cx).await,
        Command::Overlay(args) => overlay::run(&args, cx).await,
        Command::Put(args) => put::run(&args, cx).await,
        Command::Log(args) => log::run(&args, cx).await,
        Command::Show(args) => show::run(&args, cx).await,
        Command::Effective(args) => effective::run(&args, cx).await,
        Command::Render(args) => render::run(&args, cx).await,
        Command::Recipes(args) => recipes::run(&args, cx),
        Command::Import(args) => import::run(&args, cx).await,
        Command::Validate(args) => validate::run(&args, cx).await,
        Command::Watch(args) => watch::run(&args, cx).await,
        Command::Doctor(args) => doctor::run(&args, cx).await,
        Command::Backup(args) => backup::run(&args, cx).await,
        Command::Cluster(args) => cluster_version::run(&args, cx).await,
        Command::Subcluster(args) => subcluster::run(&args, cx).await,
        Command::Node(args) => node::run(&args, cx).await,
        Command::Membership(args) => delegation::membership::run(&args, cx).await,
        Command::Info(args) => delegation::info::run(&args, cx).await,
        Command::Broadcast(args) => delegation::broadcast::run(&args, cx).await,
        Command::Unicast(args) => delegation::unicast::run(&args, cx).await,
        Command::Retrieve(args) => delegation::retrieve::run(&args, cx).await,
        Command::RetrieveNode(args) => delegation::retrieve_node::run(&args, cx).await,
        Command::Flush(args) => delegation::flush::run(&args, cx).await,
        Command::Console(args) => console::run(&args, cx).await,
        Command::User(args) => user::run(&args, cx).await,
        Command::Group(args) => group::run(&args, cx).await,
        Command::Token(args) => token::run(&args, cx).await,
        Command::Password(args) => password::run(&args, cx).await,
        Command::Login(args) => login::run(&args, cx).await,
        Command::Audit(args) => audit::run(&args, cx).await,
        Command::Agent(args) => agent::run(&args, cx).await,
        Command::Completions(args) => completions::run(&args, cx),
        Command::Man(args) => man::run(&args, cx),
    }
}

impl Context<'_> {
    /// The settings from options, environment and the user's file. They are resolved once, and their warnings
    /// printed once.
    pub fn settings(&mut self) -> Result<&Settings, CommandError> {
        let settings = match self.settings.take() {
            Some(settings) => settings,
            None => {
                let settings = Settings::resolve(&self.options, &self.environment)?;
                settings.warnings.iter().for_each(|warning| self.ui.warning(warning));
                settings
            }
        };
        Ok(self.settings.insert(settings))
    }

    /// The settings for a command whose `--token` is not a login.
    pub fn settings_without_login(&self) -> Result<Settings, CommandError> {
        let options = CommonOptions { token: None, token_file: None, ..self.options.clone() };
        Ok(Settings::resolve(&options, &self.environment)?)
    }

    /// Replaces all configured servers by `server`.
    pub fn use_server(&mut self, server: ServerUrl) {
        if let Some(settings) = &mut self.settings {
            settings.servers = vec![server];
        }
    }

    pub fn working_copy(&mut self) -> Result<WorkingCopy, CommandError> {
        let settings = self.settings()?.clone();
        let wc = working_copy::find(&settings, &self.environment)?;
        self.carry_over_displaced_edits(&wc);
        Ok(wc)
    }

    /// Warns a caller whose current directory is in a displaced tree: files edited there are no longer in the
    /// working copy. Such edits are carried over first, as the next update would do, so that the command sees
    /// them.
    fn carry_over_displaced_edits(&mut self, wc: &WorkingCopy) {
        if !working_copy::is_displaced(wc, &self.environment) {
            return;
        }
        self.ui.warning(
            "an update replaced the current directory, which is no longer in the working copy; `cd \"$PWD\"` enters the new one",
        );
        match wc.carry_late_edits() {
            Ok(settled) => {
                for path in &settled.carried {
                    self.ui.note(format!("{path} was edited in the old directory; the edit was carried over"));
                }
                pull::show_saved_edits(&settled.saved, self);
            }
            Err(error) => {
                let why = Chain(&error);
                self.ui.warning(format!("what was edited in the old directory was not carried over: {why}"));
            }
        }
    }

    /// The directory that the command is limited to; `None` for the whole working copy.
    pub fn scope(&mut self, wc: &WorkingCopy) -> Result<Option<RepoPath>, CommandError> {
        let settings = self.settings()?.clone();
        Ok(working_copy::scope(wc, &settings, &self.environment)?)
    }

    /// The same for commands that do not need one. A working copy that was named must exist, though.
    pub fn working_copy_if_any(&mut self) -> Result<Option<WorkingCopy>, CommandError> {
        let settings = self.settings()?.clone();
        match working_copy::find(&settings, &self.environment) {
            Ok(wc) => Ok(Some(wc)),
            Err(WorktreeError::NotAWorkingCopy(_)) if settings.wc.is_none() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The working copy that was named, or that the current directory is in, but never the machine's default.
    pub fn working_copy_here(&mut self) -> Result<Option<WorkingCopy>, CommandError> {
        if self.settings()?.wc.is_some() {
            return self.working_copy().map(Some);
        }
        match WorkingCopy::discover(self.environment.current_dir()) {
            Err(WorktreeError::NotAWorkingCopy(_)) => Ok(None),
            other => Ok(Some(other?)),
        }
    }

    /// The repository that was named, else the working copy's outer one, else `default`.
    pub fn repo_or_outer(&self, named: Option<&str>, wc: Option<&WorkingCopy>) -> String {
        let outer =
            || wc.and_then(|wc| wc.mounts().iter().find(|mount| mount.at.is_empty())).map(|mount| mount.name.clone());
        named.map(str::to_owned).or_else(outer).unwrap_or_else(|| DEFAULT_SUBCLUSTER.to_owned())
    }
}

/// Runs disk work on the blocking pool.
pub(crate) async fn blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, CommandError>
where
    T: Send + 'static,
    E: Into<CommandError> + Send + 'static,
{
    let result = sync::blocking(work).await;
    result.map_err(|error| CommandError::caused_by("the command was cut short", error))?.map_err(Into::into)
}

/// Parses a revision as users write it.
fn revision(text: &str) -> Result<RevisionSpec, CommandError> {
    text.parse()
        .map_err(|error: cluster::api::BadRevision| CommandError::usage(error.to_string(), "`eccfg log` lists them"))
}

/// Notes that none of the files was in a state that the command changes.
fn note_no_match(cx: &mut Context<'_>, message: &str) {
    cx.ui.note(message);
}
