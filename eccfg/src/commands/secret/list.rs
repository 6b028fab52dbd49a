//! `eccfg secret list`.

use std::collections::BTreeSet;

use ec_wire::columns::columns;
use ec_wire::timestamps;
use ec_wire::{SecretInfo, SecretUse, SecretVersion};

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// List the secrets, without their values
///
/// With NAME, it also shows the stored versions of that secret, and the files that use it on each node.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg secret list
  eccfg secret list db")]
pub struct Args {
    /// One secret
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// Only this repository
    #[arg(long, value_name = "NAME")]
    repo: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::Read).await?;
    let all = secrets(&client, args.repo.as_deref(), args.name.as_deref()).await?;
    if let Some(repo) = args.repo.as_ref().filter(|_| all.is_empty()) {
        crate::arguments::warn_of_unknown_repo(repo, &client, cx).await;
    }
    if cx.ui.json() {
        cx.ui.json_document(&all)?;
        return Ok(0);
    }
    if all.is_empty() {
        cx.ui.progress("There are no secrets in the repositories that you may read")?;
        return Ok(0);
    }
    let mut lines = table(&["NAME", "REPO", "VERSION", "EXPIRES", "NODES", "GRANT"], all.iter().map(row));
    for secret in all.iter().filter(|_| args.name.is_some()) {
        lines.push(String::new());
        lines.extend(table(&["VERSION", "SET", "BY", "EXPIRES", "IN USE"], secret.versions.iter().map(version_row)));
        if !secret.uses.is_empty() {
            lines.push(String::new());
            lines.extend(table(&["NODE", "SERVICE", "VERSION", "FILE"], secret.uses.iter().map(use_row)));
        }
    }
    lines.into_iter().try_for_each(|line| cx.ui.line(line))?;
    let waiting = all.iter().flat_map(|secret| &secret.uses).filter(|used| !used.approved);
    for node in waiting.map(|used| &used.node).collect::<BTreeSet<_>>() {
        cx.ui.warning(format!("{node} gets no values until an administrator runs `eccfg node approve {node}`"));
    }
    Ok(0)
}

/// An error if a secret is named and does not exist.
pub async fn secrets(
    client: &ConfigClient,
    repo: Option<&str>,
    name: Option<&str>,
) -> Result<Vec<SecretInfo>, CommandError> {
    let mut all: Vec<SecretInfo> = client.api().get_json("/api/v1/secrets").await?;
    all.retain(|secret| repo.is_none_or(|repo| secret.repo == repo) && name.is_none_or(|name| secret.name == name));
    match name {
        Some(name) if all.is_empty() => Err(super::unknown(name)),
        _ => Ok(all),
    }
}

fn table(heading: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Vec<String> {
    let heading: Vec<String> = heading.iter().map(|title| (*title).to_owned()).collect();
    columns(&std::iter::once(heading).chain(rows).collect::<Vec<_>>())
}

fn row(secret: &SecretInfo) -> Vec<String> {
    let current = secret.versions.iter().find(|version| secret.version.as_ref() == Some(&version.id));
    let version = match (current, &secret.version) {
        (Some(current), _) => current.id.as_str(),
        (None, Some(_)) => "(no value)",
        (None, None) => "(deleted)",
    };
    let nodes: BTreeSet<&String> = secret.uses.iter().map(|used| &used.node).collect();
    let expires = shown_time(current.and_then(|version| version.expires_ms));
    vec![
        secret.name.clone(),
        secret.repo.clone(),
        version.into(),
        expires,
        nodes.len().to_string(),
        secret.grant.to_string(),
    ]
}

fn version_row(version: &SecretVersion) -> Vec<String> {
    let SecretVersion { id, time_ms, author, expires_ms, in_use } = version.clone();
    vec![id, shown_time(Some(time_ms)), author, shown_time(expires_ms), if in_use { "yes" } else { "no" }.into()]
}

fn use_row(used: &SecretUse) -> Vec<String> {
    let SecretUse { node, service, file, version, .. } = used.clone();
    vec![node, service, version, file]
}

pub(super) fn shown_time(time_ms: Option<u64>) -> String {
    let seconds = time_ms.map(|ms| jiff::SignedDuration::from_secs((ms / 1000).cast_signed()));
    seconds.and_then(timestamps::format).unwrap_or_else(|| "-".into())
}
