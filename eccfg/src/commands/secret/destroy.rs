//! `eccfg secret destroy`.

use super::repository::Repository;
use crate::context::Context;
use crate::error::CommandError;

/// Remove old values of a secret from the servers, for good
///
/// You can no longer roll back to a destroyed version. Earlier backups still contain it. A version cannot be destroyed
/// while the repository, a node or its target has it, or while a pending revert could bring it back.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg secret destroy db")]
pub struct Args {
    /// The secret
    #[arg(value_name = "NAME")]
    name: String,
    /// Versions as `eccfg secret list NAME` shows them [default: all that are not in use]
    #[arg(value_name = "VERSION")]
    versions: Vec<String>,
    /// The repository [default: the one at the working copy's root]
    #[arg(long, value_name = "NAME")]
    repo: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let name = args.name.as_str();
    super::check_names([name])?;
    let repo = Repository::open(args.repo.as_deref(), cx).await?;
    let mut versions = args.versions.clone();
    if versions.is_empty() {
        let secret = super::list::secrets(&repo.client, Some(&repo.name), Some(name)).await?;
        let stored = secret.into_iter().flat_map(|secret| secret.versions);
        versions = stored.filter(|version| !version.in_use).map(|version| version.id).collect();
    }
    if versions.is_empty() {
        let error = CommandError::failed(format!("every version of {name} is in use"));
        return Err(error.or_hint("replace or delete the secret, and wait until that commit is final on all nodes"));
    }
    for version in &versions {
        repo.destroy(name, version).await?;
        cx.ui.progress(format!("Destroyed version {version} of {name}"))?;
    }
    if cx.ui.json() {
        cx.ui.json_document(&serde_json::json!({ "destroyed": versions }))?;
    }
    cx.ui.note("backups from before still have these values");
    Ok(0)
}
