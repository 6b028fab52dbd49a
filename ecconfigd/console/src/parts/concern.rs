//! Something that needs a person, with its cause and its remedy.

use maud::{Markup, html};
use serde::Serialize;

use super::{Tone, ago, with_code};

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
}

impl Concern {
    pub(crate) fn show(&self) -> Markup {
        html! {
            a.what.(self.tone.class()) href=(self.link) { (self.what) }
            p.why { (self.why) }
            p.remedy { (with_code(&self.remedy)) }
            p.quiet { code { (self.code) } ", first noticed " (ago(&self.since)) }
        }
    }

    /// On the page that it is about.
    pub(crate) fn notice(&self) -> Markup {
        html! {
            div class=(if self.tone == Tone::Bad { "problem" } else { "note" }) {
                b { (self.what) }
                p { (self.why) }
                p { (with_code(&self.remedy)) }
            }
        }
    }
}
