//! `eccfg run`.
//!
//! This process sends one request for each turn. So when it ends, the running turn finishes and no further one begins.

mod output;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use ec_wire::columns::table;
use ec_wire::name_lists::with_commas;
use ec_wire::runs::{self, OfferedCommand, RunRequest};

use self::output::Results;
use super::delegation::stopped;
use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Run a command of a service on nodes, or list its commands
///
/// Services declare their commands in services.toml, and those with units also have status, journal and restart. A
/// command runs on all selected nodes at once, and nodes without the service are left out. restart goes from node to
/// node, and stops at the first failure. The exit status is 1 if a node fails or does not answer, or if none has the
/// service. If you interrupt it, a running command finishes, and no further node begins.
#[derive(clap::Args, Debug)]
#[command(override_usage = "eccfg run <SERVICE> [COMMAND] [NAME=VALUE]... [OPTIONS]")]
#[command(after_help = "Examples:
  eccfg run postfix
  eccfg run postfix flush --group relays
  eccfg run postfix hold id=4AA11F --node mx2
  eccfg run nginx restart --all")]
pub struct Args {
    /// The service
    #[arg(value_name = "SERVICE")]
    service: String,
    /// Its command [default: list the commands]
    #[arg(value_name = "COMMAND")]
    command: Option<String>,
    /// The values of the command
    #[arg(value_name = "NAME=VALUE")]
    values: Vec<String>,
    /// These nodes
    #[arg(long = "node", value_name = "NODE", num_args = 1.., conflicts_with_all = ["group", "all"])]
    nodes: Vec<String>,
    /// The nodes of this group
    #[arg(long, value_name = "GROUP", conflicts_with = "all")]
    group: Option<String>,
    /// All nodes
    #[arg(long)]
    all: bool,
    /// Only the nodes of this subcluster
    #[arg(long, value_name = "NAME")]
    subcluster: Option<String>,
    /// Run it on so many nodes at a time [default: all]; restart always takes one
    #[arg(long, value_name = "NUMBER", requires = "command")]
    at_a_time: Option<NonZeroUsize>,
    /// Let restart start a service that was stopped, and load edits by hand. It needs `control`
    #[arg(long, requires = "command")]
    force: bool,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let request = request(args)?;
    let client = cx.connect_as(Access::User).await?;
    if args.command.is_none() {
        return list(&client, &request, cx).await;
    }

    let is_restart = request.command == runs::RESTART;
    let at_a_time = if is_restart { Some(NonZeroUsize::MIN) } else { args.at_a_time };
    let mut results = Results::default();
    let ended = tokio::select! {
        biased;
        () = stopped() => Err(CommandError::failed("interrupted; a running command finishes on its node")),
        ended = run_turns(&client, &request, at_a_time, &mut results, cx) => ended,
    };
    results.print(cx)?;
    finish(&request, &results, ended, cx)
}

fn request(args: &Args) -> Result<RunRequest, CommandError> {
    // --node takes all words that follow it, and no node has a `=` in its name.
    let (late_values, nodes): (Vec<_>, Vec<_>) = args.nodes.iter().cloned().partition(|word| word.contains('='));
    if args.command.is_some() && nodes.is_empty() && args.group.is_none() && !args.all {
        return Err(CommandError::usage("no node is selected", "add --node NODE, --group GROUP or --all"));
    }
    if args.command.as_deref() == Some(runs::RESTART) && args.at_a_time.is_some_and(|number| number.get() > 1) {
        return Err(CommandError::usage("restart runs on one node at a time", "leave out --at-a-time"));
    }
    let mut values = BTreeMap::new();
    for word in args.values.iter().chain(&late_values) {
        let hint = format!("`eccfg run {}` shows the values of each command", args.service);
        let Some((name, value)) = word.split_once('=') else {
            return Err(CommandError::usage(format!("{word:?} is not NAME=VALUE"), hint));
        };
        if values.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(CommandError::usage(format!("{name} has two values"), hint));
        }
    }
    Ok(RunRequest {
        service: args.service.clone(),
        command: args.command.clone().unwrap_or_default(),
        values,
        nodes: nodes.iter().flat_map(|names| names.split(',')).map(str::to_owned).collect(),
        group: args.group.clone(),
        subcluster: args.subcluster.clone(),
        all: args.all,
        force: args.force,
        hold: false,
        dry_run: false,
    })
}

