//! `eccfg service …`: the services of the nodes.

mod accept;
mod list;

use crate::context::Context;
use crate::error::CommandError;

/// List the services of the nodes, and accept files for managed nodes
///
/// A node has the services of its own agent.toml. A managed node also has those of services.toml in the repository.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg service list
  eccfg service accept web2")]
pub struct Args {
    #[command(subcommand)]
    command: ServiceCommand,
}

#[derive(clap::Subcommand, Debug)]
enum ServiceCommand {
    List(list::Args),
    Accept(accept::Args),
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match &args.command {
        ServiceCommand::List(args) => list::run(args, cx).await,
        ServiceCommand::Accept(args) => accept::run(args, cx).await,
    }
}

fn no_node(name: &str) -> CommandError {
    CommandError::failed(format!("there is no node {name}")).or_hint("`eccfg node list` shows the nodes")
}
