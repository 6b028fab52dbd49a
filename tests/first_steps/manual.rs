//! The commands of the manual, and where each of them is played.
//!
//! Blocks that begin with `# on NAME` run as they stand. A command within a sentence or a table, such as
//! `eccfg node retry NAME`, needs a situation first: the pages in `situations/` make it, run the command, and
//! compare the result with the manual. [`every_command_is_played`] finds what neither of them runs.
//! The files in `plays/` list the pages and the exceptions.

use super::links::anchor;
use super::plays::{Plays, Story};
use super::transcript;

/// Text in code style is a command if it begins with one of these and has arguments.
const PROGRAMS: &[&str] = &[
    "./eccluster",
    "apt",
    "apt-get",
    "cargo",
    "cidr",
    "curl",
    "duravip",
    "eccfg",
    "ecconfigd",
    "eccluster",
    "git",
    "jlogctl",
    "journalctl",
    "logd",
    "nft",
    "openssl",
    "packaging/build",
    "systemctl",
    "tests/run",
];

/// Commands for one session on a machine.
#[derive(Debug, PartialEq)]
pub struct Block {
    pub machine: String,
    pub commands: String,
}

/// The text of a file, or of one of its [`sections`].
pub fn page(name: &str) -> String {
    let (path, _) = name.split_once('#').unwrap_or((name, ""));
    let text = std::fs::read_to_string(tiers::checkout().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
    if path == name {
        return text;
    }
    let section = sections(path, &text).into_iter().find(|section| section.name == name);
    section.unwrap_or_else(|| panic!("there is no section {name}")).text
}

/// The pages of a story in `plays/`.
pub fn list(name: &str) -> Vec<String> {
    Story::named(name).pages
}

/// The text from one heading of the second level to the next.
struct Section {
    /// `PATH#ANCHOR`. The text before the first heading has an empty anchor.
    name: String,
    text: String,
}

fn sections(path: &str, page: &str) -> Vec<Section> {
    let mut sections = vec![Section { name: format!("{path}#"), text: String::new() }];
    for line in page.lines() {
        if line.starts_with("## ") {
            sections.push(Section { name: format!("{path}#{}", anchor(line)), text: String::new() });
        }
        sections.last_mut().unwrap().text.push_str(&format!("{line}\n"));
    }
    sections
}

/// The paths of all pages, from the root of the repository.
pub fn all_pages() -> Vec<String> {
    let mut folders = vec![String::new()];
    let mut pages = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(tiers::checkout().join(&folder)).unwrap() {
            let entry = entry.unwrap();
            let name = format!("{folder}{}", entry.file_name().display());
            if name.ends_with(".md") {
                pages.push(name);
            } else if name.starts_with("docs") && entry.path().is_dir() {
                folders.push(format!("{name}/"));
            }
        }
    }
    pages
}

/// The blocks of a page that name a machine. Those that follow each other on one machine are one session.
pub fn blocks(page: &str) -> Vec<Block> {
    let mut blocks: Vec<Block> = Vec::new();
    for code in split(page).code {
        for part in format!("\n{code}").split("\n# on ").skip(1) {
            let (machine, text) = part.split_once('\n').expect("commands follow the name of a machine");
            let commands = transcript::script(text);
            match blocks.last_mut() {
                Some(last) if last.machine == machine => last.commands.push_str(&commands),
                _ => blocks.push(Block { machine: machine.to_owned(), commands }),
            }
        }
    }
    blocks
}

/// A page without its indented blocks of code.
pub fn prose(page: &str) -> String {
    split(page).text
}

/// The blocks of code of a page, without their indentation, and its text.
struct Split {
    code: Vec<String>,
    text: String,
}

fn split(page: &str) -> Split {
    let (mut code, mut text): (Vec<String>, String) = (Vec::new(), String::new());
    let (mut inside, mut former) = (false, "");
    for line in page.lines() {
        match line.strip_prefix("    ") {
            Some(command) if inside || former.is_empty() => {
                if !inside {
                    code.push(String::new());
                }
                inside = true;
                code.last_mut().unwrap().push_str(&format!("{command}\n"));
            }
            _ if inside && line.is_empty() => code.last_mut().unwrap().push('\n'),
            _ => {
                inside = false;
                text.push_str(&format!("{line}\n"));
            }
        }
        former = line;
    }
    Split { code, text }
}

/// What a page wants its reader to type, apart from the blocks that name a machine: the commands in its text
/// and tables, and `sample PAGE FIRST LINE` for each paragraph of its other blocks.
fn expected(name: &str, page: &str) -> Vec<String> {
    let Split { code, text } = split(page);
    let mut found = Vec::new();
    for paragraph in code.iter().filter(|code| !code.starts_with("# on ")).flat_map(|code| code.trim().split("\n\n")) {
        let begin = paragraph.lines().next().unwrap_or_default();
        match is_command(begin) {
            true => found.extend(paragraph.lines().map(str::to_owned)),
            false => found.push(format!("sample {} {begin}", file_name(name))),
        }
    }
    // A command may go on in the next line.
    let spans = text.replace('\n', " ");
    found.extend(spans.split('`').skip(1).step_by(2).filter(|span| is_command(span)).map(str::to_owned));
    found.extend(in_tables(name, &text));
    found
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap()
}

