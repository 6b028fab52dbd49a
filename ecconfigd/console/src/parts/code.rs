//! Commands and names within a text. `commands.js` gives each command a button that copies it.

use maud::{Html, html};

use super::invisible::{is_invisible, revealed};

/// A text with commands and names between backticks. A line with an odd number of them stays as it is.
pub(crate) fn with_code(text: &str) -> Html {
    html! {
        @for line in text.split_inclusive('\n') {
            @if line.matches('`').count().is_multiple_of(2) {
                @for (index, part) in line.split('`').enumerate() { @if index % 2 == 1 { (quoted(part)) } @else { (part) } }
            } @else { (line) }
        }
    }
}

/// The same for a text that is cut or has no markup, such as a tooltip.
pub(crate) fn without_backticks(text: &str) -> String {
    text.replace('`', "")
}

/// A command line for a shell.
pub(crate) fn command(line: &str) -> Html {
    // The text may be from a node, and the clipboard must get nothing that the reader cannot see.
    let is_visible = !line.contains(is_invisible) && !line.contains(['\n', '\t']);
    html! { code.command[is_visible] { (revealed(line)) } }
}

fn quoted(text: &str) -> Html {
    if is_command(text) {
        command(text)
    } else {
        html! { code { (text) } }
    }
}

/// A program with arguments, as opposed to a name, an option or a line of a document.
fn is_command(text: &str) -> bool {
    let Some((program, arguments)) = text.split_once(' ') else { return false };
    let is_name = program.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    is_name && program.starts_with(|c: char| c.is_ascii_lowercase()) && !arguments.starts_with('=')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_visible_commands_can_be_copied() {
        for (text, shown) in [
            ("run `a <b>`.", "run <code class=\"command\">a &lt;b&gt;</code>."),
            ("set `managed = true` in `boot.toml`", "set <code>managed = true</code> in <code>boot.toml</code>"),
            ("it`s\n`--all`", "it`s\n<code>--all</code>"),
        ] {
            assert_eq!(with_code(text).into_string(), shown);
        }
        let hidden = with_code("`rm a\u{202e}b`").into_string();
        assert!(hidden.contains("U+202E") && !hidden.contains("command"), "{hidden}");
    }
}
