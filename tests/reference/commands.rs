//! A page for each program, from the output of `--help`. The command line of `eccluster` itself is in no library.

use super::{check_page, escaped, read, table};

const PROGRAMS: [&str; 7] = ["eccluster", "eccfg", "ecconfigd", "duravip", "logd", "jlogctl", "cidr"];
/// clap indents the names of commands and options at most this far, and their wrapped descriptions further.
const NAME_INDENT: usize = 6;

#[test]
fn commands_are_current() {
    for program in PROGRAMS {
        let mut help = Help::of(program);
        if program == "eccfg" {
            let topic = Help::of("eccfg help momentum");
            help.groups.extend(topic.groups);
            help.notes.extend(topic.notes);
        }
        let mut commands = Vec::new();
        collect_commands(&help, &mut commands);
        assert!(!commands.is_empty(), "the help of {program} lists no commands");
        let mut common = help.options.clone();
        common.retain(|option| {
            commands.iter().any(|command| command.has_common_line || command.options.contains(option))
        });

        let mut text = section(&help, &common);
        if !common.is_empty() {
            text += &format!("\n## Common options\n{}", options_table(&common));
        }
        for command in &commands {
            text += &section(command, &common);
        }
        check_page(&format!("commands/{program}.md"), &text);
    }
}

#[test]
fn every_installed_program_has_a_page() {
    let root = tempfile::tempdir().unwrap();
    lab::ok(lab::eccluster(root.path()).args(["install", "--prefix", "/usr", "--destdir"]).arg(root.path()));
    let overview = read("docs/reference/commands.md");
    for entry in std::fs::read_dir(root.path().join("usr/bin")).unwrap() {
        let program = entry.unwrap().file_name().into_string().unwrap();
        assert!(PROGRAMS.contains(&program.as_str()), "{program} is not in PROGRAMS");
        assert!(overview.contains(&format!("(commands/{program}.md)")), "commands.md lacks {program}");
    }
}

/// The help of a program or of one of its commands.
#[derive(Default)]
struct Help {
    /// Such as `eccfg node token`.
    command: String,
    description: String,
    usage: Vec<String>,
    /// With the positional arguments.
    options: Vec<Entry>,
    /// The commands below this one, by their heading.
    groups: Vec<(String, Vec<Entry>)>,
    examples: Vec<String>,
    /// The lines that follow the lists.
    notes: Vec<String>,
    /// One line stands for the options of the program.
    has_common_line: bool,
}

#[derive(Clone, PartialEq)]
struct Entry {
    name: String,
    meaning: String,
}

impl Help {
    fn of(command: &str) -> Help {
        let home = tempfile::tempdir().unwrap();
        let words = command.split(' ').filter(|word| *word != "eccluster");
        let text = lab::ok(lab::eccluster(home.path()).args(words).arg("--help").env("COLUMNS", "10000"));
        // Some defaults follow `ECCLUSTER_CONFIG`, which the lab sets.
        let text = text.replace(home.path().join("etc").to_str().unwrap(), "/etc/eccluster");
        let (description, rest) = text.split_once("Usage: ").expect(command);
        let (usage, lists) = rest.split_once("\n\n").expect(command);
        let mut help = Help {
            command: command.to_owned(),
            description: description.trim().to_owned(),
            usage: usage.lines().map(|line| line.trim().to_owned()).collect(),
            ..Help::default()
        };
        for (heading, lines) in blocks(lists) {
            help.add_block(heading, &lines);
        }
        help
    }

    fn add_block(&mut self, heading: &str, lines: &[&str]) {
        if heading.starts_with("Common options, ") {
            self.has_common_line = true;
            return;
        }
        let Some(first) = lines.first() else { return self.notes.push(heading.to_owned()) };
        if heading == "Examples:" {
            self.examples.extend(lines.iter().map(|line| line.trim().to_owned()));
        } else if first.trim_start().starts_with(['-', '<', '[']) {
            self.options.extend(entries(lines));
        } else {
            self.groups.push((heading.trim_end_matches(':').to_owned(), entries(lines)));
        }
    }
}

