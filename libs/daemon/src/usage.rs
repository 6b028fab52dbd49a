//! Finds what a user has meant by a command line that clap refuses, and keeps the help pages short.
//!
//! Invariant: a suggestion is a name that `--help` shows. clap's own suggestions include hidden commands and aliases.
//!
//! In all functions, `args` begin with the program's name.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command};
use config_documents::hint;

/// More names than these are no help to the user.
const MAX_SUGGESTIONS: usize = 3;

/// Returns the likeliest correction, or else points to the help of the command.
pub fn hint(mut program: Command, args: &[OsString], refusal: &clap::Error) -> String {
    program.build();
    let typed = refused_word(refusal).unwrap_or_default();
    let command = innermost(&program, args, typed);
    let known = match refusal.get(ContextKind::ValidValue) {
        Some(ContextValue::Strings(values)) => values.clone(),
        _ if typed.starts_with("--") => visible_options(command),
        _ => visible_commands(command),
    };
    let name = command.get_bin_name().unwrap_or(command.get_name());
    suggestion(typed, &known).unwrap_or_else(|| format!("see `{name} --help`"))
}

/// Suggests the names that begin with `typed`, or else the most similar one.
pub fn suggestion(typed: &str, known: &[impl AsRef<str>]) -> Option<String> {
    if typed.trim_start_matches('-').is_empty() {
        return None;
    }
    let others = known.iter().map(AsRef::as_ref).filter(|name| *name != typed);
    let mut meant: Vec<&str> = others.clone().filter(|name| name.starts_with(typed)).collect();
    if meant.is_empty() || meant.len() > MAX_SUGGESTIONS {
        meant = vec![hint::nearest(typed, others)?];
    }
    Some(format!("did you mean `{}`?", meant.join("` or `")))
}

/// Turns `help COMMAND` into `COMMAND --help`, if the word `help` is what clap has refused.
///
/// clap's own `help` command would repeat every command in the manual pages and the completions.
pub fn as_help_option(args: &[OsString], refusal: &clap::Error) -> Option<Vec<OsString>> {
    if refusal.kind() != ErrorKind::InvalidSubcommand || refused_word(refusal) != Some("help") {
        return None;
    }
    let others = args.iter().filter(|arg| *arg != "help").cloned();
    Some(others.chain(["--help".into()]).collect())
}

/// Replaces the options that all commands share by one line in each command's help, so that its examples stay in sight.
/// The program's own help lists those options. The result serves only to print help.
pub fn with_short_help(mut program: Command) -> Command {
    program.build();
    let common = program.get_arguments().filter(|option| option.is_global_set());
    let common: Vec<&str> = common.filter_map(Arg::get_long).collect();
    // A single option is as short as that line.
    let [first, .., last] = common[..] else { return program };
    let line = format!("Common options, such as --{first} and --{last}: see `{} --help`", program.get_name());
    program.mut_subcommands(|command| without_common_options(command, &line))
}

fn without_common_options(command: Command, line: &str) -> Command {
    let ending = match command.get_after_help() {
        Some(examples) => format!("{line}\n\n{examples}"),
        None => line.to_owned(),
    };
    command
        .mut_args(|option| if option.is_global_set() { option.hide(true) } else { option })
        .after_help(ending)
        .mut_subcommands(|below| without_common_options(below, line))
}

/// Returns the names of the commands directly below `command`.
pub fn visible_commands(command: &Command) -> Vec<String> {
    let visible = command.get_subcommands().filter(|below| !below.is_hide_set());
    visible.map(|below| below.get_name().to_owned()).collect()
}

fn visible_options(command: &Command) -> Vec<String> {
    let visible = command.get_arguments().filter(|option| !option.is_hide_set());
    visible.filter_map(Arg::get_long).map(|name| format!("--{name}")).collect()
}

/// Returns the unknown command, option or value.
fn refused_word(refusal: &clap::Error) -> Option<&str> {
    let context = match refusal.kind() {
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidValue => ContextKind::InvalidValue,
        _ => return None,
    };
    match refusal.get(context)? {
        ContextValue::String(word) => word.split('=').next(),
        _ => None,
    }
}

/// Returns the last command that `args` name before the refused word.
fn innermost<'a>(program: &'a Command, args: &[OsString], refused: &str) -> &'a Command {
    let mut command = program;
    let mut words = args.iter().skip(1).map(|arg| arg.to_string_lossy());
    while let Some(word) = words.next() {
        if let Some(below) = command.find_subcommand(&*word) {
            command = below;
        } else if word.split('=').next() == Some(refused) {
            break;
        } else if takes_value(command, &word) {
            words.next();
        }
    }
    command
}

fn takes_value(command: &Command, word: &str) -> bool {
    let Some(name) = word.strip_prefix("--") else { return false };
    command.get_arguments().any(|option| option.get_long() == Some(name) && option.get_action().takes_values())
}
