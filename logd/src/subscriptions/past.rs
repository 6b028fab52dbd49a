//! How far subscribers were behind during the last hours, which the console draws.
//!
//! Kept in memory and only as long as that: after a restart, this node's part of it is not known. Each status adds to
//! it, and the daemon reads one every half a minute.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use ec_wire::sync::locked;

use crate::wire::protocol::{LogStatus, PastLag};

/// The length of a step.
pub const STEP_S: u64 = 300;
/// Half a day.
const STEPS: u64 = 144;

/// As in [`PastLag::steps`].
type Steps = VecDeque<(u64, u64)>;

/// By log and subscriber.
#[derive(Debug, Default)]
pub struct Past(Mutex<BTreeMap<(String, String), Steps>>);

impl Past {
    /// Adds the present lags. Subscribers that are gone are forgotten.
    pub fn add(&self, logs: &[LogStatus], now_s: u64) {
        let begin = now_s / STEP_S * STEP_S;
        let mut past = locked(&self.0);
        let mut known = std::mem::take(&mut *past);
        for (log, one) in logs.iter().flat_map(|log| log.subscribers.iter().map(move |one| (log, one))) {
            let key = (log.log.clone(), one.name.clone());
            let mut steps = known.remove(&key).unwrap_or_default();
            // The clock was set back.
            steps.retain(|(known, _)| *known <= begin && begin - *known < STEPS * STEP_S);
            match steps.back_mut() {
                Some((last, highest)) if *last == begin => *highest = one.seconds.max(*highest),
                _ => steps.push_back((begin, one.seconds)),
            }
            past.insert(key, steps);
        }
    }

    pub fn all(&self) -> Vec<PastLag> {
        let past = locked(&self.0);
        let one = |((log, subscriber), steps): (&(String, String), &Steps)| PastLag {
            log: log.clone(),
            subscriber: subscriber.clone(),
            steps: steps.iter().copied().collect(),
        };
        past.iter().map(one).collect()
    }
}

/// The past of each subscriber over all nodes: that of the node where it was behind most.
pub fn merged(nodes: impl IntoIterator<Item = PastLag>) -> Vec<PastLag> {
    let mut all: BTreeMap<(String, String), BTreeMap<u64, u64>> = BTreeMap::new();
    for PastLag { log, subscriber, steps } in nodes {
        let merged = all.entry((log, subscriber)).or_default();
        for (begin, seconds) in steps {
            let highest = merged.entry(begin).or_default();
            *highest = seconds.max(*highest);
        }
    }
    let one = |((log, subscriber), steps): (_, BTreeMap<u64, u64>)| PastLag {
        log,
        subscriber,
        steps: steps.into_iter().collect(),
    };
    all.into_iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::protocol::SubscriberStatus;

    fn log(subscribers: &[(&str, u64)]) -> LogStatus {
        let subscriber = |(name, seconds): &(&str, u64)| SubscriberStatus {
            name: (*name).to_owned(),
            next: 1,
            records: 1,
            bytes: 1,
            seconds: *seconds,
            dropped: 0,
            reader: None,
        };
        LogStatus {
            log: "mail".into(),
            configured: true,
            bytes: 1,
            first: 1,
            next: 2,
            cut_lines: 0,
            full: false,
            blocked: false,
            max_backlog: 1000,
            subscribers: subscribers.iter().map(subscriber).collect(),
        }
    }

    #[test]
    fn highest_lag_of_each_step_is_kept() {
        let past = Past::default();
        for (now_s, seconds) in [(3000, 5), (3299, 9), (3290, 2), (3300, 1)] {
            past.add(&[log(&[("m1", seconds), ("gone", 1)])], now_s);
        }
        let of = |past: &Past| past.all().into_iter().map(|one| (one.subscriber, one.steps)).collect::<Vec<_>>();
        assert_eq!(of(&past)[1], ("m1".to_owned(), vec![(3000, 9), (3300, 1)]));
        past.add(&[log(&[("m1", 0)])], 3000 + STEPS * STEP_S);
        assert_eq!(of(&past), [("m1".to_owned(), vec![(3300, 1), (3000 + STEPS * STEP_S, 0)])]);
        past.add(&[log(&[("m1", 7)])], 600);
        assert_eq!(of(&past), [("m1".to_owned(), vec![(600, 7)])], "the clock was ahead");
    }

    #[test]
    fn slowest_node_counts() {
        let one = |steps: &[(u64, u64)]| PastLag { log: "a".into(), subscriber: "m1".into(), steps: steps.to_vec() };
        assert_eq!(
            merged([one(&[(0, 5), (300, 1)]), one(&[(300, 4), (600, 0)])]),
            [one(&[(0, 5), (300, 4), (600, 0)])]
        );
    }
}
