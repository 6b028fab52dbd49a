//! Something that needs a person, with its cause and its remedy.

use ec_wire::BlamedRevision;
use maud::{Html, html};
use serde::Serialize;

use super::{Tone, with_code};

#[derive(Debug, Clone, Serialize, PartialEq, Eq)]
pub(crate) struct Concern {
    pub(crate) tone: Tone,
    /// What is wrong.
    pub(crate) what: String,
    /// The facts.
    pub(crate) why: String,
    /// With commands between backticks.
    pub(crate) remedy: String,
    /// The page with the details.
    pub(crate) link: String,
    pub(crate) code: String,
    pub(crate) since: String,
    /// The nodes that have it. In JSON, each has a finding of its own.
    #[serde(skip)]
    pub(crate) nodes: Vec<String>,
    /// The revision that the remedy would revert.
    #[serde(skip)]
    pub(crate) blamed: Option<BlamedRevision>,
}

impl Concern {
    /// On the page that it is about.
    pub(crate) fn notice(&self) -> Html {
        html! {
            div class=(if self.tone == Tone::Bad { "problem" } else { "note" }) {
                b { (self.what) }
                p { (with_code(&self.why)) }
                p { (with_code(&self.remedy)) }
                @if self.link.starts_with("/logs/") { p { a href=(self.link) { "Show the lines" } } }
            }
        }
    }
}
