//! The tokens of pools, and what their members are excused from.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::units::HumanDuration;
use ecconfigd_replica::entry::{Moment, PoolRecord, rfc3339};
use ecconfigd_replica::pool_silence::Outage;

use super::DAY_MS;
use crate::app::diagnosis::facts::Facts;
use crate::app::diagnosis::findings::{Found, Verdicts, codes};

/// The notice of a token's end, unless a tenth of its lifetime is shorter.
const NOTICE_MS: u64 = 14 * DAY_MS;

/// Runs after the rules of nodes and daemons, whose findings it corrects.
pub(super) fn judge(facts: &Facts, verdicts: &mut Verdicts) {
    let now = Moment { time_ms: facts.now_ms, clock_ms: facts.clock_ms };
    for pool in &facts.pools {
        if let Some(message) = lack_of_token(pool, now) {
            verdicts.add(Found::new(&codes::POOL_TOKEN_ENDS, message).about(&pool.name));
        }
        if let Some(why) = &pool.obstacle {
            verdicts.add(Found::new(&codes::POOL_MEMBER_LISTED, why).about(&pool.name));
        }
    }
    let silent = excuse_members(facts, verdicts);
    report_silent(facts, &silent, verdicts);
}

/// A pool whose tokens were all revoked is meant to end.
fn lack_of_token(pool: &PoolRecord, now: Moment) -> Option<String> {
    let name = &pool.name;
    let newest = pool.tokens.last()?;
    let valid = pool.tokens.iter().filter_map(|token| Some((token.date_if_valid(now)?, token.created_time_ms)));
    let Some((end_ms, created_ms)) = valid.max() else {
        let how = if newest.has_lost_ca { "has ended with a change of the CA" } else { "has expired" };
        return Some(format!("the token of the pool {name} {how}"));
    };
    let notice_ms = NOTICE_MS.min(end_ms.saturating_sub(created_ms) / 10);
    (end_ms < now.time_ms + notice_ms).then(|| format!("the token of the pool {name} expires at {}", rfc3339(end_ms)))
}

/// Members go without notice, and their own files are those of an image. Returns the silent ones.
fn excuse_members(facts: &Facts, verdicts: &mut Verdicts) -> BTreeSet<String> {
    let members: BTreeSet<&str> =
        facts.nodes.iter().filter(|node| node.pool.is_some()).map(|node| node.name()).collect();
    let mut silent = BTreeSet::new();
    verdicts.found.retain(|found| {
        let Some(member) = found.node.as_deref().filter(|node| members.contains(node)) else { return true };
        if [codes::NODE_SILENT.code, codes::NODE_NEVER_REPORTED.code].contains(&found.kind.code) {
            silent.insert(member.to_owned());
            return false;
        }
        found.kind.code != codes::OWN_FILE_REPLACED.code
    });
    silent
}

/// The members that an outage keeps share one finding of their pool.
fn report_silent(facts: &Facts, silent: &BTreeSet<String>, verdicts: &mut Verdicts) {
    let mut outages: BTreeMap<&str, BTreeSet<Outage>> = BTreeMap::new();
    for node in facts.nodes.iter().filter(|node| silent.contains(node.name())) {
        let Some(pool) = &node.pool else { continue };
        if let Some(outage) = facts.outages.get(&node.record.name) {
            outages.entry(&pool.name).or_default().insert(*outage);
            continue;
        }
        let message =
            format!("it is unreachable, and is removed after {}", HumanDuration::from_millis(pool.terms.silence_ms));
        verdicts.add(Found::new(&codes::POOL_MEMBER_SILENT, message).on(node.name()));
    }
    for (pool, outages) in outages {
        let reasons: Vec<String> = outages.into_iter().map(describe).collect();
        let message = format!("the pool {pool} keeps silent members, because {}", reasons.join(", and "));
        verdicts.add(Found::new(&codes::POOL_UNREACHABLE, message).about(pool));
    }
}

fn describe(outage: Outage) -> String {
    match outage {
        Outage::Intermediary(address) => format!("all members behind the proxy or gateway {address} are silent"),
        Outage::Network => "most nodes outside of it are silent too".to_owned(),
    }
}
