//! `eccfg user …`: accounts, for administrators.

pub mod add;
pub mod invite;
pub mod list;
pub mod made;
pub mod remove;
pub mod set;
pub mod show;

use ec_wire::{AccountRole, Grant};

use crate::context::Context;
use crate::error::CommandError;

/// Create, change, list and remove accounts, and invite people
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg user add bob --role committer --invite
  eccfg user list")]
pub struct Args {
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(clap::Subcommand, Debug)]
enum UserCommand {
    Add(add::Args),
    Invite(invite::Args),
    Set(set::Args),
    List(list::Args),
    Show(show::Args),
    Made(made::Args),
    Remove(remove::Args),
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match &args.command {
        UserCommand::Add(args) => add::run(args, cx).await,
        UserCommand::Invite(args) => invite::run(args, cx).await,
        UserCommand::Set(args) => set::run(args, cx).await,
        UserCommand::List(args) => list::run(args, cx).await,
        UserCommand::Show(args) => show::run(args, cx).await,
        UserCommand::Made(args) => made::run(args, cx).await,
        UserCommand::Remove(args) => remove::run(args, cx).await,
    }
}

/// The role of an account, a group or a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Role {
    /// May do everything
    Admin,
    /// May read and commit
    Committer,
    /// May read
    Reader,
}

impl From<Role> for AccountRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Admin => Self::Admin,
            Role::Committer => Self::Committer,
            Role::Reader => Self::Reader,
        }
    }
}

/// Where a role holds.
#[derive(clap::Args, Debug)]
pub struct Limits {
    /// Only these files: those that a committer may write, or a reader may read. `**` crosses directories, and a
    /// directory stands for everything in it; `*` is every repository
    #[arg(long = "path", value_name = "REPO:GLOB")]
    pub paths: Vec<String>,
    /// Let a committer read only these files and those of --path
    #[arg(long, value_name = "REPO:GLOB")]
    pub read: Vec<String>,
}

fn refuse_files_only_for(role: Role) -> Result<(), CommandError> {
    if role == Role::Admin {
        return Err(CommandError::usage("an administrator has no limits", "use --files-only with another role"));
    }
    Ok(())
}

pub fn role_name(role: AccountRole) -> &'static str {
    match role {
        AccountRole::Admin => "admin",
        AccountRole::Committer => "committer",
        AccountRole::Reader => "reader",
    }
}

/// Where a role holds, for a table.
pub fn limits_of(grant: &Grant) -> String {
    let mut words = grant.paths.clone();
    words.extend(grant.read.iter().map(|pattern| format!("read {pattern}")));
    if words.is_empty() {
        words.push("everywhere".into());
    }
    words.extend(grant.control.then(|| "control".to_owned()));
    words.join(", ")
}
