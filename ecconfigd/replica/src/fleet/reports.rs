//! Node reports, several per log entry: a thousand agents that report the same revision cost a few entries.
//!
//! The leader collects them, also those that other servers forward. A few nodes are not delayed at all. The more
//! nodes report at the same time, the longer it waits for more of them between two entries.
//!
//! Invariant: a forwarded report is not forwarded again. When a leader is deposed, the server that had sent
//! it the report sends it to the next one. A second copy could arrive there after the program's next report,
//! and would replace it for good. For the same reason a report is dropped when its sender no longer waits,
//! also while a server looks for the leader: the sender may have reached another server.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use ec_wire::sync::locked;
use futures::future::select_all;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::actor::Actor;
use crate::commit::Propose as _;
use crate::core::{Core, stopping};
use crate::entry::{NodeName, Op, Outcome, ReportRecord};
use crate::error::{Error, Result};
use crate::verdict::evidence::AGENT;

/// The most reports in one entry, …
const BATCH_REPORTS: usize = 512;
/// … and their total size.
const BATCH_BYTES: usize = 2 << 20;
/// The largest report. Agents truncate the output of commands well below it.
const MAX_REPORT_BYTES: usize = 256 << 10;
/// So many nodes may report within [`RECENT`] without any delay; each further one adds [`PAUSE_PER_NODE`] to the
/// time between two entries, up to [`MAX_PAUSE`].
const UNDELAYED_NODES: u32 = 5;
const RECENT: Duration = Duration::from_secs(1);
const PAUSE_PER_NODE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// What the nodes' programs report, and the queue in which reports wait for an entry.
#[derive(Clone, Copy)]
pub struct Reports<'a> {
    core: &'a Core,
    queue: &'a ReportQueue,
}

impl Core {
    pub fn reports(&self) -> Reports<'_> {
        Reports { core: self, queue: self.memory() }
    }
}

impl Reports<'_> {
    /// Stores a program's newest report. Queued reports share a log entry; returns after it was applied.
    ///
    /// It has no actor: the entry is the server's, and the audit log has no reports.
    pub async fn store(self, report: ReportRecord) -> Result<()> {
        let limit = MAX_REPORT_BYTES;
        if report.json.len() > limit {
            return Err(Error::TooLarge { what: "the report".into(), limit_bytes: limit as u64 });
        }
        self.core.ensure_writable()?;
        let node = report.node.clone();
        match self.collect(vec![report], false).await?.pop() {
            Some(Outcome::Done) => Ok(()),
            Some(Outcome::NotFound) => Err(Error::no_node(&node)),
            Some(Outcome::Refused(why)) => Err(Error::Invalid(why)),
            other => Err(Error::Internal(format!("unexpected outcome for a report: {other:?}"))),
        }
    }

    /// Stores reports together with others that arrive at the same time. Forwarded ones are stored only if
    /// this server leads.
    pub(crate) async fn collect(self, reports: Vec<ReportRecord>, forwarded: bool) -> Result<Vec<Outcome>> {
        let answered = reports.into_iter().map(|report| self.queue.submit(report, forwarded));
        let answered: Vec<_> = answered.collect::<Result<_>>()?;
        let mut outcomes = Vec::with_capacity(answered.len());
        for answer in answered {
            outcomes.push(answer.await.map_err(|_| stopping())??);
        }
        Ok(outcomes)
    }

    /// The newest reports of all programs on all nodes, in the order of the nodes' names.
    pub fn all(self) -> Result<Vec<ReportRecord>> {
        Ok(self.core.inner.proposer.state.all_reports()?)
    }

    /// The newest report of each program on the node.
    pub fn of_node(self, node: &NodeName) -> Result<Vec<ReportRecord>> {
        Ok(self.core.inner.proposer.state.reports(node)?)
    }
}

type Answer = oneshot::Sender<Result<Outcome>>;

struct Job {
    report: ReportRecord,
    /// Another server has received it, and tries again by itself.
    forwarded: bool,
    answer: Answer,
}

/// The receiving end of the queue, for [`run`].
pub(crate) struct QueuedReports(mpsc::Receiver<Job>);

/// The sending end of the queue. [`run`] ends when it is closed.
pub(crate) struct ReportQueue {
    /// `None` once the core stops.
    jobs: Mutex<Option<mpsc::Sender<Job>>>,
}

impl ReportQueue {
    /// Creates a queue of this capacity; a report that does not fit is [`Error::Overloaded`].
    pub(crate) fn new(capacity: usize) -> (Self, QueuedReports) {
        let (jobs, receiver) = mpsc::channel(capacity);
        (Self { jobs: Mutex::new(Some(jobs)) }, QueuedReports(receiver))
    }

