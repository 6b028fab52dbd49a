//! The command line: `duravip run` is the daemon; all other commands call its control socket.

mod print;

use std::ffi::OsString;
use std::fs::File;
use std::io::{IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory as _, Parser, Subcommand, ValueEnum};
use ec_daemon::command_line::{self, Failure};
use ec_daemon::control;
use ec_daemon::http_server::MetricsOptions;
use ec_daemon::os::shutdown::Shutdown;
use ec_daemon::subscription::DaemonOptions;
use ec_daemon::telemetry::{self, TelemetryOptions};
use ec_wire::daemons::duravip::Simulation;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::daemon::addresses::guard;
use crate::daemon::{self, PROGRAM};
use crate::import;

/// Virtual addresses that always have exactly one living owner
#[derive(Debug, Parser)]
#[command(name = "duravip", version)]
struct Cli {
    /// Print results as JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs the daemon
    Run(Run),
    /// Shows addresses, owners and states; `show tables` adds details
    Show {
        /// `tables`: also candidates, reasons and versions
        what: Option<ShowWhat>,
    },
    /// Lists the members
    Members,
    /// Lists the members, for scripts that were written for Momentum
    Cluster {
        /// `membership`
        what: ClusterWhat,
    },
    /// Moves an address and keeps it there: move ADDRESS to NODE
    #[command(after_help = "Examples:
  duravip move 192.0.2.25 to mx2")]
    Move {
        /// The address, or its name
        address: String,
        /// The word `to`
        to: To,
        /// The node
        node: String,
    },
    /// Removes the pin of an address that was moved
    #[command(after_help = "Examples:
  duravip unpin 192.0.2.25")]
    Unpin {
        /// The address, or its name
        address: String,
    },
    /// Assigns an address although a host outside the cluster answers for it
    Take {
        /// The address, or its name
        address: String,
    },
    /// Moves all addresses off a node
    #[command(after_help = "Examples:
  duravip drain mx1")]
    Drain {
        /// The node
        node: String,
        /// Does not ask on a terminal if no other node can serve an address
        #[arg(long)]
        yes: bool,
    },
    /// Lets a drained node own addresses again
    Undrain {
        /// The node
        node: String,
    },
    /// Moves addresses back now to nodes that have recovered
    Rebalance,
    /// Lets the remaining members continue after a majority is permanently lost
    ///
    /// First delete the lost members from global/cluster.toml. Their machines must be off, and must be wiped before
    /// they boot again: otherwise an address may get two owners. The command refuses while one of them answers, and
    /// waits until their leases have expired.
    #[command(after_help = "Examples:
  duravip recover
  duravip recover --yes")]
    Recover {
        /// Confirm that the lost machines are off for good; without it, the command only checks and warns
        #[arg(long)]
        yes: bool,
    },
    /// Announces all addresses again: announce view
    Announce {
        /// `view`
        what: AnnounceWhat,
    },
    /// Lists the hardware addresses of the cluster: arp show
    Arp {
        /// `show`
        what: ArpWhat,
    },
    /// Explains why an address has its owner
    #[command(after_help = "Examples:
  duravip explain 192.0.2.25")]
    Explain {
        /// The address, or its name
        address: String,
    },
    /// Shows what would move if a node failed
    #[command(after_help = "Examples:
  duravip simulate --without mx1")]
    Simulate {
        /// The node
        #[arg(long, value_name = "NODE")]
        without: String,
    },
    /// Lists the events on this node
    History {
        /// How many entries
        #[arg(long, short = 'n', default_value_t = 50)]
        count: u64,
    },
    /// Turns the logging of every event on or off
    Debug {
        /// on or off
        to: Switch,
    },
    /// Prints the daemon's metrics
    Metrics,
    /// Translates a keepalived configuration into duravip.toml, and lists what has no counterpart
    Import(Import),
    /// The guard process, started by the daemon
    #[command(name = guard::COMMAND, hide = true)]
    Guard,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum ShowWhat {
    Tables,
}
#[derive(Debug, Clone, Copy, ValueEnum)]
enum ClusterWhat {
    Membership,
}
#[derive(Debug, Clone, Copy, ValueEnum)]
enum To {
    To,
}
#[derive(Debug, Clone, Copy, ValueEnum)]
enum AnnounceWhat {
    View,
}
#[derive(Debug, Clone, Copy, ValueEnum)]
enum ArpWhat {
    Show,
}
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Switch {
    On,
    Off,
}

#[derive(Debug, clap::Args)]
struct Run {
    #[command(flatten)]
    daemon: DaemonOptions,
    /// The subcluster in which this witness votes, if that is not its own
    #[arg(long, value_name = "SUBCLUSTER")]
    votes_in: Option<String>,
    #[command(flatten)]
    metrics: MetricsOptions,
    #[command(flatten)]
    telemetry: TelemetryOptions,
}

#[derive(Debug, clap::Args)]
struct Import {
    /// Such as /etc/keepalived/keepalived.conf
    file: PathBuf,
    /// The file to write, which must not exist; `-` prints it
    #[arg(long, short, value_name = "FILE", default_value = "duravip.toml")]
    output: PathBuf,
    /// This machine's name in global/cluster.toml, if it is not the host name
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// The value of keepalived's option -i, which selects conditional lines
    #[arg(long, value_name = "ID")]
    config_id: Option<String>,
}

/// The command line, for completions and manual pages.
pub fn command() -> clap::Command {
    Cli::command()
}

/// Runs `duravip` as a program. `args` start with the program's name.
pub fn main(args: Vec<OsString>) -> ExitCode {
    command_line::main(args, |cli: Cli| match cli.command {
        Command::Guard => guard::main().map_err(|error| Failure::new(format!("the guard: {error}"))),
        Command::Run(options) => run(&options),
        Command::Import(options) => run_import(&options, cli.json),
        command => call_daemon(&command, cli.json),
    })
}

fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()
}

