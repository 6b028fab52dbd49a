//! Text from other programs, made safe to print: its control characters must not reach a terminal.

/// The text without its control characters.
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
