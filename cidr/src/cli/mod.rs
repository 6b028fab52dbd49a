//! The command line of `cidr`.

mod blocks;
mod client;
mod commands;
mod lists;
mod pager;
mod shell;
mod store;
mod trial;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};
use ec_daemon::command_line::{self, Failure};
use ec_daemon::control::ControlError;
use ec_daemon::subscription::DaemonError;
use ec_daemon::telemetry::{self, TelemetryOptions};
use ec_wire::error::Chain;

use crate::daemon::{self, RunOptions};

/// Count events per IP address: run the daemon or query it. Without a command, opens a query shell.
#[derive(Debug, Parser)]
#[command(
    name = "cidr",
    bin_name = "cidr",
    version,
    disable_help_subcommand = true,
    after_help = "Without a command: the shell. Exit status: 0 done, 1 failed, 2 wrong usage or query, 3 conflict."
)]
struct Cli {
    #[command(flatten)]
    client: client::ClientOptions,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    Run(Box<Run>),
    Query(commands::Query),
    Add(commands::Add),
    Count(commands::Count),
    Remove(commands::Remove),
    Series(commands::Series),
    Lookup(lists::Lookup),
    Lists(lists::Lists),
    Block(blocks::Block),
    Unblock(blocks::Unblock),
    Blocks(blocks::Blocks),
    Test(trial::Test),
    Status(commands::Status),
    Maintain(store::Maintain),
    Verify(store::Verify),
    Repair(store::Repair),
    Export(store::Export),
}

/// Run the daemon: count events, store windows and serve queries until stopped.
#[derive(Debug, clap::Args)]
struct Run {
    #[command(flatten)]
    options: RunOptions,
    #[command(flatten)]
    telemetry: TelemetryOptions,
}

/// The command line, for completions and manual pages.
pub fn command() -> clap::Command {
    Cli::command()
}

/// Runs `cidr`. `args` begin with the program's name.
pub fn main(args: Vec<OsString>) -> ExitCode {
    command_line::main(args, dispatch)
}

fn dispatch(cli: Cli) -> Result<(), Failure> {
    let logging = match &cli.command {
        Some(Command::Run(run)) => telemetry::init(&run.telemetry),
        _ => telemetry::init_command(&TelemetryOptions { log: "warn".into(), ..TelemetryOptions::from_env() }),
    };
    logging.map_err(|error| Failure::of(&error).usage())?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(format!("cannot start threads: {error}")))?;
    let client = cli.client;
    match cli.command {
        Some(Command::Run(run)) => runtime.block_on(run_daemon(run.options)),
        Some(Command::Query(command)) => runtime.block_on(command.run(&client)),
        Some(Command::Add(command)) => runtime.block_on(command.run(&client)),
        Some(Command::Count(command)) => runtime.block_on(command.run(&client)),
        Some(Command::Remove(command)) => runtime.block_on(command.run(&client)),
        Some(Command::Series(command)) => runtime.block_on(command.run(&client)),
        Some(Command::Lookup(command)) => runtime.block_on(command.run(&client)),
        Some(Command::Lists(command)) => runtime.block_on(command.run(&client)),
        Some(Command::Unblock(command)) => runtime.block_on(command.run(&client)),
        Some(Command::Block(command)) => runtime.block_on(command.run(&client)),
        Some(Command::Blocks(command)) => runtime.block_on(command.run(&client)),
        Some(Command::Test(command)) => runtime.block_on(command.run(&client)),
        Some(Command::Status(command)) => runtime.block_on(command.run()),
        Some(Command::Maintain(command)) => runtime.block_on(command.run()),
        Some(Command::Verify(command)) => runtime.block_on(command.run()),
        Some(Command::Repair(command)) => command.run(),
        Some(Command::Export(command)) => runtime.block_on(command.run()),
        None => shell::run(&runtime, &client),
    }
}

async fn run_daemon(options: RunOptions) -> Result<(), Failure> {
    daemon::run(options).await.map_err(|error| {
        // Another daemon that has the data directory or the control socket is a conflict.
        let is_conflict = matches!(error.downcast_ref(), Some(DaemonError::Lock(_)))
            || matches!(error.downcast_ref(), Some(ControlError::InUse { .. }));
        let failure = Failure::new(Chain(&*error).to_string());
        if is_conflict { failure.conflict() } else { failure }
    })
}