fn run(options: &Run) -> Result<(), Failure> {
    telemetry::init(&options.telemetry).map_err(|error| Failure::of(&error).usage())?;
    let runtime = runtime()?;
    let ran = runtime.block_on(async {
        let votes_in = options.votes_in.clone();
        daemon::run(&options.daemon, votes_in, options.metrics, &Shutdown::on_signals()?).await
    });
    // Blocking calls have nothing left to finish that matters.
    runtime.shutdown_timeout(Duration::from_millis(200));
    ran.map_err(|error| Failure::new(format!("{error:#}")))
}

fn run_import(options: &Import, as_json: bool) -> Result<(), Failure> {
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let host = host.split('.').next().unwrap_or_default();
    let node = options.node.as_deref().unwrap_or(host);
    let imported = import::import(&options.file, node, options.config_id.as_deref().unwrap_or(host));
    let import::Imported { document, notes, is_empty } = imported.map_err(|error| Failure::of(&error))?;
    if is_empty {
        let notes: String = notes.iter().map(|note| format!("\n  {note}")).collect();
        let message = format!("{} has no vrrp_instance with an address{notes}", options.file.display());
        return Err(Failure::new(message).hint("nothing was written"));
    }
    let printed = options.output == Path::new("-");
    if !printed {
        let created = File::options().write(true).create_new(true).open(&options.output);
        created.and_then(|mut file| file.write_all(document.as_bytes())).map_err(|error| {
            Failure::new(format!("cannot write {}: {error}", options.output.display()))
                .hint("--output FILE writes another file, and --output - prints the result")
        })?;
    }
    let text = match (as_json, printed) {
        (true, _) => format!("{:#}\n", json!({ "document": document, "notes": notes })),
        (false, true) => document + &notes.iter().map(|note| format!("# {note}\n")).collect::<String>(),
        (false, false) => {
            let notes: String = notes.iter().map(|note| format!("  {note}\n")).collect();
            let title = if notes.is_empty() { "" } else { "Please check:\n" };
            format!("{} written\n{title}{notes}", options.output.display())
        }
    };
    let _ = std::io::stdout().write_all(text.as_bytes());
    Ok(())
}

