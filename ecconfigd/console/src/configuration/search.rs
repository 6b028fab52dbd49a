//! The lines that a search has found.

use std::ops::Range;

use ec_daemon::client::escape;
use ecconfigd_api::routes::{FoundFile, FoundLine, SearchResult};
use maud::{Html, html};

use super::At;
use super::effect::listed;
use crate::parts::{counted, file_address, marked, revealed};

/// The lines in front of a match on the page that its link opens.
const LINES_BEFORE: usize = 100;

/// A search in one revision of a repository.
pub(super) struct Search<'a> {
    pub(super) repo: &'a str,
    pub(super) at: &'a At,
    pub(super) text: &'a str,
}

impl Search<'_> {
    pub(super) fn show(&self, result: &SearchResult) -> Html {
        html! {
            h2 { "Text in files" }
            @if result.files.is_empty() && result.next.is_none() { p.empty { "No file contains this text." } }
            @for file in &result.files { (self.file(file)) }
            @if !result.too_large.is_empty() { p.note { "Too large to search: " (listed(&result.too_large)) "." } }
            @if let Some(next) = &result.next {
                p { a href=(self.at.with(&format!("find={}&next={}", escape(self.text), escape(next)))) { "Search the remaining files" } }
            }
        }
    }

    fn file(&self, file: &FoundFile) -> Html {
        let address = file_address(self.repo, "file", &file.path);
        html! {
            div.found {
                p {
                    a href={ (address) (self.at.query()) } { (revealed(&file.path)) } " "
                    span.quiet { @if file.count > file.lines.len() { (file.lines.len()) " of " } (counted(file.count, "line")) }
                }
                @for line in &file.lines { (self.line(&address, line)) }
            }
        }
    }

    fn line(&self, address: &str, line: &FoundLine) -> Html {
        let folded = line.text.to_ascii_lowercase();
        let needle = self.text.to_ascii_lowercase();
        let marks: Vec<Range<usize>> =
            folded.match_indices(needle.as_str()).map(|(at, found)| at..at + found.len()).collect();
        let query = self.at.with(&format!("from={}", line.number.saturating_sub(LINES_BEFORE).max(1)));
        html! {
            a.row href={ (address) (query) "#L" (line.number) } { i { (line.number) } span { (marked(&line.text, &marks)) } }
        }
    }
}
