//! `eccfg user show`.

use ec_wire::Whoami;
use ec_wire::columns::columns;

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Show an account's effective permissions, and where each comes from
///
/// An account has the permissions of its own role and those of all its groups. Only administrators and auditors see
/// other accounts.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg user show alice")]
pub struct Args {
    /// The login name [default: yours]
    #[arg(value_name = "NAME")]
    name: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let name = match &args.name {
        Some(name) => name.clone(),
        None => client.api().get_json::<Whoami>("/api/v1/whoami").await?.name,
    };
    let account = client.user_permissions(&name).await?;
    if cx.ui.json() {
        cx.ui.json_document(&account)?;
        return Ok(0);
    }
    let heading = ["PERMISSION", "FROM", "WHERE"].map(str::to_owned).to_vec();
    let rows = account
        .permissions
        .iter()
        .map(|permission| vec![permission.permission.clone(), permission.source(), permission.scope()]);
    cx.ui.lines(columns(&std::iter::once(heading).chain(rows).collect::<Vec<_>>()))?;
    account.warnings.iter().for_each(|warning| cx.ui.warning(warning));
    Ok(0)
}

/// Warns if groups let an account read more than its own limits allow, or if its limits keep it from the audit log. The
/// change has been made, so it is no failure if the server cannot answer.
pub async fn warn_of_groups(client: &ConfigClient, name: &str, cx: &mut Context<'_>) {
    if let Ok(account) = client.user_permissions(name).await {
        account.warnings.iter().for_each(|warning| cx.ui.warning(warning));
    }
}
