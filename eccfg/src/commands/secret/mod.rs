//! `eccfg secret …`: values that templates use and git never sees.

mod delete;
mod destroy;
mod grant;
mod list;
mod repository;
mod set;

use config_documents::secrets::name_error;
use ec_wire::SecretBytes;

use crate::context::Context;
use crate::error::CommandError;

/// Keep passwords and keys out of the repository, for templates to use
///
/// The servers store the values, encrypted. A commit has only the name of a secret, its version, and its grant: which
/// service may use it on which nodes. A template prints the value with {{ secret("NAME") }}. No command shows a value.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg secret set db --generate --service nginx --group all
  eccfg secret list")]
pub struct Args {
    #[command(subcommand)]
    command: SecretCommand,
}

#[derive(clap::Subcommand, Debug)]
enum SecretCommand {
    Set(set::Args),
    Grant(grant::Args),
    List(list::Args),
    Delete(delete::Args),
    Destroy(destroy::Args),
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match &args.command {
        SecretCommand::Set(args) => set::run(args, cx).await,
        SecretCommand::Grant(args) => grant::run(args, cx).await,
        SecretCommand::List(args) => list::run(args, cx).await,
        SecretCommand::Delete(args) => delete::run(args, cx).await,
        SecretCommand::Destroy(args) => destroy::run(args, cx).await,
    }
}

/// Stores values that variables are going to stand for, all or none, and commits nothing. Returns their versions.
pub(super) async fn store_for_variables(
    values: &[(&str, &SecretBytes)],
    cx: &mut Context<'_>,
) -> Result<Vec<String>, CommandError> {
    let repo = repository::Repository::open(None, cx).await?;
    let mut versions: Vec<String> = Vec::new();
    for (name, value) in values {
        match repo.store(name, value).await {
            Ok(version) => versions.push(version.id),
            Err(error) => {
                for ((name, _), version) in values.iter().zip(&versions) {
                    // Otherwise it stays as a version that nothing uses.
                    let _ = repo.destroy(name, version).await;
                }
                return Err(CommandError::caused_by(format!("cannot store the secret {name}"), error));
            }
        }
    }
    Ok(versions)
}

fn check_names<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<(), CommandError> {
    let mut seen = std::collections::BTreeSet::new();
    for name in names {
        if let Some(why) = name_error(name) {
            return Err(CommandError::usage(why, "such as tls-key or db.password"));
        }
        if !seen.insert(name) {
            return Err(CommandError::usage(format!("{name} is named twice"), "name each secret once"));
        }
    }
    Ok(())
}

fn unknown(name: &str) -> CommandError {
    CommandError::failed(format!("there is no secret {name}"))
        .or_hint("`eccfg secret list` shows the secrets, and --repo chooses another repository")
}
