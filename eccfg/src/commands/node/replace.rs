//! `eccfg node replace`.

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Let a new machine replace a dead one
///
/// Prints a one-time token and nothing else. `eccluster join TOKEN --as-server --node NODE --server HOST` on the new
/// machine takes over the name, and the old machine is no longer a member. For a node without a server, use
/// `eccfg node token --client --node NODE`.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node replace n3 > token.txt")]
pub struct Args {
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let client = cx.connect(wc.as_ref(), Access::User).await?;
    let answer = client.replace_node(&args.node).await?;
    if cx.ui.json() {
        cx.ui.json_document(&answer)?;
    } else {
        cx.ui.line(&answer.token)?;
    }
    Ok(0)
}
