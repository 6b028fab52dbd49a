//! How long a fault of the network has to last before this member reports it, and for which addresses.
//!
//! When a gateway fails, all members notice it, at slightly different times. An address must not move because
//! its owner was the first, nor because another member saw the recovery first. So each member assesses the
//! addresses that it holds more leniently than the others: it reports a fault later, and its end earlier.

use std::time::{Duration, Instant};

/// After this time a fault counts for addresses that other members hold.
const ELSEWHERE: Duration = Duration::from_millis(500);
/// The same for the addresses of this member. The others have noticed a common fault by then. A restart of
/// the network takes less.
const HERE: Duration = Duration::from_secs(3);
/// How long a fault counts for addresses that other members hold after it has ended. They have noticed that
/// by then.
const RECOVERY: Duration = Duration::from_secs(3);

/// Something that does not work, or did not until recently.
#[derive(Debug, Clone, Copy)]
pub struct Fault {
    began: Instant,
    ended: Option<Instant>,
}

impl Fault {
    /// A fault that counts at once for all addresses.
    pub fn certain(now: Instant) -> Self {
        Self { began: now.checked_sub(HERE).unwrap_or(now), ended: None }
    }

    /// The fault after another attempt, which worked or not. At the first attempt of all a fault is certain.
    pub fn after(before: Option<Self>, now: Instant, works: bool, is_first: bool) -> Option<Self> {
        let Some(fault) = before else {
            let new = if is_first { Self::certain(now) } else { Self { began: now, ended: None } };
            return (!works).then_some(new);
        };
        let ended = works.then_some(fault.ended.unwrap_or(now));
        let is_over = ended.is_some_and(|ended| {
            ended.duration_since(fault.began) < ELSEWHERE || now.duration_since(ended) >= RECOVERY
        });
        (!is_over).then_some(Self { ended, ..fault })
    }

    /// Whether it counts for an address that this member holds, or does not hold.
    pub fn counts(self, now: Instant, held: bool) -> bool {
        match self.ended {
            Some(ended) => !held && now.duration_since(ended) < RECOVERY,
            None => now.duration_since(self.began) >= if held { HERE } else { ELSEWHERE },
        }
    }

    pub fn lasts(self) -> bool {
        self.ended.is_none()
    }

    /// Whether it may be a single lost packet, so that another attempt should follow soon.
    pub fn is_new(self, now: Instant) -> bool {
        self.lasts() && !self.counts(now, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member's reports, one per 50 ms, if its first attempt begins at `phase` and `outage` is in
    /// milliseconds.
    fn reports(phase: u64, outage: &std::ops::Range<u64>, held: bool) -> Vec<bool> {
        let start = Instant::now();
        // It asks the last host, and then the others: when an attempt ends, and whether it worked.
        let attempt = |begun: u64| {
            let answered = [0, 100].map(|asked| begun + asked).into_iter().find(|asked| !outage.contains(asked));
            answered.map_or((begun + 300, false), |at| (at, true))
        };
        let (mut fault, mut begun, mut reported) = (None, phase, false);
        let report_at = |at: u64| {
            while attempt(begun).0 <= at {
                let (ended, works) = attempt(begun);
                let now = start + Duration::from_millis(ended);
                fault = Fault::after(fault, now, works, false);
                reported = fault.is_some_and(|fault| fault.counts(now, held));
                begun = ended + if fault.is_some_and(|fault| fault.is_new(now)) { 250 } else { 500 };
            }
            reported
        };
        (0..40_000).step_by(50).map(report_at).collect()
    }

    #[test]
    fn owners_report_common_outages_last_and_recoveries_first() {
        let outage = 5_000..25_000;
        for owner in (0..800).step_by(100) {
            let here = reports(owner, &outage, true);
            assert!(here[200] && !here[600], "the outage is reported, and its end");
            for other in (0..800).step_by(100) {
                let elsewhere = reports(other, &outage, false);
                let alone = here.iter().zip(&elsewhere).position(|(here, elsewhere)| *here && !elsewhere);
                assert_eq!(alone, None, "only the owner reports it, with rounds from {owner} and {other}");
            }
        }
    }

    #[test]
    fn a_lost_packet_is_no_fault() {
        assert!((0..800).step_by(100).all(|phase| !reports(phase, &(5_000..5_300), false).contains(&true)));
    }
}
