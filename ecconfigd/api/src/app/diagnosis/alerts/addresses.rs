//! Which node has which virtual address, as DuraVIP says, and whether it had it before.
//!
//! The owners are in the replicated state, because the server that leads may be lost with the owner of an address.
//! Each has a record of its own like an alert, which is sent only if the address has had another owner.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use config_documents::schema::outbound::AlertEvent;
use ec_wire::daemons::duravip::Ownership;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{AlertRecord, NodeName};
use futures::future::join_all;
use serde_json::Value;
use tokio::time::Instant;

use super::conditions::Condition;
use crate::app::App;

/// How often DuraVIP is asked. The answer about thousands of addresses has megabytes.
const INTERVAL: Duration = Duration::from_secs(10);
/// For the answer of one member.
const TIMEOUT: Duration = Duration::from_secs(3);
const PROGRAM: &str = "duravip";

/// The owners of a group's addresses. `None`: DuraVIP does not know at the moment.
type Owners = BTreeMap<String, Option<String>>;
/// By the subcluster of the members. `None`: none was asked, or none answers.
type Groups = BTreeMap<String, Option<Owners>>;

/// Asks one member of each group from time to time.
#[derive(Debug, Default)]
pub(super) struct Survey {
    next: Option<Instant>,
    /// The members that did not answer: others are asked.
    failures: usize,
}

impl Survey {
    pub(super) async fn owners(&mut self, app: &App, unobserved: &BTreeSet<String>) -> Groups {
        let (core, nodes, needs) = (&app.core, app.core.nodes().all(), app.required_daemons.last());
        let is_member =
            |node: &NodeName| needs.get(node).is_some_and(|daemons| daemons.iter().any(|one| one == PROGRAM));
        let mut members: BTreeMap<String, Vec<&NodeName>> = BTreeMap::new();
        for node in nodes.iter().filter(|node| is_member(&node.name)) {
            let group = members.entry(node.subcluster.to_string()).or_default();
            if !unobserved.contains(node.name.as_str()) {
                group.push(&node.name);
            }
        }
        if self.next.is_some_and(|next| next > Instant::now()) {
            return members.into_keys().map(|group| (group, None)).collect();
        }
        self.next = Some(Instant::now() + INTERVAL);
        let failures = self.failures;
        let asked = members.into_iter().map(|(group, members)| async move {
            let owners = match members.get(failures % members.len().max(1)) {
                Some(member) => ask(core, member).await,
                None => None,
            };
            (group, owners)
        });
        let groups: Groups = join_all(asked).await.into_iter().collect();
        self.failures += usize::from(groups.values().any(Option::is_none));
        groups
    }
}

async fn ask(core: &Core, member: &NodeName) -> Option<Owners> {
    match core.commands().ask_node("duravip show", member, core.timing().stretch(TIMEOUT)).await {
        Ok(answer) => parse(answer),
        Err(error) => {
            tracing::debug!(%member, "the owners of virtual addresses are not known: {error}");
            None
        }
    }
}

fn parse(answer: Value) -> Option<Owners> {
    // An answer without the list does not say that all addresses were removed.
    answer.get("vips")?;
    let ownership: Ownership = serde_json::from_value(answer).ok()?;
    Some(ownership.vips.into_iter().map(|vip| (vip.address, vip.owner)).collect())
}

/// The address in a record's key, `address_moved/GROUP/ADDRESS/OWNER/TIME`.
struct AddressKey<'a> {
    group: &'a str,
    address: &'a str,
    owner: &'a str,
}

impl<'a> AddressKey<'a> {
    fn of(alert: &'a AlertRecord) -> Option<Self> {
        let mut parts = alert.key.strip_prefix(AlertEvent::AddressMoved.as_str())?.strip_prefix('/')?.split('/');
        Some(Self { group: parts.next()?, address: parts.next()?, owner: parts.next()? })
    }
}

