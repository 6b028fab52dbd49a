//! Whether a new configuration has cost virtual addresses their service, as one member of DuraVIP sees it.
//!
//! A mistyped check takes seconds to fail, and a move takes a moment. So a member's answers are compared with the one
//! from before, until they are stable. Only what has changed is a failure. What was wrong before gets a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::daemon_report::DaemonReport;
use crate::daemons::duravip::{AddressState, Overview, Ownership, Vip};

/// For how long all has to be well.
const WELL_FOR: Duration = Duration::from_millis(2_500);
/// For how long an address has to be without service. A move or an election takes less.
const LOST_FOR: Duration = Duration::from_secs(3);
/// How long the first members may take to serve their addresses.
pub const ELECTING_FOR: Duration = Duration::from_secs(20);

/// A member's answer to `show`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Shown {
    #[serde(flatten)]
    pub overview: Overview,
    /// Why the member does not use its newest configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// That configuration no longer has the member.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_deleted: bool,
    /// It is deleted, and its vote still counts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_needed: bool,
    /// New or changed checks without a verdict.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub undecided_checks: Vec<String>,
    /// Those that fail and are ignored, with their versions.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unpassed_checks: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_ports: bool,
    /// Describes the ports at which no other member got through to this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocked: Option<String>,
}

/// Follows one member from a change of its configuration on.
#[derive(Debug, Default)]
pub struct AddressWatch {
    /// `None` for a member that has just started. All its addresses are new, and may wait for a later commit.
    before: Option<Shown>,
    /// Since when something is wrong.
    troubled_since: Option<Duration>,
    /// All was well after the change, so it has not caused what goes wrong later.
    is_settled: bool,
}

impl AddressWatch {
    pub fn new(before: Option<Shown>) -> Self {
        Self { before, troubled_since: None, is_settled: false }
    }

    /// Begins again for a further change. What an unsettled change has broken stays a failure until it is corrected.
    pub fn restart(&mut self, before: Shown) {
        let unsettled = self.before.take().filter(|_| !self.is_settled);
        *self = Self::new(unsettled.or(Some(before)));
    }

    /// Judges the member's answer, `elapsed` after the change.
    pub fn judge(&mut self, now: &Shown, elapsed: Duration) -> DaemonReport {
        if now.is_deleted {
            let warning = "keep it running: its vote counts until a majority of the others runs";
            return DaemonReport::in_effect(now.is_needed.then(|| warning.to_owned()).into_iter().collect());
        }
        let Some(before) = &self.before else { return judge_start(now, elapsed) };
        if self.is_settled {
            return DaemonReport::in_effect(warnings(before, now));
        }
        if let Some(refusal) = now.refusal.as_ref().filter(|_| now.refusal != before.refusal) {
            return DaemonReport::failed(vec![format!("it refuses its configuration: {refusal}")]);
        }

        let troubles = troubles(before, now);
        self.troubled_since = self.troubled_since.or(Some(elapsed)).filter(|_| !troubles.is_empty());
        match self.troubled_since {
            Some(since) if elapsed.saturating_sub(since) >= LOST_FOR => DaemonReport::failed(troubles),
            Some(_) => DaemonReport::pending(troubles[0].clone()),
            None => match undecided(now) {
                Some(why) => DaemonReport::pending(why),
                None if elapsed < WELL_FOR => DaemonReport::pending("it has just loaded its configuration"),
                None => {
                    self.is_settled = true;
                    DaemonReport::in_effect(warnings(before, now))
                }
            },
        }
    }
}

/// The addresses whose clients get an answer.
pub fn served_in(ownership: &Ownership) -> BTreeSet<&str> {
    ownership.vips.iter().filter(|vip| is_served(vip)).map(|vip| vip.address.as_str()).collect()
}

fn is_served(vip: &Vip) -> bool {
    let is_doubtful = matches!(
        vip.state,
        AddressState::Pending | AddressState::Failing | AddressState::Unreachable | AddressState::Unknown
    );
    vip.owner.is_some() && !is_doubtful
}

fn unserved(shown: &Shown) -> impl Iterator<Item = &Vip> {
    shown.overview.ownership.vips.iter().filter(|vip| !is_served(vip))
}

fn judge_start(now: &Shown, elapsed: Duration) -> DaemonReport {
    let is_serving = !now.overview.ownership.vips.is_empty() && unserved(now).next().is_none();
    if is_serving || elapsed >= ELECTING_FOR {
        return DaemonReport::in_effect(warnings(&Shown::default(), now));
    }
    DaemonReport::pending("it has just started, and does not serve all addresses yet")
}

/// Returns a line for each address that has lost its service or is new without one, and for each new check that fails.
fn troubles(before: &Shown, now: &Shown) -> Vec<String> {
    let unserved_before: BTreeSet<&str> = unserved(before).map(|vip| vip.address.as_str()).collect();
    let served_before = served_in(&before.overview.ownership);
    let mut lines = Vec::new();
    for Vip { address, state, .. } in unserved(now).filter(|vip| vip.state != AddressState::Pending) {
        // A new address may wait for a new check.
        let may_wait = !served_before.contains(address.as_str()) && !now.undecided_checks.is_empty();
        if !may_wait && !unserved_before.contains(address.as_str()) {
            lines.push(format!("the virtual address {address} is not served: it is {state}"));
        }
    }
    for (check, version) in &now.unpassed_checks {
        if before.unpassed_checks.get(check) != Some(version) {
            lines.push(format!("the check {check} has not passed, and is ignored"));
        }
    }
    lines
}

