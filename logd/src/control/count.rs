//! `count` for clients on other machines. The manager reads its files, and sends only the sums.

use std::collections::BTreeSet;
use std::num::{NonZeroU32, NonZeroUsize};
use std::time::Duration;

use config_documents::schema::logd::{FilePattern, PathPattern};
use ec_daemon::control::{Failure, Parts};
use ec_wire::daemons::logd::{CountAnswer, CountRow, Remainder};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_util::sync::CancellationToken;

use super::lines::{PART_BYTES, on_disk, range};
use super::{Control, arguments, to_json};
use crate::manager::catalog::AggregatedFile;
use crate::manager::index::timeline::Timeline;
use crate::path::now_us;
use crate::read::count::{By, Counted, Question};
use crate::read::matcher::Options;
use crate::read::page::Selection;
use crate::read::{Filter, files_of, lacks};

static QUEUE: Queue = Queue::new();
/// Each count uses all cores, and a page of the console asks for two. Further ones wait, so that the manager keeps
/// up with its nodes.
const MAX_RUNNING: usize = 2;
/// Enough for four pages that are opened together. Further counts get the error "busy".
const MAX_WAITING: usize = 8;
/// A count that has waited so long gets that error, too, because a page shows its lines only after its counts.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The lengths of intervals that the manager chooses from. Beyond the last one, they are whole weeks.
const ROUND_LENGTHS_S: [u32; 12] = [1, 5, 15, 60, 300, 900, 1_800, 3_600, 10_800, 21_600, 43_200, 86_400];
const WEEK_S: u64 = 604_800;
/// About what a row has in JSON beside its value.
const ROW_BYTES: usize = 80;

/// The lists have one element in each line.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct CountArgs {
    regex: String,
    logs: String,
    #[serde(default)]
    nodes: String,
    #[serde(default)]
    origins: String,
    since: Option<String>,
    until: Option<String>,
    per_seconds: Option<NonZeroU32>,
    /// Instead of their length: about the most intervals that the client wants.
    intervals: Option<NonZeroU32>,
    by: Option<String>,
    top: Option<NonZeroUsize>,
    #[serde(default)]
    ignore_case: bool,
    #[serde(default)]
    invert: bool,
}

struct Queue {
    running: Semaphore,
    waiting: Semaphore,
}

impl Control {
    /// The parts are the rows, and the result has the totals.
    pub(super) async fn count(&self, args: Value, parts: Parts) -> Result<Value, Failure> {
        let args: CountArgs = arguments(args)?;
        let (since_us, until_us) = range(args.since.as_deref(), args.until.as_deref())?;
        let nodes = args.nodes.lines().map(str::to_owned).collect();
        let mut filter = Filter { nodes, since_us, until_us, ..Filter::default() };
        let logs = Vec::from_iter(args.logs.lines().map(str::to_owned).collect::<BTreeSet<_>>());
        let mut pattern = None;
        for log in &logs {
            filter.log.clone_from(log);
            pattern = Some(self.pattern_for(&mut filter).await?);
        }
        let pattern = pattern.ok_or_else(|| usage("no log is named"))?;

        // A client that disconnects drops this future, which ends the threads.
        let stop = CancellationToken::new();
        let _stop_on_drop = stop.clone().drop_guard();
        let permit = QUEUE.enter().await?;
        let counting = on_disk(move || {
            let _permit = permit;
            args.answer(&pattern, &logs, &filter, &stop)
        });
        let mut answer = counting.await??;
        send(&parts, &std::mem::take(&mut answer.counts.rows)).await?;
        to_json(answer)
    }
}

impl Queue {
    const fn new() -> Self {
        Self { running: Semaphore::const_new(MAX_RUNNING), waiting: Semaphore::const_new(MAX_WAITING) }
    }

    /// Returns the permit to run a count.
    async fn enter(&self) -> Result<SemaphorePermit<'_>, Failure> {
        let Ok(_waiting) = self.waiting.try_acquire() else { return Err(busy()) };
        match tokio::time::timeout(WAIT_TIMEOUT, self.running.acquire()).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(busy()),
        }
    }
}

