//! `eccfg source set`.

use ec_wire::source::SourceRequest;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Make one account the only writer of a repository
///
/// The servers then refuse the commits of all other accounts, including administrators. Secrets, facts, `service
/// accept`, `confirm` and `rollout abort` are exempt. `eccfg commit --emergency` commits directly, and is audited.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg source set default --account ci --url https://git.example.com/ops/config")]
pub struct Args {
    /// The repository: a subcluster, or `global`
    #[arg(value_name = "REPO")]
    repo: String,
    /// The account with which the git host's job runs `eccfg deploy`
    #[arg(long, value_name = "NAME")]
    account: String,
    /// Where people find the project. The servers never contact it
    #[arg(long, value_name = "URL")]
    url: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let Args { repo, account, url } = args;
    let client = cx.connect_as(Access::User).await?;
    client.set_source(repo, &SourceRequest { account: account.clone(), url: url.clone() }).await?;
    if cx.ui.json() {
        cx.ui.json_document(&serde_json::json!({ "repo": repo, "account": account, "url": url }))?;
    }
    cx.ui.progress(format!("Only {account} may commit to {repo} now"))?;
    Ok(0)
}
