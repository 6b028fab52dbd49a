//! Virtual addresses: who has them, why, and how to move them.

mod concerns;
mod one;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::response::{IntoResponse as _, Redirect, Response};
use cluster::api::{AccountRole, NodeInfo};
use cluster::command_line::shell_word;
use cluster::http_client::escape;
use ecconfigd_api::accounts::Action;
use ecconfigd_api::extract::Query;
use ecconfigd_api::problem::{ApiError, Code};
use maud::{Markup, html};
use serde::{Deserialize, Serialize};

use super::ask::{Told, heard_groups_with};
use super::daemons::Notices;
use super::failure::message;
use super::frame::{Page, Section};
use super::overview::heard;
use super::parts::{Tone, badge};
use super::submission::Submission;
use super::visit::Visit;
pub(super) use concerns::concerns;
pub(super) use one::{page as one, without};

const PROGRAM: &str = "duravip";
/// Addresses on a page, those with a problem first, and of each member.
const SHOWN: usize = 100;
const OF_MEMBER: usize = 4;
/// With more addresses, none has a form to move it: each would repeat all nodes.
const FORMS: usize = 20;
/// As many as a subcluster may have.
const MEMBERS: usize = 64;

/// What `duravip show` says, as far as the page has it.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Shown {
    /// The member that answers.
    #[serde(default)]
    node: String,
    /// False while the leader does not answer.
    #[serde(default)]
    complete: bool,
    #[serde(default)]
    members: Vec<Member>,
    #[serde(default)]
    pub(super) vips: Vec<Vip>,
    #[serde(default)]
    warnings: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Member {
    name: String,
    /// The member that has said so, and takes orders about it.
    #[serde(skip)]
    via: String,
    #[serde(default)]
    present: bool,
    #[serde(default)]
    leader: bool,
    #[serde(default)]
    witness: bool,
    #[serde(default)]
    drained: bool,
    #[serde(default)]
    addresses: u64,
}

#[derive(Debug, Deserialize)]
pub(super) struct Vip {
    pub(super) address: String,
    #[serde(skip)]
    via: String,
    name: Option<String>,
    pub(super) owner: Option<String>,
    #[serde(default)]
    pub(super) state: String,
    pub(super) why: Option<String>,
    #[serde(default)]
    pinned: bool,
    #[serde(default)]
    candidates: Vec<String>,
    #[serde(default)]
    claimed_by: Option<String>,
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
    told: Vec<Arc<Told>>,
    #[serde(skip)]
    shown: Shown,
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
pub(super) async fn read(visit: &Visit, nodes: &[NodeInfo]) -> Result<(Vec<Arc<Told>>, Shown), ApiError> {
    let told = visit.ask_groups(&heard_groups_with(nodes, PROGRAM), "duravip show").await?;
    let shown = told.iter().map(|told| told.read()).collect::<Result<Vec<Shown>, _>>()?;
    Ok((told, merged(shown)))
}

fn merged(groups: Vec<Shown>) -> Shown {
    let mut all = Shown { complete: true, ..Shown::default() };
    for mut group in groups {
        // A witness answers for the subcluster in which it votes.
        if group.members.iter().any(|member| all.members.iter().any(|known| known.name == member.name)) {
            continue;
        }
        group.members.iter_mut().for_each(|member| member.via.clone_from(&group.node));
        group.vips.iter_mut().for_each(|vip| vip.via.clone_from(&group.node));
        if !group.complete {
            all.complete = false;
            all.node = group.node;
        }
        all.members.extend(group.members);
        all.vips.extend(group.vips);
        all.warnings.extend(group.warnings);
    }
    all.members.sort_by(|one, other| one.name.cmp(&other.name));
    all
}

pub(super) async fn page(visit: Visit, Query(filter): Query<Filter>) -> Result<Response, ApiError> {
    let may_change = visit.may(Action::Command(AccountRole::Committer));
    let notices = heard(&visit).await.notices(PROGRAM);
    let read = match notices.nothing() {
        Some(silent) => Err(silent),
        None => read(&visit, &visit.nodes().await?).await,
    };
    let (told, shown, problem) = match read {
        Ok((told, shown)) => (told, shown, None),
        Err(error) if visit.wants_json() || error.code() != Code::NotPossible => return Err(error),
        Err(error) => (Vec::new(), Shown::default(), Some(error)),
    };
    Ok(visit.show(&Addresses { told, shown, notices, problem, may_change, filter }))
}

/// Has an address moved, or a node drained.
pub(super) async fn order(Submission { visit, fields }: Submission) -> Result<Response, ApiError> {
    let [address, node] = ["address", "node"].map(|name| shell_word(fields.get(name)));
    let line = match fields.get("step") {
        "move" => format!("duravip move {address} to {node}"),
        "unpin" => format!("duravip unpin {address}"),
        "take" => format!("duravip take {address}"),
        "drain" => format!("duravip drain {node}"),
        "undrain" => format!("duravip undrain {node}"),
        _ => return Err(ApiError::new(Code::Invalid, "the form names no step")),
    };
    // Sent once: any member passes it to the leader, and this one has just answered.
    visit.tell(fields.get("via"), &line).await?;
    Ok(Redirect::to("/addresses").into_response())
}

impl Page for Addresses {
    fn title(&self) -> String {
        "Addresses".into()
    }

