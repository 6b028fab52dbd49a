//! A review on a page: its results, and the bar with the verdict and the buttons.
//!
//! The script exchanges `#check`, `#verdict` and `#steps` while the user works.

use ec_daemon::client::escape;
use ec_wire::{AccountRole, ConflictPath, DryRun, Mistake, Preview};
use ecconfigd_api::accounts::Action;
use maud::{Html, html};

use super::Review;
use crate::configuration::draft::Draft;
use crate::configuration::{effect, trial};
use crate::parts::{Tone, counted, lines, patch, repo_address, source, with_code, without_backticks};
use crate::visit::Visit;

/// The choices for a commit that undoes itself: value and text.
const CONFIRMATIONS: [(&str, &str); 4] =
    [("", "never"), ("2m", "after 2 minutes"), ("10m", "after 10 minutes"), ("1h", "after an hour")];

/// What each form with a review begins with. Enter in a field presses a form's first button.
pub(in crate::configuration) fn form_start(visit: &Visit, carried: &[Draft]) -> Html {
    html! {
        button.default-step name="step" value="check" tabindex="-1" aria-hidden="true" formnovalidate {}
        input type="hidden" name="csrf" value=(visit.csrf());
        @for draft in carried { input type="hidden" name="draft" value=(serde_json::to_string(draft).unwrap_or_default()); }
    }
}

impl Review {
    /// `open` is the draft in the page's editor.
    pub(in crate::configuration) fn results(&self, open: Option<&Draft>) -> Html {
        let outcome = &self.outcome;
        html! {
            section #check tabindex="-1" aria-label="What the change does" {
                @if let Some(conflict) = &outcome.theirs {
                    (conflict.show(self.repo.as_str(), open.is_some_and(|draft| draft.path == conflict.path)))
                }
                @if let Some(info) = &outcome.trial { (trial::answers(info)) }
                @if let Some(check) = &outcome.check {
                    @if !check.mistakes.is_empty() { div.problem { p { b { "Why the commit would be refused" } } (mistakes(&check.mistakes, open)) } }
                    @if !check.notes.is_empty() { div.note { p { b { "Probably a mistake" } } (mistakes(&check.notes, open)) } }
                    @if !check.paths.is_empty() { (conflicting_paths(&check.paths)) }
                    @if !check.patch.is_empty() || check.truncated { (self.difference(check)) }
                    @if let Some(preview) = &check.preview { (show_preview(preview)) }
                }
            }
        }
    }

    /// The options of the commit, and the bar that stays in sight.
    pub(in crate::configuration) fn controls(&self, default_message: &str, steps: Html) -> Html {
        let (tone, verdict) = self.verdict();
        let has_details = self.is_acceptable() || self.is_refused() || self.outcome.theirs.is_some();
        html! {
            div.commit-options {
                @if !self.nodes.is_empty() {
                    span.field {
                        label for="node" { "Preview and try on" }
                        select #node name="node" {
                            option value="" { "all nodes" }
                            @for node in &self.nodes { option value=(node) selected[*node == self.node] { (node) } }
                        }
                    }
                }
                span.field {
                    label for="confirm" { "Roll back unless I confirm" }
                    select #confirm name="confirm" {
                        @for (value, text) in CONFIRMATIONS { option value=(value) selected[value == self.confirm] { (text) } }
                    }
                }
            }
            div.commit-bar {
                p #verdict role="status" {
                    span data-tone=(tone.class()) { (with_code(&verdict)) }
                    @if has_details { " " a href="#check" { "Details" } }
                }
                span.field {
                    label for="message" { "Message" }
                    input #message name="message" value=(self.message) placeholder=(default_message);
                }
                span.actions #steps { (steps) }
            }
        }
    }

    pub(in crate::configuration) fn try_button(&self, visit: &Visit) -> Html {
        let may_try = !self.nodes.is_empty() && visit.may(Action::Command(AccountRole::Reader));
        html! { @if may_try { button name="step" value="try" { "Try on nodes" } } }
    }

    fn verdict(&self) -> (Tone, String) {
        let outcome = &self.outcome;
        if let Some(problem) = &outcome.problem {
            return (Tone::Bad, problem.clone());
        }
        if outcome.theirs.is_some() || outcome.check.as_ref().is_some_and(|check| !check.paths.is_empty()) {
            return (Tone::Bad, "This conflicts with a later commit.".into());
        }
        match (&outcome.trial, &outcome.check, &outcome.effect) {
            (Some(info), _, _) => trial::verdict(info),
            (_, Some(check), Some(effect)) if !check.notes.is_empty() => {
                let warnings = counted(check.notes.len(), "warning");
                (Tone::Warn, format!("This can be committed, with {warnings}. {}", effect::summary(effect)))
            }
            (_, _, Some(effect)) => (Tone::Good, format!("This can be committed. {}", effect::summary(effect))),
            (_, Some(check), _) if self.is_refused() => {
                (Tone::Bad, format!("This would be refused: {}.", counted(check.mistakes.len(), "error")))
            }
            (_, Some(_), _) => {
                (Tone::Plain, "Nothing differs from the newest revision, so there is nothing to commit.".into())
            }
            _ if self.nodes.is_empty() => (Tone::Plain, "No node follows this repository.".into()),
            _ => (Tone::Plain, format!("A commit goes to {}.", effect::listed(&self.nodes))),
        }
    }

    /// The tabs are radio buttons, so that they need neither a script nor a request.
    fn difference(&self, check: &DryRun) -> Html {
        let files = patch(&check.patch, check.truncated, None);
        let Some(compared) = &self.outcome.effect else { return files };
        html! {
            @for note in &self.outcome.outdated { p.note { (note) } }
            div.views {
                div.tabs role="radiogroup" aria-label="Difference" {
                    label { input type="radio" name="view" value="files" checked[!self.is_rendered_open]; (effect::SOURCE_TAB) }
                    label { input type="radio" name="view" value="rendered" checked[self.is_rendered_open]; (effect::RENDERED_TAB) }
                }
                div.view-files { (files) }
                div.view-rendered { (effect::groups(compared)) }
            }
        }
    }
}

