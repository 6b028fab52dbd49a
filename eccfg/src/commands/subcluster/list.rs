//! `eccfg subcluster list`.

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// List the subclusters on one line
///
/// A `!` before a name marks a frozen subcluster: it takes no commits, and no node applies its new revisions.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg subcluster list")]
pub struct Args {}

pub async fn run(_args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let repos = cx.connect_as(Access::Read).await?.repos().await?;
    if cx.ui.json() {
        cx.ui.json_document(&repos)?;
        return Ok(0);
    }
    let names = repos.iter().map(|repo| format!("{}{}", if repo.frozen { "!" } else { "" }, repo.name));
    cx.ui.line(names.collect::<Vec<_>>().join(" "))?;
    Ok(0)
}
