//! API tokens of programs: those that are about to expire, and the one for metrics that an upgraded cluster lacks.

use ecconfigd_replica::entry::{TokenRecord, rfc3339};

use super::DAY_MS;
use crate::app::diagnosis::facts::Facts;
use crate::app::diagnosis::findings::{Found, Verdicts, codes};

const NOTICE_MS: u64 = 14 * DAY_MS;

pub(super) fn judge(facts: &Facts, verdicts: &mut Verdicts) {
    if facts.has_open_metrics {
        let message = "anyone who reaches a server can read /metrics, which names nodes and their problems";
        verdicts.add(Found::new(&codes::METRICS_OPEN, message));
    }
    for TokenRecord { id, name, user, expires_time_ms, .. } in &facts.used_tokens {
        if expires_time_ms.saturating_sub(facts.now_ms) <= NOTICE_MS {
            let message = format!("the token {id} ({name}) of {user} expires at {}", rfc3339(*expires_time_ms));
            verdicts.add(Found::new(&codes::TOKEN_EXPIRING, message).about(id));
        }
    }
}
