//! Moves addresses and drains nodes, after a question.

use std::collections::BTreeSet;

use axum::response::{IntoResponse as _, Redirect, Response};
use ec_wire::AccountRole;
use ec_wire::daemons::duravip::{Overview, Simulation, Vip};
use ec_wire::text::shell_word;
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::problem::{ApiError, Code};

use crate::question::Question;
use crate::submission::Submission;

const CONNECTIONS: &str = "Open connections to an address break when the address moves.";

pub(crate) async fn order(Submission { visit, fields }: Submission) -> Result<Response, ApiError> {
    authorize(&visit.caller, Action::Command(AccountRole::Committer))?;
    let [via, step, address, node] = ["via", "step", "address", "node"].map(|name| fields.get(name));
    let vips = visit.ask_now(via, "duravip show").await?.read::<Overview>()?.ownership.vips;
    let vip = vips.iter().find(|vip| vip.address == address);
    let vip = vip.ok_or_else(|| ApiError::not_found(format!("there is no virtual address {address}")));
    let (question, arguments) = match step {
        "move" => (moving(&vips, vip?, node), format!("{} to {}", shell_word(address), shell_word(node))),
        "unpin" => (unpinning(vip?), shell_word(address)),
        "take" => (taking(vip?), shell_word(address)),
        "drain" => {
            let loss = visit.ask_now(via, &format!("duravip simulate {}", shell_word(node))).await?;
            (draining(node, &loss.read::<Simulation>()?), shell_word(node))
        }
        "undrain" => (undraining(&vips, node), shell_word(node)),
        _ => return Err(ApiError::new(Code::Invalid, "the form names no step")),
    };
    if let Some(asking) = question.unless_agreed(&visit, &fields, "/addresses") {
        return Ok(asking);
    }
    // Sent once: any member passes it to the leader, and this one has just answered.
    visit.tell(via, &format!("duravip {step} {arguments}")).await?;
    Ok(Redirect::to("/addresses").into_response())
}

fn question<'a>(action: String, effects: Vec<String>, nodes: impl IntoIterator<Item = &'a str>) -> Question {
    let nodes: BTreeSet<&str> = nodes.into_iter().collect();
    Question { action, effects, nodes: nodes.into_iter().map(str::to_owned).collect(), difference: None }
}

fn movement(address: &str, from: Option<&str>, to: Option<&str>) -> String {
    match (from, to) {
        (_, None) => format!("`{address}` may become unreachable: no other node can take it."),
        (Some(from), Some(to)) if from == to => format!("`{address}` stays on {to}."),
        (Some(from), Some(to)) => format!("`{address}` moves from {from} to {to}."),
        (None, Some(to)) => format!("`{address}` is assigned to {to}."),
    }
}

/// Addresses with the same lead have the same owner.
fn lead(vip: &Vip) -> &str {
    vip.follows.as_deref().unwrap_or(&vip.address)
}

fn moving(vips: &[Vip], vip: &Vip, node: &str) -> Question {
    let together = vips.iter().filter(|other| lead(other) == lead(vip));
    let mut effects: Vec<String> =
        together.map(|one| movement(&one.address, one.owner.as_deref(), Some(node))).collect();
    effects.push(format!("The address is pinned to {node} until you unpin it. It still moves if {node} fails."));
    effects.push(CONNECTIONS.to_owned());
    question(format!("Move {} to {node}", vip.address), effects, vip.owner.as_deref().into_iter().chain([node]))
}

fn unpinning(vip: &Vip) -> Question {
    let mut effects = vec![format!("The cluster chooses the owner of `{}` again, and may move it.", vip.address)];
    effects.extend(vip.preference.iter().map(|node| format!("The preferred node is {node}.")));
    effects.push(CONNECTIONS.to_owned());
    question(format!("Unpin {}", vip.address), effects, vip.candidates.iter().chain(&vip.owner).map(String::as_str))
}

fn taking(vip: &Vip) -> Question {
    let host = vip.claimed_by.clone().flatten().map(|mac| format!(" ({mac})")).unwrap_or_default();
    let effects = vec![
        format!("One of these nodes gets `{}`, although another host{host} answers for it.", vip.address),
        "Until that host gives the address up, clients may reach either machine.".to_owned(),
    ];
    question(format!("Assign {}", vip.address), effects, vip.candidates.iter().map(String::as_str))
}

fn draining(node: &str, loss: &Simulation) -> Question {
    let consequence = if loss.moves.is_empty() { "No address moves now." } else { CONNECTIONS };
    let mut effects = vec![format!("{node} gets no address until you undrain it."), consequence.to_owned()];
    effects.extend(loss.moves.iter().map(|one| movement(&one.address, one.from.as_deref(), one.to.as_deref())));
    let others = loss.moves.iter().flat_map(|one| one.from.iter().chain(&one.to)).map(String::as_str);
    question(format!("Drain {node}"), effects, others.chain([node]))
}

fn undraining(vips: &[Vip], node: &str) -> Question {
    let mut effects = vec![format!("{node} may own addresses again, so some may move there."), CONNECTIONS.to_owned()];
    let preferring = vips.iter().filter(|vip| vip.preference.as_deref() == Some(node));
    effects.extend(preferring.map(|vip| format!("`{}` prefers {node}.", vip.address)));
    question(format!("Undrain {node}"), effects, vips.iter().filter_map(|vip| vip.owner.as_deref()).chain([node]))
}
