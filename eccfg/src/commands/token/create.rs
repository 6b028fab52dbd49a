//! `eccfg token create`.

use ec_wire::TokenRequest;
use ec_wire::units::HumanDuration;

use crate::client::ConfigClient;
use crate::commands::user::Role;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Print a new API token of your account
///
/// Prints the token and nothing else. It cannot be shown again. Programs pass it with --token-file or ECCFG_TOKEN, or
/// as a bearer token over HTTP, and act under your name. Without a limit, it can do all that your account can. So an
/// administrator has to name a limit, or ask for all permissions with --role admin.
///
/// A token created with another token expires or is revoked with that parent. A token created with the login of
/// `eccfg login` outlasts that login, unless the login is revoked.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg token create ci --path default:default/web --ttl 30d > token.txt
  eccfg token create prometheus --metrics --ttl 365d > token.txt")]
pub struct Args {
    /// What it is for, as `eccfg token list` shows it
    #[arg(value_name = "NAME")]
    name: String,
    /// How long the token is valid, such as 30d [default: 90d]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<HumanDuration>,
    /// Limit the token to this role
    #[arg(long, value_enum)]
    role: Option<Role>,
    /// Allow it to write only these files, or with --role reader to read only these
    #[arg(long = "path", value_name = "REPO:GLOB")]
    paths: Vec<String>,
    /// Allow it to read only these files, and those of --path. Alone, it implies --role reader
    #[arg(long, value_name = "REPO:GLOB")]
    read: Vec<String>,
    /// Allow it only to set new values of this secret; repeat it for more
    #[arg(long = "secret", value_name = "[REPO:]NAME", conflicts_with_all = ["role", "paths", "read"])]
    secrets: Vec<String>,
    /// Allow it only to read the servers' metrics
    #[arg(long, conflicts_with_all = ["role", "paths", "read", "secrets"])]
    metrics: bool,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let client = cx.connect(wc.as_ref(), Access::User).await?;
    let repo = cx.repo_or_outer(None, wc.as_ref());
    let in_full = |name: &String| if name.contains(':') { name.clone() } else { format!("{repo}:{name}") };
    let request = TokenRequest {
        name: args.name.clone(),
        ttl: args.ttl.map(|ttl| ttl.to_string()),
        role: args.role.map(Into::into),
        paths: args.paths.clone(),
        read: args.read.clone(),
        secrets: args.secrets.iter().map(in_full).collect(),
        metrics: args.metrics,
    };
    let created = client.create_token(&request).await?;
    if cx.ui.json() {
        cx.ui.json_document(&created)?;
    } else {
        cx.ui.line(&created.token)?;
    }
    if args.ttl.is_some()
        && let Some(parent) = limiting_parent(&client, &created.id).await
    {
        let end = &created.expires;
        cx.ui.warning(format!(
            "despite --ttl, this token ends at {end}, with the login or token that has created it ({parent}). For a \
             longer life, create it with the password of a local account"
        ));
    }
    if args.role.is_none() && args.paths.is_empty() && args.read.is_empty() && args.secrets.is_empty() && !args.metrics
    {
        cx.ui.note(
            "this token has no limits: it can do all that your account can. --role, --path and --read set limits",
        );
    }
    Ok(0)
}

/// Returns the name of a token's parent, if that has shortened the token's life.
async fn limiting_parent(client: &ConfigClient, id: &str) -> Option<String> {
    let tokens = client.tokens().await.ok()?;
    let token = tokens.iter().find(|token| token.id == id)?;
    let parent = tokens.iter().find(|other| token.parent.as_ref() == Some(&other.id))?;
    (parent.expires == token.expires).then(|| parent.name.clone())
}