/// Returns each line that is not indented, with the indented lines that follow it.
fn blocks(text: &str) -> Vec<(&str, Vec<&str>)> {
    let mut blocks: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        if line.starts_with(' ') {
            blocks.last_mut().expect("a heading comes first").1.push(line);
        } else {
            blocks.push((line, Vec::new()));
        }
    }
    blocks
}

/// Parses a list of options or commands, without those that clap adds to every program.
fn entries(lines: &[&str]) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    for line in lines {
        let text = line.trim();
        if line.len() - line.trim_start().len() <= NAME_INDENT {
            let (name, meaning) = text.split_once("  ").unwrap_or((text, ""));
            entries.push(Entry { name: name.to_owned(), meaning: meaning.trim().to_owned() });
        } else {
            let entry = entries.last_mut().expect("a name comes first");
            entry.meaning = format!("{}{}", entry.meaning, continuation(text)).trim().to_owned();
        }
    }
    entries.retain(|entry| !["help", "-h, --help", "-V, --version"].contains(&entry.name.as_str()));
    entries
}

/// Returns what a further line adds to a description. Only the possible values keep their own lines.
fn continuation(line: &str) -> String {
    match line.strip_prefix("- ") {
        Some(item) => match item.split_once(':') {
            Some((value, meaning)) => format!("\n`{value}`: {meaning}"),
            None => format!("\n`{item}`"),
        },
        None if line == "Possible values:" => String::new(),
        None => format!(" {line}"),
    }
}

/// Adds the help of all commands below this one, each before its own subcommands.
fn collect_commands(above: &Help, found: &mut Vec<Help>) {
    for entry in above.groups.iter().flat_map(|(_, entries)| entries) {
        let help = Help::of(&format!("{} {}", above.command, entry.name));
        let mut below = Vec::new();
        collect_commands(&help, &mut below);
        found.push(help);
        found.extend(below);
    }
}

fn section(help: &Help, common: &[Entry]) -> String {
    let level = if help.command.split(' ').count() > 2 { "###" } else { "##" };
    let mut text = format!("\n{level} {}\n", help.command);
    for paragraph in help.description.split("\n\n") {
        let is_example = paragraph.starts_with(&format!("{} ", help.command)) && !paragraph.ends_with('.');
        text += &if is_example { code_block(&[paragraph.replace('\n', " ")]) } else { prose(paragraph) };
    }
    text += &code_block(&help.usage);
    for (heading, entries) in &help.groups {
        text += &commands_table(&help.command, heading, entries);
    }
    let mut own = help.options.clone();
    own.retain(|option| !common.contains(option));
    if !own.is_empty() {
        text += &options_table(&own);
    }
    for note in &help.notes {
        text += &prose(note);
    }
    if !help.examples.is_empty() {
        text += &format!("\nExamples:\n{}", code_block(&help.examples));
    }
    text
}

fn commands_table(above: &str, heading: &str, commands: &[Entry]) -> String {
    let mut rows = Vec::new();
    for Entry { name, meaning } in commands {
        let anchor = format!("{above} {name}").replace(' ', "-");
        rows.push([format!("[`{name}`](#{anchor})"), one_line(meaning)]);
    }
    table([heading, ""], &rows)
}

fn options_table(options: &[Entry]) -> String {
    let mut rows = Vec::new();
    for Entry { name, meaning } in options {
        // clap shows the value of a variable, even an empty one: `[env: NAME=]`.
        let lines: Vec<String> = meaning.replace("=]", "]").lines().map(one_line).collect();
        rows.push([format!("`{name}`"), lines.join("<br>")]);
    }
    table(["option", "meaning"], &rows)
}

fn code_block(lines: &[String]) -> String {
    format!("\n    {}\n", lines.join("\n    "))
}

/// Returns a paragraph with the full stop that clap removes.
fn prose(paragraph: &str) -> String {
    let text = one_line(paragraph);
    let stop = if text.ends_with(['.', ':']) { "" } else { "." };
    format!("\n{text}{stop}\n")
}

fn one_line(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    escaped(&words.join(" "))
}
