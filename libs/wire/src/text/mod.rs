//! Text that crosses the border of a program: decoded as people save it, and made safe for terminals and shells.

pub mod encoding;

/// The text without its control characters, with which its author could control a terminal.
pub fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).collect()
}

/// The text without its control characters, except for those in `kept`, such as tabs.
pub fn printable_keeping(text: &str, kept: &[char]) -> String {
    text.chars().filter(|c| !c.is_control() || kept.contains(c)).collect()
}

/// The text with `replacement` in place of each control character.
pub fn printable_with(text: &str, replacement: char) -> String {
    text.chars().map(|c| if c.is_control() { replacement } else { c }).collect()
}

/// Quotes a word for a shell, so that users can copy printed commands.
pub fn shell_word(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+,:@%".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// `n1, n2, n3 and 5 more`.
pub fn names(all: &[&str]) -> String {
    crate::name_lists::up_to(all, 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_dropped_kept_or_replaced() {
        let text = "ä\tb\u{1b}[2J\n";
        assert_eq!(printable(text), "äb[2J");
        assert_eq!(printable_keeping(text, &['\t']), "ä\tb[2J");
        assert_eq!(printable_with(text, ' '), "ä b [2J ");
    }
}
