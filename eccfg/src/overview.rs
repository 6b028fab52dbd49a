//! The lists of commands: a short one for `eccfg` alone, and all of them by task for `eccfg --help`. clap has only one
//! heading for all commands. Those for Momentum's scripts are in a help topic of their own.

use clap::Command;

const GROUPS: &[(&str, &str)] = &[
    ("Change the configuration", "status diff commit pull put delete forget resolve adopt secret"),
    ("Check a change before you commit it", "validate render effective try"),
    ("Deploy from a git host", "deploy source"),
    ("Follow a change, or undo it", "wait rollout confirm revert rollback log show watch"),
    (
        "Operate the cluster",
        "doctor silence test-alert node service run backup cluster subcluster broadcast unicast console",
    ),
    ("Accounts and permissions", "connect login logout password user group provider token audit"),
    ("Set up a machine", "bootstrap agent recipes import completions man"),
];

/// The name of the help topic.
pub const MOMENTUM: &str = "momentum";
const MOMENTUM_COMMANDS: &str = "clone overlay membership info retrieve retrieve_node flush";

/// The commands of daily work, in the order in which a change needs them.
const DAILY: [&str; 10] = ["pull", "status", "diff", "try", "commit", "rollout", "log", "show", "revert", "doctor"];

/// Returns what `eccfg` prints without arguments.
pub fn short(eccfg: &Command) -> String {
    let mut text = format!("{}\n\nUsage: eccfg [OPTIONS] <COMMAND>\n\nDaily work:\n", about(eccfg));
    for command in DAILY.iter().filter_map(|name| eccfg.find_subcommand(name)) {
        text += &format!("  {:<9}{}\n", command.get_name(), about(command));
    }
    text + "\n`eccfg help COMMAND` explains a command, and `eccfg --help` lists all of them.\n"
}

/// Replaces the list of commands in the help of `eccfg`. The result serves only to print help.
pub fn grouped(eccfg: Command) -> Command {
    let (header, literal) = (eccfg.get_styles().get_header(), eccfg.get_styles().get_literal());
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("{header}{heading}:{header:#}\n");
        for command in names.split(' ').filter_map(|name| eccfg.find_subcommand(name)) {
            let about = about(command);
            template += &format!("  {literal}{:<15}{literal:#}{about}\n", command.get_name());
        }
        template.push('\n');
    }
    eccfg
        .help_template(template + "{all-args}{after-help}")
        .override_usage("eccfg [OPTIONS] <COMMAND>")
        .mut_subcommands(|command| command.hide(true))
}

/// Returns what `eccfg help momentum` prints.
pub fn momentum(eccfg: &Command) -> String {
    let mut text = "These commands keep the scripts working that were written for Momentum.\n\n\
                    Usage: eccfg [OPTIONS] <COMMAND>\n\n\
                    For scripts that were written for Momentum:\n"
        .to_owned();
    for command in MOMENTUM_COMMANDS.split(' ').filter_map(|name| eccfg.find_subcommand(name)) {
        text += &format!("  {:<15}{}\n", command.get_name(), about(command));
    }
    text.push('\n');
    for command in eccfg.find_subcommand("subcluster").into_iter().flat_map(Command::get_subcommands) {
        for former in command.get_all_aliases() {
            text += &format!("`eccfg subcluster {former}` is `eccfg subcluster {}`.\n", command.get_name());
        }
    }
    text
}

fn about(command: &Command) -> String {
    command.get_about().map(ToString::to_string).unwrap_or_default()
}
