//! The tokens of pools, and what their members are excused from.

use cluster_api::units::HumanDuration;
use ecconfigd_replica::entry::{Moment, PoolRecord, rfc3339};

use super::DAY_MS;
use crate::diagnosis::facts::{Facts, NodeFacts};
use crate::findings::{Found, Verdicts, codes};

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
    for node in &facts.nodes {
        if let Some(pool) = &node.pool {
            excuse(node, pool, verdicts);
        }
    }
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

/// Members go without notice, and their own files are those of an image.
fn excuse(node: &NodeFacts, pool: &PoolRecord, verdicts: &mut Verdicts) {
    let has_kind =
        |found: &Found, kind: &codes::Kind| found.kind.code == kind.code && found.node.as_deref() == Some(node.name());
    let is_unheard =
        |found: &Found| has_kind(found, &codes::NODE_SILENT) || has_kind(found, &codes::NODE_NEVER_REPORTED);
    let is_silent = verdicts.found.iter().any(is_unheard);
    verdicts.found.retain(|found| !is_unheard(found) && !has_kind(found, &codes::OWN_FILE_REPLACED));
    if is_silent {
        let message =
            format!("it is not heard, and is removed after {}", HumanDuration::from_millis(pool.terms.silence_ms));
        verdicts.add(Found::new(&codes::POOL_MEMBER_SILENT, message).on(node.name()));
    }
}
