//! Completion for the prompt: the commands of `eccfg`, those of the nodes' programs, and the nodes.

use ec_daemon::control::programs::PROGRAMS;
use ec_daemon::control::{Declaration, Kind, Position, programs};
use rustyline::completion::{Completer, Pair};
use rustyline::{Context, Helper, Highlighter, Hinter, Validator};

use crate::commands::cli;

#[derive(Helper, Highlighter, Hinter, Validator)]
pub(super) struct Completion {
    root: clap::Command,
    nodes: Vec<String>,
}

impl Completion {
    pub(super) fn new(nodes: Vec<String>) -> Completion {
        Completion { root: cli::command(), nodes }
    }

    /// The start of the word before the cursor, and what it may become.
    fn words_at(&self, line: &str, cursor: usize) -> (usize, Vec<String>) {
        let before = &line[..cursor];
        // A space may have several bytes, as the one that cannot be broken.
        let start = before.trim_end_matches(|c: char| !c.is_whitespace()).len();
        let (words, prefix) = (before[..start].split_whitespace().collect::<Vec<_>>(), &before[start..]);
        let mut found = self.next_words(&words, prefix.starts_with('-'));
        found.retain(|word| word.starts_with(prefix));
        found.sort_unstable();
        found.dedup();
        (start, found)
    }

    fn next_words(&self, words: &[&str], wants_option: bool) -> Vec<String> {
        let (mut command, mut rest) = (&self.root, words);
        while let Some((word, after)) = rest.split_first() {
            let Some(found) = command.find_subcommand(word) else { break };
            (command, rest) = (found, after);
        }
        // The positional arguments in front of a command line for nodes.
        let is_below_subcluster = words.first() == Some(&"subcluster");
        let skipped = match command.get_name() {
            "broadcast" | "retrieve" if !is_below_subcluster => Some(0),
            "broadcast" | "retrieve" | "unicast" | "retrieve_node" => Some(1),
            _ => None,
        };
        match skipped {
            Some(skipped) if rest.len() >= skipped => self.of_nodes(&rest[skipped..], wants_option),
            Some(_) if !is_below_subcluster => self.nodes.clone(),
            Some(_) => Vec::new(),
            None if wants_option => {
                let options = command.get_arguments().chain(self.root.get_arguments());
                options.filter_map(|option| option.get_long()).map(|long| format!("--{long}")).collect()
            }
            None if rest.is_empty() => {
                let shown = command.get_subcommands().filter(|command| !command.is_hide_set());
                let own = if words.is_empty() { &["help", "quit"][..] } else { &[] };
                shown.map(|command| command.get_name()).chain(own.iter().copied()).map(str::to_owned).collect()
            }
            None => Vec::new(),
        }
    }

    /// The next words of a command line for the programs of nodes.
    fn of_nodes(&self, words: &[&str], wants_option: bool) -> Vec<String> {
        let program = words.first().and_then(|name| programs::program(name));
        let commands: Vec<&'static Declaration> = match program {
            Some(program) => program.commands().collect(),
            None => programs::NODE.to_vec(),
        };
        let words = if program.is_some() { &words[1..] } else { words };
        let typed = words.join(" ");
        let mut found: Vec<String> = Vec::new();
        for declaration in commands {
            let name: Vec<&str> = declaration.name.split(' ').collect();
            if words.len() < name.len() && name.starts_with(words) {
                found.push(name[words.len()].to_owned());
            } else if typed == declaration.name || typed.starts_with(&format!("{} ", declaration.name)) {
                found.extend(self.arguments(declaration, words.len() - name.len(), wants_option));
            }
        }
        if program.is_none() && words.is_empty() {
            found.extend(PROGRAMS.iter().map(|program| program.name.to_owned()));
        }
        found
    }

    /// What may be the argument behind so many others.
    fn arguments(&self, declaration: &Declaration, position: usize, wants_option: bool) -> Vec<String> {
        let is_option = |argument: &&ec_daemon::control::Argument| argument.position == Position::Option;
        if wants_option {
            let options = declaration.arguments.iter().filter(is_option);
            return options.map(|argument| format!("--{}", argument.name.replace('_', "-"))).collect();
        }
        let positional = declaration.arguments.iter().filter(|argument| !is_option(argument)).nth(position);
        match positional.map(|argument| (argument.kind, argument.name)) {
            Some((Kind::Node, _)) => self.nodes.clone(),
            Some((Kind::Word, name)) => vec![name.to_owned()],
            Some((Kind::Choice(choices), _)) => choices.iter().map(|choice| (*choice).to_owned()).collect(),
            _ => Vec::new(),
        }
    }
}

impl Completer for Completion {
    type Candidate = Pair;

    fn complete(&self, line: &str, cursor: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let (start, words) = self.words_at(line, cursor);
        let pair = |word: String| Pair { replacement: format!("{word} "), display: word };
        Ok((start, words.into_iter().map(pair).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_programs_and_nodes_are_completed() {
        let completion = Completion::new(vec!["n1".into(), "n2".into()]);
        let complete = |line: &str| completion.words_at(line, line.len()).1.join(" ");
        for (line, expected) in [
            ("memb", "membership"),
            ("subcluster ret", "retrieve"),
            ("broadcast dur", "duravip"),
            ("broadcast\u{a0}dur", "duravip"),
            ("broadcast duravip dr", "drain"),
            ("broadcast duravip config l", "locate"),
            ("broadcast duravip move 10.1.1.1 ", "to"),
            ("unicast n", "n1 n2"),
            ("unicast n1 duravip move 10.1.1.1 to ", "n1 n2"),
            ("unicast n1 logd grep x mainlog --ign", "--ignore-case"),
            ("subcluster broadcast default cidr query --f", "--format"),
            ("commit --mess", "--message"),
            ("q", "quit"),
        ] {
            assert_eq!(complete(line), expected, "{line}");
        }
    }
}