    fn section(&self) -> Section {
        Section::Addresses
    }

    fn main(&self, visit: &Visit) -> Markup {
        html! {
            h1 { "Addresses" }
            @if self.shown.vips.len() > FORMS || !self.filter.find.is_empty() { (self.form()) }
            div #live data-live="timed" data-every="3" {
                (self.notices.show())
                @if let Some(problem) = &self.problem {
                    @if self.notices.nothing().is_none() { (message(problem.problem())) }
                } @else if self.told.is_empty() {
                    p { "No node runs duravip, so no address moves by itself." }
                    p.hint { "Add " code { "duravip.toml" } " to the configuration, and start " code { "duravip run" } " on the nodes." }
                } @else {
                    (self.all(visit))
                }
            }
        }
    }
}

impl Addresses {
    fn form(&self) -> Markup {
        html! {
            form.filter role="search" {
                span.field {
                    label for="find" { "Address, name or node" }
                    input #find name="find" type="search" value=(self.filter.find) spellcheck="false" autocapitalize="none";
                }
                button { "Filter" }
            }
        }
    }

    fn all(&self, visit: &Visit) -> Markup {
        let shown = &self.shown;
        html! {
            @if !shown.complete { p.note { "The members have no leader at the moment: owners are as " (shown.node) " knows them." } }
            @for warning in &shown.warnings { p.note { (warning) } }
            (self.addresses(visit, shown))
            h2 { "Members" }
            (self.members(visit, shown))
        }
    }

    fn addresses(&self, visit: &Visit, shown: &Shown) -> Markup {
        let mut vips: Vec<&Vip> = shown.vips.iter().filter(|vip| self.filter.matches(vip)).collect();
        vips.sort_by_key(|vip| vip.tone());
        let has_forms = self.may_change && vips.len() <= FORMS;
        html! {
            @if vips.len() > SHOWN { p.quiet { (SHOWN) " of " (vips.len()) " addresses, those with a problem first" } }
            @if self.may_change && !has_forms { p.quiet { "To move one, open it or filter for it." } }
            @if shown.vips.is_empty() { p.empty { "The configuration has no address." } }
            @else if vips.is_empty() { p.empty { "No address matches." } }
            @else {
                table.rows {
                    thead { tr { th { "Address" } th { "State" } th { "On" } @if has_forms { td {} } } }
                    tbody {
                        @for vip in vips.into_iter().take(SHOWN) {
                            tr {
                                th scope="row" {
                                    a href={ "/addresses/" (vip.address) } { (vip.address) }
                                    @if let Some(name) = &vip.name { " " span.reason { (name) } }
                                }
                                td {
                                    (badge(vip.tone(), &vip.state))
                                    @if let Some(mac) = &vip.claimed_by { " " span.reason { "claimed by " (mac) } }
                                }
                                td {
                                    @match &vip.owner { Some(owner) => { b { (owner) } } None => { "no node" } }
                                    @if let Some(why) = &vip.why { " " span.reason { (why) } }
                                }
                                @if has_forms { td { (move_form(visit, vip)) } }
                            }
                        }
                    }
                }
            }
        }
    }

