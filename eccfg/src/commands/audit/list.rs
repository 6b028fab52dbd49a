//! `eccfg audit list`.

use ec_wire::columns::columns;
use ec_wire::text::printable_with;
use ec_wire::{AuditEntry, AuditResult};

use crate::client::AuditQuery;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

const DEFAULT_LIMIT: u64 = 50;

/// List entries of the audit log, the newest last
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg audit list --user alice
  eccfg audit list --denied --limit 10")]
pub struct Args {
    /// Only what this user did; a node is `node:NAME`
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Only this action, such as commit, login or user.remove; `user` stands for all actions on accounts
    #[arg(long, value_name = "ACTION")]
    action: Option<String>,
    /// Only what was refused
    #[arg(long)]
    denied: bool,
    /// Number of entries, at most 1000
    #[arg(long, short = 'n', value_name = "N", default_value_t = DEFAULT_LIMIT, value_parser = clap::value_parser!(u64).range(1..=1000))]
    limit: u64,
}

impl Default for Args {
    fn default() -> Self {
        Self { user: None, action: None, denied: false, limit: DEFAULT_LIMIT }
    }
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let query = AuditQuery {
        user: args.user.clone(),
        action: args.action.clone(),
        result: args.denied.then_some(AuditResult::Denied),
        limit: args.limit,
    };
    let mut entries = client.audit(&query).await?;
    entries.reverse();
    if cx.ui.json() {
        cx.ui.json_document(&entries)?;
        return Ok(0);
    }
    let heading = ["TIME", "USER", "FROM", "ACTION", "RESULT"].map(str::to_owned).to_vec();
    let rows = entries.iter().map(row);
    cx.ui.lines(columns(&std::iter::once(heading).chain(rows).collect::<Vec<_>>()))?;
    Ok(0)
}

fn row(entry: &AuditEntry) -> Vec<String> {
    // A client chooses some of these texts, and must not control the terminal.
    let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { printable_with(text, ' ') };
    let revisions: Vec<String> = entry.revisions.values().map(|revision| format!(" r{revision}")).collect();
    let detail =
        if entry.detail.is_empty() { String::new() } else { format!(": {}", printable_with(&entry.detail, ' ')) };
    let count = if entry.count > 1 { format!(" ({} times)", entry.count) } else { String::new() };
    // Its limits may be the reason.
    let token = entry.token.as_ref().filter(|_| entry.result == AuditResult::Denied);
    let token = token.map(|id| format!(" (with the token {id})")).unwrap_or_default();
    vec![
        entry.time.clone(),
        or_dash(&entry.user),
        or_dash(&entry.from),
        format!("{} {}{}", printable_with(&entry.action, ' '), printable_with(&entry.on, ' '), revisions.concat())
            .trim_end()
            .to_owned(),
        format!("{}{detail}{token}{count}", entry.result.as_str()),
    ]
}
