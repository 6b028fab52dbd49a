//! The common behaviour of all command lines: results on standard output, one `error:` and at most one
//! `hint:` on standard error, and exit statuses that scripts can rely on.

use std::error::Error;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use clap::error::ErrorKind;

use crate::control::ControlError;
use crate::{telemetry, usage};
use ec_wire::error::Chain;

/// The exit status of a command that failed.
pub const FAILED: u8 = 1;
/// The exit status of an invalid command line.
pub const USAGE: u8 = 2;
/// The exit status of a conflict: another process holds the resource, or another user made a conflicting
/// change.
pub const CONFLICT: u8 = 3;

/// Where an interactive program keeps the lines that were typed: below the user's state directory, which this
/// creates.
pub fn history_file(program: &str) -> Option<PathBuf> {
    let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let state = state.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".local/state")))?;
    let dir = state.join("eccluster");
    std::fs::create_dir_all(&dir).ok()?;
    Some(dir.join(format!("{program}_history")))
}

/// The failure of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub status: u8,
    /// Empty when the command has printed the reason itself.
    pub message: String,
    pub hint: Option<String>,
}

impl Failure {
    /// A failure with status 1.
    pub fn new(message: impl Into<String>) -> Self {
        Self { status: FAILED, message: message.into(), hint: None }
    }

    /// A failure with the message of an error and its causes.
    pub fn of(error: &dyn Error) -> Self {
        Self::new(Chain(error).to_string())
    }

    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Changes the status to [`USAGE`].
    pub fn usage(self) -> Self {
        Self { status: USAGE, ..self }
    }

    /// Changes the status to [`CONFLICT`].
    pub fn conflict(self) -> Self {
        Self { status: CONFLICT, ..self }
    }

    /// Prints message and hint to standard error.
    pub fn print(&self) {
        let mut stderr = io::stderr().lock();
        if !self.message.is_empty() {
            let _ = writeln!(stderr, "error: {}", self.message);
        }
        if let Some(hint) = &self.hint {
            let _ = writeln!(stderr, "hint: {hint}");
        }
    }

    /// Prints the failure and returns the program's exit code.
    pub fn report(&self) -> ExitCode {
        self.print();
        ExitCode::from(self.status)
    }
}

impl From<ControlError> for Failure {
    fn from(error: ControlError) -> Self {
        let failure = Self::of(&error);
        match error {
            ControlError::Refused(refused) => {
                let failure = Self { hint: refused.hint, ..Self::new(refused.message) };
                if matches!(refused.code.as_str(), "usage" | "query") { failure.usage() } else { failure }
            }
            ControlError::InUse { .. } | ControlError::Lock(_) => failure.conflict(),
            ControlError::NotRunning { program, .. } => failure
                .hint(format!("start its unit, or {program} run; ECCLUSTER_RUN sets the directory of its socket")),
            ControlError::Io { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
                failure.hint("only root may do this: try again with sudo")
            }
            _ => failure,
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        // Includes a closed pipe: the command did not complete its output.
        Self::new(format!("cannot read or write: {error}"))
    }
}

/// Runs a program. `args` begin with the program's name, as those of a process do.
pub fn main<C: Parser>(args: Vec<OsString>, run: impl FnOnce(C) -> Result<(), Failure>) -> ExitCode {
    let outcome = parse(args).and_then(|command| command.map_or(Ok(()), run));
    let flushed = telemetry::flush();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) if flushed => failure.report(),
        // stderr is blocked: a write of the message would wait for the same reader as the log.
        Err(failure) => ExitCode::from(failure.status),
    }
}

/// Parses a command line; `None` when it was `--help` or `--version`, whose output has been printed.
pub fn parse<C: Parser>(args: Vec<OsString>) -> Result<Option<C>, Failure> {
    let error = match C::try_parse_from(&args) {
        Ok(command) => return Ok(Some(command)),
        Err(error) => error,
    };
    if let Some(args) = usage::as_help_option(&args, &error) {
        return parse(args);
    }
    if !error.use_stderr() {
        let help = usage::with_short_help(C::command()).try_get_matches_from(&args).err();
        // The reader may have closed the pipe.
        let _ = help.unwrap_or(error).print();
        return Ok(None);
    }
    let program = C::command().get_name().to_owned();
    let hint = match error.kind() {
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => format!("{program} --help lists the commands"),
        _ => usage::hint(C::command(), &args, &error),
    };
    Err(Failure::new(usage_message(&error)).hint(hint).usage())
}

/// clap's message about an invalid command line, on one line.
pub fn usage_message(error: &clap::Error) -> String {
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return "no command was given".into();
    }
    let rendered = error.render().to_string();
    let first: Vec<&str> = rendered.lines().take_while(|line| !line.trim().is_empty()).map(str::trim).collect();
    let line = first.join(" ");
    line.trim_prefix("error: ").to_owned()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[derive(Debug, Parser)]
    #[command(name = "program")]
    struct Program {
        #[command(subcommand)]
        command: Command,
    }

    #[derive(Debug, clap::Subcommand)]
    enum Command {
        Start {
            #[arg(long)]
            data: String,
        },
    }

    fn refused(args: &[&str]) -> Failure {
        parse::<Program>(args.iter().map(OsString::from).collect()).unwrap_err()
    }

    #[test]
    fn usage_error_is_one_line_with_status_2() {
        let none = refused(&["program"]);
        assert_eq!((none.status, none.message.as_str()), (USAGE, "no command was given"));
        assert_eq!(none.hint.unwrap(), "program --help lists the commands");
        let incomplete = refused(&["program", "start"]);
        assert_eq!(incomplete.status, USAGE);
        assert!(incomplete.message.contains("--data") && !incomplete.message.contains('\n'), "{incomplete:?}");
        assert!(!incomplete.message.starts_with("error"), "{incomplete:?}");
    }

    #[test]
    fn control_failure_keeps_message_and_sets_status() {
        let error = |code| ec_wire::error::Failure::new("no").hint("try").code(code);
        let failure = Failure::from(ControlError::Refused(error("")));
        assert_eq!(failure, Failure::new("no").hint("try"));
        assert_eq!(Failure::from(ControlError::Refused(error("query"))), Failure::new("no").hint("try").usage());
    }
}
