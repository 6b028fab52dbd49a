//! `eccfg silence`.

use ec_wire::columns::columns;
use ec_wire::diagnosis::{Silence, SilenceRequest};
use ec_wire::units::HumanDuration;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Silence findings for a time, or list the silences
///
/// A silenced finding is still shown. It is not sent to the webhook, and does not count for the exit status of `eccfg
/// doctor`. A silence also covers findings that begin later, so you can set it before a maintenance.
#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("selectors").args(["code", "node"]).multiple(true).requires("action"))]
#[command(group = clap::ArgGroup::new("action").args(["duration", "end"]).requires("selectors"))]
#[command(after_help = "Examples:
  eccfg silence --node web1 --for 2h --reason 'new disk'
  eccfg silence --node web1 --end")]
pub struct Args {
    /// Only findings with this code, such as node-silent
    #[arg(value_name = "CODE")]
    code: Option<String>,
    /// Only findings about this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Only findings with this subject, which `eccfg doctor` shows in parentheses
    #[arg(long, value_name = "TEXT", requires = "selectors")]
    subject: Option<String>,
    /// How long, such as 2h
    #[arg(long = "for", value_name = "DURATION", requires = "reason")]
    duration: Option<HumanDuration>,
    /// Why
    #[arg(long, value_name = "TEXT", requires = "duration")]
    reason: Option<String>,
    /// End the silence that has exactly this code, node and subject
    #[arg(long)]
    end: bool,
}

pub async fn run(args: Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let Args { code, node, subject, duration, reason, end } = args;
    let client = cx.connect_as(Access::User).await?;
    if end {
        let ended = client.end_silence([("code", code), ("node", node), ("subject", subject)]).await;
        ended.map_err(|error| CommandError::from(error).or_hint("`eccfg silence` lists the silences"))?;
    } else if let Some((duration, reason)) = duration.zip(reason) {
        client.silence(&SilenceRequest { code, node, subject, duration, reason }).await?;
    }
    let silences = client.silences().await?;
    if cx.ui.json() {
        cx.ui.json_document(&silences)?;
    } else if silences.is_empty() {
        cx.ui.progress("Nothing is silenced")?;
    } else {
        let heading = ["CODE", "NODE", "SUBJECT", "UNTIL", "BY", "REASON"].map(str::to_owned).to_vec();
        let rows: Vec<_> = std::iter::once(heading).chain(silences.into_iter().map(row)).collect();
        columns(&rows).into_iter().try_for_each(|line| cx.ui.line(line))?;
    }
    Ok(0)
}

fn row(Silence { code, node, subject, until, reason, by }: Silence) -> Vec<String> {
    let selectors = [code, node, subject].map(|selector| selector.unwrap_or_else(|| "(any)".to_owned()));
    selectors.into_iter().chain([until, by, reason]).collect()
}
