//! `eccfg node discard`.

use cluster_api::text::{printable, shell_word};
use cluster_api::units::HumanDuration;
use cluster_api::{CommandEvent, CommandRequest};

use crate::commands::delegation;
use crate::commands::wait::DEFAULT_TIMEOUT;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::local_agent::RevertedFiles;

/// Back up and discard the manual edits on a node, from any machine
///
/// The node's agent saves the edited files in its data directory, and restores the repository's versions: in the
/// working copy, and where they are installed. It also saves and replaces pre-existing files that block a service's
/// installation, and approves anything else that its first installation is waiting for. A blocked update then
/// continues.
///
/// `eccfg node diff` shows the edits before you discard them. You need the `control` permission.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
    /// Only the edits of this service [default: all]
    #[arg(value_name = "SERVICE")]
    service: Option<String>,
    /// Time out after this long
    #[arg(long, value_name = "DURATION", default_value = DEFAULT_TIMEOUT)]
    timeout: HumanDuration,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let client = cx.connect(wc.as_ref(), Access::User).await?;
    let service = args.service.as_deref().map(|service| format!(" {}", shell_word(service))).unwrap_or_default();
    let request = CommandRequest {
        command: format!("agent discard{service}"),
        nodes: vec![args.node.clone()],
        timeout: Some(args.timeout.to_string()),
        ..CommandRequest::default()
    };
    let command = client.send_command(&request, true).await?;
    let (ended, _) = delegation::watch(&client, &command, args.timeout.get(), print, cx).await?;
    Ok(u8::from(!ended.failed.is_empty()))
}

fn print(event: &CommandEvent, cx: &mut Context<'_>) -> Result<(), CommandError> {
    if let Some(error) = &event.error {
        return Err(CommandError::failed(format!("{}: {}", event.node, printable(error))));
    }
    let Some(files) = event.ok.clone().and_then(|answer| serde_json::from_value::<RevertedFiles>(answer).ok()) else {
        return Ok(());
    };
    if cx.ui.json() {
        cx.ui.json_document(&files)?;
    } else {
        files.reverted.iter().try_for_each(|path| cx.ui.line(format!("Discarded {}", printable(path))))?;
        files.accepted.iter().try_for_each(|path| cx.ui.line(format!("Accepted  {}", printable(path))))?;
    }
    if !files.left.is_empty() {
        let message = if files.left.iter().all(|path| files.accepted.contains(path)) {
            "the update has not succeeded yet".to_owned()
        } else {
            format!("{} stays as it is, because the update has not succeeded yet", printable(&files.left.join(", ")))
        };
        cx.ui.note("your consent for the machine's own files lasts, also while the update waits for another service");
        let error = CommandError::failed(message);
        return Err(error.or_hint(&format!("`eccfg status --node {}` says why", event.node)));
    }
    for path in &files.given_up {
        let fate = if files.accepted.contains(path) {
            "is accepted for the next commit of its service"
        } else {
            "stays until a commit replaces it"
        };
        cx.ui.note(format!("{} {fate}", printable(path)));
    }
    if files.reverted.is_empty() && files.given_up.is_empty() && files.accepted.is_empty() {
        cx.ui.note(format!("there was nothing to discard on {}", event.node));
    }
    Ok(())
}