/// The conditions by their keys: each address that has an owner is one.
pub(super) fn conditions(known: &[AlertRecord], groups: &Groups, now_ms: u64) -> BTreeMap<String, Condition> {
    let mut newest: BTreeMap<(&str, &str), (&AlertRecord, &str)> = BTreeMap::new();
    for (alert, key) in known.iter().filter_map(|alert| Some((alert, AddressKey::of(alert)?))) {
        let last = newest.entry((key.group, key.address)).or_insert((alert, key.owner));
        if last.0.time_ms <= alert.time_ms {
            *last = (alert, key.owner);
        }
    }
    let condition = |address: &str, message: String, is_news| Condition {
        event: AlertEvent::AddressMoved,
        subject: address.to_owned(),
        message,
        is_news,
    };
    let mut conditions = BTreeMap::new();
    for ((group, address), (alert, owner)) in &newest {
        let lasts = match groups.get(*group) {
            // The group has no members any more, or it lacks the address.
            None => false,
            Some(None) => true,
            Some(Some(owners)) => {
                owners.get(*address).is_some_and(|now| now.as_deref().is_none_or(|now| now == *owner))
            }
        };
        if lasts {
            conditions.insert(alert.key.clone(), condition(address, alert.message.clone(), false));
        }
    }
    for (group, owners) in groups.iter().filter_map(|(group, owners)| Some((group, owners.as_ref()?))) {
        for (address, owner) in owners.iter().filter_map(|(address, owner)| Some((address, owner.as_ref()?))) {
            let before = newest.get(&(group.as_str(), address.as_str())).map(|(_, owner)| *owner);
            if before == Some(owner.as_str()) {
                continue;
            }
            let message = match before {
                Some(before) => format!("{address} has moved from {before} to {owner}"),
                None => format!("{address} is on {owner}"),
            };
            let key = format!("{}/{group}/{address}/{owner}/{now_ms}", AlertEvent::AddressMoved.as_str());
            conditions.insert(key, condition(address, message, before.is_some()));
        }
    }
    conditions
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::app::diagnosis::alerts::changes;

    /// Goes through a list of answers, and returns what is sent after each.
    fn sent(answers: &[Option<Value>]) -> Vec<Vec<String>> {
        let mut known: Vec<AlertRecord> = Vec::new();
        let mut all = Vec::new();
        for (number, answer) in answers.iter().enumerate() {
            let groups = [("default".to_owned(), answer.clone().and_then(parse))].into();
            let now_ms = number as u64;
            let changes =
                changes(&known, conditions(&known, &groups, now_ms), &Default::default(), &BTreeSet::new(), now_ms);
            known.retain(|alert| !changes.ended.contains(&alert.key));
            let new = changes.raised.iter().filter(|alert| !alert.is_delivered);
            all.push(new.map(|alert| alert.message.clone()).collect());
            known.extend(changes.raised.into_iter().map(|alert| AlertRecord { is_delivered: true, ..alert }));
        }
        all
    }

    #[test]
    fn addresses_alert_when_their_owner_changes() {
        let shown = |owners: &[(&str, Option<&str>)]| {
            let vips = owners.iter().map(|(address, owner)| json!({"address": address, "owner": owner, "why": "x"}));
            Some(json!({"complete": true, "vips": vips.collect::<Vec<_>>()}))
        };
        let (one, two) = ("10.0.0.1", "2001:db8::2");
        let answers = [
            shown(&[(one, Some("lb1")), (two, Some("lb2"))]),
            // Neither an election nor a lost answer is a move.
            shown(&[(one, None), (two, Some("lb2"))]),
            None,
            shown(&[(one, Some("lb2")), (two, Some("lb2"))]),
            shown(&[(one, Some("lb1")), (two, Some("lb2"))]),
            shown(&[(one, Some("lb1"))]),
            shown(&[(one, Some("lb1")), (two, Some("lb3"))]),
        ];
        let none: [&str; 0] = [];
        assert_eq!(sent(&answers[..3]), [none, none, none], "the first owners are no move");
        let moves = ["10.0.0.1 has moved from lb1 to lb2", "10.0.0.1 has moved from lb2 to lb1"];
        assert_eq!(sent(&answers)[3..5], [[moves[0]], [moves[1]]]);
        assert_eq!(sent(&answers)[5..], [none, none], "an address that was removed begins anew");
    }
}
