//! `eccfg token list`.

use cluster::columns::columns;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// List API tokens, without their secrets
///
/// Administrators see those of all users.
#[derive(clap::Args, Debug)]
pub struct Args {}

pub async fn run(_: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let client = cx.connect(wc.as_ref(), Access::User).await?;
    let tokens = client.tokens().await?;
    if cx.ui.json() {
        cx.ui.json_document(&tokens)?;
        return Ok(0);
    }
    let heading = ["ID", "USER", "EXPIRES", "NAME"].map(str::to_owned).to_vec();
    let rows = tokens.into_iter().map(|token| vec![token.id, token.user, token.expires, token.name]);
    for line in columns(&std::iter::once(heading).chain(rows).collect::<Vec<_>>()) {
        cx.ui.line(line)?;
    }
    Ok(0)
}
