//! `eccfg group remove`.

use crate::commands::provider::mappings;
use crate::commands::source::warn_of_lost_writers;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Remove groups; their members lose the groups' permissions at once
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg group remove web")]
pub struct Args {
    /// The groups
    #[arg(value_name = "GROUP", required = true)]
    names: Vec<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    for name in &args.names {
        // A caller without permissions should get the refusal of the removal.
        let before = mappings(&client).await.unwrap_or_default();
        client.remove_group(name).await?;
        cx.ui.progress(format!("Removed the group {name}"))?;
        for mapping in before.iter().filter(|mapping| mapping.groups.contains(name)) {
            let stays = mapping.admin || mapping.groups.iter().any(|group| group != name);
            let effect = if stays { "has lost that group" } else { "is removed with its only group" };
            cx.ui.warning(format!("the mapping of the {} {} {effect}", mapping.kind.as_str(), mapping.value));
        }
    }
    warn_of_lost_writers(&client, cx).await;
    Ok(0)
}
