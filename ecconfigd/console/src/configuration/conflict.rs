//! A conflict between a draft and later commits: both versions side by side, and the user's choice for each place.

use ec_daemon::client::escape;
use ec_wire::LogEntry;
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::terms::RepoName;
use ecconfigd_api::terms::text::Chunk;
use maud::{Html, html};
use serde::Serialize;

use super::draft::{Draft, Overlap, Rebased};
use super::{api_address, line_ends};
use crate::parts::{authorship, commit_link, differing_words, file_address, marked, revealed, subject};
use crate::submission::Fields;
use crate::visit::Visit;

const CHOICES: [(&str, &str); 3] = [("mine", "Keep mine"), ("theirs", "Keep theirs"), ("both", "Keep both")];

#[derive(Serialize)]
pub(super) struct Conflict {
    pub(super) path: String,
    /// The commits to the file since the draft's base, and their difference.
    commits: Vec<LogEntry>,
    patch: String,
    /// The revision that the draft was compared with.
    head: u64,
    #[serde(skip)]
    overlap: Overlap,
}

impl Conflict {
    pub(super) async fn read(
        visit: &Visit,
        repo: &RepoName,
        draft: &Draft,
        head: u64,
        overlap: Overlap,
    ) -> Result<Self, ApiError> {
        let query = format!("log?limit=10&revision={head}&path={}", escape(&draft.path));
        let log: Vec<LogEntry> = visit.get(&api_address(repo, &query)).await?;
        let patch = draft.changes_since(visit, repo, head).await?.patch;
        let later = log.into_iter().take_while(|commit| commit.revision.is_none_or(|revision| revision > draft.base));
        Ok(Self { path: draft.path.clone(), commits: later.collect(), patch, head, overlap })
    }

    /// `is_open`: the page is the editor of this file.
    pub(super) fn show(&self, repo: &str, is_open: bool) -> Html {
        html! {
            div.conflict {
                h2 {
                    @match &self.overlap {
                        Overlap::Lines(_) => { "Others have changed the same lines of " }
                        Overlap::Removed => { "Others have deleted or renamed " }
                        Overlap::Whole => { "Others have changed " }
                    }
                    (revealed(&self.path))
                }
                ul.plain {
                    @for commit in &self.commits {
                        li { (commit_link(repo, commit)) " " (authorship(commit)) ": " (revealed(subject(&commit.message))) }
                    }
                }
                @match &self.overlap {
                    Overlap::Whole => { p { "Your draft cannot be merged with their change. Check their commits, discard the draft, and make it again." } }
                    Overlap::Lines(chunks) if is_open => { (places(chunks, self.head)) (self.button("Apply these choices to my text")) }
                    Overlap::Removed if is_open => { (self.button("Keep my text as a new file")) }
                    _ => { p { a href={ (file_address(repo, "edit", &self.path)) "?draft=kept" } { "Resolve the conflict in the editor" } } }
                }
            }
        }
    }

    fn button(&self, words: &str) -> Html {
        html! {
            input type="hidden" name="onto" value=(self.head);
            p { button name="step" value="rebase" { (words) } }
        }
    }
}

/// Moves a draft to the revision whose conflict the user has seen. All other changes up to there are merged in.
pub(super) async fn resolve(
    visit: &Visit,
    repo: &RepoName,
    draft: &mut Draft,
    fields: &Fields,
) -> Result<(), ApiError> {
    let onto = fields.get("onto").parse().map_err(|_| ApiError::bad_request("the form has no revision to merge"))?;
    match draft.rebase(visit, repo, onto).await? {
        Rebased::Conflict(Overlap::Lines(chunks)) => draft.text = line_ends::plain(&chosen(&chunks, fields)),
        Rebased::Conflict(Overlap::Removed) => draft.path.clear(),
        Rebased::Conflict(Overlap::Whole) | Rebased::Changes(_) => return Ok(()),
    }
    draft.base = onto;
    Ok(())
}

fn chosen(chunks: &[Chunk], fields: &Fields) -> String {
    let mut text = String::new();
    for (index, chunk) in chunks.iter().enumerate() {
        match (chunk, fields.get(&format!("keep-{index}"))) {
            (Chunk::Merged(lines), _) => text.push_str(lines),
            (Chunk::Conflict { theirs, .. }, "theirs") => text.push_str(theirs),
            (Chunk::Conflict { ours, theirs }, "both") => text.extend([ours.as_str(), theirs.as_str()]),
            (Chunk::Conflict { ours, .. }, _) => text.push_str(ours),
        }
    }
    text
}

fn places(chunks: &[Chunk], head: u64) -> Html {
    let mut places = Vec::new();
    let mut line = 1;
    for (index, chunk) in chunks.iter().enumerate() {
        match chunk {
            Chunk::Merged(lines) => line += lines.lines().count(),
            Chunk::Conflict { ours, theirs } => {
                places.push(place(index, line, &line_ends::plain(ours), &line_ends::plain(theirs), head));
                line += ours.lines().count();
            }
        }
    }
    html! { @for place in places { (place) } }
}

fn place(index: usize, line: usize, ours: &str, theirs: &str, head: u64) -> Html {
    let (our_marks, their_marks) = differing_words(ours, theirs).unwrap_or_default();
    let sides = [("Mine".to_owned(), ours, our_marks), (format!("Theirs, in r{head}"), theirs, their_marks)];
    html! {
        fieldset {
            legend { "Near line " (line) }
            div.sides {
                @for (title, text, marks) in &sides {
                    div {
                        b { (title) }
                        @if text.is_empty() { p.quiet { "The lines are deleted." } } @else { pre { "\n" (marked(text, marks)) } }
                    }
                }
            }
            p.actions {
                @for (value, words) in CHOICES {
                    label { input type="radio" name={ "keep-" (index) } value=(value) checked[value == "mine"]; " " (words) }
                }
            }
        }
    }
}
