//! `eccfg node …`: the machines of the cluster.

pub mod approve;
pub mod demote;
mod diff;
pub mod discard;
pub mod enroll;
pub mod facts;
pub mod leave;
pub mod list;
pub mod maintain;
mod move_node;
pub mod promote;
pub mod remove;
pub mod replace;
pub mod retry;
pub mod token;

use std::time::Duration;

use ec_wire::ClusterInfo;
use ec_wire::units::HumanDuration;

use crate::client::ConfigClient;
use crate::context::Context;
use crate::error::CommandError;

/// The default timeout for a membership change, which normally takes well under a second.
const DEFAULT_TIMEOUT: &str = "30s";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(clap::Args, Debug)]
pub struct Wait {
    /// How long to wait for the membership change to take effect
    #[arg(long, value_name = "DURATION", default_value = DEFAULT_TIMEOUT)]
    wait: HumanDuration,
}

impl Wait {
    /// Waits until a server confirms the membership change. The request alone only records it: a member that
    /// is switched off in between still counts for the quorum.
    async fn until(&self, client: &ConfigClient, done: impl Fn(&ClusterInfo) -> bool) -> Result<(), CommandError> {
        let mut last_answer = Ok(());
        let confirmed = async {
            loop {
                // A server that does not answer now may do so before the timeout.
                match client.cluster().await {
                    Ok(info) if done(&info) => break,
                    Ok(_) => last_answer = Ok(()),
                    Err(error) => last_answer = Err(error),
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(self.wait.get(), confirmed).await.is_ok() {
            return Ok(());
        }
        last_answer?;
        Err(CommandError::Failed {
            message: "the change is recorded, but the servers still need this node's vote".into(),
            hint: Some(
                "do not switch the node off until `eccfg node list` shows the change, which takes a majority of the other voters; the same command waits again"
                    .into(),
            ),
            source: None,
        })
    }
}

/// Admit machines to the cluster, list them, choose the voters, remove nodes
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node list
  eccfg node token --node web4")]
pub struct Args {
    #[command(subcommand)]
    command: NodeCommand,
}

#[derive(clap::Subcommand, Debug)]
enum NodeCommand {
    Token(token::Args),
    Enroll(enroll::Args),
    Approve(approve::Args),
    List(list::Args),
    Promote(promote::Args),
    Demote(demote::Args),
    Move(move_node::Args),
    Remove(remove::Args),
    Replace(replace::Args),
    Retry(retry::Args),
    Diff(diff::Args),
    #[command(after_help = "Examples:
  eccfg node discard web1 nginx")]
    Discard(discard::Args),
    Facts(facts::Args),
    Maintain(maintain::Args),
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match &args.command {
        NodeCommand::Token(args) => token::run(args, cx).await,
        NodeCommand::Enroll(args) => enroll::run(args, cx).await,
        NodeCommand::Approve(args) => approve::run(args, cx).await,
        NodeCommand::List(args) => list::run(args, cx).await,
        NodeCommand::Promote(args) => promote::run(args, cx).await,
        NodeCommand::Demote(args) => demote::run(args, cx).await,
        NodeCommand::Move(args) => move_node::run(args, cx).await,
        NodeCommand::Remove(args) => remove::run(args, cx).await,
        NodeCommand::Replace(args) => replace::run(args, cx).await,
        NodeCommand::Retry(args) => retry::run(args, cx).await,
        NodeCommand::Facts(args) => facts::run(args, cx).await,
        NodeCommand::Maintain(args) => maintain::run(args, cx).await,
        NodeCommand::Diff(args) => diff::run(args, cx).await,
        NodeCommand::Discard(args) => discard::run(args, cx).await,
    }
}
