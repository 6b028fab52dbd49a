//! Virtual addresses: who has them, why, and how to move them.

mod one;
mod orders;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::response::Response;
use ec_daemon::client::escape;
use ec_wire::daemons::duravip::{self as answers, AddressState, Overview};
use ec_wire::{AccountRole, NodeInfo};
use ecconfigd_api::accounts::Action;
use ecconfigd_api::extract::Query;
use ecconfigd_api::problem::{ApiError, Code};
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::ask::{NodeReply, heard_groups_with};
use super::failure::notice;
use super::findings::Notices;
use super::frame::{Page, Section};
use super::parts::{Tone, badge, search_field};
use super::unused;
use super::visit::Visit;
pub(super) use one::{page as one, without};
pub(super) use orders::order;

const PROGRAM: &str = "duravip";
/// The addresses that the row of a member names.
const OF_MEMBER: usize = 4;
/// With more addresses, none has a form to move it: each would repeat all nodes.
const FORMS: usize = 20;

/// The addresses and members of all subclusters.
#[derive(Debug, Default)]
pub(super) struct Assignments {
    /// A member whose leader does not answer.
    node: String,
    /// False while a leader does not answer.
    complete: bool,
    /// The members that have answered and have a leader.
    led: Vec<String>,
    members: Vec<Member>,
    pub(super) vips: Vec<Vip>,
    warnings: Vec<String>,
}

/// A part of a member's answer.
#[derive(Debug, derive_more::Deref)]
pub(super) struct Reported<T> {
    /// The member that has answered, and takes commands about the item.
    via: String,
    #[deref]
    item: T,
}

type Member = Reported<answers::Member>;
pub(super) type Vip = Reported<answers::Vip>;

impl Vip {
    pub(crate) fn tone(&self) -> Tone {
        match self.state {
            answers::AddressState::Safe => Tone::Good,
            answers::AddressState::Unknown | answers::AddressState::Pending => Tone::Plain,
            answers::AddressState::Unsafe => Tone::Warn,
            _ => Tone::Bad,
        }
    }
}

/// Which addresses to show.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Filter {
    /// A part of the address, of its name or of its owner's name.
    #[serde(default)]
    find: String,
}

impl Filter {
    fn matches(&self, vip: &Vip) -> bool {
        let words = [Some(&vip.address), vip.name.as_ref(), vip.owner.as_ref()];
        words.into_iter().flatten().any(|word| word.contains(self.find.trim()))
    }
}

#[derive(Serialize)]
#[serde(transparent)]
struct Addresses {
    /// As a member of each subcluster says it.
    told: Vec<Arc<NodeReply>>,
    #[serde(skip)]
    assignments: Assignments,
    #[serde(skip)]
    notices: Notices,
    #[serde(skip)]
    problem: Option<ApiError>,
    #[serde(skip)]
    may_change: bool,
    #[serde(skip)]
    filter: Filter,
}

/// All addresses, as the members say it and as the console reads it. Each subcluster has members of its own.
pub(super) async fn read(visit: &Visit, nodes: &[NodeInfo]) -> Result<(Vec<Arc<NodeReply>>, Assignments), ApiError> {
    let told = visit.ask_groups(&heard_groups_with(nodes, PROGRAM), "duravip show").await?;
    let groups = told.iter().map(|told| told.read()).collect::<Result<Vec<Overview>, _>>()?;
    Ok((told, merged(groups)))
}

fn merged(groups: Vec<Overview>) -> Assignments {
    let mut all = Assignments { complete: true, ..Assignments::default() };
    for Overview { status, ownership } in groups {
        // A witness answers for the subcluster in which it votes.
        if ownership.members.iter().any(|member| all.members.iter().any(|known| known.name == member.name)) {
            continue;
        }
        all.members.extend(ownership.members.into_iter().map(|item| Reported { via: status.node.clone(), item }));
        all.vips.extend(ownership.vips.into_iter().map(|item| Reported { via: status.node.clone(), item }));
        all.warnings.extend(status.warnings.iter().map(|warning| format!("{} reports: {warning}", status.node)));
        if ownership.complete {
            all.led.push(status.node);
        } else {
            all.complete = false;
            all.node = status.node;
        }
    }
    all.members.sort_by(|one, other| one.name.cmp(&other.name));
    all
}

