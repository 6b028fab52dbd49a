//! The command line of `logd`.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};
use ec_daemon::command_line::{self, Failure};
use ec_daemon::telemetry::{self, TelemetryOptions};

use crate::commands::{
    Login, accept_loss, check_mount, consume, count, former_files, grep, logs, read, send, subscriber, trace,
};
use crate::daemon::Run;

/// Durable logs: journals on every node, aggregated files on managers.
#[derive(Debug, Parser)]
#[command(
    name = "logd",
    bin_name = "logd",
    version,
    disable_help_subcommand = true,
    after_help = "Exit status: 0 done, 1 failed, 2 wrong usage."
)]
struct Cli {
    #[command(flatten)]
    telemetry: TelemetryOptions,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Run(Box<Run>),
    Send(send::Send),
    Logs(logs::Logs),
    Cat(read::Cat),
    Tail(read::Tail),
    Grep(grep::Grep),
    Count(count::Count),
    Trace(trace::Trace),
    Read(consume::Read),
    #[command(subcommand)]
    Subscriber(subscriber::Subscriber),
    CheckMount(check_mount::CheckMount),
    AcceptLoss(accept_loss::AcceptLoss),
    FormerFiles(former_files::FormerFiles),
    /// Print the daemon's metrics in the Prometheus format
    Metrics,
}

/// The command line, for completions and manual pages.
pub fn command() -> clap::Command {
    Cli::command()
}

/// Runs `logd` as a program; `args` start with its name.
pub fn main(args: Vec<OsString>, login: Login) -> ExitCode {
    command_line::main(read::expand_short_tail(args), |cli| dispatch(cli, login))
}

fn dispatch(cli: Cli, login: Login) -> Result<(), Failure> {
    if let Command::CheckMount(command) = cli.command {
        // Must run before threads are started or logging is set up, because it runs this program again.
        return command.run(cli.json);
    }
    let logging = match &cli.command {
        Command::Run(_) => telemetry::init(&cli.telemetry),
        _ => telemetry::init_command(&cli.telemetry),
    };
    logging.map_err(|error| Failure::of(&error).usage())?;
    if matches!(
        cli.command,
        Command::Run(_) | Command::Cat(_) | Command::Tail(_) | Command::Grep(_) | Command::Count(_) | Command::Trace(_)
    ) {
        raise_file_limit();
    }
    let mut builder = match &cli.command {
        Command::Run(_) => {
            // Blocks of lines pass from thread to thread, and each heap would keep the memory of what has passed.
            ec_daemon::os::heap::limit(2, 256 << 10);
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            // Processing lines is cheap; more threads would only cost memory.
            builder.worker_threads(std::thread::available_parallelism().map_or(2, |cores| cores.get().clamp(2, 8)));
            builder
        }
        // A search blocks its thread, also while it asks a server.
        Command::Cat(_) | Command::Grep(_) | Command::Trace(_) => {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder.worker_threads(1);
            builder
        }
        _ => tokio::runtime::Builder::new_current_thread(),
    };
    let runtime = builder.enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(format!("cannot start threads: {error}")))?;
    let json = cli.json;
    let outcome = match cli.command {
        Command::Run(run) => runtime.block_on(run.run()).map_err(|error| Failure::of(&error)),
        Command::Send(command) => runtime.block_on(command.run()),
        Command::Logs(command) => runtime.block_on(command.run(json)),
        Command::Cat(command) => runtime.block_on(command.run(json, login)),
        Command::Tail(command) => runtime.block_on(command.run(json)),
        Command::Grep(command) => runtime.block_on(command.run(json, login)),
        Command::Count(command) => runtime.block_on(command.run(json, login)),
        Command::Trace(command) => runtime.block_on(command.run(json, login)),
        Command::Read(command) => runtime.block_on(command.run(json)),
        Command::Subscriber(command) => runtime.block_on(command.run(json)),
        Command::AcceptLoss(command) => runtime.block_on(command.run(json)),
        Command::FormerFiles(command) => runtime.block_on(command.run(json)),
        Command::Metrics => runtime.block_on(logs::metrics()),
        Command::CheckMount(_) => Ok(()),
    };
    // Do not wait for threads that are blocked on standard input.
    runtime.shutdown_background();
    outcome
}

/// Raises the limit of open files: a manager or a search has a file per log and node open, and the usual soft limit is
/// far below the hard one.
fn raise_file_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE)
        && soft < hard
        && let Err(errno) = setrlimit(Resource::RLIMIT_NOFILE, hard, hard)
    {
        tracing::warn!(%errno, soft, "the limit of open files cannot be raised");
    }
}