    /// Accepts no more reports. Those in the queue are still written.
    pub(crate) fn close(&self) {
        drop(locked(&self.jobs).take());
    }

    /// Queues a report. The receiver gets the outcome once it is applied.
    fn submit(&self, report: ReportRecord, forwarded: bool) -> Result<oneshot::Receiver<Result<Outcome>>> {
        let (answer, answered) = oneshot::channel();
        let jobs = locked(&self.jobs).clone().ok_or_else(stopping)?;
        match jobs.try_send(Job { report, forwarded, answer }) {
            Ok(()) => Ok(answered),
            Err(mpsc::error::TrySendError::Full(_)) => {
                Err(Error::Overloaded { queue: "the queue of node reports".into() })
            }
            Err(mpsc::error::TrySendError::Closed(_)) => Err(stopping()),
        }
    }
}

/// The newest report of a program, and everyone who waits for it or for one that it replaced.
struct Pending {
    report: ReportRecord,
    forwarded: bool,
    /// In the order of their reports.
    answers: Vec<Answer>,
}

impl Pending {
    /// Whether the sender of this report still waits.
    fn is_awaited(&self) -> bool {
        self.answers.last().is_some_and(|answer| !answer.is_closed())
    }

    /// Returns when it no longer does.
    async fn abandoned(&mut self) {
        if let Some(answer) = self.answers.last_mut() {
            answer.closed().await;
        }
    }
}

/// One report per node and program.
#[derive(Default)]
struct Batch {
    reports: Vec<Pending>,
    /// The position of each node's program.
    positions: BTreeMap<(NodeName, String), usize>,
    bytes: usize,
}

impl Batch {
    fn has_space(&self) -> bool {
        self.reports.len() < BATCH_REPORTS && self.bytes < BATCH_BYTES
    }

    /// Adds a report. It replaces an older one of the same program: only the newest is kept in any case.
    fn add(&mut self, Job { report, forwarded, answer }: Job) {
        self.bytes += report.json.len();
        let key = (report.node.clone(), report.program.clone());
        let position = *self.positions.entry(key).or_insert(self.reports.len());
        match self.reports.get_mut(position) {
            Some(older) => {
                (older.report, older.forwarded) = (report, forwarded);
                older.answers.push(answer);
            }
            None => self.reports.push(Pending { report, forwarded, answers: vec![answer] }),
        }
    }

    fn nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.positions.keys().map(|(node, _)| node)
    }
}

/// The nodes that have reported recently, which decide on the pause between two entries.
#[derive(Default)]
struct Load(BTreeMap<NodeName, Instant>);

impl Load {
    fn pause_after(&mut self, batch: &Batch, now: Instant) -> Duration {
        self.0.extend(batch.nodes().map(|node| (node.clone(), now)));
        self.0.retain(|_, reported| now.duration_since(*reported) < RECENT);
        let delayed = u32::try_from(self.0.len()).unwrap_or(u32::MAX).saturating_sub(UNDELAYED_NODES);
        PAUSE_PER_NODE.saturating_mul(delayed).min(MAX_PAUSE)
    }
}

/// Writes queued reports until all [`Reporter`]s are dropped and the queue is empty.
pub(crate) async fn run(core: Core, QueuedReports(mut jobs): QueuedReports) {
    let (mut load, mut next_entry) = (Load::default(), Instant::now());
    while let Some(first) = jobs.recv().await {
        // Another server only forwards, and the leader makes it wait.
        if core.inner.proposer.raft.is_leader() {
            tokio::time::sleep_until(next_entry).await;
        }
        let (mut batch, mut next) = (Batch::default(), Some(first));
        // Whatever arrived meanwhile goes into the same entry.
        while let Some(job) = next {
            if !job.answer.is_closed() {
                batch.add(job);
            }
            next = if batch.has_space() { jobs.try_recv().ok() } else { None };
        }
        if batch.reports.is_empty() {
            continue;
        }
        next_entry = Instant::now() + load.pause_after(&batch, Instant::now());
        write(&core, batch.reports).await;
    }
}

