//! The help of all programs lists every command, its examples are valid command lines, and typing errors get hints.

use clap::Command;

/// The lines below the heading `Examples:` of a command, and of the commands below it.
fn examples(command: &Command) -> Vec<String> {
    let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let own = text.lines().skip_while(|line| *line != "Examples:").skip(1).map(str::to_owned);
    own.chain(command.get_subcommands().flat_map(examples)).collect()
}

#[test]
fn examples_are_valid_command_lines() {
    let programs = [eccfg::cli::command, ecconfigd::cli::command, duravip::command, logd::cli::command, cidr::command];
    for program in programs {
        let lines = examples(&program());
        assert!(!lines.is_empty(), "{} has no example", program().get_name());
        for line in lines {
            let mut words = ec_daemon::delegation::split(&line).unwrap();
            words.truncate(words.iter().position(|word| word == "<" || word == ">").unwrap_or(words.len()));
            if let Err(error) = program().try_get_matches_from(words) {
                panic!("{line}: {error}");
            }
        }
    }
}

#[test]
fn every_command_of_eccfg_has_an_example() {
    let program = eccfg::cli::command();
    let mut commands: Vec<&Command> = program.get_subcommands().collect();
    while let Some(command) = commands.pop() {
        if command.is_hide_set() {
            continue;
        }
        let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        assert!(text.contains("Examples:\n"), "{} has no example", command.get_name());
        commands.extend(command.get_subcommands());
    }
}

#[test]
fn overview_of_eccfg_has_every_command_once() {
    let (_, overview) = run("eccfg --help");
    let (_, topic) = run("eccfg help momentum");
    assert!(topic.contains("\n  retrieve_node ") && topic.contains("`eccfg subcluster master`"), "{topic}");
    let help = overview + &topic;
    for command in eccfg::cli::command().get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = command.get_name();
        assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name} in\n{help}");
    }
}

/// Runs `eccluster`, and returns its status and all that it has printed.
fn run(line: &str) -> (i32, String) {
    let home = tempfile::tempdir().unwrap();
    let output = lab::eccluster(home.path()).args(line.split(' ')).current_dir(home.path()).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn pages_end_with_one_line_and_examples() {
    for (program, command, common) in [("eccfg", "node token", "--password-file"), ("cidr", "block", "--username")] {
        let (_, page) = run(&format!("{program} {command} --help"));
        let (options, ending) = page.split_once("\nCommon options, such as --server ").expect(&page);
        let ending: Vec<&str> = ending.lines().collect();
        assert!(!options.contains(common), "{page}");
        assert_eq!(ending[1..3], ["", "Examples:"], "{page}");
        assert!(ending[3..].iter().all(|line| line.starts_with(&format!("  {program} "))), "{page}");
        assert!(run(&format!("{program} --help")).1.contains(common));
    }
}

#[test]
fn typing_errors_get_the_most_similar_name() {
    for (line, meant) in [
        ("eccfg stauts", "status"),
        ("eccfg comit", "commit"),
        ("eccfg logs", "log"),
        ("eccfg rollbak", "rollback"),
        ("eccfg stat", "status"),
        ("eccfg help docter", "doctor"),
        ("eccfg --wc node stauts", "status"),
        ("eccfg node lsit", "list"),
        ("eccfg node token revkoe", "revoke"),
        ("eccfg rollout pasue", "pause"),
        ("eccfg commit --mesage=x", "--message"),
        ("eccfg status --jsno", "--json"),
        ("eccfg status --pass x", "--password` or `--password-file"),
        ("eccfg completions bsah", "bash"),
        ("ecconfigd restor", "restore"),
        ("duravip shwo", "show"),
        ("logd tial", "tail"),
        ("cidr qeury", "query"),
        ("jlogctl dump --jsno", "--json"),
        ("isntall", "install"),
        ("ecfg status", "eccfg"),
    ] {
        let (status, text) = run(line);
        assert!(status == 2 && text.ends_with(&format!("hint: did you mean `{meant}`?\n")), "{line}: {text}");
    }
}

#[test]
fn hidden_and_unrelated_names_are_not_suggested() {
    for (line, command) in [
        ("eccfg commit --dry-run", "eccfg commit"),
        ("eccfg status --working-cpy", "eccfg status"),
        ("eccfg frobnicate", "eccfg"),
        ("relaod", "eccluster"),
    ] {
        let (status, text) = run(line);
        assert!(status == 2 && text.ends_with(&format!("hint: see `{command} --help`\n")), "{line}: {text}");
    }
}

#[test]
fn help_as_a_word_equals_the_option() {
    for line in
        ["eccfg help", "eccfg help commit", "eccfg help node token", "eccfg node help", "logd help tail", "cidr help"]
    {
        let (_, expected) = run(&format!("{} --help", line.replace(" help", "")));
        assert_eq!(run(line), (0, expected), "{line}");
    }
}

#[test]
fn eccfg_alone_lists_ten_commands() {
    let (status, text) = run("eccfg");
    assert_eq!(status, 2);
    assert_eq!(text.lines().filter(|line| line.starts_with("  ")).count(), 10, "{text}");
}
