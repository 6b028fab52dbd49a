//! `eccfg try`.

use std::cell::RefCell;

use config_plan::Change;
use ec_daemon::delegation::trial;
use ec_wire::units::HumanDuration;
use ec_wire::{CommandEvent, TrialRequest, verdict};
use repos::worktree::WorkingCopy;

use super::commit::{self, Choice, with_shown_paths};
use super::delegation;
use crate::connect::Access;
use crate::context::{Context, blocking};
use crate::error::CommandError;
use crate::node_specs::Reported;
use crate::trees::{CommittedFiles, edited_paths, with_edits};
use crate::upload::Uploads;

/// Have nodes check local edits before they are committed
///
/// The nodes put the edits on top of the newest revision, run the checks of the affected services, and discard
/// everything. Nothing is committed, and no service is reloaded. The exit status is 1 if a node does not accept the
/// edits, or does not answer. Untracked and missing files are treated as by `eccfg commit`.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg try --add-all
  eccfg try --node web1")]
pub struct Args {
    #[command(flatten)]
    choice: Choice,
    /// Only this node; repeatable [default: all that have the edited files]
    #[arg(long = "node", value_name = "NAME")]
    nodes: Vec<String>,
    /// Only nodes with this label
    #[arg(long, value_name = "LABEL")]
    label: Option<String>,
    /// How long the nodes may take
    #[arg(long, value_name = "DURATION", default_value = "1m")]
    timeout: HumanDuration,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy()?;
    let mut request = commit::local_edits(args.choice, None, &wc, cx).await?;
    let mut sent = None;
    if !request.is_empty() {
        let client = cx.connect(Some(&wc), Access::User).await?;
        let mut uploads = Uploads::default();
        let uploaded = commit::upload_large(&mut request, &client, &mut uploads).await;
        let answer = match uploaded {
            Ok(()) => {
                let request = TrialRequest {
                    repos: request.into_api(String::new()).repos,
                    nodes: args.nodes.clone(),
                    label: args.label.clone(),
                    timeout: Some(args.timeout.to_string()),
                };
                client.try_change(&request).await.map_err(|error| with_shown_paths(Some(&wc), error))
            }
            Err(error) => Err(error),
        };
        uploads.remove(&client).await;
        sent = answer?.map(|command| (client, command));
    }
    let Some((client, command)) = sent else {
        require_nodes(&args.nodes, &wc, cx).await?;
        cx.ui.note("there is nothing to try");
        return Ok(0);
    };
    let silent = RefCell::new(Vec::new());
    let print = |event: &CommandEvent, cx: &mut Context<'_>| {
        if event.code == verdict::SILENT_CODE {
            silent.borrow_mut().push(event.node.clone());
        }
        print(event, cx)
    };
    let (ended, _) = delegation::watch(&client, &command, args.timeout.get(), print, cx).await?;
    note_overrides(&ended.nodes, &wc, cx).await?;
    if ended.failed.is_empty() {
        return Ok(0);
    }
    let silent = silent.into_inner();
    let error = CommandError::failed(verdict::trial_failure(ended.nodes.len(), &ended.failed, &silent));
    if silent.len() < ended.failed.len() {
        return Err(error);
    }
    Err(error.or_hint("start the agent there, or choose other nodes with `eccfg try --node NAME`"))
}

/// Names the files of these nodes that take the place of an edited one. A node only answers that nothing would change.
async fn note_overrides(tried: &[String], wc: &WorkingCopy, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let subcluster = cx.repo_or_outer(None, Some(wc));
    let Some(Reported { mut nodes, .. }) = cx.nodes_if_reachable(wc, &subcluster).await else { return Ok(()) };
    nodes.retain(|node| tried.contains(&node.name));
    let edited = edited_paths(wc).await?;
    let wc = wc.clone();
    let lines = blocking(move || -> Result<_, CommandError> {
        let before = CommittedFiles::open(&wc)?;
        let after = with_edits(&before, wc.root(), &edited);
        let Ok(change) = Change::new(&before, &after, &edited) else { return Ok(Vec::new()) };
        let overridden_by = |node| change.impact_on(node).unwrap_or_default().overridden.into_values().collect();
        Ok(verdict::forecast(nodes.iter().map(|node| (&node.name, Vec::new(), overridden_by(node)))))
    });
    lines.await?.into_iter().for_each(|line| cx.ui.note(line));
    Ok(())
}

/// Checks the names in place of the servers, which get no trial if there are no edits.
async fn require_nodes(nodes: &[String], wc: &WorkingCopy, cx: &mut Context<'_>) -> Result<(), CommandError> {
    if nodes.is_empty() {
        return Ok(());
    }
    let client = cx.connect(Some(wc), Access::Read).await?;
    for node in nodes {
        client.node(node).await?;
    }
    Ok(())
}

fn print(event: &CommandEvent, cx: &mut Context<'_>) -> Result<(), CommandError> {
    if cx.ui.json() {
        return Ok(cx.ui.json_line(event)?);
    }
    trial::lines(event).iter().try_for_each(|line| cx.ui.quoted_line(line)).map_err(Into::into)
}
