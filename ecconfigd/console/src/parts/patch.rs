//! Differences in git's format: a list of the files, and a section for each.
//!
//! Invariant: a page is bounded, and says where it leaves something out.

mod files;
mod rows;

use ec_daemon::client::escape;
use maud::{Html, html};

use super::counted;
use super::invisible::{is_invisible, revealed};
use files::{File, files};
use rows::rows;
pub(crate) use rows::{differing_words, marked};

/// The lines of a page, in bytes. More is too much to read, and slow on a phone.
const PAGE_BYTES: usize = 400 << 10;
/// What a line costs besides its text.
const ROW_BYTES: usize = 80;
/// The share of one file among several, so that a large file does not displace the others.
const FILE_BYTES: usize = PAGE_BYTES / 4;
const FILES: usize = 300;
/// A longer list of files is closed at first.
const OPEN_LIST: usize = 12;

/// A patch with the list of its files. `single` is an address that shows one file if `&path=` is appended.
pub(crate) fn patch(text: &str, truncated: bool, single: Option<&str>) -> Html {
    let files = files(text);
    html! {
        @if text.is_empty() && !truncated { p.empty { "No difference." } }
        @if files.len() > 1 { (list(&files)) }
        @for (index, shown) in sections(&files, PAGE_BYTES, single).into_iter().enumerate() {
            div id={ "file-" (index) } { (shown) }
        }
        @if truncated || files.len() > FILES { (incomplete()) }
    }
}

/// One of `count` patches that share a page.
pub(crate) fn patch_among(text: &str, truncated: bool, count: usize) -> Html {
    let files = files(text);
    html! {
        @for shown in sections(&files, PAGE_BYTES / count.max(1), None) { (shown) }
        @if truncated || files.len() > FILES { (incomplete()) }
    }
}

/// Whether [`patch_among`] shows all that differs.
pub(crate) fn is_shown_whole(text: &str, count: usize) -> bool {
    let files = files(text);
    let shown = shown_lines(&files, PAGE_BYTES / count.max(1));
    files.len() <= FILES
        && files.iter().zip(shown).all(|(file, shown)| !file.is_uncompared && shown == file.lines.len())
}

fn incomplete() -> Html {
    html! { p.note { "The difference is too large for a page, so files are missing here. " code { "git diff" } " shows all of it." } }
}

fn list(files: &[File<'_>]) -> Html {
    let total = |sign: char| files.iter().map(|file| file.count(sign)).sum::<usize>();
    html! {
        details.changed-files open[files.len() <= OPEN_LIST] {
            summary { b { (counted(files.len(), "changed file")) } (counts(total('+'), total('-'))) }
            ul {
                @for (index, file) in files.iter().take(FILES).enumerate() {
                    li { a href={ "#file-" (index) } { (revealed(&file.path)) } (facts(file)) }
                }
            }
        }
    }
}

fn sections(files: &[File<'_>], free_bytes: usize, single: Option<&str>) -> Vec<Html> {
    let single = single.filter(|_| files.len() > 1);
    files.iter().zip(shown_lines(files, free_bytes)).map(|(file, shown)| section(file, shown, single)).collect()
}

/// Returns how many lines fit on the page, for each file that it shows.
fn shown_lines(files: &[File<'_>], mut free_bytes: usize) -> Vec<usize> {
    let is_alone = files.len() == 1;
    let mut counts = Vec::new();
    for file in files.iter().take(FILES) {
        let reserved_bytes = if is_alone { 0 } else { free_bytes.saturating_sub(FILE_BYTES) };
        let mut shown = 0_usize;
        while let Some(line) = file.lines.get(shown)
            && reserved_bytes + line.len() + ROW_BYTES <= free_bytes
        {
            free_bytes -= line.len() + ROW_BYTES;
            shown += 1;
        }
        counts.push(shown);
    }
    counts
}

fn section(file: &File<'_>, shown: usize, single: Option<&str>) -> Html {
    html! {
        details.diff open {
            summary { code { (revealed(&file.path)) } (facts(file)) }
            @for remark in &file.remarks { p { (revealed(remark)) } }
            @if file.lines[..shown].iter().any(|line| line.contains(char::REPLACEMENT_CHARACTER)) {
                p { "Bytes that are not UTF-8 appear as �, so lines that look alike may differ. " code { "git diff" } " shows the bytes." }
            }
            (rows(&file.lines[..shown]))
            @if shown < file.lines.len() {
                p {
                    "This difference is too large for the page: it has " (counted(file.lines.len() - shown, "more line")) ". "
                    @if let Some(address) = single { a href={ (address) "&path=" (escape(&file.path)) } { "Show only this file" } }
                }
            }
        }
    }
}

fn facts(file: &File<'_>) -> Html {
    let adds_invisible = |line: &&str| line.starts_with('+') && line.trim_end_matches('\r').contains(is_invisible);
    html! {
        @if !file.status.is_empty() { " " span.badge.plain { (file.status) } }
        (counts(file.count('+'), file.count('-')))
        @if file.lines.iter().any(adds_invisible) { " " span.badge.warn { "invisible characters" } }
    }
}

fn counts(added: usize, removed: usize) -> Html {
    html! {
        @if added > 0 { " " span.added { "+" (added) } }
        @if removed > 0 { " " span.removed { "−" (removed) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_large_and_cut_patches_are_not_whole() {
        let small = "diff --git a/x b/x\n@@ -0,0 +1 @@\n+line\n";
        assert!(is_shown_whole(small, 1));
        assert!(!is_shown_whole("diff --git a/x b/x\nBinary files a/x and b/x differ\n", 1));
        assert!(!is_shown_whole("diff --git a/x b/x\nFiles a/x and b/x differ, and are too large to compare\n", 1));
        assert!(!is_shown_whole(&small.repeat(FILES + 1), 1));
        let long = format!("{small}{}", "+line\n".repeat(3000));
        assert!(is_shown_whole(&long, 1));
        assert!(!is_shown_whole(&long, 2));
    }
}
