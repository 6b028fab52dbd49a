//! Commands to the programs of nodes, and their answers: what `broadcast`, `unicast` and `retrieve` share.

pub mod broadcast;
pub mod flush;
pub mod info;
pub mod membership;
pub mod retrieve;
pub mod retrieve_node;
pub mod unicast;

use std::task::Poll;
use std::time::Duration;

use ec_daemon::client::{EventStream, Incoming};
use ec_daemon::control::Declaration;
use ec_daemon::control::programs::{self, PROGRAMS};
use ec_daemon::delegation::{self, ParsedCommand, text};
use ec_wire::text::shell_word;
use ec_wire::units::HumanDuration;
use ec_wire::{AccountRole, CommandEvent, CommandInfo, CommandRequest};
use serde_json::Value;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// How long the servers may take beyond the nodes' timeout. Then the one that keeps the answers is lost.
const GRACE: Duration = Duration::from_secs(15);
/// How long nodes may take, and how long they follow a log.
const TIMEOUT: HumanDuration = HumanDuration::from_secs(10);
const FOLLOW_TIMEOUT: HumanDuration = HumanDuration::from_secs(3600);
/// The widest column of command lines in the help.
const USAGE_CHARS: usize = 44;

/// The command line for the nodes.
#[derive(clap::Args, Debug, Clone)]
pub struct Words {
    /// The program and its command, such as `duravip show`; without a program, all programs of a node answer
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

/// The nodes' deadline.
#[derive(clap::Args, Debug, Clone, Copy)]
pub struct Timeout {
    /// How long the nodes may take [default: 10s, or 1h with the option --follow of a command]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<HumanDuration>,
}

impl Timeout {
    fn of(self, command: &ParsedCommand) -> HumanDuration {
        let default = if command.arguments["follow"] == true { FOLLOW_TIMEOUT } else { TIMEOUT };
        self.timeout.unwrap_or(default)
    }
}

/// Which nodes are asked, and how their answers are printed.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    pub nodes: Vec<String>,
    pub subcluster: Option<String>,
    pub label: Option<String>,
    /// Print the node's name before each line.
    pub with_names: bool,
}

impl Words {
    /// The command line, checked here, so that mistakes cost no request. Scripts write the options of `eccfg`
    /// at the end of a line, too; `--json` may also be one of the command.
    fn line(&self, cx: &mut Context<'_>) -> Result<(String, ParsedCommand), CommandError> {
        let has = |option: &str| self.words.iter().any(|word| word == option);
        let without = |options: &[&str]| {
            let words = self.words.iter().filter(|word| !options.contains(&word.as_str()));
            words.map(|word| shell_word(word)).collect::<Vec<_>>().join(" ")
        };
        if has("--quiet") {
            cx.ui.set_quiet(true);
        }
        if has("--json") {
            cx.ui.set_json(true);
        }
        let mut line = without(&["--quiet"]);
        let mut parsed = delegation::parse(&line);
        if has("--json") && parsed.is_err() {
            line = without(&["--quiet", "--json"]);
            parsed = delegation::parse(&line);
        }
        let command = parsed.map_err(|failure| CommandError::Usage { message: failure.message, hint: failure.hint })?;
        Ok((line, command))
    }

    /// `help`, or `PROGRAM help`: the declared commands, which this program knows.
    fn help(&self) -> Option<Vec<String>> {
        let words: Vec<&str> = self.words.iter().map(String::as_str).collect();
        let (program, named) = match words.as_slice() {
            ["help"] => (None, PROGRAMS.iter().collect()),
            [name, "help"] => (Some(*name), vec![programs::program(name)?]),
            _ => return None,
        };
        let row = |program: &str, declaration: &Declaration| {
            let (usage, help) = (format!("{program}{}", declaration.usage()), declaration.help);
            match usage.chars().count() > USAGE_CHARS {
                true => format!("{usage}\n{:USAGE_CHARS$}  {help}", ""),
                false => format!("{usage:USAGE_CHARS$}  {help}"),
            }
        };
        let of_node = programs::NODE.iter().filter(|_| program.is_none()).map(|declaration| row("", declaration));
        let of_programs = named.into_iter().flat_map(|program| {
            program.own().iter().map(move |declaration| row(&format!("{} ", program.name), declaration))
        });
        Some(of_node.chain(of_programs).collect())
    }
}

/// Sends a command and prints the answers as they arrive. Fails if a node failed or was silent.
pub async fn send(
    words: &Words,
    timeout: Timeout,
    selection: Selection,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    if let Some(help) = words.help() {
        help.iter().try_for_each(|line| cx.ui.line(line))?;
        return Ok(0);
    }
    let (line, parsed) = words.line(cx)?;
    let client = cx.connect_as(Access::User).await?;
    send_line(&client, line, &parsed, timeout, selection, cx).await
}

async fn send_line(
    client: &ConfigClient,
    command: String,
    parsed: &ParsedCommand,
    timeout: Timeout,
    selection: Selection,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    let Selection { nodes, subcluster, label, with_names } = selection;
    let timeout = timeout.of(parsed);
    let mut request =
        CommandRequest { command, nodes, subcluster, label, all: false, timeout: Some(timeout.to_string()) };
    // Only the commands that broadcast come without a selector.
    request.all = !request.has_selector();
    let sent = client.send_command(&request, parsed.declaration.changes).await?;
    follow(client, &sent, timeout.get(), with_names, cx).await
}

