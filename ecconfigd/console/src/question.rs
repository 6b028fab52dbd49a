//! The page between a button and its effect: what will change, and on which nodes.
//!
//! Invariant: an action runs only if its user has agreed to the question as it would be asked now. The answer carries a
//! hash of the question, so the user is asked again if the effect has changed meanwhile.

use axum::response::Response;
use maud::{Html, html};
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use super::frame::{Page, Section};
use super::parts::{counted, node_link, with_code};
use super::submission::Fields;
use super::visit::Visit;

/// The field with the hash.
const AGREED: &str = "agreed";
/// Further effects are counted.
const EFFECTS: usize = 50;

#[derive(Serialize)]
pub(super) struct Question {
    /// The action as an imperative, such as `Drain n1`. It is the text of the button.
    pub(super) action: String,
    /// Sentences, with commands between backticks. They must not contain a running time.
    pub(super) effects: Vec<String>,
    pub(super) nodes: Vec<String>,
    /// The page with the changed files.
    pub(super) difference: Option<String>,
}

impl Question {
    /// The page that asks, or `None` if the form agrees already. `back` is where "Cancel" leads.
    pub(super) fn unless_agreed(self, visit: &Visit, fields: &Fields, back: &str) -> Option<Response> {
        let hash = hex::encode(&Sha256::digest(serde_json::json!(self).to_string())[..12]);
        (fields.get(AGREED) != hash).then(|| visit.show(&Asking { question: self, agreed: hash, fields, back }))
    }
}

#[derive(Serialize)]
struct Asking<'a> {
    #[serde(flatten)]
    question: Question,
    agreed: String,
    #[serde(skip)]
    fields: &'a Fields,
    #[serde(skip)]
    back: &'a str,
}

impl Page for Asking<'_> {
    fn title(&self) -> String {
        format!("{}?", self.question.action)
    }

    fn section(&self) -> Section {
        Section::of(self.back)
    }

    fn main(&self, visit: &Visit) -> Html {
        let Question { action, effects, nodes, difference } = &self.question;
        let fields = self.fields.without_secrets();
        html! {
            form.question method="post" {
                h1 { (self.title()) }
                @if !fields.get(AGREED).is_empty() {
                    p.note role="alert" { "Nothing was done, because the effect has changed since you were asked." }
                }
                h2 { "What will change" }
                ul { @for effect in effects.iter().take(EFFECTS) { li { (with_code(effect)) } } }
                @if effects.len() > EFFECTS { p.quiet { "and " (effects.len() - EFFECTS) " more" } }
                @if let Some(address) = difference { p { a href=(address) { "Show the changed files" } } }
                @if !nodes.is_empty() {
                    h2 { "On " (counted(nodes.len(), "node")) }
                    ul.map { @for node in nodes { li { (node_link(node)) } } }
                }
                input type="hidden" name="csrf" value=(visit.csrf());
                input type="hidden" name=(AGREED) value=(self.agreed);
                @for (name, value) in fields.iter().filter(|(name, _)| *name != AGREED) {
                    input type="hidden" name=(name) value=(value);
                }
                p.actions { button.primary { (action) } a.button href=(self.back) { "Cancel" } }
            }
        }
    }
}