fn is_command(text: &str) -> bool {
    // `duravip = false` is a setting.
    text.split_once(' ').is_some_and(|(program, rest)| PROGRAMS.contains(&program) && !rest.starts_with('='))
}

/// Tables of commands leave out what their rows have in common: the program, and the command of the heading.
/// Of several commands in a row, the first one may name a group, such as `user add`.
fn in_tables(name: &str, text: &str) -> Vec<String> {
    let program = file_name(name).trim_end_matches(".md");
    let (mut prefix, mut header, mut found) = (String::new(), "", Vec::new());
    for line in text.lines() {
        if let Some((_, title)) = line.split_once("# ") {
            let is_group = ["node", "subcluster"].contains(&title);
            prefix = if is_group { format!("{program} {title}") } else { program.to_owned() };
        }
        let cells: Vec<&str> = line.trim_matches('|').split(" | ").map(str::trim).collect();
        let spans = |cell: &'static usize| cells[*cell].split('`').skip(1).step_by(2);
        match header {
            _ if !line.starts_with('|') => header = "",
            "" => header = cells[0],
            "command" => {
                let mut group = "";
                for (number, span) in spans(&0).enumerate() {
                    match span.split_once(' ') {
                        Some((first, rest)) if number == 0 && rest.chars().all(|c| c.is_ascii_lowercase()) => {
                            group = first
                        }
                        _ => {}
                    }
                    let group = if number == 0 { "" } else { group };
                    found.push(if is_command(span) { span.to_owned() } else { format!("{prefix} {group} {span}") });
                }
            }
            "program" if cells.len() > 1 => {
                let program = cells[0].trim_matches('`');
                let program = if PROGRAMS.contains(&program) || program == "agent" { program } else { "" };
                found.extend(spans(&1).map(|span| format!("broadcast {program} {span}")));
            }
            _ => {}
        }
    }
    found
}

/// The words of a command, without options that may be left out.
fn words(command: &str) -> Vec<String> {
    let (mut depth, mut kept) = (0, String::new());
    for letter in command.split("  #").next().unwrap_or_default().chars() {
        match letter {
            '[' => depth += 1,
            ']' => depth -= 1,
            _ if depth == 0 => kept.push(letter),
            _ => {}
        }
    }
    let words = kept.split_whitespace().map(|word| word.trim_matches(|c| "'\"`;()$…".contains(c)).to_owned());
    words.filter(|word| !word.is_empty()).collect()
}

/// The samples that a script takes from the manual, as [`expected`] names them.
fn samples(script: &str) -> impl Iterator<Item = String> {
    let calls = ["sample ", "same "].into_iter().flat_map(|call| script.split(call).skip(1));
    calls.filter_map(|call| {
        let (page, rest) = call.split_once(' ')?;
        let quote = rest.chars().next().filter(|quote| "'\"".contains(*quote))?;
        let (beginning, _) = rest[1..].split_once(quote)?;
        Some(format!("sample {page} {beginning}"))
    })
}

/// Whether a word stands for others: `NAME`, an address of examples, or the number of a revision.
fn is_variable(word: &str) -> bool {
    if word.contains("192.0.2.") {
        return true;
    }
    let is_name = word.len() > 1 && word.chars().all(|c| c.is_ascii_uppercase() || "|:".contains(c));
    is_name || word.strip_prefix('r').is_some_and(|number| number.parse::<u32>().is_ok())
}

#[test]
fn every_command_is_played() {
    let Plays { story, scripts, elsewhere, not_played } = Plays::read();
    let lists: Vec<String> = story.into_values().flat_map(|story| story.pages).chain(scripts).collect();
    let (mut played, mut sampled) = (Vec::new(), Vec::new());
    for name in &lists {
        let text = page(name);
        let text =
            if name.contains(".md") { blocks(&text).into_iter().map(|block| block.commands).collect() } else { text };
        sampled.extend(samples(&text));
        let commands = text.lines().filter(|line| !line.starts_with(transcript::OUTPUT));
        played.extend(commands.map(words).filter(|words| !words.is_empty()));
    }
    let is_played = |command: &[String]| {
        played.iter().flat_map(|line| line.windows(command.len())).any(|line| {
            line.iter().zip(command).all(|(played, documented)| is_variable(documented) || played == documented)
        })
    };
    let (mut missing, mut exceptions) = (Vec::new(), Vec::new());
    for path in all_pages() {
        for Section { name, text } in sections(&path, &page(&path)) {
            let is_in = |list: &[String]| list.contains(&path) || list.contains(&name);
            if is_in(&elsewhere) {
                continue;
            }
            if !blocks(&text).is_empty() && !is_in(&lists) {
                missing.push(format!("{name}: its blocks that name a machine"));
            }
            for command in expected(&path, &text) {
                let fitting = not_played.keys().filter(|begin| command.starts_with(begin.as_str()));
                match fitting.max_by_key(|begin| begin.len()) {
                    Some(begin) => exceptions.push(begin),
                    None if sampled.iter().any(|sample| command.starts_with(sample)) => {}
                    None if is_played(&words(&command)) => {}
                    None => missing.push(format!("{name}: {command}")),
                }
            }
        }
    }
    let stale = not_played.keys().filter(|begin| !exceptions.contains(begin));
    missing.extend(stale.map(|begin| format!("plays/ names a command that the manual does not have: {begin}")));
    assert!(missing.is_empty(), "the manual has commands that no test plays:\n{}", missing.join("\n"));
}
