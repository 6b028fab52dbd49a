//! The reasons for which a cluster cannot do without a node.

use std::time::Duration;

use config_documents::schema::duravip::owners;
use ec_wire::daemons::duravip::Ownership;

use super::super::maintain::ask::within;
use super::super::maintain::outage::{self, Voter};
use super::super::remove::addresses_only_on;
use super::addresses;
use super::programs::Programs;
use super::standing::Standing;
use crate::error::CommandError;

/// How long DuraVIP may take to elect a leader.
const ELECTION: Duration = Duration::from_secs(5);

pub(super) struct Objection {
    pub(super) why: String,
    pub(super) remedy: String,
    pub(super) yields_to_force: bool,
}

impl Objection {
    fn firm(why: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { why: why.into(), remedy: remedy.into(), yields_to_force: false }
    }

    fn outage(why: impl Into<String>, remedy: &str) -> Self {
        Self { why: why.into(), remedy: format!("{remedy}; --force accepts the outage"), yields_to_force: true }
    }
}

pub(super) async fn find(standing: &Standing, programs: &Programs) -> Result<Vec<Objection>, CommandError> {
    if standing.is_last() {
        return Ok(Vec::new());
    }
    let objections = [
        of_servers(&outage::voting_servers(&standing.client).await?, &standing.node),
        of_last_owner(standing).await?,
        of_duravip(standing, programs).await,
        of_last_manager(standing),
    ];
    Ok(objections.into_iter().flatten().collect())
}

fn of_servers(voters: &[Voter], node: &str) -> Option<Objection> {
    if voters.iter().all(|voter| voter.name == node) {
        return Some(Objection::firm(
            "it is the last voting server, and the other nodes would have no majority",
            "add another server, or let the other nodes leave first; `eccfg node remove` removes dead ones",
        ));
    }
    let why = outage::lost_majority_for_good("the servers", voters, node)?;
    Some(Objection::firm(why, "start the missing servers, or remove them with `eccfg node remove`"))
}

async fn of_last_owner(standing: &Standing) -> Result<Option<Objection>, CommandError> {
    let addresses = addresses_only_on(&standing.node, &[&standing.node], &standing.client).await?;
    if addresses.is_empty() {
        return Ok(None);
    }
    let why = format!("no other node may own the virtual address {}", owners::summary(&addresses));
    Ok(Some(Objection::outage(why, "let another node own the address, or delete it from duravip.toml")))
}

async fn of_duravip(standing: &Standing, programs: &Programs) -> Option<Objection> {
    if !standing.needs_duravip {
        return None;
    }
    match within(ELECTION, || addresses::ownership(programs)).await {
        Ok(ownership) => of_ownership(&ownership, &standing.node),
        Err(setback) => Some(Objection::outage(setback.why(), "start duravip here and on the other members")),
    }
}

fn of_ownership(ownership: &Ownership, node: &str) -> Option<Objection> {
    let lost = outage::lost_majority_for_good(outage::DURAVIP, &outage::voting_members(ownership), node);
    if let Some(why) = lost.or_else(|| outage::lost_address(ownership, node)) {
        return Some(Objection::outage(why, "`duravip members` shows the state of the others"));
    }
    // The gate keeps a preferred node among the members.
    let preferring = ownership.vips.iter().find(|vip| vip.preference.as_deref() == Some(node))?;
    let lost = addresses::cost_of_silence(ownership, node)?;
    let why = format!("{lost}, which stays a member while {} prefers it", preferring.address);
    Some(Objection::outage(why, "remove that preference from duravip.toml"))
}

fn of_last_manager(standing: &Standing) -> Option<Objection> {
    let managers = &standing.logd.as_ref()?.managers;
    let has_successor = managers.keys().any(|manager| standing.others.contains(manager));
    let is_last = managers.contains_key(&standing.node) && !has_successor;
    is_last.then(|| Objection::outage("it is the last manager of logs", "name another manager in logd.toml"))
}
