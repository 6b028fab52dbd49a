//! `eccfg secret grant`.

use config_documents::secrets::{Reference, grant_error};
use ec_wire::SecretGrant;

use super::repository::{CommitOptions, Repository};
use crate::context::Context;
use crate::error::CommandError;

pub const EXAMPLE: &str = "add options such as --service postfix --group relays";

/// Change which services and nodes may use secrets
///
/// The new grant replaces the old one, and the values stay. The command is refused if a node would still use a secret
/// that it may no longer have.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg secret grant db --service nginx --node web1 --node web2")]
pub struct Args {
    /// The secrets
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    grant: GrantOptions,
    #[command(flatten)]
    commit: CommitOptions,
}

#[derive(clap::Args, Debug)]
pub struct GrantOptions {
    /// A service that may use it; repeat it for more
    #[arg(long = "service", value_name = "SERVICE")]
    services: Vec<String>,
    /// A group whose nodes may get it, or `all`; repeat it for more
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// A node that may get it; repeat it for more
    #[arg(long = "node", value_name = "NODE")]
    nodes: Vec<String>,
}

impl GrantOptions {
    /// `None` without any option. Their order makes no difference.
    pub fn resolve(&self) -> Result<Option<SecretGrant>, CommandError> {
        let sorted = |names: &[String]| Vec::from_iter(std::collections::BTreeSet::from_iter(names.iter().cloned()));
        let grant =
            SecretGrant { services: sorted(&self.services), groups: sorted(&self.groups), nodes: sorted(&self.nodes) };
        match grant_error(&grant) {
            _ if grant == SecretGrant::default() => Ok(None),
            Some(why) => Err(CommandError::usage(why, EXAMPLE)),
            None => Ok(Some(grant)),
        }
    }
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    super::check_names(args.names.iter().map(String::as_str))?;
    let grant = args.grant.resolve()?.ok_or_else(|| CommandError::usage("the grant is missing", EXAMPLE))?;
    let repo = Repository::open(args.commit.repo.as_deref(), cx).await?;
    let mut secrets = Vec::new();
    for name in &args.names {
        let present = repo.reference(name).await?.ok_or_else(|| super::unknown(name))?;
        secrets.push((name.as_str(), Some(Reference { grant: grant.clone(), ..present })));
    }
    repo.commit("Grant", &secrets, &args.commit, cx).await
}
