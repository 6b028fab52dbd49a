//! `eccfg node replace`.

use ec_daemon::invitation::Invitation;
use ec_wire::NodeTokenResponse;

use super::token::{join_command, parse, show_command};
use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Let a new machine replace a dead server
///
/// On a terminal, prints the command with which the new machine takes over the name. The old machine is then no longer
/// a member. Without a terminal, prints only a one-time token for `eccluster join --as-server --server HOST`, unless you
/// pass --command.
///
/// For a node without a server, use `eccfg node token --node NODE`.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node replace n3
  eccfg node replace n3 --command > join.sh")]
pub struct Args {
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
    /// Print the whole `eccluster join` command, also without a terminal
    #[arg(long = "command")]
    prints_command: bool,
}

/// The `--json` output.
#[derive(serde::Serialize)]
struct TokenJson {
    #[serde(flatten)]
    answer: NodeTokenResponse,
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let answer = match client.replace_node(&args.node).await {
        Err(error) if error.status() == Some(404) => {
            let hint = format!("for a node without a server, run `eccfg node token --node {}`", args.node);
            return Err(CommandError::caused_by(format!("{} is no server", args.node), error).or_hint(&hint));
        }
        answer => answer?,
    };
    let wants_command = args.prints_command || cx.ui.out_is_terminal();
    let command = if wants_command { Some(command_for(&args.node, &answer, &client).await?) } else { None };
    if cx.ui.json() {
        cx.ui.json_document(&TokenJson { answer, command })?;
    } else if let Some(command) = command {
        show_command(&format!("make a blank machine the new {}", args.node), &command, cx)?;
    } else {
        cx.ui.line(&answer.token)?;
    }
    Ok(0)
}

async fn command_for(node: &str, answer: &NodeTokenResponse, client: &ConfigClient) -> Result<String, CommandError> {
    // The old machine does not answer, and its name may no longer resolve.
    let mut others = client.cluster().await?.members;
    others.retain(|member| member.node != node);
    let invitation = Invitation::new(parse(answer)?, Some(node.to_owned()), &others).await;
    Ok(join_command(&invitation, true))
}
