//! `[heartbeat]` of `ecconfigd.toml`: the outside URL that the leader calls to show that the cluster works.

use ec_wire::units::HumanDuration;
use serde::{Deserialize, Serialize};

use super::Checker;
use super::outbound::Outbound;
use crate::location::KeyPath;

const DEFAULT_INTERVAL: HumanDuration = HumanDuration::from_secs(60);

/// `[heartbeat]` as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawHeartbeat {
    pub url: Option<String>,
    pub every: Option<HumanDuration>,
}

/// Where and how often heartbeats are sent.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
pub struct Heartbeat {
    /// A secret: anyone who has it can hide an outage. `Debug` leaves it out.
    #[debug(skip)]
    pub url: String,
    pub every: HumanDuration,
}

impl Heartbeat {
    pub(super) fn resolve(raw: RawHeartbeat, outbound: &Outbound, check: &mut Checker<'_>) -> Self {
        let path = KeyPath::keys(["heartbeat"]);
        if raw.url.is_none() {
            check.missing(&path, "url");
        }
        if let Some(why) = raw.url.as_deref().and_then(|url| outbound.refusal(url)) {
            check.refuse_with_hint(&path.key("url"), why, "[outbound] needs hosts = [\"HOST\"]");
        }
        let every = raw.every.unwrap_or(DEFAULT_INTERVAL);
        if every < HumanDuration::from_secs(1) || every > HumanDuration::from_days(1) {
            check.refuse(&path.key("every"), "every must be at least 1s and at most 1d");
        }
        Self { url: raw.url.unwrap_or_default(), every }
    }
}
