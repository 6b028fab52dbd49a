//! `eccfg node token --pool`.

use config_documents::schema::values::Network;
use ec_daemon::client::escape;
use ec_daemon::identity::JoinToken;
use ec_daemon::invitation::Invitation;
use ec_wire::pools::{PoolInfo, PoolTokenRequest, PoolTokenResponse};
use ec_wire::units::HumanDuration;

use super::Args;
use crate::client::random_key;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

// Not a doc comment, which would replace the help of the command.
#[derive(clap::Args, Debug)]
#[group(skip)]
pub(super) struct Options {
    /// Admit many machines to this pool, which is created if it is new; --ttl is 90d by default
    #[arg(long, value_name = "NAME")]
    pub(super) pool: Option<String>,
    /// A network from which machines may join the pool, such as 10.0.1.0/24; repeatable
    #[arg(long = "network", value_name = "NETWORK", requires = "pool")]
    networks: Vec<Network>,
    /// A group of the pool's members; repeatable [default: the pool's name]
    #[arg(long = "group", value_name = "NAME", requires = "pool")]
    groups: Vec<String>,
    /// The largest number of members, not counting unreachable ones [default: 100]
    #[arg(long, value_name = "NUMBER", requires = "pool")]
    max_members: Option<u32>,
    /// Remove a member that has been unreachable for this long [default: 10m]
    #[arg(long, value_name = "DURATION", requires = "pool")]
    remove_after: Option<HumanDuration>,
    /// Give the members the secrets of their groups. Anyone who has the token can then get those secrets
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(requires = "pool")]
    allow_secrets: Option<bool>,
}

/// The `--json` output.
#[derive(serde::Serialize)]
struct TokenJson {
    #[serde(flatten)]
    answer: PoolTokenResponse,
    subcluster: String,
    ca_fingerprint: String,
    id: String,
}

/// Prints the token with the servers' addresses, also in a pipe: an image needs nothing else.
pub(super) async fn create(pool: &str, args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let members = client.cluster().await?.members;
    let path = format!("/api/v1/pools/{}/tokens", escape(pool));
    let mut answer: PoolTokenResponse = client.api().post_json_idempotent(&path, &request(args), &random_key()).await?;

    let token = answer.token.parse::<JoinToken>();
    let token = token.map_err(|error| CommandError::caused_by("the server's token cannot be read", error))?;
    let id = token.id();
    let ca_fingerprint = token.ca_fingerprint().to_string();
    let invitation = Invitation { pool: Some(pool.to_owned()), ..Invitation::new(token, None, &members).await };
    answer.token = invitation.expose().to_string();

    cx.ui.warning(consequences(&answer.pool));
    if !answer.dropped_networks.is_empty() {
        let dropped = answer.dropped_networks.join(" and ");
        cx.ui.warning(format!("--network replaces the networks of the pool {pool}, which no longer has {dropped}"));
    }
    cx.ui.note(format!("until {}, the token {id} admits {}", answer.expires, describe(&answer.pool)));
    if cx.ui.json() {
        cx.ui.json_document(&TokenJson { subcluster: answer.pool.subcluster.clone(), answer, ca_fingerprint, id })?;
    } else {
        cx.ui.line(&answer.token)?;
    }
    Ok(0)
}

/// Says which machines the tokens of a pool admit.
pub(super) fn describe(pool: &PoolInfo) -> String {
    let secrets = if pool.allow_secrets { "with" } else { "without" };
    format!(
        "{} members from {}, {secrets} secrets, each until {} of silence",
        pool.max_members,
        pool.networks.join(" and "),
        pool.remove_after
    )
}

fn consequences(pool: &PoolInfo) -> String {
    let gets = if pool.allow_secrets { "the traffic and the secrets" } else { "the traffic" };
    format!(
        "anyone who has this token can read the repositories {} and global, and gets {gets} of the group {}",
        pool.subcluster,
        pool.groups.join(" and ")
    )
}

fn request(args: &Args) -> PoolTokenRequest {
    let options = &args.pool;
    PoolTokenRequest {
        subcluster: args.subcluster.clone(),
        groups: options.groups.clone(),
        networks: options.networks.iter().map(Network::to_string).collect(),
        max_members: options.max_members,
        remove_after: options.remove_after.map(|time| time.to_string()),
        allow_secrets: options.allow_secrets,
        ttl: args.ttl.map(|ttl| ttl.to_string()),
    }
}
