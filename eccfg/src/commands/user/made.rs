//! `eccfg user made`.

use ec_daemon::client::escape;
use ec_wire::columns::columns;
use ec_wire::logins::MadeItem;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// List the access that an account has set up and that survives revoking its logins
///
/// Lists the accounts that it created, the passwords that it set, its OpenID mappings and its pools. The list also
/// includes whatever those accounts set up in turn. The account's own tokens for programs are listed too, because they
/// end when you remove the account.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg user made alice@sso")]
pub struct Args {
    /// The login name
    #[arg(value_name = "NAME")]
    name: String,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let items: Vec<MadeItem> = client.api().get_json(&format!("/api/v1/users/{}/made", escape(&args.name))).await?;
    if cx.ui.json() {
        cx.ui.json_document(&items)?;
        return Ok(0);
    }
    let mut rows = vec![["KIND", "NAME", "MADE BY"].map(str::to_owned).to_vec()];
    for item in items {
        let name = item.token.map_or(item.name, |token| token.describe());
        rows.push(vec![item.kind, name, item.by]);
    }
    cx.ui.lines(columns(&rows))?;
    cx.ui.note(format!(
        "`eccfg audit list --user {0} --action user -n 1000` shows the permissions that {0} has given to accounts, \
         and `--action group` those given to groups",
        args.name
    ));
    Ok(0)
}
