//! `eccfg node diff`.

use config_plan::adoption;
use config_plan::preview::Item;
use ec_wire::hand_work::{HandFile, HandWork, HandWorkQuery};
use ec_wire::name_lists::many_names;
use ec_wire::text::{printable, printable_keeping};
use serde_json::json;

use crate::commands::adopt::remote::{fetch, note_others};
use crate::commands::diff::{Patches, print_patch};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Show how a node's files differ from the repository, from any machine
///
/// Shows installed files that were edited by hand, and pre-existing files that block a service's installation. A
/// minus marks the repository's lines, and a plus the node's. `eccfg adopt --node` commits the node's versions, and
/// `eccfg node discard` replaces them. Files that `eccfg adopt` would skip are listed without their content. You need
/// the `control` permission.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node diff web2
  eccfg node diff web2 nginx /etc/nginx/nginx.conf")]
pub struct Args {
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
    /// Only this service [default: all that are blocked or have edits]
    #[arg(value_name = "SERVICE")]
    service: Option<String>,
    /// Only these files or directories of the node [default: all]
    #[arg(value_name = "FILE")]
    files: Vec<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    // The node's own layer can also take the results of templates.
    let query =
        HandWorkQuery { service: args.service.clone(), paths: args.files.clone(), layer: None, own_layer: true };
    let all = fetch(&client, &args.node, query).await?;
    if cx.ui.json() {
        cx.ui.json_document(&json!({ "services": all }))?;
        return Ok(0);
    }
    if all.iter().all(|work| work.files.is_empty() && work.left_out.is_empty()) {
        cx.ui.note(format!("no installed file of {} differs, and no service waits for one", args.node));
    }
    all.iter().try_for_each(|work| print(work, args, cx))?;
    Ok(0)
}

fn print(work: &HandWork, args: &Args, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let mut patches = Patches::new(false)?;
    let mut untouched = Vec::new();
    for file in &work.files {
        if adoption::is_left_alone(file) && args.files.is_empty() {
            untouched.push(file.path.as_str());
            continue;
        }
        let patch = patches.render(item_of(file, &work.service, &args.node)?, Vec::new())?.patch;
        print_patch(printable_keeping(&patch, &['\n', '\t']).as_bytes(), cx)?;
    }
    if !untouched.is_empty() {
        cx.ui.note(printable(&format!("only on {}, and left alone: {}", args.node, many_names(&untouched))));
    }
    note_others(work, cx);
    Ok(())
}

fn item_of(file: &HandFile, service: &str, node: &str) -> Result<Item, CommandError> {
    let kind = match (file.is_edit, &file.on_node) {
        (true, _) => "was edited by hand",
        (false, Some(_)) => "is the machine's own",
        (false, None) => "would be added",
    };
    let item = adoption::difference(file).ok_or_else(|| CommandError::failed("the node has sent an invalid file"))?;
    Ok(Item {
        name: file.path.trim_start_matches('/').to_owned(),
        remarks: vec![format!("of {service} {kind}: - is the repository, + is {node}")],
        ..item
    })
}
