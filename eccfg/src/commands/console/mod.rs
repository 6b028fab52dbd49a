//! `eccfg console`.

mod completion;

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::path::Path;
use std::time::Duration;

use ec_client::linked_agent::LinkedAgent;
use ec_daemon::client::Credentials;
use ec_daemon::command_line::history_file;
use ec_daemon::delegation;
use rustyline::Editor;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;

use super::Command;
use crate::client::ConfigClient;
use crate::commands::cli::{self, Cli};
use crate::connect::Access;
use crate::context::Context;
use crate::error::{self, CommandError};
use crate::settings::{Login, Secret};
use completion::Completion;

const PROMPT: &str = "eccluster> ";
/// A command that is interrupted may first end what it has begun on the nodes.
const INTERRUPT_TIMEOUT: Duration = Duration::from_secs(2);

/// What administrators of Momentum type, and its present form.
const ALIASES: &[(&str, &str)] = &[("show cluster membership", "membership"), ("version", "info")];

const HELP: &str = "\
broadcast COMMAND…                a command for the programs of all nodes; `broadcast help` lists them
subcluster broadcast NAME COMMAND…
unicast NODE COMMAND…
retrieve COMMAND…                 the kept answers; also `subcluster retrieve`, `retrieve_node`, `flush control cache`
membership                        the nodes
info                              the cluster
quit                              leave (Ctrl-D)
Every other command of eccfg works, too: `commit --help` explains one.";

/// An interactive prompt for all commands, with completion and history
///
/// Logs in once. Every line is an eccfg command without the word eccfg. Without a terminal, standard input is executed
/// line by line, and the exit status is 1 if a line failed.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg console")]
pub struct Args {}

/// What follows a line.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    /// The exit status of the line's command.
    Continue(u8),
    Quit,
}

pub async fn run(_: &Args, agent: LinkedAgent, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = log_in(cx).await?;
    // Also proves that the login is right.
    let nodes = client.nodes().await?.into_iter().map(|node| node.name).collect();
    if std::io::stdin().is_terminal() { interact(nodes, agent, cx).await } else { execute_input(agent, cx).await }
}

/// Connects, and keeps a login that was typed for the commands that follow.
async fn log_in(cx: &mut Context<'_>) -> Result<ConfigClient, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    if let (Credentials::Basic { username, password }, Some(settings)) = (client.api().credentials(), &mut cx.settings)
    {
        settings.username = Some(username.clone());
        settings.login = Login::Password(Secret::new(password.as_str()));
    }
    Ok(client)
}

async fn execute_input(agent: LinkedAgent, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let (mut status, mut line) = (0, String::new());
    loop {
        line.clear();
        // Not locked for longer: a command may read a secret from the next line.
        let read = std::io::stdin().read_line(&mut line);
        if read.map_err(|error| CommandError::io("read", Path::new("standard input"), error))? == 0 {
            return Ok(status);
        }
        match execute(line.trim_start_matches('\u{feff}'), agent, cx).await {
            Next::Continue(0) => {}
            Next::Continue(_) => status = error::FAILED,
            Next::Quit => return Ok(status),
        }
    }
}

async fn interact(nodes: Vec<String>, agent: LinkedAgent, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let failed = |error: ReadlineError| CommandError::caused_by("the terminal cannot be used", error);
    let config = rustyline::Config::builder().max_history_size(2_000).map_err(failed)?;
    let config = config.completion_type(rustyline::CompletionType::List).build();
    let mut editor: Editor<Completion, FileHistory> = Editor::with_config(config).map_err(failed)?;
    editor.set_helper(Some(Completion::new(nodes)));
    let history = history_file("eccfg");
    if let Some(path) = &history {
        let _ = editor.load_history(path);
    }
    loop {
        match editor.readline(PROMPT) {
            Ok(line) => {
                // A secret does not belong into a file. Long options may have one hyphen.
                if !line.contains("-password") && !line.contains("-token") {
                    let _ = editor.add_history_entry(line.trim());
                }
                if execute(&line, agent, cx).await == Next::Quit {
                    break;
                }
            }
            // Ctrl-C discards an incomplete line, as in other shells.
            Err(ReadlineError::Interrupted) => {}
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(failed(error)),
        }
    }
    if let Some(path) = &history {
        let _ = editor.save_history(path);
    }
    Ok(0)
}

/// Executes a line and prints its error.
async fn execute(line: &str, agent: LinkedAgent, cx: &mut Context<'_>) -> Next {
    let (json, quiet) = (cx.ui.json(), cx.ui.quiet());
    let next = match execute_line(line, agent, cx).await {
        Ok(next) => next,
        Err(error) => Next::Continue(error::report(&error, cx.ui)),
    };
    // A line's options are its own.
    cx.ui.set_json(json);
    cx.ui.set_quiet(quiet);
    next
}

async fn execute_line(line: &str, agent: LinkedAgent, cx: &mut Context<'_>) -> Result<Next, CommandError> {
    let line = line.trim();
    let line = ALIASES.iter().find(|(alias, _)| *alias == line).map_or(line, |(_, meant)| meant);
    match line {
        // Scripts have comments.
        _ if line.is_empty() || line.starts_with('#') => return Ok(Next::Continue(0)),
        "quit" | "exit" => return Ok(Next::Quit),
        "help" => {
            cx.ui.line(HELP)?;
            return Ok(Next::Continue(0));
        }
        _ => {}
    }
    let words = delegation::split(line)
        .map_err(|failure| CommandError::Usage { message: failure.message, hint: failure.hint })?;
    let Cli { common, command } = match cli::parse(words.into_iter().map(OsString::from), cx.ui) {
        Ok(cli) => cli,
        Err(status) => return Ok(Next::Continue(status)),
    };
    if matches!(command, Command::Console(_) | Command::Agent(_)) {
        return Err(CommandError::usage("this command cannot run inside the console", "run it in a shell"));
    }
    let has_login = common.username.is_some() || common.password.is_some() || common.token.is_some();
    if has_login || !common.server.is_empty() || common.wc.is_some() {
        let hint = "leave the console, and pass the option to `eccfg console`";
        return Err(CommandError::usage("server, login and working copy are those of the console", hint));
    }
    cx.ui.set_json(common.json || cx.ui.json());
    cx.ui.set_quiet(common.quiet || cx.ui.quiet());
    let interrupted = async {
        let _ = tokio::signal::ctrl_c().await;
        tokio::time::sleep(INTERRUPT_TIMEOUT).await;
    };
    // Boxed, because this command runs others.
    let running = Box::pin(super::run(command, agent, cx));
    tokio::select! {
        status = running => status.map(Next::Continue),
        () = interrupted => Err(CommandError::failed("interrupted")),
    }
}
