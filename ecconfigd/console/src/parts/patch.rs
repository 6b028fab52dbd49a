//! Differences in git's format, one section for each file.

use maud::{Markup, html};

/// A page has at most so many bytes of a patch; the rest is too much to read, and slow on a phone.
const SHOWN_BYTES: usize = 60 << 10;

/// A file of a patch.
#[derive(Debug, PartialEq, Eq)]
struct File<'a> {
    path: String,
    /// `new`, `deleted` or nothing.
    note: &'static str,
    /// The hunks, or what git says about a file that it does not compare.
    lines: Vec<&'a str>,
}

impl File<'_> {
    fn count(&self, sign: char) -> usize {
        self.lines.iter().filter(|line| line.starts_with(sign)).count()
    }
}

/// A patch with its files open.
pub(crate) fn patch(text: &str, truncated: bool) -> Markup {
    let shown = shown(text);
    html! {
        @if text.is_empty() { p.empty { "No difference." } }
        @for file in files(shown) {
            details.diff open {
                summary {
                    code { (file.path) }
                    @if !file.note.is_empty() { " " span.badge.plain { (file.note) } }
                    " " span.added { "+" (file.count('+')) } " " span.removed { "−" (file.count('-')) }
                }
                pre tabindex="0" role="region" aria-label={ "Changes of " (file.path) } {
                    @for line in &file.lines {
                        @match line.as_bytes().first() {
                            Some(b'+') => { ins { (line) "\n" } }
                            Some(b'-') => { del { (line) "\n" } }
                            Some(b'@') => { b { (line) "\n" } }
                            _ => { (line) "\n" }
                        }
                    }
                }
            }
        }
        @if truncated || shown.len() < text.len() {
            p.hint { "The difference is longer than a page. " code { "eccfg diff" } " and git show all of it." }
        }
    }
}

/// The whole lines within the limit.
fn shown(text: &str) -> &str {
    if text.len() <= SHOWN_BYTES {
        return text;
    }
    let end = text.as_bytes()[..SHOWN_BYTES].iter().rposition(|byte| *byte == b'\n').unwrap_or(0);
    &text[..end]
}

fn files(text: &str) -> Vec<File<'_>> {
    let mut files: Vec<File<'_>> = Vec::new();
    let mut in_hunk = false;
    for line in text.lines() {
        if let Some(names) = line.strip_prefix("diff --git ") {
            in_hunk = false;
            files.push(File { path: path_of(names), note: "", lines: Vec::new() });
            continue;
        }
        let Some(file) = files.last_mut() else { continue };
        in_hunk |= line.starts_with("@@");
        match line {
            line if in_hunk => file.lines.push(line),
            line if line.starts_with("new file") => file.note = "new",
            line if line.starts_with("deleted file") => file.note = "deleted",
            line if line.starts_with("Binary files") || line.contains(" mode ") => file.lines.push(line),
            _ => {}
        }
    }
    files
}

/// The path in `a/PATH b/PATH`. Both are the same, because renames are not detected.
fn path_of(names: &str) -> String {
    let half = names.get(..names.len() / 2).unwrap_or(names);
    half.strip_prefix("a/").unwrap_or(half).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATCH: &str = "diff --git a/a b.txt b/a b.txt\nindex 1..2 100644\n--- a/a b.txt\n+++ b/a b.txt\n@@ -1,2 +1,2 @@\n \
                         x\n-<b>\n+diff --git\ndiff --git a/new b/new\nnew file mode 100644\nindex 0..1\n--- /dev/null\n\
                         +++ b/new\n@@ -0,0 +1 @@\n+y\n";

    #[test]
    fn files_have_their_own_lines() {
        let files = files(PATCH);
        let paths: Vec<_> = files.iter().map(|file| (file.path.as_str(), file.note)).collect();
        assert_eq!(paths, [("a b.txt", ""), ("new", "new")]);
        assert_eq!(files[0].lines, ["@@ -1,2 +1,2 @@", " x", "-<b>", "+diff --git"]);
        assert_eq!((files[0].count('+'), files[0].count('-')), (1, 1));
    }

    #[test]
    fn text_of_a_patch_stays_text() {
        let page = patch(PATCH, false).into_string();
        assert!(page.contains("<del>-&lt;b&gt;\n</del>") && !page.contains("<b>\n"), "{page}");
        assert!(patch("", false).into_string().contains("No difference"));
    }

    #[test]
    fn long_patch_ends_with_a_whole_line() {
        let long =
            format!("diff --git a/x b/x\n@@ -0,0 +1 @@\n{}", format!("+{}\n", "é".repeat(50)).repeat(SHOWN_BYTES / 80));
        let page = patch(&long, false).into_string();
        assert!(page.len() < 2 * SHOWN_BYTES && page.contains("longer than a page"));
    }
}