/// Prints the answers of a running command. Fails if a node failed or was silent.
async fn follow(
    client: &ConfigClient,
    sent: &CommandInfo,
    timeout: Duration,
    with_names: bool,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    let print = |event: &CommandEvent, cx: &mut Context<'_>| print(sent, event, with_names, cx);
    let (ended, failure) = watch(client, sent, timeout, print, cx).await?;
    finish(&ended.failed, ended.nodes.len(), failure)
}

/// Prints the answers of a running command until it ends. Ctrl-C ends it. Returns the command, and the first failure.
pub async fn watch(
    client: &ConfigClient,
    sent: &CommandInfo,
    timeout: Duration,
    print: impl Fn(&CommandEvent, &mut Context<'_>) -> Result<(), CommandError>,
    cx: &mut Context<'_>,
) -> Result<(CommandInfo, Option<CommandEvent>), CommandError> {
    let mut events = client.command_events(&sent.id);
    let printed = tokio::select! {
        printed = tokio::time::timeout(timeout + GRACE, print_events(&mut events, print, cx)) => printed,
        () = stopped() => {
            client.cancel_command(&sent.id).await?;
            return Err(CommandError::failed("the command was cancelled"));
        }
    };
    match printed {
        Ok(ended) => ended,
        Err(_) => Err(CommandError::failed("the server that collects the answers does not respond")
            .or_hint("the command was sent; send it again to see the answers")),
    }
}

/// Waits until this process is to end: by Ctrl-C, with its terminal, or by `timeout`.
pub(super) async fn stopped() {
    let kinds = [SignalKind::interrupt(), SignalKind::hangup(), SignalKind::terminate()];
    let mut signals: Vec<Signal> = kinds.into_iter().filter_map(|kind| signal(kind).ok()).collect();
    std::future::poll_fn(|cx| match signals.iter_mut().any(|signal| signal.poll_recv(cx).is_ready()) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

async fn print_events(
    events: &mut EventStream,
    print: impl Fn(&CommandEvent, &mut Context<'_>) -> Result<(), CommandError>,
    cx: &mut Context<'_>,
) -> Result<(CommandInfo, Option<CommandEvent>), CommandError> {
    let malformed = |error: serde_json::Error| CommandError::caused_by("an answer cannot be parsed", error);
    let mut failure = None;
    loop {
        match events.next().await? {
            Incoming::Event(event) if event.event == "end" => {
                return serde_json::from_str(&event.data).map(|ended| (ended, failure)).map_err(malformed);
            }
            Incoming::Event(event) => {
                let event: CommandEvent = serde_json::from_str(&event.data).map_err(malformed)?;
                print(&event, cx)?;
                cx.ui.flush()?;
                failure = failure.or(Some(event).filter(|event| event.error.is_some()));
            }
            Incoming::Connected => {}
            Incoming::Lost(error) => tracing::debug!(%error, "the stream of answers was lost"),
        }
    }
}

/// Prints `NODE: answer` for each line of an answer, or one JSON object. Without names there is one node, whose
/// error is that of the command.
fn print(
    command: &CommandInfo,
    event: &CommandEvent,
    with_names: bool,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    if cx.ui.json() {
        return Ok(cx.ui.json_line(event)?);
    }
    if let Some(lacks) = event.ok.as_ref().and_then(only_notes) {
        lacks.iter().for_each(|note| cx.ui.note(format!("{}: {}", event.node, ec_wire::text::printable(note))));
        return Ok(());
    }
    let lines = match (&event.error, event.part.as_ref().or(event.ok.as_ref())) {
        (Some(_), _) if !with_names => Vec::new(),
        // Like an answer, it may have several lines, and anything in them.
        (Some(error), _) => text::raw_lines(&Value::from(match &event.hint {
            Some(hint) => format!("error: {error} ({hint})"),
            None => format!("error: {error}"),
        })),
        // The end of what was streamed. Only a change is worth the word "done".
        (None, Some(Value::Null)) if command.role == AccountRole::Reader => Vec::new(),
        (None, Some(value)) => text::raw_lines(value),
        (None, None) => Vec::new(),
    };
    for line in lines {
        match with_names {
            true => cx.ui.quoted_line(format!("{}: {line}", event.node))?,
            false => cx.ui.quoted_line(line)?,
        }
    }
    Ok(())
}

/// Returns what a manager may lack, if that is all that the end of its search says. It does not belong among the lines.
fn only_notes(answer: &Value) -> Option<Vec<String>> {
    answer.get("has_earlier")?;
    let rest: ec_wire::daemons::logd::Remainder = serde_json::from_value(answer.clone()).ok()?;
    let since = rest.complete_since.map(|time| format!("lines before {time} may be missing"));
    let is_whole = rest.more_since.is_none() && !rest.has_earlier && rest.unread.is_empty();
    is_whole.then(|| rest.lacks.into_iter().chain(since).collect())
}

/// Names the nodes that failed or were silent.
fn finish(failed: &[String], asked: usize, failure: Option<CommandEvent>) -> Result<u8, CommandError> {
    match (failed.len(), asked, failure) {
        (0, ..) => Ok(0),
        (1, 1, Some(CommandEvent { node, error: Some(error), hint, .. })) => {
            Err(CommandError::Failed { message: format!("{node}: {error}"), hint, source: None })
        }
        (count, ..) => Err(CommandError::failed(format!("{count} of {asked} nodes failed: {}", failed.join(", ")))),
    }
}
