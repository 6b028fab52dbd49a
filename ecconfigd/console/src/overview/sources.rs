//! Which commit of its source each repository runs, and what differs from it.

use ec_wire::source::SourceStatus;
use maud::{Html, html};

use crate::parts::{Tone, badge, repo_address, with_code};

pub(super) fn list(sources: &[SourceStatus]) -> Html {
    html! { ul.plain { @for source in sources { li { (item(source)) } } } }
}

fn item(source: &SourceStatus) -> Html {
    let deviations = [source.deviations(), source.edits()].concat();
    let web_address = source.url.as_ref().filter(|url| url.starts_with("https://") || url.starts_with("http://"));
    html! {
        @if !source.differences.is_empty() {
            (badge(Tone::Warn, "differs")) " "
        } @else if !deviations.is_empty() {
            (badge(Tone::Busy, "not on all nodes")) " "
        } @else if !source.unconfirmed.is_empty() {
            (badge(Tone::Busy, "unconfirmed")) " "
        } @else if source.current.is_some() {
            (badge(Tone::Good, "nothing differs")) " "
        }
        (source.headline())
        @if let Some(current) = &source.current {
            " " a href=(repo_address(&source.repo, &format!("commit/{}", current.revision))) { "r" (current.revision) }
        }
        @if let Some(url) = web_address { " " a href=(url) rel="noreferrer" { "Open the source" } }
        @for deviation in &deviations { p.quiet { (deviation) } }
        @for waiting in &source.unconfirmed { p.quiet { (with_code(&waiting.describe(&source.repo))) } }
    }
}
