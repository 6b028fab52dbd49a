//! `eccfg node facts`.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use config_plan::templates::facts::{self, FILE};
use ec_wire::sync::locked;
use ec_wire::text::printable;
use ec_wire::{CommandEvent, CommandRequest, RevisionSpec};
use repos::{Mode, RepoPath};
use serde_json::Value;

use crate::client::ConfigClient;
use crate::commands::commit::{self, Delivery, RepoPart, Request};
use crate::commands::{delegation, stored};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// For the answers of the agents.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Show the facts of machines, or commit them for templates
///
/// Asks each node's agent for its distribution, names, addresses, hardware and package versions. Templates see only
/// committed facts, in NODE/facts.toml. If a node does not answer, the facts of the others are still committed, and
/// the exit status is 1.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node facts web1
  eccfg node facts --commit")]
pub struct Args {
    /// The nodes [default: all that have an agent]
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Commit the facts that have changed
    #[arg(long)]
    commit: bool,
    /// The commit message
    #[arg(short, long, value_name = "TEXT", requires = "commit")]
    message: Option<String>,
    #[command(flatten)]
    delivery: Delivery,
}

/// The valid answer of a node.
struct Answer {
    facts: Value,
    /// The content of its file.
    text: String,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let client = cx.connect(wc.as_ref(), Access::User).await?;
    let nodes = if args.nodes.is_empty() { with_agents(&client).await? } else { args.nodes.clone() };
    let (answers, status) = ask(&client, &nodes, cx).await?;
    if args.commit {
        let request = changes(&client, &answers).await?;
        if request.repos.is_empty() {
            return Ok(commit::nothing_to_commit(cx)?.max(status));
        }
        let message = args.message.clone().unwrap_or_else(|| "Update the facts of nodes".to_owned());
        return Ok(commit::deliver(&args.delivery, request, message, &client, wc.as_ref(), cx).await?.max(status));
    }
    if cx.ui.json() {
        cx.ui.json_document(&answers.iter().map(|(node, answer)| (node, &answer.facts)).collect::<BTreeMap<_, _>>())?;
        return Ok(status);
    }
    for (node, answer) in &answers {
        format!("# {node}/{FILE}\n{}", answer.text).lines().try_for_each(|line| cx.ui.line(printable(line)))?;
    }
    Ok(status)
}

/// Empty if no agent has reported yet. Then all nodes are asked.
async fn with_agents(client: &ConfigClient) -> Result<Vec<String>, CommandError> {
    let mut nodes = client.nodes().await?;
    nodes.retain(|node| node.reports.iter().any(|report| report.program == "agent"));
    Ok(nodes.into_iter().map(|node| node.name).collect())
}

/// Returns the answers by node, and the exit status.
async fn ask(
    client: &ConfigClient,
    nodes: &[String],
    cx: &mut Context<'_>,
) -> Result<(BTreeMap<String, Answer>, u8), CommandError> {
    let timeout = Some(format!("{}s", TIMEOUT.as_secs()));
    let request = CommandRequest {
        command: "agent facts".into(),
        nodes: nodes.to_vec(),
        all: nodes.is_empty(),
        timeout,
        ..CommandRequest::default()
    };
    let command = client.send_command(&request, true).await?;
    let events = Mutex::new(Vec::new());
    let collect = |event: &CommandEvent, _: &mut Context<'_>| {
        locked(&events).extend(answer_of(event).map(|answer| (event.node.clone(), answer)));
        Ok(())
    };
    let (ended, _) = delegation::watch(client, &command, TIMEOUT, collect, cx).await?;
    let (mut answers, mut has_failed) = (BTreeMap::new(), !ended.failed.is_empty());
    for (node, answer) in locked(&events).drain(..) {
        has_failed |= answer.is_err();
        match answer {
            Ok(answer) => drop(answers.insert(node, answer)),
            Err(reason) => cx.ui.warning(format!("{node} has given no facts: {}", printable(&reason))),
        }
    }
    Ok((answers, has_failed.into()))
}

/// A node's answer is validated here, too: one bad node should not refuse the commit of all.
fn answer_of(event: &CommandEvent) -> Option<Result<Answer, String>> {
    let validated = |given: &Value| -> Result<Answer, String> {
        let text = toml::to_string(given).map_err(|error| error.to_string())?;
        Ok(Answer { facts: facts::parse(FILE, text.as_bytes()).map_err(|mistakes| mistakes.to_string())?, text })
    };
    event.error.clone().map(Err).or_else(|| event.ok.as_ref().map(validated))
}

/// The files that differ, each in the repository of its node.
async fn changes(client: &ConfigClient, answers: &BTreeMap<String, Answer>) -> Result<Request, CommandError> {
    let mut by_repo: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for node in client.nodes().await?.into_iter().filter(|node| answers.contains_key(&node.name)) {
        by_repo.entry(node.subcluster).or_default().push(node.name);
    }
    let mut request = Request::default();
    for (repo, nodes) in by_repo {
        let revision = client.head(&repo).await?.revision;
        let mut part = RepoPart { base: RevisionSpec::Number(revision), changes: Vec::new(), lines: Vec::new() };
        for node in nodes {
            let (name, content) = (format!("{node}/{FILE}"), answers[&node].text.clone().into_bytes());
            let old = client.file(&repo, &name, revision).await?;
            if old.as_ref() != Some(&content) {
                let path = RepoPath::new(name.as_bytes())
                    .map_err(|error| CommandError::caused_by("a node has an invalid name", error))?;
                part.changes.push(stored::file(path, Mode::File.to_string(), content.into()));
                part.lines.push((if old.is_none() { "Adding" } else { "Sending" }, name));
            }
        }
        request.repos.extend(stored::request_of(&repo, part).repos);
    }
    Ok(request)
}
