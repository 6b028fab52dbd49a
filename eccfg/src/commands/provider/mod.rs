//! `eccfg provider …`: the mappings that give permissions to people at the OpenID provider.

mod list;
mod map;
pub(super) mod passwords;
mod unmap;

use ec_daemon::client::escape;
use ec_wire::ClientError;
use ec_wire::logins::{MappingInfo, MappingKind};

use crate::client::ConfigClient;
use crate::context::Context;
use crate::error::CommandError;

/// Give permissions to people who log in through the OpenID provider
///
/// A person can log in only if a mapping names one of their groups at the provider, or their mail address.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg provider map --claim web-team --group web")]
pub struct Args {
    #[command(subcommand)]
    command: ProviderCommand,
}

#[derive(clap::Subcommand, Debug)]
enum ProviderCommand {
    Map(map::Args),
    List(list::Args),
    Unmap(unmap::Args),
    Passwords(passwords::Args),
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    match &args.command {
        ProviderCommand::Map(args) => map::run(args, cx).await,
        ProviderCommand::List(args) => list::run(args, cx).await,
        ProviderCommand::Unmap(args) => unmap::run(args, cx).await,
        ProviderCommand::Passwords(args) => passwords::run(args, cx).await,
    }
}

pub(super) async fn mappings(client: &ConfigClient) -> Result<Vec<MappingInfo>, ClientError> {
    client.api().get_json("/api/v1/mappings").await
}

/// The people of a mapping.
#[derive(clap::Args, Debug)]
#[group(required = true, multiple = false)]
struct People {
    /// All people who have this value in the provider's claim for groups
    #[arg(long, value_name = "VALUE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    claim: Option<String>,
    /// The first person who logs in with this verified mail address
    #[arg(long, value_name = "ADDRESS", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    mail: Option<String>,
}

impl People {
    fn kind(&self) -> MappingKind {
        if self.claim.is_some() { MappingKind::Claim } else { MappingKind::Mail }
    }

    fn value(&self) -> &str {
        self.claim.as_deref().or(self.mail.as_deref()).unwrap_or_default()
    }

    fn matches(&self, mapping: &MappingInfo) -> bool {
        match mapping.kind {
            MappingKind::Claim => self.claim.as_ref() == Some(&mapping.value),
            MappingKind::Mail => self.mail.as_ref().is_some_and(|mail| mail.eq_ignore_ascii_case(&mapping.value)),
        }
    }

    fn path(&self) -> String {
        format!("/api/v1/mappings/{}/{}", self.kind().as_str(), escape(self.value()))
    }

    fn describe(&self) -> String {
        format!("{} {}", self.kind().as_str(), self.value())
    }
}
