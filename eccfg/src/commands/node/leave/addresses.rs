//! Hands over the node's virtual addresses, and its vote in DuraVIP.
//!
//! The other members refuse a removed node. So they have to drop its vote while it is still registered, or two members
//! would be left as one without a majority.

use std::time::Duration;

use ec_wire::daemons::duravip::{Overview, Ownership};
use serde::Deserialize;
use serde_json::{Value, json};

use super::super::maintain::ask::{Setback, within};
use super::super::maintain::outage;
use super::programs::{Program, Programs};
use super::standing::Standing;
use crate::Ui;

/// The part of the answer to `show` about a member that the configuration no longer has.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Retirement {
    is_deleted: bool,
    /// Its vote counts all the same.
    is_needed: bool,
}

pub(super) async fn hand_over(
    standing: &Standing,
    programs: &Programs,
    timeout: Duration,
    ui: &mut Ui,
) -> Result<(), Setback> {
    let node = &standing.node;
    if has_no_vote(programs).await.is_ok() {
        return Ok(());
    }
    if standing.needs_duravip {
        drain(node, programs, timeout).await?;
    } else if !knows_addresses(programs).await {
        return Ok(());
    }

    if let Err(refusal) = within(timeout, || async { Ok(standing.client.leave_duravip(node).await?) }).await {
        if cost_of_silence(&ownership(programs).await?, node).is_some() {
            return Err(refusal);
        }
        let why = refusal.why();
        ui.warning(format!("DuraVIP counts {node} as a missing member until you delete its entry, because {why}"));
        return Ok(());
    }
    within(timeout, || has_no_vote(programs)).await
}

/// Returns the leader's view.
pub(super) async fn ownership(programs: &Programs) -> Result<Ownership, Setback> {
    let ownership = programs.ask::<Overview>(Program::Duravip, "show", json!({})).await?.ownership;
    if ownership.complete { Ok(ownership) } else { Err(Setback::Outage("DuraVIP has no leader".to_owned())) }
}

/// Says why the others cannot go on if the node stays a member and never answers again.
pub(super) fn cost_of_silence(ownership: &Ownership, node: &str) -> Option<String> {
    outage::lost_majority(outage::DURAVIP, &outage::voting_members(ownership), node, true)
}

/// Returns when other nodes serve the addresses. If they do not, the node may own addresses again.
async fn drain(node: &str, programs: &Programs, timeout: Duration) -> Result<(), Setback> {
    let before = within(timeout, || ownership(programs)).await?;
    let Some(member) = before.members.iter().find(|member| member.name == node && !member.witness) else {
        return Ok(());
    };
    // The mark makes a finding of a drain that an interrupted departure leaves behind.
    let order = json!({ "node": node, "maintenance": true });
    let drained = async {
        within(timeout, || programs.ask::<Value>(Program::Duravip, "drain", order.clone())).await?;
        within(timeout, || async { judge_drain(&before, &ownership(programs).await?, node) }).await
    };
    let drained = drained.await;
    if drained.is_err() && !member.drained {
        // If this fails too, the finding names the drain.
        let _ = programs.ask::<Value>(Program::Duravip, "undrain", json!({ "node": node })).await;
    }
    drained
}

fn judge_drain(before: &Ownership, now: &Ownership, node: &str) -> Result<(), Setback> {
    // Another member may have begun to leave at the same time.
    let as_if_undrained = Ownership { members: now.members.clone(), ..before.clone() };
    let lost = outage::lost_address(&as_if_undrained, node).filter(|_| outage::lost_address(before, node).is_none());
    if let Some(why) = lost {
        return Err(Setback::Failed(why));
    }
    let unfinished = outage::kept_addresses(now, node).or_else(|| outage::unserved_address(before, now));
    unfinished.map_or(Ok(()), |why| Err(Setback::NotYet(why)))
}

/// A daemon may still vote although the servers do not require it, as after an interrupted departure.
async fn knows_addresses(programs: &Programs) -> bool {
    let shown = programs.ask::<Overview>(Program::Duravip, "show", json!({})).await;
    shown.is_ok_and(|shown| !shown.ownership.vips.is_empty())
}

async fn has_no_vote(programs: &Programs) -> Result<(), Setback> {
    let retirement: Retirement = programs.ask(Program::Duravip, "show", json!({})).await?;
    if !retirement.is_deleted {
        return Err(Setback::NotYet("the agent has not given duravip the new global/cluster.toml".to_owned()));
    }
    if retirement.is_needed {
        return Err(Setback::NotYet("the other members still need its vote".to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ec_wire::daemons::duravip::{Member, Vip};

    use super::*;

    #[test]
    fn drain_fails_once_the_successor_leaves_too() {
        let member = |name: &str, drained| Member { name: name.into(), present: true, drained, ..Member::default() };
        let candidates = vec!["a".to_owned(), "b".to_owned()];
        let vip = Vip { address: "192.0.2.1".into(), owner: Some("a".into()), candidates, ..Vip::default() };
        let members = vec![member("a", false), member("b", false)];
        let before = Ownership { members, vips: vec![vip], ..Ownership::default() };
        let now = Ownership { members: vec![member("a", true), member("b", true)], ..Ownership::default() };
        let verdict = judge_drain(&before, &now, "a");
        assert!(matches!(verdict, Err(Setback::Failed(why)) if why == "no other node can serve the address 192.0.2.1"));
    }
}