fn undecided(now: &Shown) -> Option<String> {
    if let Some(check) = now.undecided_checks.first() {
        return Some(format!("it tries the check {check}"));
    }
    let moving = unserved(now).find(|vip| vip.state == AddressState::Pending)?;
    Some(format!("the hooks of {} have not ended", moving.address))
}

fn warnings(before: &Shown, now: &Shown) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(refusal) = &now.refusal {
        warnings.push(format!("it does not use its configuration: {refusal}"));
    }
    warnings.extend(about_addresses(&unserved(now).collect::<Vec<_>>(), "is not served now"));

    let had_failover: BTreeSet<&str> =
        before.overview.ownership.vips.iter().filter(|vip| has_failover(vip)).map(|vip| vip.address.as_str()).collect();
    let served = now.overview.ownership.vips.iter().filter(|vip| now.overview.ownership.complete && is_served(vip));
    let alone: Vec<&Vip> =
        served.filter(|vip| !has_failover(vip) && had_failover.contains(vip.address.as_str())).collect();
    warnings.extend(about_addresses(&alone, "has no other healthy member left to fail over to"));

    // DuraVIP only warns of what it cannot judge, such as a `plumb` that hides addresses from a routing daemon.
    let own = now.overview.status.warnings.iter();
    warnings.extend(own.filter(|warning| !before.overview.status.warnings.contains(warning)).cloned());
    warnings
}

fn has_failover(vip: &Vip) -> bool {
    vip.owner.as_ref().is_some_and(|owner| vip.candidates.iter().any(|other| other != owner))
}

fn about_addresses(vips: &[&Vip], predicate: &str) -> Option<String> {
    let first = &vips.first()?.address;
    let others = if vips.len() > 1 { format!(", like {} more", vips.len() - 1) } else { String::new() };
    Some(format!("the virtual address {first} {predicate}{others}; `duravip explain {first}` on a member says why"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon_report::Uptake;

    /// The first candidate is the owner.
    fn with_candidates(candidates: &[&str]) -> Shown {
        let mut shown = Shown::default();
        shown.overview.ownership.complete = true;
        shown.overview.ownership.vips.push(Vip {
            address: "192.0.2.1".to_owned(),
            owner: candidates.first().copied().map(str::to_owned),
            state: if candidates.is_empty() { AddressState::Unowned } else { AddressState::Safe },
            candidates: candidates.iter().copied().map(str::to_owned).collect(),
            ..Vip::default()
        });
        shown
    }

    fn with_unpassed(version: &str) -> Shown {
        Shown { unpassed_checks: [("web".to_owned(), version.to_owned())].into(), ..Shown::default() }
    }

    fn settled(before: Option<Shown>, now: &Shown) -> DaemonReport {
        let mut watch = AddressWatch::new(before);
        assert_eq!(watch.judge(now, Duration::ZERO).state, Uptake::Pending);
        watch.judge(now, ELECTING_FOR)
    }

    #[test]
    fn losing_the_last_failover_is_a_warning() {
        let warnings =
            |before: &[&str], after: &[&str]| settled(Some(with_candidates(before)), &with_candidates(after)).warnings;
        let said = warnings(&["n1", "n2", "n3"], &["n3"]).concat();
        assert!(said.contains("192.0.2.1 has no other healthy member left to fail over to;"), "{said}");
        assert!(warnings(&["n1", "n2", "n3"], &["n2", "n3"]).is_empty());
        assert!(warnings(&["n1"], &["n3"]).is_empty());
    }

    #[test]
    fn only_a_commits_own_unpassed_check_fails_it() {
        assert_eq!(settled(Some(with_unpassed("a")), &with_unpassed("a")).state, Uptake::InEffect);
        let changed = settled(Some(with_unpassed("a")), &with_unpassed("b"));
        assert_eq!(changed, DaemonReport::failed(vec!["the check web has not passed, and is ignored".into()]));
    }

    #[test]
    fn wrong_fix_fails_like_the_change_before() {
        let dark = with_candidates(&[]);
        let mut watch = AddressWatch::new(Some(with_candidates(&["n1"])));
        watch.restart(dark.clone());
        watch.judge(&dark, Duration::ZERO);
        assert_eq!(watch.judge(&dark, LOST_FOR).state, Uptake::Failed);
    }

    #[test]
    fn later_loss_is_not_blamed_on_the_change() {
        let mut watch = AddressWatch::new(Some(with_candidates(&["n1"])));
        assert_eq!(watch.judge(&with_candidates(&["n1"]), WELL_FOR).state, Uptake::InEffect);
        assert_eq!(watch.judge(&with_candidates(&[]), ELECTING_FOR).state, Uptake::InEffect);
    }

    #[test]
    fn address_that_was_dark_before_only_warns() {
        let dark = with_candidates(&[]);
        for (before, expected) in [
            (Some(with_candidates(&["n1"])), Uptake::Failed),
            (Some(Shown::default()), Uptake::Failed),
            (Some(dark.clone()), Uptake::InEffect),
            (None, Uptake::InEffect),
        ] {
            let report = settled(before, &dark);
            assert_eq!(report.state, expected);
            assert!(format!("{report:?}").contains("192.0.2.1 is not served"), "{report:?}");
        }
    }
}
