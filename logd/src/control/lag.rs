//! Warns of subscribers that lag or have no reader, long before `max_backlog` drops their records or blocks
//! writers.

use std::collections::BTreeSet;
use std::time::Duration;

use ec_wire::sync::blocking;
use tokio_util::sync::CancellationToken;

use super::Control;
use crate::notes::SUBSCRIBER;
use crate::subscriptions::unread::unread;
use crate::wire::protocol::LogStatus;

/// The interval of checks. Filling a journal up to the usual limit takes minutes even on the fastest disks.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Checks periodically until `stop` is cancelled.
pub async fn watch(control: Control, stop: CancellationToken) {
    let Control { node, subscriptions, notes, .. } = &control;
    let mut reported = Reported::default();
    let mut without_reader = BTreeSet::new();
    while stop.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
        let source = subscriptions.clone();
        let Ok(Ok(logs)) = blocking(move || source.status()).await else { continue };
        // Without a configuration no subscriber seems to have a reader.
        let is_configured = control.current().applied;
        let now = if is_configured { unread(&subscriptions.permissions.conf(), node, &logs) } else { Vec::new() };
        let about = |(log, subscriber): &(String, String)| format!("{SUBSCRIBER}{subscriber} of {log}");
        let before = std::mem::replace(&mut without_reader, now.iter().map(|(key, _)| key.clone()).collect());
        before.difference(&without_reader).for_each(|key| notes.clear(&about(key)));
        now.iter().for_each(|(key, text)| notes.set(&about(key), text));
        for (log, subscriber, percent) in reported.add_new(&logs) {
            tracing::warn!(
                log,
                subscriber,
                percent,
                "a subscriber lags: its unread records take this share of max_backlog"
            );
        }
    }
}

/// Subscribers whose unread records take half of `max_backlog` or more: log, subscriber and percentage.
pub fn lagging(logs: &[LogStatus]) -> impl Iterator<Item = (&str, &str, u64)> {
    logs.iter().filter(|log| log.max_backlog > 0).flat_map(|log| {
        let percent = |bytes: u64| bytes.saturating_mul(100) / log.max_backlog;
        let each = log.subscribers.iter().map(move |one| (log.log.as_str(), one.name.as_str(), percent(one.bytes)));
        each.filter(|(.., percent)| *percent >= 50)
    })
}

/// Subscribers that were reported. They are reported again only after they have caught up.
#[derive(Debug, Default)]
struct Reported(BTreeSet<(String, String)>);

impl Reported {
    fn add_new<'a>(&mut self, logs: &'a [LogStatus]) -> Vec<(&'a str, &'a str, u64)> {
        let now: Vec<_> = lagging(logs).collect();
        let key = |(log, subscriber, _): &(&str, &str, u64)| ((*log).to_owned(), (*subscriber).to_owned());
        let before = std::mem::replace(&mut self.0, now.iter().map(key).collect());
        now.into_iter().filter(|one| !before.contains(&key(one))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::protocol::SubscriberStatus;

    fn log(behind_bytes: u64) -> LogStatus {
        let subscriber = SubscriberStatus {
            name: "m1".into(),
            next: 1,
            records: 1,
            bytes: behind_bytes,
            seconds: 1,
            dropped: 0,
            reader: None,
        };
        LogStatus {
            log: "a".into(),
            configured: true,
            bytes: behind_bytes,
            first: 1,
            next: 2,
            cut_lines: 0,
            full: false,
            blocked: false,
            max_backlog: 1000,
            subscribers: vec![subscriber],
        }
    }

    #[test]
    fn lag_is_reported_once_until_caught_up() {
        let mut reported = Reported::default();
        let mut warnings =
            |bytes| reported.add_new(&[log(bytes)]).iter().map(|(.., percent)| *percent).collect::<Vec<_>>();
        assert!(warnings(499).is_empty());
        assert_eq!(warnings(520), [52]);
        assert!(warnings(990).is_empty(), "it was reported");
        assert!(warnings(10).is_empty());
        assert_eq!(warnings(1000), [100]);
        let unlimited = LogStatus { max_backlog: 0, ..log(1000) };
        assert_eq!(lagging(&[unlimited]).count(), 0);
    }
}