    fn members(&self, visit: &Visit, shown: &Shown) -> Markup {
        let mut owned: BTreeMap<&str, Vec<&Vip>> = BTreeMap::new();
        for vip in &shown.vips {
            owned.entry(vip.owner.as_deref().unwrap_or_default()).or_default().push(vip);
        }
        let find = self.filter.find.trim();
        let mut members: Vec<&Member> = shown.members.iter().filter(|member| member.name.contains(find)).collect();
        // A filter for addresses leaves all members.
        if members.is_empty() {
            members = shown.members.iter().collect();
        }
        members.sort_by_key(|member| member.present);
        html! {
            @if members.len() > MEMBERS { p.quiet { (MEMBERS) " of " (members.len()) " members, those that are gone first" } }
            table.rows {
                thead { tr { th { "Node" } th { "State" } th { "Addresses" } td {} } }
                tbody {
                    @for member in members.into_iter().take(MEMBERS) {
                        tr {
                            th scope="row" { a href={ "/nodes/" (escape(&member.name)) } { (member.name) } }
                            td {
                                (badge(if member.present { Tone::Good } else { Tone::Bad }, if member.present { "here" } else { "gone" }))
                                @if member.leader { " leads" }
                                @if member.witness { " votes only" }
                                @if member.drained { " " (badge(Tone::Warn, "drained")) }
                            }
                            td data-label="Addresses" { (member.addresses) (first_of(owned.get(&*member.name))) }
                            td {
                                @if self.may_change && !member.witness {
                                    form.inline method="post" action="/addresses" {
                                        (hidden(visit, &member.via))
                                        input type="hidden" name="node" value=(member.name);
                                        @if member.drained {
                                            button name="step" value="undrain" { "May have addresses again" }
                                        } @else {
                                            button name="step" value="drain" { "Drain" }
                                        }
                                    }
                                }
                                " " a href={ "/addresses/without/" (escape(&member.name)) } { "What if it fails?" }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// The first addresses of a member.
fn first_of(owned: Option<&Vec<&Vip>>) -> Markup {
    let owned = owned.map(Vec::as_slice).unwrap_or_default();
    html! {
        @for vip in owned.iter().take(OF_MEMBER) { " " a.reason href={ "/addresses/" (vip.address) } { (vip.address) } }
        @if owned.len() > OF_MEMBER { " …" }
    }
}

fn hidden(visit: &Visit, via: &str) -> Markup {
    html! {
        input type="hidden" name="csrf" value=(visit.csrf());
        input type="hidden" name="via" value=(via);
    }
}

/// Moves an address to one of the nodes that may have it.
fn move_form(visit: &Visit, vip: &Vip) -> Markup {
    let others: Vec<&String> = vip.candidates.iter().filter(|node| vip.owner.as_ref() != Some(*node)).collect();
    html! {
        form.inline method="post" action="/addresses" {
            (hidden(visit, &vip.via))
            input type="hidden" name="address" value=(vip.address);
            @if !others.is_empty() {
                @let label = format!("Where to move {}", vip.address);
                select name="node" aria-label=(label) { @for node in others { option value=(node) { (node) } } }
                " " button name="step" value="move" { "Move" }
            }
            @if vip.pinned { " " button name="step" value="unpin" { "Let it move" } }
            @if vip.state == "conflict" { " " button name="step" value="take" { "Assign it nevertheless" } }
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
        let group = |node: &str, members: &[&str], complete: bool| -> Shown {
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
