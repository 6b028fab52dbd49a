//! `eccfg node move`.

use ec_daemon::client::escape;
use ec_wire::moves::{MoveRequest, MovedNode};

use crate::client::random_key;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Move a node to another subcluster
///
/// The node keeps its name and its entry in global/cluster.toml. Within seconds its agent switches to the files of the
/// new subcluster, with the usual checks. A service that the new subcluster does not declare keeps running. Needs an
/// unrestricted administrator, because the node gets the files and secrets of the new subcluster.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node move web1 east")]
pub struct Args {
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
    /// The subcluster that it belongs to from now on
    #[arg(value_name = "SUBCLUSTER")]
    to: String,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let path = format!("/api/v1/nodes/{}/move", escape(&args.node));
    let request = MoveRequest { subcluster: args.to.clone() };
    let moved: MovedNode = client.api().post_json_idempotent(&path, &request, &random_key()).await?;
    if cx.ui.json() {
        cx.ui.json_document(&moved)?;
    }
    let MovedNode { node, from, to, note } = moved;
    if from == to {
        cx.ui.progress(format!("{node} is in {to} already"))?;
    } else {
        cx.ui.progress(format!("Moved {node} from {from} to {to}"))?;
    }
    match note {
        None => Ok(0),
        Some(note) => Err(CommandError::failed(note).or_hint(
            "the node keeps what it runs until the servers have changed its entry, which they try by themselves",
        )),
    }
}
