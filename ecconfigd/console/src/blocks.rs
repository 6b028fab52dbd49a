//! Blocked addresses. The nodes of a subcluster share one list.

mod lines;
mod orders;

use axum::response::Response;
use ec_blocks::Block;
use ec_daemon::client::escape;
use ec_daemon::control::programs::cidr::BLOCKING_DOCUMENT;
use ec_wire::AccountRole;
use ec_wire::daemons::cidr::BlockInfo;
use ecconfigd_api::accounts::Action;
use ecconfigd_api::extract::Query;
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::RepoName;
use maud::{Html, html};
use serde::{Deserialize, Serialize};

pub(super) use self::orders::order;
use super::ask::groups_with;
use super::failure::notice;
use super::findings::Notices;
use super::frame::{Page, Section};
use super::parts::{Tone, badge, block_name, instant, names, search_field};
use super::unused;
use super::visit::Visit;

const PROGRAM: &str = "cidr";

/// The filter, and what the form for a new block begins with.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Wanted {
    subcluster: String,
    /// An address or a network, or a part of a block's text.
    find: String,
    address: String,
    duration: String,
    reason: String,
}

#[derive(Default, Serialize)]
struct Blocks {
    subcluster: String,
    /// Those made by hand first, then those that end last.
    blocks: Vec<BlockInfo>,
    #[serde(skip)]
    subclusters: Vec<String>,
    /// The nodes that share the list.
    #[serde(skip)]
    nodes: Vec<String>,
    /// The node that has answered.
    #[serde(skip)]
    via: Option<String>,
    #[serde(skip)]
    may_change: bool,
    #[serde(skip)]
    wanted: Wanted,
    #[serde(skip)]
    notices: Notices,
    /// Why the list is unknown.
    #[serde(skip)]
    problem: Option<ApiError>,
    /// Why the form was refused.
    #[serde(skip)]
    refusal: Option<ApiError>,
}

pub(super) async fn page(visit: Visit, Query(wanted): Query<Wanted>) -> Result<Response, ApiError> {
    Ok(visit.show(&Blocks::read(&visit, wanted).await?))
}

fn overlaps(info: &BlockInfo, wanted: &Block) -> bool {
    info.block.parse::<Block>().is_ok_and(|block| block.contains(wanted) || wanted.contains(&block))
}

fn name(info: &BlockInfo) -> String {
    info.block.parse::<Block>().map_or_else(|_| info.block.clone(), block_name)
}

fn has_permission(visit: &Visit, subcluster: &str) -> bool {
    let has_control = |repo: RepoName| visit.may(Action::Control(&repo, BLOCKING_DOCUMENT.as_bytes()));
    visit.may(Action::Command(AccountRole::Committer)) && subcluster.parse::<RepoName>().is_ok_and(has_control)
}

impl Blocks {
    async fn read(visit: &Visit, wanted: Wanted) -> Result<Self, ApiError> {
        let groups = groups_with(&visit.nodes().await?, PROGRAM);
        let chosen = match wanted.subcluster.as_str() {
            "" => groups.first_key_value(),
            name if groups.contains_key(name) => groups.get_key_value(name),
            name => return Err(ApiError::not_found(format!("no node of a subcluster {name} runs cidr"))),
        };
        let Some((subcluster, nodes)) = chosen else { return Ok(Self::default()) };
        let notices = Notices::of_program(visit, PROGRAM).await;
        let mut page = Self {
            subcluster: subcluster.clone(),
            subclusters: groups.keys().cloned().collect(),
            nodes: nodes.clone(),
            wanted,
            notices,
            ..Self::default()
        };
        match page.ask(visit).await {
            Err(error) if visit.wants_json() || error.code() != Code::NotPossible => return Err(error),
            result => page.problem = result.err(),
        }
        Ok(page)
    }

    async fn ask(&mut self, visit: &Visit) -> Result<(), ApiError> {
        if let Some(silent) = self.notices.nothing() {
            return Err(silent);
        }
        let told = visit.ask_any(&self.nodes, "cidr blocks").await?;
        self.blocks = told.read()?;
        let find = self.wanted.find.trim();
        match find.parse::<Block>() {
            Ok(wanted) => self.blocks.retain(|info| overlaps(info, &wanted)),
            Err(_) => self.blocks.retain(|info| info.block.contains(find) || info.reason.contains(find)),
        }
        self.blocks.sort_by(|one, other| (other.by_hand, &other.until).cmp(&(one.by_hand, &one.until)));
        self.via = Some(told.node.clone());
        self.may_change = has_permission(visit, &self.subcluster);
        Ok(())
    }
}

