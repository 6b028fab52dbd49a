//! `eccfg token list`.

use ec_wire::TokenInfo;
use ec_wire::columns::columns;

use crate::commands::user::{limits_of, role_name};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// List API tokens, without their secrets
///
/// Administrators and auditors see the tokens of all users. USED is the day of the last use. PARENT is the token or
/// login that created a token, and whose revocation ends it. A login that has expired or logged out is listed as
/// "(ended)" while such tokens are valid.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg token list")]
pub struct Args {}

pub async fn run(_: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let tokens = client.tokens().await?;
    if cx.ui.json() {
        cx.ui.json_document(&tokens)?;
        return Ok(0);
    }
    let heading = ["ID", "USER", "EXPIRES", "USED", "PARENT", "LIMITS", "NAME"].map(str::to_owned).to_vec();
    let rows = tokens.into_iter().map(row);
    cx.ui.lines(columns(&std::iter::once(heading).chain(rows).collect::<Vec<_>>()))?;
    Ok(0)
}

fn row(token: TokenInfo) -> Vec<String> {
    let limits = match &token.limit {
        Some(limit) => format!("{}: {}", role_name(limit.role), limits_of(limit)),
        None => "unlimited".to_owned(),
    };
    let used = token.last_used.unwrap_or_else(|| "-".to_owned());
    let parent = token.parent.or(token.creator).unwrap_or_else(|| "-".to_owned());
    let expires = if token.ended { "(ended)".to_owned() } else { token.expires };
    vec![token.id, token.user, expires, used, parent, limits, token.name]
}