impl CountArgs {
    /// Blocks.
    fn answer(
        &self,
        pattern: &PathPattern,
        logs: &[String],
        filter: &Filter,
        stop: &CancellationToken,
    ) -> Result<CountAnswer, Failure> {
        let options = Options { ignore_case: self.ignore_case, invert: self.invert, ..Options::default() };
        let matcher = Selection::matcher(&self.regex, options).map_err(usage)?;
        let origins: Vec<FilePattern> =
            self.origins.lines().map(str::parse).collect::<Result<_, _>>().map_err(usage)?;
        let by = self.by.as_deref().map(|name| By::parse(name, &matcher)).transpose()?;
        let files = files_of(pattern, logs, filter);
        let per_s = self.per_seconds.or_else(|| round_length(&files, filter, self.intervals?));
        let question = Question { filter, matcher: &matcher, origins: &origins, per_s, by, top: self.top };
        question.check(pattern)?;
        let Counted { counts, unread } = question.count(&files, stop);

        let unread = unread.iter().map(|path| path.display().to_string()).collect();
        let mut remainder = Remainder { unread, ..Remainder::default() };
        let mut notes = BTreeSet::new();
        for log in logs {
            let filter = Filter { log: log.clone(), ..filter.clone() };
            remainder.complete_since = remainder.complete_since.max(lacks::complete_since(pattern, &filter));
            notes.extend(lacks::notes(pattern, &filter));
        }
        remainder.lacks = notes.into_iter().collect();
        Ok(CountAnswer { counts, remainder })
    }
}

/// The shortest round length that divides the time range into at most so many intervals.
fn round_length(files: &[AggregatedFile], filter: &Filter, intervals: NonZeroU32) -> Option<NonZeroU32> {
    let first_us = |file: &AggregatedFile| file.present().ok().map(|(file, found)| Timeline::first_us(&file, &found));
    let until_us = filter.until_us.unwrap_or(u64::MAX).min(now_us());
    let since_us = filter.since_us.or_else(|| files.iter().filter_map(first_us).min()).unwrap_or(until_us);
    let least_s = (until_us.saturating_sub(since_us) / 1_000_000).div_ceil(intervals.get().into());
    let round_s = ROUND_LENGTHS_S.into_iter().find(|length_s| u64::from(*length_s) >= least_s);
    NonZeroU32::new(round_s.or_else(|| least_s.next_multiple_of(WEEK_S).try_into().ok())?)
}

async fn send(parts: &Parts, mut rows: &[CountRow]) -> Result<(), Failure> {
    while !rows.is_empty() {
        let mut bytes = 0;
        let fits = |row: &&CountRow| {
            bytes += ROW_BYTES + row.value.as_ref().map_or(0, String::len);
            bytes <= PART_BYTES
        };
        let (part, rest) = rows.split_at(rows.iter().take_while(fits).count().max(1));
        parts.send(to_json(part)?).await?;
        rows = rest;
    }
    Ok(())
}

fn usage(why: impl ToString) -> Failure {
    Failure::new(why.to_string()).code("usage")
}

fn busy() -> Failure {
    Failure::new("the manager is busy with other counts").hint("try again in a moment").code("busy")
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::Instant;

    use super::*;

    /// The seconds until a count is refused.
    async fn refusal_s(queue: &Queue) -> u64 {
        let start = Instant::now();
        let failure = queue.enter().await.unwrap_err();
        assert_eq!(failure.code, "busy");
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn counts_behind_two_long_ones_are_refused() {
        let queue = Queue::new();
        let first = queue.enter().await.unwrap();
        let _second = queue.enter().await.unwrap();
        assert_eq!(join_all((0..10).map(|_| refusal_s(&queue))).await, [1, 1, 1, 1, 1, 1, 1, 1, 0, 0]);

        let (third, ()) = tokio::join!(biased; queue.enter(), async { drop(first) });
        assert!(third.is_ok(), "a waiting count gets the permit of one that ends");
    }
}