/// Writes reports, and answers everyone who waits for them.
async fn write(core: &Core, reports: Vec<Pending>) {
    let mut failure = Error::Unavailable("this server cannot write reports at the moment".into());
    if core.is_leader() && core.ensure_writable().is_ok() {
        // Before the entry, so that no rollout finds a new report of an agent that seems silent.
        for pending in reports.iter().filter(|pending| pending.report.program == AGENT) {
            core.agents().heard(&pending.report.node);
        }
        match core.inner.proposer.propose(ops(&reports), Vec::new()).await {
            Ok(outcomes) => {
                answer(reports, &Ok(outcomes));
                return;
            }
            Err(error) => failure = error,
        }
    }
    let (own, others): (Vec<_>, Vec<_>) =
        reports.into_iter().partition(|pending| !pending.forwarded && pending.is_awaited());
    answer(others, &Err(failure));
    let writer = core.writer(&Actor::Server);
    send_awaited(own, |ops| writer.propose(ops, Vec::new())).await;
}

/// Sends reports to the leader, for as long as their senders wait, and answers these.
async fn send_awaited<F>(mut reports: Vec<Pending>, mut send: impl FnMut(Vec<Op>) -> F)
where
    F: Future<Output = Result<Vec<Outcome>>>,
{
    while !reports.is_empty() {
        let sent = send(ops(&reports));
        let abandoned = select_all(reports.iter_mut().map(|pending| Box::pin(pending.abandoned())));
        let outcomes = tokio::select! {
            biased;
            outcomes = sent => Some(outcomes),
            _ = abandoned => None,
        };
        if let Some(outcomes) = outcomes {
            return answer(reports, &outcomes);
        }
        reports.retain(Pending::is_awaited);
    }
}

fn ops(reports: &[Pending]) -> Vec<Op> {
    reports.iter().map(|pending| Op::PutReport(pending.report.clone())).collect()
}

fn answer(reports: Vec<Pending>, outcomes: &Result<Vec<Outcome>>) {
    for (position, pending) in reports.into_iter().enumerate() {
        for answer in pending.answers {
            let outcome = match outcomes {
                Ok(outcomes) => Ok(outcomes[position].clone()),
                Err(error) => Err(Error::Unavailable(error.to_string())),
            };
            // The client may have disconnected.
            drop(answer.send(outcome));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn job(node: u32, json: &str) -> Job {
        let node = format!("n{node}").parse().unwrap();
        let report = ReportRecord { node, program: "agent".into(), json: json.as_bytes().to_vec() };
        Job { report, forwarded: false, answer: oneshot::channel().0 }
    }

    #[test]
    fn newest_report_of_a_program_is_kept() {
        let mut batch = Batch::default();
        [job(1, "old"), job(2, "other"), job(1, "new")].into_iter().for_each(|job| batch.add(job));
        let stored = batch.reports.iter().map(|pending| pending.report.json.as_slice());
        assert_eq!(stored.collect::<Vec<_>>(), [b"new".as_slice(), b"other"]);
        assert_eq!(batch.reports.iter().map(|pending| pending.answers.len()).collect::<Vec<_>>(), [2, 1]);
    }

    /// The leader answers only once the first sender has left.
    #[tokio::test]
    async fn abandoned_reports_are_not_sent_again() {
        let (mut reports, mut waiting) = (Vec::new(), Vec::new());
        for node in 0..2 {
            let (answer, answered) = oneshot::channel();
            reports.push(Pending { report: job(node, "").report, forwarded: false, answers: vec![answer] });
            waiting.push(answered);
        }
        let (sent, last) = (std::cell::RefCell::new(Vec::new()), waiting.pop().unwrap());
        let send = |ops: Vec<Op>| {
            sent.borrow_mut().push(ops.len());
            // Its sender leaves while no leader answers.
            waiting.clear();
            async move { if ops.len() == 1 { Ok(vec![Outcome::Done]) } else { std::future::pending().await } }
        };
        send_awaited(reports, send).await;
        assert_eq!((last.await.unwrap().unwrap(), sent.into_inner()), (Outcome::Done, vec![2, 1]));
    }

    #[test]
    fn only_many_nodes_are_delayed() {
        let (mut load, start) = (Load::default(), Instant::now());
        let mut pause = |nodes: std::ops::Range<u32>, after: Duration| {
            let mut batch = Batch::default();
            nodes.for_each(|node| batch.add(job(node, "")));
            load.pause_after(&batch, start + after)
        };
        assert_eq!(pause(0..5, Duration::ZERO), Duration::ZERO);
        assert_eq!(pause(0..5, Duration::ZERO), Duration::ZERO, "the same nodes again");
        assert_eq!(pause(5..7, Duration::ZERO), 2 * PAUSE_PER_NODE);
        assert_eq!(pause(7..500, Duration::ZERO), MAX_PAUSE);
        assert_eq!(pause(0..1, RECENT), Duration::ZERO, "the others reported long ago");
    }
}