/// The control command and arguments for a command line.
fn request(command: &Command) -> (&'static str, Value) {
    let admin =
        |order: &str, address: &str, node: &str| ("order", json!({ "order": order, "address": address, "node": node }));
    match command {
        Command::Show { .. } => ("show", Value::Null),
        Command::Members | Command::Cluster { .. } => ("members", Value::Null),
        Command::Move { address, node, .. } => admin("move", address, node),
        Command::Unpin { address } => admin("unpin", address, ""),
        Command::Take { address } => admin("take", address, ""),
        Command::Drain { node, .. } => admin("drain", "", node),
        Command::Undrain { node } => admin("undrain", "", node),
        Command::Rebalance => admin("rebalance", "", ""),
        Command::Announce { .. } => admin("announce", "", ""),
        Command::Recover { yes } => ("recover", json!({ "yes": yes })),
        Command::Arp { .. } => ("arp", Value::Null),
        Command::Explain { address } => ("explain", json!({ "address": address })),
        Command::Simulate { without } => ("simulate", json!({ "without": without })),
        Command::History { count } => ("history", json!({ "count": count })),
        Command::Debug { to } => ("debug", json!({ "on": *to == Switch::On })),
        Command::Metrics | Command::Run(_) | Command::Guard | Command::Import(_) => ("metrics", Value::Null),
    }
}

/// Asks before a drain takes an address down. If the simulation fails, the drain itself reports the reason.
fn confirm_drain(node: &str) -> Result<(), Failure> {
    let (name, args) = request(&Command::Simulate { without: node.to_owned() });
    let Ok(reply) = runtime()?.block_on(control::call(PROGRAM, name, args)) else { return Ok(()) };
    let Simulation { moves, .. } = read(reply)?;
    let lost: Vec<&str> = moves.iter().filter(|one| one.to.is_none()).map(|one| one.address.as_str()).collect();
    let Some(example) = lost.first() else { return Ok(()) };
    let more = if lost.len() > 1 { format!(" and {} more", lost.len() - 1) } else { String::new() };
    let _ = write!(std::io::stderr(), "No other node can serve {example}{more}. Drain {node} all the same? [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    if ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        return Ok(());
    }
    Err(Failure::new(format!("{node} is not drained"))
        .hint(format!("`duravip explain {example}` says why the others cannot serve it; one may still be drained")))
}

fn call_daemon(command: &Command, as_json: bool) -> Result<(), Failure> {
    let has_person = !as_json
        && std::io::stdin().is_terminal()
        && std::io::stdout().is_terminal()
        && std::io::stderr().is_terminal();
    if has_person && let Command::Drain { node, yes: false } = command {
        confirm_drain(node)?;
    }
    let (name, args) = request(command);
    let reply = runtime()?.block_on(control::call(PROGRAM, name, args))?;
    let text = match command {
        _ if as_json => format!("{reply:#}\n"),
        Command::Show { what: Some(ShowWhat::Tables) } => print::tables(&read(reply)?),
        Command::Show { .. } => print::show(&read(reply)?),
        Command::Members | Command::Cluster { .. } => print::members(&read(reply)?),
        Command::Arp { .. } => print::arp(&read(reply)?),
        Command::Explain { .. } => print::explain(&read(reply)?),
        Command::Simulate { .. } => print::moves(&read(reply)?),
        Command::History { .. } => print::history(&read(reply)?),
        Command::Metrics => read(reply)?,
        Command::Debug { .. } => print::debugging(read(reply)?),
        Command::Move { .. } => print::moved(&read(reply)?),
        Command::Drain { .. } => print::drained(&read(reply)?),
        Command::Recover { .. } => print::recovered(&read(reply)?),
        _ => print::done(&read(reply)?),
    };
    // A closed pipe is not an error.
    let _ = std::io::stdout().write_all(text.as_bytes());
    Ok(())
}

fn read<T: DeserializeOwned>(reply: Value) -> Result<T, Failure> {
    T::deserialize(reply).map_err(|error| Failure::new(format!("the daemon sent a malformed response: {error}")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_command_line_parses() {
        Cli::command().debug_assert();
        for line in [
            "show",
            "show tables",
            "move 10.1.1.1 to n2",
            "drain n1",
            "announce view",
            "arp show",
            "cluster membership",
            "simulate --without n1 --json",
            "history -n 3",
            "debug on",
            "explain mx-1",
            "--json members",
            "import keepalived.conf --output -",
        ] {
            let words = ["duravip"].into_iter().chain(line.split(' '));
            Cli::try_parse_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
        assert!(Cli::try_parse_from(["duravip", "move", "10.1.1.1", "from", "n2"]).is_err());
    }
}