impl Page for Blocks {
    fn title(&self) -> String {
        "Blocks".into()
    }

    fn section(&self) -> Section {
        Section::Blocks
    }

    fn main(&self, visit: &Visit) -> Html {
        html! {
            h1 { "Blocks" }
            @if self.subclusters.len() > 1 {
                nav.tabs aria-label="Subclusters" {
                    @for name in &self.subclusters {
                        a href={ "/blocks?subcluster=" (escape(name)) } aria-current=[(*name == self.subcluster).then_some("page")] { (name) }
                    }
                }
            }
            @if self.nodes.is_empty() {
                p { "No node runs cidr, so no address is blocked." }
                (unused::blocks())
            } @else {
                @if let Some(refusal) = &self.refusal { (notice(refusal)) }
                @if self.may_change { (self.form(visit)) }
                form.filter role="search" {
                    input type="hidden" name="subcluster" value=(self.subcluster);
                    (search_field("Address or reason", &self.wanted.find))
                    button { "Filter" }
                }
                div #live data-live="timed" data-every="5" { (self.notices.show()) (self.list(visit)) }
            }
        }
    }
}

impl Blocks {
    fn form(&self, visit: &Visit) -> Html {
        let Wanted { address, duration, reason, .. } = &self.wanted;
        html! {
            details.form open[!address.is_empty()] {
                summary { "Block an address" }
                form.fields method="post" action=(self.address()) {
                    (self.hidden(visit, "block"))
                    label for="address" { "Address or network" }
                    input #address name="address" value=(address) required spellcheck="false" placeholder="198.51.100.0/24";
                    label for="duration" { "Duration" }
                    input #duration name="duration" value=(if duration.is_empty() { "1h" } else { duration.as_str() }) required;
                    label for="reason" { "Reason" }
                    input #reason name="reason" value=(reason) maxlength="200";
                    button.primary { "Block…" }
                }
            }
        }
    }

    fn address(&self) -> String {
        format!("/blocks?subcluster={}", escape(&self.subcluster))
    }

    fn hidden(&self, visit: &Visit, step: &str) -> Html {
        html! {
            input type="hidden" name="csrf" value=(visit.csrf());
            input type="hidden" name="subcluster" value=(self.subcluster);
            input type="hidden" name="step" value=(step);
        }
    }

    fn list(&self, visit: &Visit) -> Html {
        let (blocks, pager) = visit.paged("page", &self.blocks);
        html! {
            @if let Some(problem) = &self.problem { (notice(problem)) }
            @else if !blocks.is_empty() {
                form method="post" action=(self.address()) {
                    (self.hidden(visit, "unblock"))
                    table.rows {
                        thead { tr { th { "Address" } th { "Reason" } th { "Raised on" } th { "Ends" } td {} } }
                        tbody { @for info in blocks { (self.row(info)) } }
                    }
                }
                (pager)
            }
            @else if !self.wanted.find.is_empty() { p.empty { "No block matches." } }
            @else {
                p { "No address is blocked." }
                p.hint { "To block addresses automatically, give a series in " code { "cidr.toml" } " an " code { "alarm" } "." }
            }
        }
    }

    fn row(&self, info: &BlockInfo) -> Html {
        let address = name(info);
        let nodes: Vec<&str> = info.nodes.iter().map(String::as_str).collect();
        html! {
            tr {
                th scope="row" { a href={ "/counters?block=" (escape(&address)) } { (address) } }
                td {
                    (info.reason)
                    @if info.report_only { " " (badge(Tone::Plain, "reported, not blocked")) }
                    @if let Some(lines) = lines::address(info) { " " a href=(lines) aria-label={ "Lines of " (address) } { "Lines" } }
                }
                td data-label="Raised on" { (names(&nodes)) }
                td data-label="Ends" { (instant(&info.until)) }
                td {
                    @if self.may_change && !info.report_only {
                        button name="address" value=(address) aria-label={ "Unblock " (address) "…" } { "Unblock…" }
                    }
                }
            }
        }
    }
}
