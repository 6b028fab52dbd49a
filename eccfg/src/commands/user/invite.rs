//! `eccfg user invite`.

use ec_daemon::client::{ApiClient, Credentials, escape};
use ec_daemon::identity::Fingerprint;
use ec_daemon::invitation::servers_of;
use ec_daemon::user_invitation::{InvitedAccount, UserInvitation};
use ec_wire::invitations::InvitationCreated;

use crate::client::ConfigClient;
use crate::commands::provider::mappings;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Print the command that sets up a person's own machine
///
/// The printed `eccfg connect` line has the servers' addresses and the fingerprint of the CA. For an account, it also
/// has a secret with which the person sets a new password, so send the line as you would send a password.
///
/// That secret works once, within a day. It ends earlier with the token that has created it, with a change of the
/// password, and with the next invitation for the account. `eccfg token list` shows it, and `eccfg token revoke` ends it.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg user invite alice
  eccfg user invite --provider")]
pub struct Args {
    /// An account that may log in with a password
    #[arg(value_name = "NAME", required_unless_present = "provider")]
    name: Option<String>,
    /// For all people who log in through the OpenID provider; the line has no secret, and does not expire
    #[arg(long, conflicts_with = "name")]
    provider: bool,
}

/// An invitation that was just created. This is also the `--json` output.
#[derive(serde::Serialize)]
pub(super) struct Invited {
    invitation: String,
    command: String,
    #[serde(flatten)]
    account: Option<AccountJson>,
}

#[derive(serde::Serialize)]
struct AccountJson {
    user: String,
    id: String,
    expires: String,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let invited = match &args.name {
        Some(name) => for_account(name, &client, cx).await?,
        None => for_provider(&client, cx).await?,
    };
    if cx.ui.json() {
        cx.ui.json_document(&invited)?;
    } else {
        invited.show(cx)?;
    }
    Ok(0)
}

pub(super) async fn for_account(
    name: &str,
    client: &ConfigClient,
    cx: &mut Context<'_>,
) -> Result<Invited, CommandError> {
    let mut invitation = without_account(client).await?;
    let path = format!("/api/v1/users/{}/invitation", escape(name));
    let InvitationCreated { id, secret, expires } = client.api().post_json(&path, &()).await?;
    invitation.account = Some(InvitedAccount { name: name.to_owned(), secret: secret.into() });
    if matches!(client.api().credentials(), Credentials::Basic { username, .. } if username == name) {
        cx.ui.warning(format!(
            "the invitation replaces the password of {name}, with which this machine logs in; \
             `eccfg user add NAME --role admin --invite` creates an account of your own instead"
        ));
    }
    Ok(Invited::new(&invitation, Some(AccountJson { user: name.to_owned(), id, expires })))
}

async fn for_provider(client: &ConfigClient, cx: &mut Context<'_>) -> Result<Invited, CommandError> {
    if mappings(client).await?.is_empty() {
        cx.ui.warning("no one can log in through the provider until you add a mapping with `eccfg provider map`");
    }
    Ok(Invited::new(&without_account(client).await?, None))
}

async fn without_account(client: &ConfigClient) -> Result<UserInvitation, CommandError> {
    let ca = ca_for_new_clients(client.api()).await?;
    let advertised = servers_of(&client.cluster().await?.members).await;
    // People may reach the servers only as this client does: through a load balancer, or the ports of `eccluster up`.
    let mut servers = client.api().servers().to_vec();
    servers.retain(|own| advertised.iter().all(|server| server.authority() != own.authority()));
    servers.extend(advertised);
    Ok(UserInvitation { ca, account: None, servers })
}

/// Returns the CA whose certificate a client gets that knows none.
async fn ca_for_new_clients(api: &ApiClient) -> Result<Fingerprint, CommandError> {
    let ca_pem = api.get_bytes("/api/v1/ca", 1 << 20).await?;
    let cas = Fingerprint::of_pem_bundle(&String::from_utf8_lossy(&ca_pem));
    if let [only] = cas[..] {
        return Ok(only);
    }
    // During a rotation that is the old CA, and the order of the two does not say which one is old.
    for ca in cas {
        let (pinned, _) = ApiClient::pinned(vec![api.preferred_server()], ca)?;
        if pinned.get_bytes("/api/v1/ca", 1 << 20).await.is_ok() {
            return Ok(ca);
        }
    }
    Err(CommandError::failed("the server has no certificate of the CAs that it has sent"))
}

impl Invited {
    fn new(invitation: &UserInvitation, account: Option<AccountJson>) -> Self {
        let invitation = invitation.expose().to_string();
        Self { command: format!("eccfg connect {invitation}"), invitation, account }
    }

    /// Prints the command. Only a terminal also gets an explanation.
    pub(super) fn show(&self, cx: &mut Context<'_>) -> Result<(), CommandError> {
        if !cx.ui.out_is_terminal() {
            return Ok(cx.ui.line(&self.command)?);
        }
        let who = self.account.as_ref().map_or("Each person", |account| &account.user);
        cx.ui.progress(format!("{who} runs this on their own machine:"))?;
        cx.ui.line(format!("    {}", self.command))?;
        if let Some(account) = &self.account {
            cx.ui.progress(format!(
                "That works once, until {}. Send it as you would send a password.",
                account.expires
            ))?;
        }
        Ok(())
    }
}
