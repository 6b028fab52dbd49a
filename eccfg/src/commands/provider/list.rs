//! `eccfg provider list`.

use ec_wire::columns::columns;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// List the mappings with their permissions
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg provider list")]
pub struct Args {}

pub async fn run(_: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let mappings = super::mappings(&client).await?;
    if cx.ui.json() {
        cx.ui.json_document(&mappings)?;
        return Ok(0);
    }
    let mut rows = vec![["KIND", "VALUE", "BOUND TO", "PERMISSIONS"].map(str::to_owned).to_vec()];
    for mapping in mappings {
        let permissions = mapping.permissions();
        let bound_to = mapping.bound_to.unwrap_or_else(|| "-".to_owned());
        rows.push(vec![mapping.kind.as_str().to_owned(), mapping.value, bound_to, permissions]);
    }
    cx.ui.lines(columns(&rows))?;
    Ok(0)
}
