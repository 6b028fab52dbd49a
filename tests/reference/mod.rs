//! The pages of `docs/reference/` that are generated from the code. Each test fails if its page is stale, and
//! `UPDATE_REFERENCE=1 tests/run reference` rewrites them all.
//!
//! A page's introduction is written by hand. Everything from its first section on is generated.
//! The list of findings is private to `ecconfigd-api`, which therefore generates that page itself.

mod commands;
mod examples;
mod keys;
mod metrics;
mod recipes;

fn read(path: &str) -> String {
    std::fs::read_to_string(tiers::checkout().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Compares the sections of a page with the generated ones, or replaces them.
fn check_page(name: &str, sections: &str) {
    let path = format!("docs/reference/{name}");
    let page = read(&path);
    let (introduction, present) = page.split_at(page.find("\n## ").unwrap_or(page.len()));
    let has_notice = introduction.lines().take(4).any(|line| line.contains("UPDATE_REFERENCE=1"));
    assert!(has_notice, "{path} has to say in its first lines that it is generated");
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        return std::fs::write(tiers::checkout().join(path), format!("{introduction}{sections}")).unwrap();
    }
    assert!(present == sections, "{path} is stale: run `UPDATE_REFERENCE=1 tests/run reference`");
}

/// Returns a Markdown table, after an empty line.
fn table<const COLUMNS: usize>(header: [&str; COLUMNS], rows: &[[String; COLUMNS]]) -> String {
    let mut text = format!("\n| {} |\n|{}\n", header.join(" | "), "---|".repeat(COLUMNS));
    for row in rows {
        // A bar ends a cell even within code.
        let cells = row.each_ref().map(|cell| cell.replace('|', "\\|"));
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}

/// Escapes what Markdown would take for HTML or emphasis. Code between backticks stays as it is.
fn escaped(text: &str) -> String {
    let mut parts: Vec<String> = text.split('`').map(str::to_owned).collect();
    for prose in parts.iter_mut().step_by(2) {
        *prose = prose.replace('\\', "\\\\").replace('<', "\\<").replace('*', "\\*");
    }
    parts.join("`")
}

/// Returns the words as code, separated by commas.
fn code_list(words: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    let spans: Vec<String> = words.into_iter().map(|word| format!("`{word}`")).collect();
    spans.join(", ")
}
