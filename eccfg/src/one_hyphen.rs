//! Long options with one hyphen, as scripts for Momentum write them: `-message="two words"`, `-add-all`.
//!
//! clap would read the first as `-m` with the value `essage=two words`, and commit that. Short options come
//! first only where the rest cannot be meant as a name: `-n5` and `-mfix` stay what they are.

use std::collections::BTreeSet;
use std::ffi::OsString;

use clap::{Arg, Command};

/// Gives long options their second hyphen. `args` are without the program's name.
pub fn with_two_hyphens(root: &Command, args: Vec<OsString>) -> Vec<OsString> {
    let (mut command, mut out) = (root, Vec::with_capacity(args.len()));
    let mut args = args.into_iter();
    for arg in args.by_ref() {
        if arg == "--" {
            out.push(arg);
            break;
        }
        match arg.to_str() {
            Some(text) if is_long(text, root, command) => out.push(format!("-{text}").into()),
            Some(text) if !text.starts_with('-') => {
                command = command.find_subcommand(text).unwrap_or(command);
                out.push(arg);
            }
            _ => out.push(arg),
        }
    }
    out.extend(args);
    out
}

/// Whether an argument is a long option with one hyphen. Options of the innermost command and those of all
/// commands count.
fn is_long(text: &str, root: &Command, command: &Command) -> bool {
    let Some(word) = text.strip_prefix('-').filter(|word| !word.starts_with('-') && word.len() > 1) else {
        return false;
    };
    let (name, has_value) = word.split_once('=').map_or((word, false), |(name, _)| (name, true));
    if name.len() < 2 {
        return false;
    }
    let options: Vec<&Arg> = command.get_arguments().chain(root.get_arguments()).collect();
    let mut names: BTreeSet<&str> = ["help", "version"].into();
    for option in &options {
        names.extend(option.get_long());
        names.extend(option.get_all_aliases().unwrap_or_default());
    }
    if names.contains(name) {
        return true;
    }
    if !names.iter().any(|long| long.starts_with(name)) {
        return false;
    }
    // An abbreviation. A short option that takes a value may have it attached.
    let first = name.chars().next();
    let short = options.iter().find(|option| option.get_short() == first && first.is_some());
    short.is_none_or(|option| has_value || !option.get_action().takes_values())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn long_options_take_one_hyphen() {
        for (typed, expected) in [
            ("commit -message=two words", "commit --message=two words"),
            ("commit -message text", "commit --message text"),
            ("commit -mess=text", "commit --mess=text"),
            ("commit -add-all -delete-all", "commit --add-all --delete-all"),
            ("commit -add", "commit --add"),
            ("-username joe pull -auto", "--username joe pull --auto"),
            ("pull -mine -quiet", "pull --mine --quiet"),
            ("pull -qui", "pull --qui"),
            ("-help", "--help"),
            ("subcluster copy -with-history a b", "subcluster copy --with-history a b"),
            // What short options mean, and what is no option.
            ("commit -m text", "commit -m text"),
            ("commit -mtext", "commit -mtext"),
            ("commit -m=text", "commit -m=text"),
            ("commit -mfix=1", "commit -mfix=1"),
            ("log -n5", "log -n5"),
            ("log -qn5", "log -qn5"),
            ("pull -bogus", "pull -bogus"),
            ("resolve -- -revert", "resolve -- -revert"),
            ("validate -", "validate -"),
        ] {
            let args = typed.split(' ').map(OsString::from).collect();
            let expected: Vec<OsString> = expected.split(' ').map(OsString::from).collect();
            assert_eq!(with_two_hyphens(&crate::commands::cli::Cli::command(), args), expected, "{typed}");
        }
    }
}
