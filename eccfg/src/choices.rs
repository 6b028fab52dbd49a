//! Lays advice out for a terminal, with one command in each line.
//!
//! The servers send a remedy as one line, because alerts and web pages show it too.

/// Splits a text after a semicolon or a full stop, wherever that separates two commands. Commands stand between backticks.
pub(crate) fn choices(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for clause in clauses(text) {
        match lines.last_mut() {
            Some(line) if !line.contains('`') || !clause.contains('`') => line.push_str(clause),
            _ => lines.push(clause.to_owned()),
        }
    }
    lines.iter().map(|line| line.trim_end_matches([' ', ';']).to_owned()).collect()
}

/// Returns the clauses with their punctuation. A command is never divided.
fn clauses(text: &str) -> Vec<&str> {
    let mut clauses = Vec::new();
    let mut start = 0;
    for (space, _) in text.match_indices(' ') {
        let before = &text[start..space];
        if before.ends_with([';', '.']) && before.matches('`').count().is_multiple_of(2) {
            clauses.push(&text[start..=space]);
            start = space + 1;
        }
    }
    clauses.push(&text[start..]);
    clauses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_gets_a_line() {
        for (text, expected) in [
            ("it failed; run `a`; then wait", &["it failed; run `a`; then wait"][..]),
            ("`a` shows it; to keep it, run `b`; or `c`", &["`a` shows it", "to keep it, run `b`", "or `c`"]),
            ("Run `a; b. c`. Wait. Or run `d`.", &["Run `a; b. c`. Wait.", "Or run `d`."]),
        ] {
            assert_eq!(choices(text), expected);
        }
    }
}
