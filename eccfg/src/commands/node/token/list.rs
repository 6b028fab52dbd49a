//! `eccfg node token list`.

use ec_wire::columns::columns;
use ec_wire::{Admits, NodeTokenInfo};

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// List pool tokens and unused, unexpired join tokens, without their secrets
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node token list")]
pub struct Args {}

pub async fn run(_: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let tokens = client.node_tokens().await?;
    if cx.ui.json() {
        cx.ui.json_document(&tokens)?;
    } else if tokens.is_empty() {
        cx.ui.progress("There is no unused join token")?;
    } else {
        let heading = ["ID", "USER", "EXPIRES", "SUBCLUSTER", "NODE", "ADMITS"].map(str::to_owned).to_vec();
        let rows: Vec<_> = std::iter::once(heading).chain(tokens.into_iter().map(row)).collect();
        columns(&rows).into_iter().try_for_each(|line| cx.ui.line(line))?;
    }
    Ok(0)
}

fn row(token: NodeTokenInfo) -> Vec<String> {
    let (unbound, admits) = match token.admits {
        Admits::Client => ("(any)", "client"),
        Admits::Any => ("(any)", "server or client"),
        Admits::Unknown => ("(unknown)", "(unknown)"),
    };
    let expires = if token.ended { "(ended)".to_owned() } else { token.expires };
    let (node, admits) = match &token.pool {
        Some(pool) => (format!("{}-*", pool.name), super::pool::describe(pool)),
        None => (token.node.unwrap_or_else(|| unbound.to_owned()), admits.to_owned()),
    };
    vec![token.id, token.user, expires, token.subcluster, node, admits]
}
