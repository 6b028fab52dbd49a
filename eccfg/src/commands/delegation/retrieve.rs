//! `eccfg retrieve`, and what the other commands of that name share.

use std::collections::BTreeSet;

use ec_wire::CommandState;

use super::{Selection, Timeout, Words, finish, follow, print, send_line};
use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Print the cached answers to a command
///
/// The servers keep the newest answers until `eccfg flush control cache`. If the command has not been sent yet and is
/// read-only, it is sent now.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg retrieve duravip show")]
pub struct Args {
    #[command(flatten)]
    timeout: Timeout,
    #[command(flatten)]
    words: Words,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let selection = Selection { with_names: true, ..Selection::default() };
    retrieve(&args.words, args.timeout, selection, cx).await
}

/// Prints the newest kept answers of the selected nodes.
pub async fn retrieve(
    words: &Words,
    timeout: Timeout,
    selection: Selection,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    let (line, parsed) = words.line(cx)?;
    let client = cx.connect_as(Access::User).await?;
    let wanted = wanted(&client, &selection).await?;
    let mut commands = client.commands(&line).await?;
    commands.retain(|command| command.state != CommandState::Forgotten);
    let is_wanted = |node: &String| wanted.as_ref().is_none_or(|wanted| wanted.contains(node));
    let newest = commands.into_iter().find(|command| command.nodes.iter().any(is_wanted));
    let Some(newest) = newest else {
        if parsed.declaration.changes {
            return Err(CommandError::failed(format!("no answers to {line} are kept"))
                .or_hint("it changes something, so only `eccfg broadcast` and `eccfg unicast` send it"));
        }
        return send_line(&client, line, &parsed, timeout, selection, cx).await;
    };
    if newest.state == CommandState::Running && wanted.is_none() {
        return follow(&client, &newest, timeout.of(&parsed).get(), selection.with_names, cx).await;
    }
    let command = client.command(&newest.id).await?;
    cx.ui.note(format!("sent by {} at {}", command.user, command.time));
    if command.dropped > 0 {
        cx.ui.note("the beginning of the answers is no longer kept");
    }
    let (mut asked, mut failed, mut failure) = (0, Vec::new(), None);
    for (node, answer) in command.answers.iter().filter(|(node, _)| is_wanted(node)) {
        for event in answer.events(node) {
            print(&command, &event, selection.with_names, cx)?;
            failure = failure.or(Some(event).filter(|event| event.error.is_some()));
        }
        asked += 1;
        failed.extend(answer.error.is_some().then(|| node.clone()));
    }
    finish(&failed, asked, failure)
}

/// The nodes that are selected; `None` for all.
async fn wanted(client: &ConfigClient, selection: &Selection) -> Result<Option<BTreeSet<String>>, CommandError> {
    if let Some(subcluster) = &selection.subcluster {
        let nodes = client.nodes().await?.into_iter().filter(|node| node.subcluster == *subcluster);
        return Ok(Some(nodes.map(|node| node.name).collect()));
    }
    Ok((!selection.nodes.is_empty()).then(|| selection.nodes.iter().cloned().collect()))
}