pub(super) async fn page(visit: Visit, Query(filter): Query<Filter>) -> Result<Response, ApiError> {
    let notices = Notices::of_program(&visit, PROGRAM).await;
    let read = match notices.nothing() {
        Some(silent) => Err(silent),
        None => read(&visit, &visit.nodes().await?).await,
    };
    let (told, assignments, problem) = match read {
        Ok((told, assignments)) => (told, assignments, None),
        Err(error) if visit.wants_json() || error.code() != Code::NotPossible => return Err(error),
        Err(error) => (Vec::new(), Assignments::default(), Some(error)),
    };
    // Only a leader executes orders.
    let may_change = visit.may(Action::Command(AccountRole::Committer)) && !assignments.led.is_empty();
    Ok(visit.show(&Addresses { told, assignments, notices, problem, may_change, filter }))
}

impl Page for Addresses {
    fn title(&self) -> String {
        "Addresses".into()
    }

    fn section(&self) -> Section {
        Section::Addresses
    }

    fn main(&self, visit: &Visit) -> Html {
        html! {
            h1 { "Addresses" }
            @if self.assignments.vips.len() > FORMS || !self.filter.find.is_empty() { (self.form()) }
            div #live data-live="timed" data-every="3" {
                (self.notices.show())
                @if let Some(problem) = &self.problem {
                    @if self.notices.nothing().is_none() { (notice(problem)) }
                } @else if self.told.is_empty() {
                    p { "No node runs duravip, so there are no virtual addresses." }
                    (unused::addresses())
                } @else {
                    (self.all(visit))
                }
            }
        }
    }
}

impl Addresses {
    fn form(&self) -> Html {
        html! {
            form.filter role="search" {
                (search_field("Address, name or node", &self.filter.find))
                button { "Filter" }
            }
        }
    }

    fn all(&self, visit: &Visit) -> Html {
        let assignments = &self.assignments;
        html! {
            @if !assignments.complete { p.note { "The members have no leader at the moment. This page shows the owners that " (assignments.node) " knows." } }
            @for warning in &assignments.warnings { p.note { (warning) } }
            (self.addresses(visit, assignments))
            h2 { "Members" }
            (self.members(visit, assignments))
        }
    }

    fn addresses(&self, visit: &Visit, assignments: &Assignments) -> Html {
        let mut vips: Vec<&Vip> = assignments.vips.iter().filter(|vip| self.filter.matches(vip)).collect();
        vips.sort_by_key(|vip| vip.tone());
        let has_forms = self.may_change && vips.len() <= FORMS;
        let (shown, pager) = visit.paged("page", &vips);
        html! {
            @if self.may_change && !has_forms { p.quiet { "To move an address, open its page or filter for it." } }
            @if assignments.vips.is_empty() { p.empty { "There is no virtual address." } (unused::addresses()) }
            @else if vips.is_empty() { p.empty { "No address matches." } }
            @else {
                table.rows {
                    thead { tr { th { "Address" } th { "State" } th { "Owner" } @if has_forms { td {} } } }
                    tbody {
                        @for vip in shown {
                            tr {
                                th scope="row" {
                                    a href={ "/addresses/" (vip.address) } { (vip.address) }
                                    @if let Some(name) = &vip.name { " " span.reason { (name) } }
                                }
                                td {
                                    (badge(vip.tone(), vip.state.as_str()))
                                    @if let Some(Some(mac)) = &vip.claimed_by { " " span.reason { "claimed by " (mac) } }
                                }
                                td {
                                    @match &vip.owner { Some(owner) => { b { (owner) } } None => { "no node" } }
                                    @if let Some(why) = &vip.why { " " span.reason { (why) } }
                                }
                                @if has_forms { td { @if assignments.led.contains(&vip.via) { (move_form(visit, vip)) } } }
                            }
                        }
                    }
                }
            }
            (pager)
        }
    }

