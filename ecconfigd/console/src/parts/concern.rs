//! Something that needs a person, with its cause and its remedy.

use cluster_api::BlamedRevision;
use cluster_daemon::client::escape;
use maud::{Markup, html};
use serde::Serialize;

use super::{Tone, ago, repo_address, with_code};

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
    /// `may_commit_to` says whether the visitor may commit to a repository.
    pub(crate) fn show(&self, may_commit_to: impl Fn(&str) -> bool) -> Markup {
        let revertible = self.blamed.as_ref().filter(|blamed| may_commit_to(&blamed.repo));
        html! {
            a.what.(self.tone.class()) href=(self.link) { (self.what) }
            p.why { (self.why) }
            @if self.nodes.len() > 1 {
                details {
                    summary { (self.nodes.len()) " nodes" }
                    p { @for node in &self.nodes { a href={ "/nodes/" (escape(node)) } { (node) } " " } }
                }
            }
            p.remedy { (with_code(&self.remedy)) }
            @if let Some(blamed) = revertible {
                p { a.button href=(revert_page(blamed)) { "Revert " (blamed.to_string()) "…" } }
            }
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
                @if self.link.starts_with("/logs/") { p { a href=(self.link) { "Show the lines" } } }
            }
        }
    }
}

fn revert_page(BlamedRevision { repo, revision }: &BlamedRevision) -> String {
    repo_address(repo, &format!("rollback?revert={revision}"))
}
