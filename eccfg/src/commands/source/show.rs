//! `eccfg source show`.

use ec_wire::source::SourceStatus;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::output::Style;

/// Show which commit of its source each repository runs, and what differs from it
///
/// You see the repositories that you may read entirely.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg source show
  eccfg source show default --json")]
pub struct Args {
    /// Only this repository
    #[arg(value_name = "REPO")]
    repo: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::Read).await?;
    let mut sources = client.sources().await?;
    if let Some(repo) = &args.repo {
        sources.retain(|source| source.repo == *repo);
        if sources.is_empty() {
            client.head(repo).await?;
            return Err(CommandError::failed(format!("{repo} has no source, or you may not read all of it")));
        }
    }
    if cx.ui.json() {
        cx.ui.json_document(&sources)?;
        return Ok(0);
    }
    if sources.is_empty() {
        cx.ui.note("no repository that you may read has a source");
    }
    for source in &sources {
        print(source, cx)?;
    }
    Ok(0)
}

pub(in crate::commands) fn print(source: &SourceStatus, cx: &mut Context<'_>) -> Result<(), CommandError> {
    cx.ui.line(source.headline())?;
    let deviations = [source.deviations(), source.edits()].concat();
    for deviation in &deviations {
        let line = cx.ui.styled(Style::Red, deviation);
        cx.ui.line(format!("  {line}"))?;
    }
    for waiting in &source.unconfirmed {
        let line = cx.ui.styled(Style::Yellow, &waiting.describe(&source.repo));
        cx.ui.line(format!("  {line}"))?;
    }
    if deviations.is_empty() && source.unconfirmed.is_empty() && source.current.is_some() {
        cx.ui.line("  nothing differs")?;
    }
    if let Some(warning) = source.writer_warning() {
        let line = cx.ui.styled(Style::Red, &warning);
        cx.ui.line(format!("  {line}"))?;
    } else if let Some(account) = &source.account {
        let from = source.url.as_ref().map(|url| format!(" from {url}")).unwrap_or_default();
        cx.ui.line(format!("  only {account} deploys{from}"))?;
    }
    Ok(())
}
