//! The command line: its commands and options, and the errors for wrong usage.
//!
//! Long options may be shortened while unique, and written with one hyphen. A usage error is printed like every
//! other one, as one `error:` line and one `hint:`, with exit status 2.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser};
use ec_daemon::usage;

use crate::commands::Command;
use crate::error::{self, CommandError};
use crate::one_hyphen;
use crate::options::CommonOptions;
use crate::output::Ui;
use crate::overview;

/// Change, follow and inspect the configuration of a cluster.
///
/// The configuration lives in git repositories that ecconfigd serves; on a node it is a working copy, by
/// default /etc/eccluster/conf, with the node's own subcluster at its root and the repository `global` below
/// global/.
#[derive(Debug, Parser)]
#[command(
    name = "eccfg",
    bin_name = "eccfg",
    version,
    infer_long_args = true,
    subcommand_required = true,
    disable_help_subcommand = true,
    after_help = "`eccfg help momentum` lists the commands for scripts that were written for Momentum.\n\
                  Exit status: 0 done, 1 failed, 2 wrong usage, 3 conflict."
)]
pub struct Cli {
    #[command(flatten)]
    pub common: CommonOptions,
    #[command(subcommand)]
    pub command: Command,
}

/// The whole command line as clap sees it, for completions and manual pages.
pub fn command() -> clap::Command {
    Cli::command()
}

/// Parses the arguments after the program's name. The error is the exit status: its message, or the help, is
/// already printed.
pub fn parse(args: impl IntoIterator<Item = OsString>, ui: &mut Ui) -> Result<Cli, u8> {
    let command = Cli::command();
    let args = one_hyphen::with_two_hyphens(&command, args.into_iter().collect());
    let args: Vec<OsString> = std::iter::once(OsString::from("eccfg")).chain(args).collect();
    let parsed = command.try_get_matches_from(&args).and_then(|matches| Cli::from_arg_matches(&matches));
    parsed.or_else(|refusal| match usage::as_help_option(&args, &refusal) {
        Some(args) => parse(args[1..].to_vec(), ui),
        None => Err(report_refusal(&refusal, &args, ui)),
    })
}

/// Help and version are results; everything else is a usage error.
fn report_refusal(refusal: &clap::Error, args: &[OsString], ui: &mut Ui) -> u8 {
    match refusal.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            // Without a terminal the width is fixed, so that scripts and tests see the same everywhere.
            let command = if ui.coloured() { Cli::command() } else { Cli::command().term_width(100) };
            let grouped = usage::with_short_help(overview::grouped(command)).try_get_matches_from(args).err();
            let text = grouped.as_ref().unwrap_or(refusal).render();
            let text = if ui.coloured() { text.ansi().to_string() } else { text.to_string() };
            print(&text, 0, ui)
        }
        // The status stays that of wrong usage, because a script with an empty variable gets here too.
        _ if args.len() == 1 => print(&overview::short(&Cli::command()), ec_daemon::command_line::USAGE, ui),
        _ if is_help_topic(args) => print(&overview::momentum(&Cli::command()), 0, ui),
        _ => error::report(&usage_error(refusal, args), ui),
    }
}

/// By now, the word `help` has become the option.
fn is_help_topic(args: &[OsString]) -> bool {
    args.get(1).is_some_and(|word| word == overview::MOMENTUM) && args.last().is_some_and(|word| word == "--help")
}

/// Returns `status`, unless the text cannot be written.
fn print(text: &str, status: u8, ui: &mut Ui) -> u8 {
    match ui.own_bytes(text.as_bytes()) {
        Ok(()) => status,
        Err(error) => error::report(&CommandError::Output(error), ui),
    }
}

/// clap's message, shortened to one line, with the likeliest correction as the hint.
fn usage_error(refusal: &clap::Error, args: &[OsString]) -> CommandError {
    let message = ec_daemon::command_line::usage_message(refusal);
    CommandError::Usage { message, hint: Some(usage::hint(Cli::command(), args, refusal)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn unique_prefixes_of_options_are_accepted() {
        let cli = Cli::try_parse_from(["eccfg", "man", "d", "--serv", "https://a:2027", "--userna", "joe"]).unwrap();
        assert_eq!(cli.common.server, ["https://a:2027"]);
        assert_eq!(cli.common.username.as_deref(), Some("joe"));
        assert!(Cli::try_parse_from(["eccfg", "man", "d", "--pass", "x"]).is_err(), "--password or --password-file?");
    }

    #[test]
    fn common_options_are_accepted_anywhere() {
        let before = Cli::try_parse_from(["eccfg", "--wc", "/x", "man", "d"]).unwrap();
        let after = Cli::try_parse_from(["eccfg", "man", "d", "--wc", "/x"]).unwrap();
        assert_eq!(before.common.wc, after.common.wc);
    }
}
