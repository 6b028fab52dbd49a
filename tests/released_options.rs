//! Every command, option and abbreviation of a release keeps its meaning.
//!
//! `compat/released/COMMIT/options` has a line for each command of that release, with all of its options. From the
//! sixth release on, only a program's own line has the options that all of its commands share.

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Command};
use lab::released::{self, Release};

/// Only these programs accept abbreviations.
const ABBREVIATING: [&str; 2] = ["eccfg", "ecconfigd"];

fn program(name: &str) -> Command {
    let mut program = match name {
        "cidr" => cidr::command(),
        "duravip" => duravip::command(),
        "eccfg" => eccfg::cli::command(),
        "ecconfigd" => ecconfigd::cli::command(),
        "jlogctl" => logd::jlogctl::command(),
        "logd" => logd::cli::command(),
        _ => panic!("no release has the program {name}"),
    };
    program.build();
    program
}

/// The option of this full name.
fn find<'a>(command: &'a Command, option: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| {
        let long = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
        let mut names = long.map(|name| format!("--{name}")).chain(arg.get_short().map(|name| format!("-{name}")));
        names.any(|name| name == option)
    })
}

/// The listed options that all commands of a program share.
fn common_options<'a>(program: &Command, name: &str, listed: &'a str) -> Vec<&'a str> {
    let start = format!("{name}: ");
    let options = listed.lines().find_map(|line| line.strip_prefix(start.as_str())).unwrap();
    options.split(' ').filter(|option| find(program, option).is_some_and(Arg::is_global_set)).collect()
}

/// The abbreviations of an option that fit no other one of the same release.
fn abbreviations<'a>(command: &Command, option: &'a str, options: &[&str]) -> Vec<&'a str> {
    let is_other = |other: &&&str| find(command, other).map(Arg::get_id) != find(command, option).map(Arg::get_id);
    let others: Vec<&&str> = options.iter().filter(is_other).collect();
    let prefixes = ("--x".len()..option.len()).map(|length| &option[..length]);
    prefixes.filter(|prefix| !others.iter().any(|other| other.starts_with(prefix))).collect()
}

/// The option that the real parser takes a word for. It names the option when a value is missing or too much, or
/// when the option is given twice.
fn meaning(program: &mut Command, path: &[&str], word: &str) -> Option<String> {
    use ErrorKind::{ArgumentConflict, InvalidValue, TooManyValues};
    let with_value = format!("{word}=value");
    [&[word][..], &[&with_value], &[&with_value, &with_value]].into_iter().find_map(|words| {
        let error = program.try_get_matches_from_mut([path, words].concat()).err()?;
        let names_it = matches!(error.kind(), InvalidValue | TooManyValues | ArgumentConflict);
        error.get(ContextKind::InvalidArg).filter(|_| names_it).map(ToString::to_string)
    })
}

fn check(release: Release) {
    let listed = std::fs::read_to_string(release.recorded().join("options")).unwrap();
    let (mut broken, mut tried) = (Vec::new(), 0);
    for (name, options) in listed.lines().map(|line| line.split_once(": ").unwrap()) {
        let path: Vec<&str> = name.split(' ').collect();
        let mut program = program(path[0]);
        let mut options: Vec<&str> = options.split(' ').collect();
        options.extend(common_options(&program, path[0], &listed));
        options.sort_unstable();
        options.dedup();
        let Some(command) = path[1..].iter().try_fold(&program, |command, name| command.find_subcommand(name)).cloned()
        else {
            broken.push(format!("`{name}` is gone"));
            continue;
        };
        for option in &options {
            let Some(arg) = find(&command, option) else {
                broken.push(format!("`{name} {option}` is gone"));
                continue;
            };
            for short in abbreviations(&command, option, &options).iter().filter(|_| ABBREVIATING.contains(&path[0])) {
                tried += 1;
                if meaning(&mut program, &path, short) != Some(arg.to_string()) {
                    broken.push(format!("`{name} {short}` has to mean {option}: make it an alias"));
                }
            }
        }
    }
    assert!(tried > 1_000, "only {tried} abbreviations");
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn options_of_first_release_keep_their_meaning() {
    check(released::FIRST);
}

#[test]
fn options_of_second_release_keep_their_meaning() {
    check(released::SECOND);
}

#[test]
fn options_of_third_release_keep_their_meaning() {
    check(released::THIRD);
}

#[test]
fn options_of_fourth_release_keep_their_meaning() {
    check(released::FOURTH);
}

#[test]
fn options_of_fifth_release_keep_their_meaning() {
    check(released::FIFTH);
}

#[test]
fn options_of_sixth_release_keep_their_meaning() {
    check(released::SIXTH);
}
