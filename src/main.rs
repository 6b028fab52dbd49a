//! `eccluster`: all programs of the cluster in one binary. The name of the link that it is called through, or
//! the first argument, selects the program. `eccluster up` runs a cluster on this machine.

mod init;
mod install;
mod join;
mod links;
mod new_node;
mod reload;
mod up;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use config_plan::templates;
use ec_agent::isolate;
use ec_daemon::control::record_panics;
use ec_daemon::{command_line, relocation};

/// A program in this binary. `main` takes the arguments, beginning with the program's name.
pub(crate) struct Program {
    pub(crate) name: &'static str,
    main: fn(Vec<OsString>) -> ExitCode,
    /// Its command line, for manual pages and completions.
    command: fn() -> clap::Command,
}

/// All programs; `install` and `install-links` create a link for each.
pub(crate) const PROGRAMS: &[Program] = &[
    Program { name: "ecconfigd", main: ecconfigd::main, command: ecconfigd::cli::command },
    Program { name: "eccfg", main: eccfg_main, command: eccfg::cli::command },
    Program { name: "duravip", main: duravip::main, command: duravip::command },
    Program {
        name: "logd",
        main: |args| logd::main(args, || Box::pin(eccfg::stored_login())),
        command: logd::cli::command,
    },
    Program { name: "cidr", main: cidr::main, command: cidr::command },
    Program { name: "jlogctl", main: logd::jlogctl, command: logd::jlogctl::command },
];

/// A git-backed configuration cluster and the programs that follow it, in one binary.
#[derive(Parser)]
#[command(
    name = "eccluster",
    version,
    after_help = "Programs: ecconfigd (the server), eccfg (the command line and the agent), duravip (virtual addresses), logd (logs), cidr (counts per address), jlogctl (journals).\nCall one as `eccluster PROGRAM …`, or through a link of its name."
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Init(init::Options),
    Join(join::Options),
    Leave(eccfg::commands::leave::Args),
    Up(up::Options),
    Install(install::Options),
    InstallLinks(links::Options),
    #[command(hide = true)]
    Reload(reload::Options),
    #[command(flatten)]
    Internal(up::Internal),
}

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    if arguments.get(1).is_some_and(|first| first == templates::WORKER_ARGUMENT) && chosen_program(&arguments).is_none()
    {
        return config_plan::worker_main(arguments.get(2));
    }
    templates::use_workers();
    if let Some((program, rest)) = chosen_program(&arguments) {
        record_panics(program.name);
        let status = (program.main)(rest);
        templates::end_idle_workers();
        return match relocation::restart_if_moved() {
            Ok(()) => status,
            Err(error) => command_line::Failure::new(format!("cannot start anew after the move: {error}")).report(),
        };
    }
    record_panics("eccluster");
    let meant = misspelt_program(&arguments);
    let arguments = match command_line::parse::<Arguments>(arguments) {
        Ok(Some(arguments)) => arguments,
        Ok(None) => return ExitCode::SUCCESS,
        Err(refusal) => return command_line::Failure { hint: meant.or(refusal.hint), ..refusal }.report(),
    };
    match arguments.command {
        Command::Init(options) => new_node::main(init::run(options)),
        Command::Join(options) => new_node::main(join::run(options)),
        Command::Leave(args) => eccfg::commands::leave::main(&args),
        Command::Up(options) => up::main(options),
        Command::Install(options) => install::main(&options),
        Command::InstallLinks(options) => links::main(&options),
        Command::Reload(options) => {
            reload::main(&options).map_or_else(|failure| failure.report(), |()| ExitCode::SUCCESS)
        }
        Command::Internal(internal) => up::internal(internal),
    }
}

/// Runs `eccfg`, or a helper that the agent starts under that name. Neither help nor completions mention the helpers.
fn eccfg_main(arguments: Vec<OsString>) -> ExitCode {
    match arguments.get(1).and_then(|first| first.to_str()) {
        Some(isolate::NAME) => isolate::run(&arguments[1..]).into(),
        Some(agent_recipes::NAME) => agent_recipes::run(&arguments[2..]).into(),
        _ => eccfg::main(arguments, ec_agent::LINKED),
    }
}

/// Returns a hint if the first argument resembles a program. clap knows only the other commands.
fn misspelt_program(arguments: &[OsString]) -> Option<String> {
    let names: Vec<&str> = PROGRAMS.iter().map(|program| program.name).collect();
    ec_daemon::usage::suggestion(arguments.get(1)?.to_str()?, &names)
}

/// The program that the arguments select, and its own arguments, beginning with its name.
fn chosen_program(arguments: &[OsString]) -> Option<(&'static Program, Vec<OsString>)> {
    let named =
        |name: &OsString| PROGRAMS.iter().find(|program| Path::new(name).file_name() == Some(program.name.as_ref()));
    if let Some(program) = arguments.first().and_then(named) {
        return Some((program, arguments.to_vec()));
    }
    let program = PROGRAMS.iter().find(|program| arguments.get(1).is_some_and(|name| name == program.name))?;
    Some((program, arguments[1..].to_vec()))
}
