//! Something that needs a person, with its cause and its remedy.

use maud::{Markup, html};
use serde::Serialize;

use super::{Tone, with_code};

/// Names in one sentence. The others are counted.
const NAMED: usize = 4;

#[derive(Debug, Clone, Serialize, PartialEq, Eq)]
pub(crate) struct Concern {
    pub(crate) tone: Tone,
    /// What is wrong.
    pub(crate) what: String,
    /// The cause, as far as it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<String>,
    /// With commands between backticks.
    pub(crate) remedy: String,
    /// The page with the details.
    pub(crate) link: String,
}

impl Concern {
    pub(crate) fn show(&self) -> Markup {
        html! {
            a.what.(self.tone.class()) href=(self.link) { (self.what) }
            @if let Some(why) = &self.why { p.why { (with_code(why)) } }
            p.remedy { (with_code(&self.remedy)) }
        }
    }

    /// On the page that it is about.
    pub(crate) fn notice(&self) -> Markup {
        html! {
            div class=(if self.tone == Tone::Bad { "problem" } else { "note" }) {
                b { (self.what) }
                @if let Some(why) = &self.why { p { (with_code(why)) } }
                p { (with_code(&self.remedy)) }
            }
        }
    }
}

/// `n1, n2 and 5 more`.
pub(crate) fn names(all: &[&str]) -> String {
    match all {
        [] => String::new(),
        [only] => (*only).to_owned(),
        [first @ .., last] if all.len() <= NAMED => format!("{} and {last}", first.join(", ")),
        _ => format!("{} and {} more", all[..NAMED - 1].join(", "), all.len() - (NAMED - 1)),
    }
}
