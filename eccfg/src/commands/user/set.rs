//! `eccfg user set`.

use ec_wire::{AccountRole, UserInfo, UserRequest};

use super::show::warn_of_groups;
use super::{Limits, Role, limits_of, refuse_files_only_for, role_name};
use crate::commands::password::{TokenChoice, new_password};
use crate::commands::provider::passwords::exclusion_warning;
use crate::commands::source::warn_of_lost_writers;
use crate::commands::token;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Change an account, with immediate effect
///
/// Settings that you do not name stay unchanged. --path, --read and --group each replace the previous list. --path
/// '*:**' covers all files in all repositories.
///
/// A new password ends all logins and tokens of the account, unless you pass --keep-tokens.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg user set alice --group web")]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true).args(
    ["role", "paths", "read", "control", "audit", "files_only", "groups", "no_groups", "full_name", "email", "password_stdin", "end_tokens"]))]
pub struct Args {
    /// The login name
    #[arg(value_name = "NAME")]
    name: String,
    /// What the account may do
    #[arg(long, value_enum)]
    role: Option<Role>,
    #[command(flatten)]
    limits: Limits,
    /// Allow a committer to change files that run commands on the nodes, or forbid it
    #[arg(long, value_name = "YES", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    control: Option<bool>,
    /// Allow it to read the audit log if it may read all files, or forbid it
    #[arg(long, value_name = "YES", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    audit: Option<bool>,
    /// Limit it to the files, without reports, logs, counts and commands of nodes, or lift that limit
    #[arg(long, value_name = "YES", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    files_only: Option<bool>,
    /// Give it the permissions of this group, too
    #[arg(long = "group", value_name = "GROUP", conflicts_with = "no_groups")]
    groups: Vec<String>,
    /// Remove it from all groups
    #[arg(long)]
    no_groups: bool,
    /// The name in commits
    #[arg(long, value_name = "TEXT")]
    full_name: Option<String>,
    /// The mail address in commits
    #[arg(long, value_name = "ADDRESS")]
    email: Option<String>,
    /// Read a new password from the first line of standard input
    #[arg(long)]
    password_stdin: bool,
    #[command(flatten)]
    tokens: TokenChoice,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let password = if args.password_stdin { Some(new_password(true, &args.name, cx)?) } else { None };
    let client = cx.connect_as(Access::User).await?;
    if args.files_only == Some(true)
        && let Some(role) = args.role
    {
        refuse_files_only_for(role)?;
    }
    let end_tokens = args.tokens.ends().unwrap_or(password.is_some());
    let ended = if end_tokens { token::of_programs(&client, &args.name).await? } else { Vec::new() };
    let given = |list: &Vec<String>| Some(list.clone()).filter(|list| !list.is_empty());
    let request = UserRequest {
        role: args.role.map(Into::into),
        paths: given(&args.limits.paths),
        read: given(&args.limits.read),
        control: args.control,
        groups: if args.no_groups { Some(Vec::new()) } else { given(&args.groups) },
        full_name: args.full_name.clone(),
        email: args.email.clone(),
        password: password.map(|password| password.expose().to_owned()),
        end_tokens: Some(end_tokens),
    };
    let users = if args.role.is_some() { client.users().await? } else { Vec::new() };
    // The new password may end the caller's own login.
    let exclusion = if args.password_stdin { exclusion_warning(&client, &args.name).await } else { None };
    let mut changed = client.change_user(&args.name, &request).await?;
    token::warn_of_ended(&ended, cx);
    if let Some(is_files_only) = args.files_only {
        client.set_files_only(&args.name, is_files_only).await?;
        changed.files_only = is_files_only;
    }
    if let Some(is_auditor) = args.audit {
        client.set_auditor(&args.name, is_auditor).await?;
        changed.audit = is_auditor;
    }
    if cx.ui.json() {
        cx.ui.json_document(&changed)?;
    } else {
        cx.ui.progress(format!("Changed {}", args.name))?;
    }
    if let Some(warning) =
        users.iter().find(|user| user.name == args.name).and_then(|before| lost_limits(before, &changed))
    {
        cx.ui.warning(warning);
    }
    if let Some(warning) = exclusion {
        cx.ui.warning(warning);
    }
    if changed.audit || !changed.groups.is_empty() {
        warn_of_groups(&client, &args.name, cx).await;
    }
    warn_of_lost_writers(&client, cx).await;
    Ok(0)
}

/// What a new role has changed besides: an administrator has no limits, and a reader no `control`.
fn lost_limits(before: &UserInfo, after: &UserInfo) -> Option<String> {
    let name = &after.name;
    let is_limited = |user: &UserInfo| !user.grant.paths.is_empty() || !user.grant.read.is_empty();
    match after.grant.role {
        AccountRole::Admin if is_limited(before) => Some(format!(
            "the limits of {name} are removed, and do not return with another role: {}",
            limits_of(&before.grant)
        )),
        AccountRole::Admin if before.files_only => {
            Some(format!("{name} is no longer limited to the files, and that does not return with another role"))
        }
        AccountRole::Admin => None,
        role if before.grant.role == AccountRole::Admin && !is_limited(after) => {
            Some(format!("{name} is now a {} of all files; --path and --read set limits", role_name(role)))
        }
        AccountRole::Reader if before.grant.control => {
            Some(format!("{name} has lost control, which a reader cannot have"))
        }
        _ => None,
    }
}
