//! What the absence of one machine would cost.

use ec_wire::daemons::duravip::Ownership;
use ec_wire::served_addresses::served_in;
use ec_wire::{ClientError, NodeRole};

use crate::client::ConfigClient;

/// The name of that group in messages.
pub(crate) const DURAVIP: &str = "the members of DuraVIP";

/// A member of a group that decides by majority.
pub(crate) struct Voter {
    pub(crate) name: String,
    pub(crate) is_well: bool,
}

pub(crate) async fn voting_servers(client: &ConfigClient) -> Result<Vec<Voter>, ClientError> {
    let states = client.member_states().await?;
    let mut voters = Vec::new();
    for member in client.cluster().await?.members.into_iter().filter(|member| member.role == NodeRole::Voter) {
        let is_well = states.iter().any(|state| state.node == member.node && state.trouble.is_none());
        voters.push(Voter { name: member.node, is_well });
    }
    Ok(voters)
}

pub(crate) fn voting_members(ownership: &Ownership) -> Vec<Voter> {
    let voters = ownership.members.iter().filter(|member| member.voter);
    voters.map(|member| Voter { name: member.name.clone(), is_well: member.present }).collect()
}

/// Says why a group cannot do without a node. Without a reboot, a complete group is expected to stay complete.
pub(crate) fn lost_majority(group: &str, voters: &[Voter], node: &str, reboots: bool) -> Option<String> {
    let others: Vec<&Voter> = voters.iter().filter(|voter| voter.name != node).collect();
    let away: Vec<&str> = others.iter().filter(|voter| !voter.is_well).map(|voter| voter.name.as_str()).collect();
    let has_majority = others.len() - away.len() > voters.len() / 2;
    if others.len() == voters.len() || has_majority || (!reboots && away.is_empty()) {
        return None;
    }
    let cause = if away.is_empty() { String::new() } else { format!(", while they lack {}", away.join(", ")) };
    Some(format!("{group} would have no majority without {node}{cause}"))
}

/// Says why the group that remains after a node's removal would have no majority.
pub(crate) fn lost_majority_for_good(group: &str, voters: &[Voter], node: &str) -> Option<String> {
    let others: Vec<&Voter> = voters.iter().filter(|voter| voter.name != node).collect();
    let away: Vec<&str> = others.iter().filter(|voter| !voter.is_well).map(|voter| voter.name.as_str()).collect();
    if away.is_empty() || others.len() - away.len() > others.len() / 2 {
        return None;
    }
    Some(format!("{group} would have no majority without {node}, while they lack {}", away.join(", ")))
}

/// Says that a drain has not ended.
pub(crate) fn kept_addresses(ownership: &Ownership, node: &str) -> Option<String> {
    let has_some = ownership.members.iter().any(|member| member.name == node && member.addresses > 0);
    has_some.then(|| "it still has virtual addresses".to_owned())
}

/// Names an address that was served before a drain, and is not now.
pub(crate) fn unserved_address(before: &Ownership, now: &Ownership) -> Option<String> {
    let unserved = &served_in(before) - &served_in(now);
    unserved.first().map(|address| format!("no other node serves {address}"))
}

/// Names an address that only this node can serve.
pub(crate) fn lost_address(ownership: &Ownership, node: &str) -> Option<String> {
    let is_available = |name: &String| {
        name != node && ownership.members.iter().any(|member| member.name == *name && member.present && !member.drained)
    };
    let mut owned = ownership.vips.iter().filter(|vip| vip.owner.as_deref() == Some(node));
    let last = owned.find(|vip| !vip.candidates.iter().any(is_available))?;
    Some(format!("no other node can serve the address {}", last.address))
}

#[cfg(test)]
mod tests {
    use ec_wire::daemons::duravip::{Member, Vip};

    use super::*;

    #[test]
    fn address_needs_another_available_candidate() {
        let well = Member { name: "b".into(), present: true, ..Member::default() };
        let own = Member { name: "a".into(), ..well.clone() };
        let candidates = vec!["a".to_owned(), "b".to_owned()];
        let vip = Vip { address: "192.0.2.1".into(), owner: Some("a".into()), candidates, ..Vip::default() };
        for (other, is_lost) in [
            (well.clone(), false),
            (Member { drained: true, ..well.clone() }, true),
            (Member { present: false, ..well.clone() }, true),
            (Member { name: "no candidate".into(), ..well }, true),
        ] {
            let ownership =
                Ownership { members: vec![own.clone(), other], vips: vec![vip.clone()], ..Ownership::default() };
            assert_eq!(lost_address(&ownership, "a").is_some(), is_lost, "{ownership:?}");
            assert_eq!(lost_address(&ownership, "b"), None);
        }
    }

    #[test]
    fn majority_needs_the_others_that_are_well() {
        // The first voter is maintained. A capital is a voter that is well.
        for (group, reboots, is_lost) in [
            ("ABC", true, false),
            ("ABc", true, true),
            ("ABc", false, true),
            ("AB", true, true),
            ("AB", false, false),
            ("A", true, true),
            ("A", false, false),
            ("ABCDe", true, false),
            ("Bc", true, false),
        ] {
            let voter = |letter: char| Voter { name: letter.to_string(), is_well: letter.is_uppercase() };
            let voters: Vec<Voter> = group.chars().map(voter).collect();
            assert_eq!(lost_majority("they", &voters, "A", reboots).is_some(), is_lost, "{group} {reboots}");
        }
    }
}
