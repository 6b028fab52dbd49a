//! Keeps what users and nodes have written from becoming a mention or a link in a chat.
//!
//! One text has to suit Slack and Mattermost. Both read `&amp;`, `&lt;` and `&gt;`, but Slack has no other escape, and
//! Mattermost cannot be asked to leave Markdown and mentions alone. So a space without width splits their markup.
//!
//! Non-goal: emphasis. A word between asterisks is shown in bold or italics.

const ZERO_WIDTH_SPACE: char = '\u{200b}';

/// A text without mentions and links.
pub(super) fn plain(text: &str) -> String {
    let words: Vec<String> = text.split(' ').map(without_autolink).collect();
    without_markup(&words.join(" "))
}

/// The same for a text with commands between backticks. Readers copy those, so their names and URLs stay whole.
pub(super) fn with_commands(text: &str) -> String {
    let mut parts = Vec::new();
    for (index, part) in text.split('`').enumerate() {
        let is_command = !index.is_multiple_of(2);
        parts.push(if is_command { without_markup(part) } else { plain(part) });
    }
    parts.join("`")
}

/// Escapes Slack's control characters, as in `<!channel>` and `<URL|words>`.
pub(super) fn with_entities(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn without_markup(text: &str) -> String {
    let mut split = String::with_capacity(text.len());
    let mut previous = ' ';
    for character in text.chars() {
        if is_markup(previous, character) {
            split.push(ZERO_WIDTH_SPACE);
        }
        split.push(character);
        previous = character;
    }
    with_entities(&split)
}

/// Whether two characters begin a mention, a channel or a hashtag, or join the parts of a link in Markdown.
fn is_markup(first: char, second: char) -> bool {
    match first {
        '@' => !second.is_whitespace(),
        '#' | '~' => second.is_alphabetic(),
        ']' => second == '(',
        _ => false,
    }
}

/// Splits a word that a chat could take for a URL or a host name. The space stands before the punctuation, because
/// `www.` alone begins a link.
fn without_autolink(word: &str) -> String {
    if !has_scheme(word) && !has_domain(word) {
        return word.to_owned();
    }
    word.replace('.', &format!("{ZERO_WIDTH_SPACE}.")).replace(':', &format!("{ZERO_WIDTH_SPACE}:"))
}

/// A colon within the word follows a letter, or begins `://`.
fn has_scheme(word: &str) -> bool {
    word.contains("://") || word.as_bytes().windows(3).any(|bytes| bytes[0].is_ascii_alphabetic() && bytes[1] == b':')
}

/// Two letters follow a dot. Numbers, versions and IP addresses have none.
fn has_domain(word: &str) -> bool {
    word.split('.').skip(1).any(|label| label.chars().take(2).filter(|letter| letter.is_alphabetic()).count() == 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visible(text: &str) -> String {
        text.replace(ZERO_WIDTH_SPACE, "^")
    }

    #[test]
    fn mentions_and_links_become_text() {
        for (written, sent) in [
            ("<!channel> <@U123> &#64;all", "&lt;!channel&gt; &lt;@^U123&gt; &amp;#64;all"),
            ("@here x.@ann ~town-square #ops", "@^here x.@^ann ~^town-square #^ops"),
            ("<https://a.example|pay>", "&lt;https^://a^.example|pay&gt;"),
            ("![pay](//192.0.2.1/a)", "![pay]^(//192.0.2.1/a)"),
            ("www.a.example mailto:ann http://192.0.2.1", "www^.a^.example mailto^:ann http^://192^.0^.2^.1"),
        ] {
            assert_eq!(visible(&plain(written)), sent);
        }
    }

    #[test]
    fn ordinary_titles_stay_whole() {
        for title in ["nginx: allow only TLSv1.3 (#12)", "Move 192.0.2.1 and 2001:db8::1 at 12:30.", "Größe ändern"]
        {
            assert_eq!(plain(title), title);
        }
    }

    #[test]
    fn commands_of_a_remedy_can_be_copied() {
        let remedy = with_commands("On a.example, run `eccfg node retry a.example` or `x @all`.");
        assert_eq!(visible(&remedy), "On a^.example, run `eccfg node retry a.example` or `x @^all`.");
    }
}
