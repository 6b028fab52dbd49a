//! `eccfg user add`.

use ec_wire::{UserInfo, UserRequest};

use super::invite::{self, Invited};
use super::show::warn_of_groups;
use super::{Limits, Role, refuse_files_only_for};
use crate::client::random_key;
use crate::commands::password::new_password;
use crate::commands::provider::passwords::exclusion_warning;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::settings::Secret;

/// Create an account
///
/// The account can log in at once, everywhere: git, eccfg, HTTP, console. Without --path its role applies to all
/// repositories. Asks for the password on a terminal, unless --invite leaves that choice to the person.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg user add bob --role committer --invite
  eccfg user add alice --role committer --path 'default:default/web/**'
  eccfg user add monitor --role reader --password-stdin < password.txt")]
pub struct Args {
    /// The login name
    #[arg(value_name = "NAME")]
    name: String,
    /// What the account may do
    #[arg(long, value_enum)]
    role: Role,
    #[command(flatten)]
    limits: Limits,
    /// Allow a committer to change files that run commands on the nodes, too
    #[arg(long)]
    control: bool,
    /// Allow it to read the audit log, if it may read all files
    #[arg(long)]
    audit: bool,
    /// Limit it to the files: no reports, logs or counts of nodes, and no commands to them
    #[arg(long)]
    files_only: bool,
    /// Give it the permissions of this group, too
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// The name in commits [default: NAME]
    #[arg(long, value_name = "TEXT")]
    full_name: Option<String>,
    /// The mail address in commits
    #[arg(long, value_name = "ADDRESS")]
    email: Option<String>,
    /// Read the password from the first line of standard input
    #[arg(long)]
    password_stdin: bool,
    /// Print the command with which the person sets the password, like `eccfg user invite`
    #[arg(long, conflicts_with = "password_stdin")]
    invite: bool,
}

/// The `--json` output.
#[derive(serde::Serialize)]
struct CreatedJson<'a> {
    #[serde(flatten)]
    account: &'a UserInfo,
    #[serde(flatten)]
    invited: Option<&'a Invited>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    // An account needs a password. No one ever sees that of an invited account.
    let password =
        if args.invite { Secret::new(random_key()) } else { new_password(args.password_stdin, &args.name, cx)? };
    let client = cx.connect_as(Access::User).await?;
    if args.files_only {
        refuse_files_only_for(args.role)?;
    }
    let request = UserRequest {
        role: Some(args.role.into()),
        paths: Some(args.limits.paths.clone()),
        read: Some(args.limits.read.clone()),
        control: Some(args.control),
        groups: Some(args.groups.clone()),
        full_name: args.full_name.clone(),
        email: args.email.clone(),
        password: Some(password.expose().to_owned()),
        end_tokens: None,
    };
    let mut created = client.create_user(&args.name, &request).await?;
    if args.files_only {
        let failed = |error| CommandError::caused_by("the account is created, but is not limited to the files", error);
        client.set_files_only(&args.name, true).await.map_err(failed)?;
        created.files_only = true;
    }
    if args.audit {
        let failed = |error| CommandError::caused_by("the account is created, but may not read the audit log", error);
        client.set_auditor(&args.name, true).await.map_err(failed)?;
        created.audit = true;
    }
    if !cx.ui.json() {
        // A file that gets the invitation must have no other line.
        if args.invite && !cx.ui.out_is_terminal() {
            cx.ui.note(format!("created {}", args.name));
        } else {
            cx.ui.progress(format!("Created {}", args.name))?;
        }
    }
    let invited = if args.invite { Some(invite::for_account(&args.name, &client, cx).await?) } else { None };
    if cx.ui.json() {
        cx.ui.json_document(&CreatedJson { account: &created, invited: invited.as_ref() })?;
    } else if let Some(invited) = &invited {
        invited.show(cx)?;
    }
    if let Some(warning) = exclusion_warning(&client, &args.name).await {
        cx.ui.warning(warning);
    }
    if created.audit || !created.groups.is_empty() {
        warn_of_groups(&client, &args.name, cx).await;
    }
    Ok(0)
}
