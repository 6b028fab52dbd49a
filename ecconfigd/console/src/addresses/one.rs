//! One virtual address: where it is and why, who else may have it, and its history. And what would move without a
//! node.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::response::Response;
use ec_daemon::client::escape;
use ec_wire::daemons::duravip::{Explanation, History, HistoryEntry, Simulation};
use ec_wire::text::shell_word;
use ec_wire::{AccountRole, NodeInfo};
use ecconfigd_api::accounts::Action;
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::{ApiError, Code};
use futures::future::select_ok;
use jiff::Timestamp;
use maud::{Html, html};
use serde::{Deserialize as _, Serialize};

use super::{PROGRAM, hidden};
use crate::ask::{NodeReply, groups_with, is_heard};
use crate::frame::{Page, Section};
use crate::parts::{Tone, badge, moment, owners, second};
use crate::visit::Visit;

/// Entries of each node's history that are searched for an address.
const HISTORY: usize = 500;
/// Events on a page.
const EVENTS: usize = 50;
/// What members record within this time is one event.
const SAME_S: i64 = 5;
/// How long the members may take to say what they remember.
const HISTORY_WAIT_S: u64 = 2;

/// An address, with the verdict of every member and its events.
#[derive(Serialize)]
struct Address {
    #[serde(flatten)]
    told: Arc<NodeReply>,
    events: Vec<Event>,
    #[serde(skip)]
    explained: Explanation,
    #[serde(skip)]
    may_change: bool,
}

/// An entry of a node's history.
#[derive(Serialize)]
struct Event {
    node: String,
    time: String,
    what: String,
    detail: String,
}

pub(crate) async fn page(visit: Visit, Path(address): Path<String>) -> Result<Response, ApiError> {
    let nodes = visit.nodes().await?;
    let told = match ask(&visit, &nodes, &format!("duravip explain {}", shell_word(&address))).await {
        Ok(told) => told,
        Err(error) => {
            let (_, all) = super::read(&visit, &nodes).await?;
            let exists = all.vips.iter().any(|vip| vip.address == address);
            return Err(if exists {
                error
            } else {
                ApiError::not_found(format!("there is no virtual address {address}"))
            });
        }
    };
    let explained: Explanation = told.read()?;
    // One that has not joined cannot be asked, and a silent one would delay the page.
    let may_answer = |node: &NodeInfo| node.role.is_some() && is_heard(node);
    let members = nodes.into_iter().filter(|node| may_answer(node) && explained.members.contains_key(&node.name));
    let events = events(&visit, members.map(|node| node.name).collect(), &explained.address).await;
    let may_change = visit.may(Action::Command(AccountRole::Committer));
    Ok(visit.show(&Address { told, events, explained, may_change }))
}

/// Asks the members of every subcluster, of which one knows the answer. The others may be silent.
async fn ask(visit: &Visit, nodes: &[NodeInfo], line: &str) -> Result<Arc<NodeReply>, ApiError> {
    let groups = groups_with(nodes, PROGRAM);
    let asked: Vec<_> = groups.values().map(|members| Box::pin(visit.ask_any(members, line))).collect();
    if asked.is_empty() {
        return Err(ApiError::new(Code::NotFound, "no node runs duravip"));
    }
    select_ok(asked).await.map(|(told, _)| told)
}

/// What the members remember about an address, the newest first.
async fn events(visit: &Visit, members: Vec<String>, address: &str) -> Vec<Event> {
    let answers =
        visit.ask_all(members, &format!("duravip history --count {HISTORY}"), HISTORY_WAIT_S).await.unwrap_or_default();
    let histories = answers.values().filter_map(|answer| History::deserialize(answer.ok.as_ref()?).ok());
    let is_about = |entry: &HistoryEntry| entry.detail.split([' ', ',', ':', ';']).any(|word| word == address);
    let mut events: Vec<Event> = histories
        .flat_map(|history| {
            let of_node =
                move |HistoryEntry { time, what, detail }| Event { node: history.node.clone(), time, what, detail };
            history.entries.into_iter().filter(is_about).map(of_node)
        })
        .collect();
    events.sort_by(|one, other| other.time.cmp(&one.time));
    remove_repeats(&mut events);
    events.truncate(EVENTS);
    events
}

/// Every member records a new owner: the event that is kept has no node.
fn remove_repeats(events: &mut Vec<Event>) {
    let mut last: BTreeMap<String, i64> = BTreeMap::new();
    events.retain_mut(|event| {
        if event.what != "owner" {
            return true;
        }
        event.node.clear();
        let second = second(&event.time).unwrap_or_default();
        last.insert(event.detail.clone(), second).is_none_or(|last| last - second > SAME_S)
    });
}

impl Page for Address {
    fn title(&self) -> String {
        self.explained.address.clone()
    }

