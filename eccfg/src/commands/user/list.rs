//! `eccfg user list`.

use ec_wire::columns::columns;

use super::{limits_of, role_name};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// List accounts with what they may do
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg user list")]
pub struct Args {}

pub async fn run(_: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let users = client.users().await?;
    if cx.ui.json() {
        cx.ui.json_document(&users)?;
        return Ok(0);
    }
    let heading = ["NAME", "ROLE", "GROUPS", "WHERE"].map(str::to_owned).to_vec();
    let rows = users.iter().map(|user| {
        let groups = if user.groups.is_empty() { "-".to_owned() } else { user.groups.join(",") };
        let audit = if user.audit { ", audit" } else { "" };
        let files_only = if user.files_only { ", files only" } else { "" };
        vec![
            user.name.clone(),
            role_name(user.grant.role).to_owned(),
            groups,
            limits_of(&user.grant) + audit + files_only,
        ]
    });
    cx.ui.lines(columns(&std::iter::once(heading).chain(rows).collect::<Vec<_>>()))?;
    Ok(0)
}