async fn list(client: &ConfigClient, request: &RunRequest, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let commands = client.service_commands(request).await?;
    if commands.is_empty() {
        let error = CommandError::failed(format!("no selected node has a command of {} for you", request.service));
        return Err(error.or_hint("only the services of services.toml have commands; `eccfg service list` lists them"));
    }
    if cx.ui.json() {
        cx.ui.json_document(&commands)?;
        return Ok(0);
    }
    cx.ui.lines(table(&["COMMAND", "VALUES", "NODES"], commands.iter().map(row)).lines())?;
    Ok(0)
}

fn row(offered: &OfferedCommand) -> Vec<String> {
    let values: Vec<String> = offered.arguments.iter().map(|(name, pattern)| format!("{name}={pattern}")).collect();
    let remark = if offered.allowed { "" } else { " (not allowed)" };
    vec![offered.command.clone(), values.join(" "), format!("{}{remark}", names(&offered.nodes))]
}

/// Runs the command on all nodes at once, or on so many at a time.
async fn run_turns(
    client: &ConfigClient,
    request: &RunRequest,
    at_a_time: Option<NonZeroUsize>,
    results: &mut Results,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let Some(at_a_time) = at_a_time else {
        let started = client.start_run(request).await?;
        return results.follow(client, &started, cx).await;
    };
    // If the request is wrong for the last node, it must not run on the first.
    let nodes = client.start_run(&RunRequest { dry_run: true, ..request.clone() }).await?.nodes;
    results.not_begun.extend(nodes.iter().cloned());
    for turn in nodes.chunks(at_a_time.get()) {
        // As in a rollout, the first node shows whether the program survives its start.
        let hold = request.command == runs::RESTART && results.done.is_empty() && turn.last() != nodes.last();
        let started = client.start_run(&RunRequest { nodes: turn.to_vec(), hold, ..request.clone() }).await?;
        results.follow(client, &started, cx).await?;
        if request.command != runs::RESTART {
            continue;
        }
        if !results.failed.is_empty() {
            break;
        }
        if results.done.contains(&turn[0]) {
            cx.ui.progress(format!("{}: done", turn[0]))?;
            cx.ui.flush()?;
        }
    }
    Ok(())
}

/// Reports which nodes are done. `ended` is an error if the turns were cut short.
fn finish(
    request: &RunRequest,
    results: &Results,
    ended: Result<(), CommandError>,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    let Results { done, failed, .. } = results;
    if let Err(error) = ended {
        if !results.summary().is_empty() {
            cx.ui.warning(results.summary());
        }
        return Err(error);
    }
    if failed.is_empty() && done.is_empty() {
        return Err(CommandError::failed(format!("no selected node has the service {}", request.service)));
    }
    if failed.is_empty() {
        cx.ui.note(format!("done on {}", names(done)));
        return Ok(0);
    }
    if request.command == runs::RESTART {
        let error = CommandError::failed(format!("restart {}", results.summary()));
        if results.not_begun.is_empty() {
            return Err(error);
        }
        let others = Vec::from_iter(results.not_begun.iter().map(String::as_str)).join(" ");
        let command = format!("eccfg run {} restart --node {others}", request.service);
        return Err(error.or_hint(&format!("if the failure concerns no other node, go on with `{command}`")));
    }
    let asked = done.len() + failed.len();
    Err(CommandError::failed(format!("{} of {asked} nodes failed: {}", failed.len(), output::all_names(failed))))
}

/// Names the first nodes, and counts the others.
fn names<'a>(nodes: impl IntoIterator<Item = &'a String>) -> String {
    with_commas(&nodes.into_iter().collect::<Vec<_>>())
}
