//! Splits the text of rules into statements. It assumes that nft accepts the text.

/// The objects whose braces hold statements. Other braces, such as those of an anonymous set, are part of a statement.
const BLOCKS: [&str; 4] = ["table", "chain", "set", "map"];

pub(super) struct Statement<'t> {
    /// Without quotes. The end of a block is the single word `}`.
    pub(super) words: Vec<&'t str>,
    pub(super) opens_block: bool,
}

pub(super) fn statements(text: &str) -> Vec<Statement<'_>> {
    let mut all = Vec::new();
    let mut words = Vec::new();
    let mut open_braces = 0_usize;
    for token in tokens(text) {
        let opens_block = token == "{" && is_head_of_block(&words);
        if open_braces == 0 && (opens_block || matches!(token, "\n" | ";" | "}")) {
            all.push(Statement { words: std::mem::take(&mut words), opens_block });
            all.extend((token == "}").then(|| Statement { words: vec![token], opens_block: false }));
            continue;
        }
        match token {
            "{" => open_braces += 1,
            "}" => open_braces -= 1,
            _ => {}
        }
        words.push(token.trim_matches('"'));
    }
    all.push(Statement { words, opens_block: false });
    all.retain(|statement| !statement.words.is_empty());
    all
}

fn is_head_of_block(words: &[&str]) -> bool {
    match words {
        ["add" | "create", object, ..] | [object, ..] => BLOCKS.contains(object),
        [] => false,
    }
}

/// Leaves out blanks, commas, comments and escaped line breaks.
fn tokens(mut text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while !text.is_empty() {
        let (token, rest) = text.split_at(token_bytes(text));
        if !token.starts_with([' ', '\t', '\r', ',', '#', '\\']) {
            tokens.push(token);
        }
        text = rest;
        // nft skips a line that has only a comment, so a continued statement goes on after that line.
        while token == "\\\n" && text.trim_start_matches([' ', '\t']).starts_with('#') {
            text = text.split_once('\n').map_or("", |(_, rest)| rest);
        }
    }
    tokens
}

/// Returns the length of the first token.
fn token_bytes(text: &str) -> usize {
    if let Some(quoted) = text.strip_prefix('"') {
        return quoted.find('"').map_or(text.len(), |end| end + 2);
    }
    if text.starts_with('#') {
        return text.find('\n').unwrap_or(text.len());
    }
    if ["\\\n", "==", "!="].iter().any(|pair| text.starts_with(pair)) {
        return 2;
    }
    text.find(|letter| " \t\r\n,;{}=!#\"\\".contains(letter)).unwrap_or(text.len()).max(1)
}
