//! `eccfg adopt`.

mod absence;
mod conflict;
mod credentials;
mod local;
mod receivers;
pub(super) mod remote;

use std::collections::BTreeSet;
use std::path::PathBuf;

use config_plan::hand_edits;
use ec_client::linked_agent::LinkedAgent;
use ec_wire::text::printable;
use serde_json::json;

use self::receivers::Receivers;
use super::commit;
use crate::context::Context;
use crate::error::CommandError;
use crate::local_agent;

/// Commit the files that a service has on a machine
///
/// Commits the manual edits and deletions in the service's directories, and any files there that the repository lacks.
/// An edit or deletion goes to the layer that the file was installed from. A new file goes to default/.
///
/// Private keys and files that contain a secret are skipped. Unless you name them, the command also skips leftovers of
/// editors and package managers, and new files that are not world-readable.
///
/// If the service is waiting because it would replace the machine's own files, those files are committed too, and all
/// files go to the node's own layer. The command names the other nodes that would get a file.
///
/// If a commit has changed the same lines as an edit, nothing is committed and the exit status is 3. With --node, your
/// working copy then has both versions, as after `eccfg pull --manual`.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg adopt nginx --dry-run
  eccfg adopt nginx /etc/nginx/nginx.conf
  eccfg adopt nginx --node web2 --own-layer")]
pub struct Args {
    /// The service
    #[arg(value_name = "SERVICE")]
    service: String,
    /// Only these files or directories of the machine [default: all]
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Show what would be committed, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// The directory on this machine [default: the service's]
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// The layer for new files: default, global, a group or a node [default: default]
    #[arg(long, value_name = "LAYER")]
    layer: Option<String>,
    /// Commit all files to the node's own layer, so that no other node gets them
    #[arg(long, conflicts_with = "layer")]
    own_layer: bool,
    /// Take the files of this node, from any machine; needs the `control` permission
    #[arg(long, value_name = "NAME", conflicts_with = "from")]
    node: Option<String>,
    /// The commit message
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    #[command(flatten)]
    waiting: super::wait::Waiting,
}

/// One change of the commit.
struct Proposal {
    /// On the machine.
    path: String,
    /// In the working copy.
    to: String,
    delete: bool,
}

pub async fn run(args: &Args, agent: LinkedAgent, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    if let Some(node) = &args.node {
        return remote::run(args, node, cx).await;
    }
    let wc = cx.working_copy()?;
    let node = cx.node(Some(&wc))?;
    // Only the agent has the revisions that such a service waits with.
    if args.from.is_none() && local_agent::waiting().await.contains(&args.service) {
        return remote::run(args, &node, cx).await;
    }
    local::run(args, wc, node, agent, cx).await
}

impl Args {
    fn message_for(&self, node: &str) -> String {
        self.message.clone().unwrap_or_else(|| format!("Adopt {} from {node}", self.service))
    }
}

fn preview(proposals: &[Proposal], receivers: &Receivers, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    if cx.ui.json() {
        let mut files = Vec::new();
        for Proposal { path, to, delete } in proposals {
            let mut file = json!({ "path": path, "to": to, "delete": delete });
            if let Some(nodes) = receivers.get(to).filter(|nodes| !nodes.is_empty()) {
                file["other_nodes"] = json!(nodes);
            }
            files.push(file);
        }
        cx.ui.json_document(&json!({ "files": files }))?;
        return Ok(0);
    }
    for Proposal { path, to, delete } in proposals {
        let line = if *delete { format!("Would delete {to}") } else { format!("Would commit {path} as {to}") };
        cx.ui.line(printable(&line))?;
    }
    if proposals.is_empty() { commit::nothing_to_commit(cx) } else { Ok(0) }
}

/// The servers advise to adopt each edited file that a commit writes. Returns that advice for the files that are adopted.
fn notes_about<'a>(node: &str, paths: impl IntoIterator<Item = &'a String>) -> BTreeSet<String> {
    paths.into_iter().map(|path| hand_edits::message_about(node, path)).collect()
}

fn nothing_adopted(hint: &str) -> CommandError {
    CommandError::failed("nothing was committed, because the files above were left out").or_hint(hint)
}

fn has_committed_nothing(error: &CommandError) -> bool {
    matches!(error, CommandError::Conflict { .. } | CommandError::Refused { .. })
}
