//! The commands of the manual, and where each of them is played.
//!
//! Blocks that begin with `# on NAME` run as they stand. A command within a sentence or a table, such as
//! `eccfg node retry NAME`, needs a situation first: the pages in `situations/` make it, run the command, and
//! compare the result with the manual. [`every_command_is_played`] finds what neither of them runs.

use std::path::Path;

/// Played on two web servers.
pub const WEB: &[&str] = &[
    "docs/learn/quickstart.md",
    "tests/first_steps/situations/web.md",
    "tests/first_steps/situations/moving.md",
    "tests/first_steps/situations/trust.md",
];

/// Played on two servers, a node, and a machine that is none.
pub const CLUSTER: &[&str] = &["docs/guides/operating.md", "docs/reference/eccfg.md"];

/// Follows [`CLUSTER`], once the daemons run.
pub const DAEMONS: &[&str] = &[
    "docs/reference/accounts.md",
    "docs/reference/alerts.md",
    "docs/reference/api.md",
    "docs/reference/logs.md",
    "docs/reference/cidr.md",
    "tests/first_steps/situations/eccfg.md",
    "tests/first_steps/situations/logs.md",
    "tests/first_steps/situations/cidr.md",
    "tests/first_steps/situations/duravip.md",
    "tests/first_steps/situations/trouble.md",
    "docs/guides/backup.md",
];

/// Played on two machines without nginx.
pub const MANAGED: &[&str] = &["docs/guides/services.md", "tests/first_steps/situations/services.md"];

/// Played on machines from which eccluster was removed.
pub const MEMBERS: &[&str] = &["tests/first_steps/situations/members.md"];

/// Tests that boot machines for other reasons, and run commands of the manual there.
const OTHER_TESTS: &[&str] = &["tests/services.rs", "tests/first_steps/packages.rs"];

/// What is not played, by its beginning, and why.
const NOT_PLAYED: &[(&str, &str)] = &[
    ("cargo", "builds take minutes"),
    ("tests/run", "CI runs it"),
    ("sample upgrading.md rm", "the release tier: tests/first_steps/packages.rs"),
    ("sample testing.md", "the output of tests/run, and a line of a test"),
    ("packaging/build rpm image", "needs rpmbuild, buildah and a registry"),
    ("eccfg  cluster new-epoch", "needs a snapshot: tests/cluster/snapshots.rs"),
    ("sample templates.md echo", "needs a repository of an earlier release; the switch: cluster/tests/ansible/"),
    ("sample templates.md", "tests/agent/templates.rs"),
    ("eccfg render nginx/vhost.conf", "tests/agent/templates.rs"),
    ("eccfg render nginx/sites-enabled/", "tests/agent/templates.rs"),
    ("eccfg node facts", "tests/agent/templates.rs"),
    ("eccfg  node facts", "tests/agent/templates.rs"),
    ("eccfg import --ansible", "tests/agent/templates.rs"),
    ("eccfg  import --ansible", "tests/agent/templates.rs"),
    ("eccluster up", "tests/up.rs"),
    ("eccluster install", "tests/services.rs, by another path"),
    ("systemctl edit", "opens an editor"),
    ("duravip run --votes-in", "needs another subcluster: tests/duravip/"),
    ("eccfg pull --auto", "of the original"),
    ("sample agent.md [[service]]", "tests/services.rs"),
    ("sample alerts.md scrape_configs", "for Prometheus"),
    ("sample alerts.md ok", "the output of eccfg doctor"),
    ("sample alerts.md {", "what a webhook gets"),
    ("sample api.md id: 2", "revisions are others here; the event is compared without them"),
    ("sample cidr-protocol.md \"ECB1\"", "a format, whose example is played"),
    ("sample cidr.md select", "needs DuckDB: cidr/src/export/tests.rs"),
    ("sample daemons.md", "of cluster/examples/follow.rs"),
    ("sample duravip.md # default/duravip.toml: resets", "tests/duravip/guides.rs, which also plays docs/guides/"),
    ("nft list ruleset", "tests/duravip/saved_ruleset.rs"),
    ("sample eccfg.md default/", "a list of directories"),
    ("sample logs.md GET", "requests; two of them are played"),
];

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

pub fn page(name: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).unwrap()
}

/// The blocks of a page that name a machine. Those that follow each other on one machine are one session.
pub fn blocks(page: &str) -> Vec<Block> {
    let mut blocks: Vec<Block> = Vec::new();
    for code in split(page).code {
        let mut inside = false;
        for line in code.lines() {
            if let Some(machine) = line.strip_prefix("# on ") {
                if blocks.last().is_none_or(|last| last.machine != machine) {
                    blocks.push(Block { machine: machine.to_owned(), commands: String::new() });
                }
                inside = true;
            } else if inside && !line.is_empty() {
                blocks.last_mut().unwrap().commands.push_str(&format!("{line}\n"));
            }
        }
    }
    blocks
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
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let lists = [WEB, CLUSTER, DAEMONS, MANAGED, MEMBERS, OTHER_TESTS].concat();
    let (mut played, mut sampled) = (Vec::new(), Vec::new());
    for name in &lists {
        let text = page(name);
        let text =
            if name.ends_with(".md") { blocks(&text).into_iter().map(|block| block.commands).collect() } else { text };
        sampled.extend(samples(&text));
        played.extend(text.lines().map(words).filter(|words| !words.is_empty()));
    }
    let is_played = |command: &[String]| {
        played.iter().flat_map(|line| line.windows(command.len())).any(|line| {
            line.iter().zip(command).all(|(played, documented)| is_variable(documented) || played == documented)
        })
    };
    let (mut missing, mut exceptions) = (Vec::new(), Vec::new());
    for folder in
        [".", "docs", "docs/learn", "docs/guides", "docs/reference", "docs/internals", "docs/internals/decisions"]
    {
        for entry in std::fs::read_dir(root.join(folder)).unwrap() {
            let name = format!("{folder}/{}", entry.unwrap().file_name().into_string().unwrap());
            let name = name.trim_start_matches("./");
            // The remedies are generated from the code, and `tests/diagnosis` applies them.
            if !name.ends_with(".md") || name == "docs/reference/findings.md" {
                continue;
            }
            let text = page(name);
            if !blocks(&text).is_empty() && !lists.contains(&name) {
                missing.push(format!("{name}: its blocks that name a machine"));
            }
            for command in expected(name, &text) {
                match NOT_PLAYED.iter().find(|(begin, _)| command.starts_with(begin)) {
                    Some((begin, _)) => exceptions.push(*begin),
                    None if sampled.iter().any(|sample| command.starts_with(sample)) => {}
                    None if is_played(&words(&command)) => {}
                    None => missing.push(format!("{name}: {command}")),
                }
            }
        }
    }
    assert!(missing.is_empty(), "the manual has commands that no test plays:\n{}", missing.join("\n"));
    let stale = NOT_PLAYED.iter().find(|(begin, _)| !exceptions.contains(begin));
    assert_eq!(stale, None, "the manual has no such command");
}
