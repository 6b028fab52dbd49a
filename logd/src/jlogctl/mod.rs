//! `jlogctl`: inspects and changes a journal's subscribers, segments and records while a daemon may be
//! writing it.
//!
//! It has every flag of jlog's `jlogctl`, the same as commands, and additionally `tail -f`, `check`, `dump` and
//! `import`. Unlike there, a failure has exit status 1, cleaning removes no unread records, and
//! queries write nothing.

mod change;
mod import;
mod show;

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{Args, CommandFactory as _, Parser, Subcommand};
use ec_wire::error::Chain;
use ec_wire::timestamps;
use logd_journal::{JournalError, View};

use crate::jlog::{JlogError, JlogJournal};

/// Inspect and change journals
#[derive(Debug, Parser)]
#[command(
    name = "jlogctl",
    version,
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "Positions are sequence numbers. Exit status: 0 done, 1 failed, 2 wrong usage."
)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    flags: Flags,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

/// The flags of jlog's `jlogctl`. Several are executed in the order of this list.
#[derive(Debug, Args)]
struct Flags {
    /// Add a subscriber that starts at the oldest record
    #[arg(short = 'a', value_name = "SUBSCRIBER")]
    add: Vec<String>,
    /// Erase a subscriber
    #[arg(short = 'e', value_name = "SUBSCRIBER")]
    erase: Vec<String>,
    /// Set the position of this subscriber, with -C
    #[arg(short = 'u', value_name = "SUBSCRIBER", requires = "position")]
    update: Option<String>,
    /// The first sequence number that it should read
    #[arg(short = 'C', value_name = "NUMBER", requires = "update")]
    position: Option<u64>,
    /// Show a subscriber's position, the newest record, and what is unread
    #[arg(short = 'p', value_name = "SUBSCRIBER")]
    positions: Option<String>,
    /// List segments, sizes and pending readers
    #[arg(short = 'l')]
    list: bool,
    /// Like -l, with the sequence numbers in each segment
    #[arg(short = 'i')]
    index: bool,
    /// List subscribers and how far they are behind
    #[arg(short = 's')]
    subscribers: bool,
    /// Remove segments that every subscriber has passed
    #[arg(short = 'c')]
    clean: bool,
    /// Analyse the records
    #[arg(short = 'd')]
    data: bool,
    /// Repair as the daemon does at startup: truncate a partly written tail, restore lost headers; the journal must not
    /// be in use
    #[arg(short = 'r')]
    repair: bool,
    /// Print more
    #[arg(short = 'v')]
    verbose: bool,
    /// The journals
    #[arg(value_name = "DIR", required = true)]
    dirs: Vec<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Command {
    Tail(show::Tail),
    /// Read everything and report damage; exit status 1 if there is any
    Check(Dirs),
    Dump(show::Dump),
    Import(import::Import),
    /// List, add or erase subscribers
    #[command(subcommand)]
    Subscriber(change::SubscriberCommand),
    /// Remove segments that every subscriber has passed (-c)
    Clean(Dirs),
    /// Analyse the records (-d)
    Data(Dirs),
    /// Show a journal's identity and content
    Meta(Dirs),
    /// Repair as the daemon does at startup (-r)
    Repair(Dirs),
    Create(change::Create),
}

#[derive(Debug, Args)]
struct Dirs {
    /// The journals
    #[arg(value_name = "DIR", required = true)]
    dirs: Vec<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Jlog(#[from] JlogError),
    #[error("{} is a directory of the old jlog library", path.display())]
    IsJlog { path: PathBuf },
    #[error("{damaged} of {journals} journals are damaged")]
    Damaged { damaged: usize, journals: usize },
    #[error("cannot write to standard output")]
    Output(#[from] std::io::Error),
}

/// The output of a command, as text or JSON.
struct Printer<'a> {
    out: &'a mut dyn Write,
    json: bool,
}

impl Printer<'_> {
    /// Prints one JSON value per line, or the text.
    fn print(&mut self, value: impl FnOnce() -> serde_json::Value, text: impl AsRef<str>) -> Result<(), Failure> {
        if self.json {
            writeln!(self.out, "{}", value())?;
        } else {
            write!(self.out, "{}", text.as_ref())?;
        }
        Ok(())
    }
}

/// The command line, for completions and manual pages.
pub fn command() -> clap::Command {
    Cli::command()
}

/// Runs a command line, with the program's name first, and returns the exit status.
pub fn run(args: impl IntoIterator<Item = OsString>, out: &mut dyn Write, err: &mut dyn Write) -> u8 {
    let args: Vec<OsString> = args.into_iter().collect();
    let cli = match Cli::try_parse_from(&args) {
        Ok(cli) => cli,
        Err(error) => {
            if !error.use_stderr() {
                // Help and version are not errors, and go to standard output for pipes.
                let _ = write!(out, "{error}");
                return 0;
            }
            let hint = ec_daemon::usage::hint(command(), &args, &error);
            let _ = writeln!(err, "error: {}\nhint: {hint}", ec_daemon::command_line::usage_message(&error));
            return 2;
        }
    };
    let mut printer = Printer { out, json: cli.json };
    let result = match cli.command {
        Some(command) => dispatch(command, &mut printer),
        None => flags(&cli.flags, &mut printer),
    };
    match result.and_then(|()| Ok(printer.out.flush()?)) {
        Ok(()) => 0,
        // The reader of a pipe has exited (`jlogctl dump | head`).
        Err(Failure::Output(error)) if error.kind() == std::io::ErrorKind::BrokenPipe => 0,
        Err(failure) => {
            report(&failure, err);
            1
        }
    }
}

fn report(failure: &Failure, err: &mut dyn Write) {
    let _ = writeln!(err, "error: {}", Chain(failure));
    if let Some(hint) = hint(failure) {
        let _ = writeln!(err, "hint: {hint}");
    }
}

fn hint(failure: &Failure) -> Option<String> {
    match failure {
        Failure::IsJlog { path } => Some(format!("`jlogctl import {}` converts it", path.display())),
        Failure::Journal(JournalError::Lock(_)) => Some("this command needs exclusive access to the journal".into()),
        Failure::Journal(JournalError::NoSubscriber { path, .. }) => {
            Some(format!("`jlogctl -s {}` lists the subscribers", path.display()))
        }
        Failure::Damaged { .. } => Some("readers skip damaged records and get a gap in their place".into()),
        _ => None,
    }
}

fn dispatch(command: Command, printer: &mut Printer<'_>) -> Result<(), Failure> {
    match command {
        Command::Tail(tail) => show::tail(&tail, printer),
        Command::Check(Dirs { dirs }) => show::check(&dirs, printer),
        Command::Dump(dump) => show::dump(&dump, printer),
        Command::Import(import) => import::import(&import, printer),
        Command::Subscriber(command) => change::subscriber(&command, printer),
        Command::Clean(Dirs { dirs }) => dirs.iter().try_for_each(|dir| change::clean(&mut view(dir)?, true, printer)),
        Command::Data(Dirs { dirs }) => dirs.iter().try_for_each(|dir| show::data(&mut view(dir)?, printer)),
        Command::Meta(Dirs { dirs }) => dirs.iter().try_for_each(|dir| show::meta(&mut view(dir)?, printer)),
        Command::Repair(Dirs { dirs }) => dirs.iter().try_for_each(|dir| change::repair(dir, printer)),
        Command::Create(create) => change::create(&create, printer),
    }
}

fn flags(flags: &Flags, printer: &mut Printer<'_>) -> Result<(), Failure> {
    for dir in &flags.dirs {
        // Repair first: it may change the journal's identity, which a view reads only once.
        if flags.repair {
            change::repair(dir, printer)?;
        }
        let mut view = view(dir)?;
        if flags.dirs.len() > 1 && !printer.json {
            writeln!(printer.out, "{}:", dir.display())?;
        }
        flags.add.iter().try_for_each(|name| change::add(&view, name, flags.verbose, printer))?;
        flags.erase.iter().try_for_each(|name| change::erase(&view, name, flags.verbose, printer))?;
        if let (Some(name), Some(position)) = (&flags.update, flags.position) {
            change::set(&mut view, name, position, flags.verbose, printer)?;
        }
        if flags.clean {
            change::clean(&mut view, flags.verbose, printer)?;
        }
        if let Some(name) = &flags.positions {
            show::positions(&mut view, name, printer)?;
        }
        if flags.subscribers {
            show::subscribers(&mut view, printer)?;
        }
        if flags.list || flags.index {
            show::segments(&mut view, flags.index || flags.verbose, printer)?;
        }
        if flags.data {
            show::data(&mut view, printer)?;
        }
        if flags.is_empty() {
            show::meta(&mut view, printer)?;
        }
    }
    Ok(())
}

impl Flags {
    fn is_empty(&self) -> bool {
        let changes =
            !self.add.is_empty() || !self.erase.is_empty() || self.update.is_some() || self.clean || self.repair;
        let shows = self.positions.is_some() || self.list || self.index || self.subscribers || self.data;
        !changes && !shows
    }
}

/// Opens a journal for reading. A directory of the old format has an error of its own.
fn view(dir: &Path) -> Result<View, Failure> {
    View::open(dir).map_err(|error| match error {
        JournalError::NotAJournal { .. } if JlogJournal::open(dir).is_ok() => Failure::IsJlog { path: dir.into() },
        error => error.into(),
    })
}

/// Formats a time for people.
fn time_text(us: u64) -> String {
    let since_1970 = jiff::SignedDuration::from_micros(i64::try_from(us).unwrap_or(i64::MAX));
    timestamps::format(since_1970).unwrap_or_else(|| format!("{us} µs"))
}

#[cfg(test)]
mod tests;