    fn section(&self) -> Section {
        Section::Addresses
    }

    fn main(&self, visit: &Visit) -> Html {
        let explained = &self.explained;
        html! {
            nav.path aria-label="Addresses" { a href="/addresses" { "addresses" } " / " b { (explained.address) } }
            h1 { (explained.address) }
            div #live data-live="timed" data-every="5" { (self.state(visit)) }
        }
    }
}

impl Address {
    fn state(&self, visit: &Visit) -> Html {
        let explained = &self.explained;
        html! {
            p {
                @match &explained.owner { Some(owner) => { "The owner is " b { (owner) } } None => { "The address has no owner" } }
                @if let Some(why) = &explained.why { ": " (why) }
                "."
            }
            @if let Some(target) = explained.target.as_ref().filter(|target| Some(*target) != explained.owner.as_ref()) {
                p { "The address is moving to " b { (target) } "." }
            }
            @if let Some(difference) = &explained.difference { p.problem { (difference) } }
            h2 { "Members" }
            table.rows {
                tbody {
                    @for (node, verdict) in &explained.members {
                        tr {
                            th scope="row" { a href={ "/nodes/" (escape(node)) } { (node) } }
                            td { (verdict) }
                            @if self.may_change { td { (self.move_to(visit, node)) } }
                        }
                    }
                }
            }
            h2 { "History" }
            (self.owners())
            @if self.events.is_empty() { p.empty { "The members have recorded no event for this address." } } @else {
                table.rows {
                    thead { tr { th { "When" } th { "Where" } th { "What" } } }
                    tbody {
                        @for event in &self.events {
                            tr { td { (moment(&event.time)) } td { (event.node) } td { b { (event.what) } " " (event.detail) } }
                        }
                    }
                }
            }
        }
    }

    fn move_to(&self, visit: &Visit, node: &str) -> Html {
        html! {
            @if self.explained.is_eligible(node) && self.explained.owner.as_deref() != Some(node) {
                form.inline method="post" action="/addresses" {
                    (hidden(visit, &self.told.node))
                    input type="hidden" name="address" value=(self.explained.address);
                    input type="hidden" name="node" value=(node);
                    button name="step" value="move" aria-label={ "Move here, to " (node) } { "Move here…" }
                }
            }
        }
    }

    /// Who had it, since the first event that is known.
    fn owners(&self) -> Html {
        let acquired = self.events.iter().rev().filter(|event| event.what == "acquire");
        let turns = acquired.filter_map(|event| Some((event.node.clone(), second(&event.time)?)));
        owners("Owners", &turns.collect::<Vec<_>>(), Timestamp::now().as_second())
    }
}

pub(crate) async fn without(visit: Visit, Path(node): Path<String>) -> Result<Response, ApiError> {
    let nodes = visit.nodes().await?;
    let loss: Simulation = ask(&visit, &nodes, &format!("duravip simulate {}", shell_word(&node))).await?.read()?;
    Ok(visit.show(&loss))
}

impl Page for Simulation {
    fn title(&self) -> String {
        format!("If {} fails", self.without)
    }

    fn section(&self) -> Section {
        Section::Addresses
    }

    fn main(&self, visit: &Visit) -> Html {
        let (moves, pager) = visit.paged("page", &self.moves);
        html! {
            nav.path aria-label="Addresses" { a href="/addresses" { "addresses" } " / " b { (self.without) } }
            h1 { (self.title()) }
            @if self.moves.is_empty() { p.good { "No address moves." } } @else {
                table.rows {
                    thead { tr { th { "Address" } th { "From" } th { "To" } th { "Why" } } }
                    tbody {
                        @for moved in moves {
                            tr {
                                th scope="row" { (moved.address) }
                                td data-label="From" { (moved.from.as_deref().unwrap_or("no node")) }
                                td data-label="To" { @match &moved.to { Some(to) => { b { (to) } } None => { (badge(Tone::Bad, "no node")) } } }
                                td { (moved.why) }
                            }
                        }
                    }
                }
            }
            (pager)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_of_all_members_is_shown_once() {
        let event = |node: &str, second: u8, what: &str| Event {
            node: node.into(),
            time: format!("2026-12-24T03:47:{second:02}.1Z"),
            what: what.into(),
            detail: "10.0.0.100".into(),
        };
        let mut events = vec![
            event("n2", 40, "acquire"),
            event("n2", 39, "owner"),
            event("n1", 38, "owner"),
            event("n1", 9, "owner"),
        ];
        remove_repeats(&mut events);
        let shown: Vec<_> = events.iter().map(|event| (event.node.as_str(), event.what.as_str())).collect();
        assert_eq!(shown, [("n2", "acquire"), ("", "owner"), ("", "owner")]);
    }
}