    fn members(&self, visit: &Visit, assignments: &Assignments) -> Html {
        let mut owned: BTreeMap<&str, Vec<&Vip>> = BTreeMap::new();
        for vip in &assignments.vips {
            owned.entry(vip.owner.as_deref().unwrap_or_default()).or_default().push(vip);
        }
        let find = self.filter.find.trim();
        let mut members: Vec<&Member> =
            assignments.members.iter().filter(|member| member.name.contains(find)).collect();
        // A filter for addresses leaves all members.
        if members.is_empty() {
            members = assignments.members.iter().collect();
        }
        members.sort_by_key(|member| member.present);
        let (shown, pager) = visit.paged("members", &members);
        html! {
            table.rows {
                thead { tr { th { "Node" } th { "State" } th { "Addresses" } td {} } }
                tbody {
                    @for member in shown {
                        tr {
                            th scope="row" { a href={ "/nodes/" (escape(&member.name)) } { (member.name) } }
                            td {
                                @if !member.present { (badge(Tone::Bad, "absent")) }
                                @else if assignments.led.contains(&member.via) { (badge(Tone::Good, "present")) }
                                @else { (badge(Tone::Plain, "last seen present")) }
                                @if member.leader { " leader" }
                                @if member.witness { " witness" }
                                @if member.drained { " " (badge(Tone::Warn, "drained")) }
                            }
                            td data-label="Addresses" { (member.addresses) (first_of(owned.get(&*member.name))) }
                            td {
                                @if self.may_change && !member.witness && assignments.led.contains(&member.via) {
                                    form.inline method="post" action="/addresses" {
                                        (hidden(visit, &member.via))
                                        input type="hidden" name="node" value=(member.name);
                                        @if member.drained {
                                            button name="step" value="undrain" { "Undrain…" }
                                        } @else {
                                            button name="step" value="drain" { "Drain…" }
                                        }
                                    }
                                }
                                " " a href={ "/addresses/without/" (escape(&member.name)) } { "Simulate a failure" }
                            }
                        }
                    }
                }
            }
            (pager)
        }
    }
}

/// The first addresses of a member.
fn first_of(owned: Option<&Vec<&Vip>>) -> Html {
    let owned = owned.map(Vec::as_slice).unwrap_or_default();
    html! {
        @for vip in owned.iter().take(OF_MEMBER) { " " a.reason href={ "/addresses/" (vip.address) } { (vip.address) } }
        @if owned.len() > OF_MEMBER { " …" }
    }
}

fn hidden(visit: &Visit, via: &str) -> Html {
    html! {
        input type="hidden" name="csrf" value=(visit.csrf());
        input type="hidden" name="via" value=(via);
    }
}

/// Moves an address to one of the nodes that may have it.
fn move_form(visit: &Visit, vip: &Vip) -> Html {
    let others: Vec<&String> = vip.candidates.iter().filter(|node| vip.owner.as_ref() != Some(*node)).collect();
    html! {
        form.inline method="post" action="/addresses" {
            (hidden(visit, &vip.via))
            input type="hidden" name="address" value=(vip.address);
            @if !others.is_empty() {
                @let label = format!("Where to move {}", vip.address);
                select name="node" aria-label=(label) { @for node in others { option value=(node) { (node) } } }
                " " button name="step" value="move" { "Move…" }
            }
            @if vip.pinned { " " button name="step" value="unpin" { "Unpin…" } }
            @if vip.state == AddressState::Conflict { " " button name="step" value="take" { "Assign anyway…" } }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn subclusters_are_shown_together() {
        let group = |node: &str, members: &[&str], complete: bool| -> Overview {
            let named = |name: &&str| json!({ "name": name });
            let members: Vec<Value> = members.iter().map(named).collect();
            let vips = [json!({ "address": format!("10.0.0.{}", members.len()) })];
            let shown = json!({ "node": node, "complete": complete, "members": members, "vips": vips });
            serde_json::from_value(shown).unwrap()
        };
        // The witness belongs to another subcluster, for which it answers.
        let witness = group("w", &["b1", "w"], true);
        let all = merged(vec![group("a2", &["a1", "a2", "a3"], false), group("b1", &["b1", "w"], true), witness]);
        let vips: Vec<_> = all.vips.iter().map(|vip| (vip.address.as_str(), vip.via.as_str())).collect();
        assert_eq!(vips, [("10.0.0.3", "a2"), ("10.0.0.2", "b1")]);
        assert_eq!((all.members.len(), all.complete, all.node.as_str()), (5, false, "a2"));
    }
}
