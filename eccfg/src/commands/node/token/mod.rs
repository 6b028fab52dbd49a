//! `eccfg node token`.

mod list;
mod pool;
mod revoke;

use ec_daemon::identity::JoinToken;
use ec_daemon::invitation::Invitation;
use ec_wire::units::HumanDuration;
use ec_wire::{NodeTokenRequest, NodeTokenResponse};

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::{Context, DEFAULT_SUBCLUSTER};
use crate::error::CommandError;

/// Print a one-time token for a new node, or list and revoke such tokens
///
/// On a terminal, prints the command that adds the machine, with a token that includes the servers' addresses.
/// Otherwise prints a token without those addresses, unless you pass --command.
///
/// The token is valid for one `eccluster join`, `ecconfigd join` or `eccfg node enroll`. It contains the fingerprint of
/// the cluster's CA, so the new node needs no other secret. It admits only a node without a server, unless you pass
/// --as-server.
///
/// With --pool, prints a token that admits many machines, for `eccluster join --token-file` in an image. The servers
/// name these machines, and remove them when they are gone. For an existing pool, the options that you leave out keep
/// their values, and the earlier tokens stay valid.
#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "Examples:
  eccfg node token --node web4
  eccfg node token --node web4 --command > join.sh
  eccfg node token --as-server --node n2
  eccfg node token --pool web --network 10.0.1.0/24 > token.txt
  eccfg node token list")]
pub struct Args {
    #[command(subcommand)]
    command: Option<TokenCommand>,
    /// The subcluster that the node will belong to [default: that of --node if the cluster knows it, or else default]
    #[arg(long, value_name = "NAME")]
    subcluster: Option<String>,
    /// How long the token is valid, such as 1h [default: the server's]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<HumanDuration>,
    /// The only node that may use the token; needed to enrol a name again [default: any new node]
    #[arg(long, value_name = "NAME", conflicts_with = "pool")]
    node: Option<String>,
    /// Admit a server, which gets the key of the cluster's CA and all secrets
    #[arg(long, conflicts_with_all = ["client", "pool"])]
    as_server: bool,
    /// Admit only a node without a server, which is the default
    #[arg(long)]
    client: bool,
    /// Print the whole `eccluster join` command, also without a terminal
    #[arg(long = "command", conflicts_with = "pool")]
    prints_command: bool,
    #[command(flatten)]
    pool: pool::Options,
}

#[derive(clap::Subcommand, Debug)]
enum TokenCommand {
    List(list::Args),
    Revoke(revoke::Args),
}

/// The `--json` output.
#[derive(serde::Serialize)]
struct TokenJson {
    #[serde(flatten)]
    answer: NodeTokenResponse,
    ca_fingerprint: String,
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match &args.command {
        None => match &args.pool.pool {
            Some(name) => pool::create(name, args, cx).await,
            None => create(args, cx).await,
        },
        Some(TokenCommand::List(args)) => list::run(args, cx).await,
        Some(TokenCommand::Revoke(args)) => revoke::run(args, cx).await,
    }
}

async fn create(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let subcluster = subcluster_of(args, &client).await?;
    let ttl = args.ttl.map(|ttl| ttl.to_string());
    let request = NodeTokenRequest { subcluster, ttl, node: args.node.clone(), client: !args.as_server };
    let answer = client.node_token(&request).await?;
    let token = parse(&answer)?;
    let command = if args.prints_command || cx.ui.out_is_terminal() {
        let invitation = Invitation::new(token.clone(), args.node.clone(), &client.cluster().await?.members).await;
        Some(join_command(&invitation, args.as_server))
    } else {
        None
    };
    if cx.ui.json() {
        let ca_fingerprint = token.ca_fingerprint().to_string();
        cx.ui.json_document(&TokenJson { answer, ca_fingerprint, id: token.id(), command })?;
    } else if let Some(command) = command {
        show_command(if args.as_server { "add a server" } else { "add a machine" }, &command, cx)?;
    } else {
        cx.ui.line(&answer.token)?;
    }
    Ok(0)
}

pub(super) fn parse(answer: &NodeTokenResponse) -> Result<JoinToken, CommandError> {
    answer.token.parse().map_err(|error| CommandError::caused_by("the server's token cannot be read", error))
}

pub(super) fn join_command(invitation: &Invitation, as_server: bool) -> String {
    format!("eccluster join {}{}", *invitation.expose(), if as_server { " --as-server" } else { "" })
}

/// Prints the command for the new machine. Only a terminal also gets its purpose.
pub(super) fn show_command(purpose: &str, command: &str, cx: &mut Context<'_>) -> Result<(), CommandError> {
    if !cx.ui.out_is_terminal() {
        return Ok(cx.ui.line(command)?);
    }
    cx.ui.progress(format!("To {purpose}, run there:"))?;
    Ok(cx.ui.line(format!("    {command}"))?)
}

/// A node is known if it is registered, or if `cluster.toml` names it.
async fn subcluster_of(args: &Args, client: &ConfigClient) -> Result<String, CommandError> {
    if let Some(named) = &args.subcluster {
        return Ok(named.clone());
    }
    let Some(name) = &args.node else { return Ok(DEFAULT_SUBCLUSTER.to_owned()) };
    let known = client.nodes().await?.into_iter().find(|node| node.name == *name);
    Ok(known.map_or_else(|| DEFAULT_SUBCLUSTER.to_owned(), |node| node.subcluster))
}