fn mistakes(mistakes: &[Mistake], open: Option<&Draft>) -> Html {
    html! {
        ul {
            @for mistake in mistakes {
                li {
                    @if mistake.line > 0 && open.is_some_and(|draft| draft.to == mistake.file) {
                        a href="#text" data-line=(mistake.line) data-message=(without_backticks(&mistake.message)) { "Line " (mistake.line) } ": "
                    } @else if !mistake.file.is_empty() {
                        code { (mistake.file) @if mistake.line > 0 { ":" (mistake.line) } } ": "
                    }
                    (with_code(&mistake.message))
                    @if let Some(hint) = &mistake.hint { " " span.hint { (with_code(hint)) } }
                }
            }
        }
    }
}

fn conflicting_paths(paths: &[ConflictPath]) -> Html {
    html! {
        div.problem {
            p { b { "Later commits have changed the same lines" } }
            ul {
                @for path in paths {
                    li { a href={ (repo_address(&path.repo, "history")) "?path=" (escape(&path.path)) } { (path.path) } ": " (path.reason) }
                }
            }
            p { "Edit these files instead, or revert the later commits first." }
        }
    }
}

fn show_preview(preview: &Preview) -> Html {
    html! {
        h2 { (preview.file.trim_suffix(".j2")) " on " (preview.node) }
        @match (&preview.text, &preview.problem) {
            (Some(text), _) => {
                @if let Some(path) = &preview.path { p.quiet { "from " (path) } }
                (source(&format!("{} on {}", preview.file, preview.node), lines(text)))
            }
            (None, Some(problem)) => { p.problem { (problem) } }
            (None, None) => { p.empty { (preview.node) " does not use this file." } }
        }
    }
}
