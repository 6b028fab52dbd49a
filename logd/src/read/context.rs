//! The lines around matches (`grep -A -B -C`). They are of the same node and log as the match: in between, other
//! nodes may have thousands.

use std::collections::{HashMap, VecDeque};

use super::{Line, OwnedLine};

/// What to print for a line.
#[derive(Debug, PartialEq, Eq)]
pub enum Print {
    /// The lines that follow are not adjacent to the ones before.
    Separator,
    Context(OwnedLine),
    Match(OwnedLine),
}

#[derive(Debug, Default)]
struct Origin {
    /// The last lines that were not printed.
    recent: VecDeque<OwnedLine>,
    /// The lines behind a match that are still to be printed.
    behind: usize,
    /// The number of the next line.
    next: u64,
}

#[derive(Debug)]
pub struct Context {
    before: usize,
    after: usize,
    origins: HashMap<(String, String), Origin>,
    /// Log, node and number of the line that was printed last.
    last: Option<(String, String, u64)>,
}

impl Context {
    pub fn new(before: usize, after: usize) -> Self {
        Self { before, after, origins: HashMap::new(), last: None }
    }

    /// Returns what to print once the line is known.
    pub fn add(&mut self, line: Line<'_>, matches: bool) -> Vec<Print> {
        if self.before + self.after == 0 {
            return if matches { vec![Print::Match(line.to_owned())] } else { Vec::new() };
        }
        let origin = self.origins.entry((line.log.to_owned(), line.node.to_owned())).or_default();
        let number = origin.next;
        origin.next += 1;
        if !matches && origin.behind == 0 {
            if self.before > 0 {
                if origin.recent.len() == self.before {
                    origin.recent.pop_front();
                }
                origin.recent.push_back(line.to_owned());
            }
            return Vec::new();
        }
        let mut prints: Vec<Print> = origin.recent.drain(..).map(Print::Context).collect();
        let first = number - prints.len() as u64;
        origin.behind = if matches { self.after } else { origin.behind - 1 };
        let printed = (line.log.to_owned(), line.node.to_owned(), number);
        let is_adjacent =
            |(log, node, last): &(String, String, u64)| log == line.log && node == line.node && last + 1 == first;
        if self.last.as_ref().is_some_and(|last| !is_adjacent(last)) {
            prints.insert(0, Print::Separator);
        }
        self.last = Some(printed);
        prints.push(if matches { Print::Match(line.to_owned()) } else { Print::Context(line.to_owned()) });
        prints
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn context_is_of_the_matching_node() {
        let lines = ["a:1", "b:1", "a:2", "b:x", "a:x", "a:3", "b:2", "a:4", "a:5", "a:6", "a:x"];
        let printed = |before, after| {
            let mut context = Context::new(before, after);
            let mut out = String::new();
            for line in lines {
                let (node, text) = line.split_once(':').unwrap_or_default();
                let line = Line { time_us: 0, log: "", node, file: Path::new(""), text: text.as_bytes() };
                for print in context.add(line, text == "x") {
                    let text = |line: OwnedLine| format!("{}{}", line.node, String::from_utf8_lossy(&line.text));
                    out.push_str(&match print {
                        Print::Separator => "-- ".into(),
                        Print::Context(line) => format!("{} ", text(line)),
                        Print::Match(line) => format!("{}! ", text(line)),
                    });
                }
            }
            out
        };
        assert_eq!(printed(0, 0), "bx! ax! ax! ");
        assert_eq!(printed(1, 1), "b1 bx! -- a2 ax! a3 -- b2 -- a6 ax! ");
        assert_eq!(printed(0, 3), "bx! -- ax! a3 -- b2 -- a4 a5 -- ax! ");
    }
}
