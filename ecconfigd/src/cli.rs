//! The command line of `ecconfigd`.

pub mod init;
pub mod join;
mod new_server;
mod restore;
mod run;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};
use ec_daemon::command_line::{self, Failure};
use ec_daemon::telemetry::{self, TelemetryOptions};
use ec_wire::error::Chain;

/// The configuration server: git repositories, JSON API and watch streams for a cluster of nodes.
#[derive(Debug, Parser)]
#[command(
    name = "ecconfigd",
    bin_name = "ecconfigd",
    version,
    infer_long_args = true,
    disable_help_subcommand = true,
    after_help = "Exit status: 0 done, 1 failed, 2 wrong usage, 3 conflict."
)]
struct Cli {
    #[command(flatten)]
    telemetry: TelemetryOptions,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Init(init::Init),
    Join(join::Join),
    Restore(restore::Args),
    Run(run::Run),
}

/// The command line, for completions and manual pages.
pub fn command() -> clap::Command {
    Cli::command()
}

/// Runs `ecconfigd` as a program. `args` are its arguments, with or without the program's name in front.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut args: Vec<OsString> = args.into_iter().collect();
    let named = args.first().is_some_and(|first| Path::new(first).file_name().is_some_and(|name| name == "ecconfigd"));
    if !named {
        args.insert(0, "ecconfigd".into());
    }
    command_line::main(args, dispatch)
}

fn dispatch(cli: Cli) -> Result<(), Failure> {
    telemetry::init(&cli.telemetry).map_err(|error| Failure::new(Chain(&error).to_string()).usage())?;
    // The working memory of a password's hash counts as a large block. zlib's does not, because every commit needs it.
    ec_daemon::os::heap::limit(4, 1 << 20);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(format!("cannot start threads: {error}")))?;
    match cli.command {
        Command::Init(options) => runtime.block_on(init::run(options)),
        Command::Join(options) => runtime.block_on(join::run(options)),
        Command::Restore(args) => runtime.block_on(restore::run(args)),
        Command::Run(options) => runtime.block_on(run::run(options, &cli.telemetry.log)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn command_line_definition_is_valid() {
        Cli::command().debug_assert();
    }
}
