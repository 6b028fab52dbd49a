//! `eccfg secret delete`.

use super::repository::{CommitOptions, Repository};
use crate::context::Context;
use crate::error::CommandError;

/// Take secrets out of the repository
///
/// The command is refused while a node installs a template that uses one of the secrets. The servers keep the values,
/// so that the commit can be reverted, until you run `eccfg secret destroy`.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg secret delete db")]
pub struct Args {
    /// The secrets
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    commit: CommitOptions,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    super::check_names(args.names.iter().map(String::as_str))?;
    let repo = Repository::open(args.commit.repo.as_deref(), cx).await?;
    let mut secrets = Vec::new();
    for name in &args.names {
        repo.reference(name).await?.ok_or_else(|| super::unknown(name))?;
        secrets.push((name.as_str(), None));
    }
    let status = repo.commit("Delete", &secrets, &args.commit, cx).await.map_err(|error| match error {
        CommandError::Refused { mistakes, .. } => CommandError::Refused {
            message: "the secret is still in use: without it, these templates would fail".into(),
            mistakes,
            hint: Some("change or remove the templates first".into()),
        },
        other => other,
    })?;
    cx.ui.note("the servers keep the values for a revert; `eccfg secret destroy NAME` removes them");
    Ok(status)
}
