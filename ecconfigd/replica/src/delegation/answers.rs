//! The commands that this server has sent, and what the nodes answered.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ec_daemon::control::Failure;
use ec_wire::runs::is_run;
use ec_wire::sync::locked;
use ec_wire::{AccountRole, AnswerReceipt, CommandAnswer, CommandEvent, CommandInfo, CommandState, NodeAnswer};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{CommandId, MAX_RUNNING};
use crate::entry::{NodeName, rfc3339};

/// Commands whose answers are kept.
const MAX_KEPT: usize = 1000;
/// Answers that all running commands wait for: as many as a thousand nodes have to a thousand commands.
const MAX_WAITING: usize = 1 << 20;
/// About the largest response to a question about a command; the rest follows.
const BATCH_BYTES: usize = 2 << 20;
/// What an event takes in memory beside its value: a million parts may be empty.
const EVENT_BYTES: usize = 256;

/// Begins the questions that pages of the console ask by themselves, many in a minute. Nodes ignore it.
pub const OF_PAGE: char = ' ';

/// All commands that this server has sent.
#[derive(Default)]
pub struct Answers {
    runs: Mutex<BTreeMap<CommandId, Arc<Run>>>,
}

/// A command that is about to be sent.
#[derive(Debug, Clone)]
pub(crate) struct NewCommand {
    pub id: CommandId,
    /// The command line.
    pub line: String,
    pub user: String,
    /// The role that it needs.
    pub role: AccountRole,
    /// It is executed at most once on each node.
    pub changes: bool,
    pub nodes: Vec<NodeName>,
}

/// A command with its answers.
pub struct Run {
    command: NewCommand,
    sent: Instant,
    progress: Mutex<Progress>,
    /// The size of the answers.
    bytes: AtomicUsize,
    /// Changes with every event.
    changed: watch::Sender<usize>,
}

#[derive(Default)]
struct Progress {
    nodes: BTreeMap<NodeName, Node>,
    /// What the nodes have answered, with its sizes.
    events: VecDeque<(CommandEvent, usize)>,
    /// The events before those. They were dropped after a reader had got them.
    dropped: usize,
    /// The events that a reader has got.
    read: usize,
    waiting: usize,
}

#[derive(Default)]
struct Node {
    /// The process that executes the command.
    instance: Option<String>,
    /// When its last message has arrived.
    heard: Option<Instant>,
    /// The parts that have arrived.
    parts: u64,
    /// Its agent is connected to a server, which has passed the command on.
    is_reached: bool,
    end: Option<End>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Ok,
    Failed,
}

/// The events after a position.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Batch {
    pub events: Vec<CommandEvent>,
    /// The position after them.
    pub next: usize,
    /// There were no more at that moment.
    pub is_all: bool,
    /// No more will follow.
    pub is_done: bool,
}

fn size(value: &Value) -> usize {
    struct Counter(usize);
    impl std::io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut counter = Counter(0);
    // Counting cannot fail.
    let _ = serde_json::to_writer(&mut counter, value);
    counter.0
}

/// About what an event takes in memory.
fn event_size(event: &CommandEvent) -> usize {
    let texts = event.error.iter().chain(&event.hint).map(String::len).sum::<usize>();
    event.part.iter().chain(&event.ok).map(size).sum::<usize>() + texts + EVENT_BYTES
}

/// What a message of a node says. Its last event may be the end of the answer.
struct Message {
    instance: String,
    /// The number of parts that were sent before.
    from: u64,
    events: Vec<(CommandEvent, usize)>,
}

impl Message {
    fn new(node: &NodeName, answer: CommandAnswer) -> Self {
        let part = |part| CommandEvent { node: node.to_string(), part: Some(part), ..CommandEvent::default() };
        let outcome = answer.error.map(Err).or(answer.ok.map(Ok));
        let end = outcome.map(|outcome| CommandEvent::end(node.as_str(), outcome));
        let measured = |event| {
            let bytes = event_size(&event);
            (event, bytes)
        };
        let events = answer.parts.into_iter().map(part).chain(end).map(measured).collect();
        Self { instance: answer.instance, from: answer.from, events }
    }

    fn bytes(&self) -> usize {
        self.events.iter().map(|(_, bytes)| bytes).sum()
    }
}

impl Answers {
    /// Begins to collect the answers of a command. `None` if too many commands are running.
    pub(crate) fn start(&self, command: NewCommand) -> Option<Arc<Run>> {
        let mut runs = locked(&self.runs);
        let waiting: Vec<usize> = runs.values().map(|run| run.waiting()).filter(|waiting| *waiting > 0).collect();
        let is_full = waiting.len() >= MAX_RUNNING || waiting.iter().sum::<usize>() + command.nodes.len() > MAX_WAITING;
        if is_full || runs.contains_key(&command.id) {
            return None;
        }
        if runs.len() >= MAX_KEPT {
            dropped_first(&runs, command.id).and_then(|oldest| runs.remove(&oldest));
        }
        let run = Arc::new(Run::new(command));
        runs.insert(run.command.id, run.clone());
        Some(run)
    }

    pub(crate) fn get(&self, id: CommandId) -> Option<Arc<Run>> {
        locked(&self.runs).get(&id).cloned()
    }

    /// Adds what a node has answered. `limit_bytes` is that of all kept answers.
    pub(crate) fn add(
        &self,
        id: CommandId,
        node: &NodeName,
        answer: CommandAnswer,
        limit_bytes: usize,
    ) -> AnswerReceipt {
        // Checked first: an answer that is not wanted must not displace others.
        let Some(run) = self.get(id).filter(|run| run.waits_for(node)) else { return AnswerReceipt { stop: true } };
        let message = Message::new(node, answer);
        if self.make_space(id, message.bytes(), limit_bytes) {
            return run.add(node, message);
        }
        let message = format!("the answers have more than {} MiB", limit_bytes >> 20);
        let hint = "ask fewer nodes at a time, or raise command_answers under [limits] in ecconfigd.toml";
        run.end(node, Err(Failure::new(message).hint(hint).code("too-large")));
        AnswerReceipt { stop: true }
    }

    /// Drops the oldest finished commands until there is space, and then what readers have got of the others:
    /// a log that is followed has no end.
    fn make_space(&self, id: CommandId, bytes: usize, limit_bytes: usize) -> bool {
        let mut runs = locked(&self.runs);
        let mut needed: usize = bytes + runs.values().map(|run| run.bytes.load(Ordering::Relaxed)).sum::<usize>();
        while needed > limit_bytes
            && let Some(dropped) = dropped_first(&runs, id).and_then(|oldest| runs.remove(&oldest))
        {
            needed = needed.saturating_sub(dropped.bytes.load(Ordering::Relaxed));
        }
        for run in runs.values() {
            if needed <= limit_bytes {
                break;
            }
            needed = needed.saturating_sub(run.drop_read(needed - limit_bytes));
        }
        needed <= limit_bytes
    }

    /// All commands, the newest first, without their answers. What pages ask by themselves is left out.
    pub(crate) fn list(&self) -> Vec<CommandInfo> {
        let runs: Vec<Arc<Run>> = locked(&self.runs).values().rev().cloned().collect();
        let is_of_page = |run: &Run| run.command.line.starts_with(OF_PAGE) && !run.command.changes;
        runs.iter().filter(|run| !is_of_page(run)).map(|run| run.info()).collect()
    }

    /// Forgets one command.
    pub(crate) fn remove(&self, id: CommandId) {
        locked(&self.runs).remove(&id);
    }

    /// Forgets the finished commands. The caller of a run may not have read its end yet.
    pub(crate) fn flush(&self) {
        locked(&self.runs).retain(|_, run| !run.is_done() || is_run(&run.command.line));
    }
}

/// The oldest finished command except for this one. A page has read its answers, and users may still read
/// theirs, so those of pages go first.
fn dropped_first(runs: &BTreeMap<CommandId, Arc<Run>>, except: CommandId) -> Option<CommandId> {
    let done = runs.iter().filter(|(id, run)| **id != except && run.is_done());
    done.map(|(id, run)| (!run.command.line.starts_with(OF_PAGE), *id)).min().map(|(_, id)| id)
}

impl Run {
    fn new(command: NewCommand) -> Self {
        let nodes: BTreeMap<NodeName, Node> =
            command.nodes.iter().map(|node| (node.clone(), Node::default())).collect();
        let progress = Progress { waiting: nodes.len(), nodes, ..Progress::default() };
        Self {
            command,
            sent: Instant::now(),
            progress: Mutex::new(progress),
            bytes: AtomicUsize::new(0),
            changed: watch::Sender::new(0),
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.waiting() == 0
    }

    /// The number of nodes whose answers have not ended.
    fn waiting(&self) -> usize {
        locked(&self.progress).waiting
    }

    /// Whether this node's answer has not ended.
    fn waits_for(&self, name: &NodeName) -> bool {
        locked(&self.progress).nodes.get(name).is_some_and(|node| node.end.is_none())
    }

    /// Records that the agents of these nodes have the command.
    pub(crate) fn reached(&self, nodes: &BTreeSet<NodeName>) {
        let mut progress = locked(&self.progress);
        for node in nodes {
            if let Some(node) = progress.nodes.get_mut(node) {
                node.is_reached = true;
            }
        }
    }

    /// The nodes that have not answered and whose agents no server has reached.
    pub(crate) fn unreached(&self) -> Vec<NodeName> {
        let progress = locked(&self.progress);
        let missing = progress.nodes.iter().filter(|(_, node)| !node.is_reached && node.end.is_none());
        missing.map(|(name, _)| name.clone()).collect()
    }

    fn add(&self, name: &NodeName, message: Message) -> AnswerReceipt {
        const STOP: AnswerReceipt = AnswerReceipt { stop: true };
        let mut progress = locked(&self.progress);
        let Progress { nodes, events, waiting, .. } = &mut *progress;
        let Some(node) = nodes.get_mut(name).filter(|node| node.end.is_none()) else { return STOP };
        let is_other = node.instance.as_ref().is_some_and(|instance| *instance != message.instance);
        // The first process may have executed it.
        if is_other && self.command.changes {
            return STOP;
        }
        node.instance = Some(message.instance);
        node.heard = Some(Instant::now());
        node.is_reached = true;
        let mut number = message.from;
        for (event, bytes) in message.events {
            if event.is_end() {
                node.end = Some(if event.error.is_none() { End::Ok } else { End::Failed });
                *waiting -= 1;
            } else {
                number += 1;
                if number <= node.parts {
                    continue;
                }
                node.parts += 1;
            }
            events.push_back((event, bytes));
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        let stop = node.end.is_some();
        self.notify(&progress);
        AnswerReceipt { stop }
    }

    fn notify(&self, progress: &Progress) {
        self.changed.send_replace(progress.dropped + progress.events.len());
    }

    /// Drops the oldest events that a reader has got, until there is so much more space. Returns how much
    /// there is.
    fn drop_read(&self, needed_bytes: usize) -> usize {
        let mut progress = locked(&self.progress);
        let mut freed = 0;
        while freed < needed_bytes && progress.dropped < progress.read {
            let Some((_, bytes)) = progress.events.pop_front() else { break };
            progress.dropped += 1;
            freed += bytes;
        }
        self.bytes.fetch_sub(freed, Ordering::Relaxed);
        freed
    }

    /// Ends the answer of a node, unless it has ended.
    pub(crate) fn end(&self, name: &NodeName, outcome: Result<Value, Failure>) {
        let mut progress = locked(&self.progress);
        let Progress { nodes, events, waiting, .. } = &mut *progress;
        let Some(node) = nodes.get_mut(name).filter(|node| node.end.is_none()) else { return };
        node.end = Some(if outcome.is_ok() { End::Ok } else { End::Failed });
        *waiting -= 1;
        events.push_back((CommandEvent::end(name.as_str(), outcome), 0));
        self.notify(&progress);
    }

    /// Ends the answers of all nodes that have not finished. `why` gets whether the node's agent was reached,
    /// and whether a part of its answer has arrived.
    pub(crate) fn end_all(&self, why: impl Fn(&NodeName, bool, bool) -> Failure) {
        let unfinished: Vec<(NodeName, bool, bool)> = {
            let progress = locked(&self.progress);
            let nodes = progress.nodes.iter().filter(|(_, node)| node.end.is_none());
            nodes.map(|(name, node)| (name.clone(), node.is_reached, node.parts > 0)).collect()
        };
        for (node, is_reached, has_parts) in unfinished {
            self.end(&node, Err(why(&node, is_reached, has_parts)));
        }
    }

    /// Ends the answers of the nodes that have not begun in time, or have sent nothing for `quiet_limit`. A node asks before
    /// it begins a command that changes something, so the former never run it.
    pub(crate) fn end_quiet(&self, begin_within: Duration, quiet_limit: Duration) {
        let mut quiet = Vec::new();
        for (name, node) in locked(&self.progress).nodes.iter().filter(|(_, node)| node.end.is_none()) {
            let failure = match node.heard {
                None if self.sent.elapsed() > begin_within => Failure::new("its agent does not answer"),
                Some(heard) if heard.elapsed() > quiet_limit => Failure::new("its agent has stopped answering")
                    .hint("the command may have been executed all the same"),
                _ => continue,
            };
            quiet.push((name.clone(), failure.code("silent")));
        }
        for (name, failure) in quiet {
            self.end(&name, Err(failure));
        }
    }

    /// Waits until every node has ended.
    pub(crate) async fn done(&self) {
        let mut changed = self.changed.subscribe();
        while !self.is_done() {
            // The sender is in `self`.
            let _ = changed.changed().await;
        }
    }

    /// The events after a position; waits for the first one.
    pub(crate) async fn events(&self, after: usize, wait: Duration) -> Batch {
        let deadline = Instant::now() + wait;
        let mut changed = self.changed.subscribe();
        loop {
            let batch = self.events_now(after);
            if batch.is_done || !batch.events.is_empty() {
                return batch;
            }
            if tokio::time::timeout_at(deadline, changed.changed()).await.is_err() {
                return batch;
            }
        }
    }

    fn events_now(&self, after: usize) -> Batch {
        let mut progress = locked(&self.progress);
        let first = after.saturating_sub(progress.dropped).min(progress.events.len());
        // Asking for what follows acknowledges what was before.
        progress.read = progress.read.max(progress.dropped + first);
        let (mut bytes, mut events) = (0, Vec::new());
        for (event, event_bytes) in progress.events.range(first..) {
            bytes += event_bytes;
            if bytes > BATCH_BYTES && !events.is_empty() {
                break;
            }
            events.push(event.clone());
        }
        let next = progress.dropped + first + events.len();
        let is_all = first + events.len() == progress.events.len();
        Batch { events, next, is_all, is_done: progress.waiting == 0 && is_all }
    }

    /// The command without its answers.
    pub(crate) fn info(&self) -> CommandInfo {
        let progress = locked(&self.progress);
        let with = |end: Option<End>| {
            let nodes = progress.nodes.iter().filter(move |(_, node)| node.end == end);
            nodes.map(|(name, _)| name.to_string()).collect::<Vec<_>>()
        };
        let state = if progress.waiting == 0 { CommandState::Done } else { CommandState::Running };
        CommandInfo {
            id: self.command.id.to_string(),
            command: self.command.line.clone(),
            user: self.command.user.clone(),
            time: rfc3339(self.command.id.time_ms),
            state,
            role: self.command.role,
            nodes: progress.nodes.keys().map(ToString::to_string).collect(),
            waiting: with(None),
            failed: with(Some(End::Failed)),
            dropped: progress.dropped as u64,
            answers: BTreeMap::new(),
        }
    }
}

/// Adds events to the answers of a command.
pub fn collect(answers: &mut BTreeMap<String, NodeAnswer>, events: Vec<CommandEvent>) {
    for event in events {
        answers.entry(event.node.clone()).or_default().add(event);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    const MIB: usize = 1 << 20;

    fn command(nodes: &[&str], changes: bool) -> NewCommand {
        NewCommand {
            id: CommandId::new(1),
            line: "version".into(),
            user: "joe".into(),
            role: AccountRole::Reader,
            changes,
            nodes: nodes.iter().map(|node| node.parse().unwrap()).collect(),
        }
    }

    fn answer(instance: &str, from: u64, parts: &[u32], ok: Option<Value>) -> CommandAnswer {
        let parts = parts.iter().map(|part| json!(part)).collect();
        CommandAnswer { instance: instance.into(), from, parts, ok, ..CommandAnswer::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_parts_are_added_once() {
        let (answers, n1) = (Answers::default(), "n1".parse().unwrap());
        let run = answers.start(command(&["n1", "n2"], false)).unwrap();
        let id = run.command.id;
        let add = |answer| answers.add(id, &n1, answer, MIB).stop;
        assert!(!add(answer("a", 0, &[1, 2], None)));
        // The receipt was lost.
        assert!(!add(answer("a", 0, &[1, 2], None)) && add(answer("a", 1, &[2, 3], Some(json!("end")))));
        assert!(add(answer("a", 3, &[4], None)), "it has ended");
        let batch = run.events(0, Duration::ZERO).await;
        let parts: Vec<_> = batch.events.iter().filter_map(|event| event.part.clone()).collect();
        assert_eq!((parts, batch.next, batch.is_done), (vec![json!(1), json!(2), json!(3)], 4, false));
        run.end_all(|_, is_reached, _| Failure::new(format!("reached: {is_reached}")));
        let batch = run.events(batch.next, Duration::from_secs(60)).await;
        assert_eq!((batch.events[0].error.as_deref(), batch.is_done), (Some("reached: false"), true));
        assert_eq!(run.info().failed, ["n2"]);
    }

    #[test]
    fn change_belongs_to_the_first_process() {
        let (answers, n1) = (Answers::default(), "n1".parse().unwrap());
        for (changes, stop) in [(true, true), (false, false)] {
            let id = answers.start(command(&["n1"], changes)).unwrap().command.id;
            assert!(!answers.add(id, &n1, answer("old", 0, &[], None), MIB).stop);
            assert_eq!(answers.add(id, &n1, answer("new", 0, &[], None), MIB).stop, stop);
        }
    }

    #[test]
    fn oldest_answers_make_space_for_new_ones() {
        let (answers, n1) = (Answers::default(), "n1".parse().unwrap());
        let text = |bytes: usize| Some(Value::from("x".repeat(bytes)));
        let send = |bytes| {
            let id = answers.start(command(&["n1"], false)).unwrap().command.id;
            answers.add(id, &n1, answer("a", 0, &[], text(bytes)), 1000);
            id
        };
        let (first, second) = (send(600), send(600));
        assert!(answers.get(first).is_none() && answers.get(second).unwrap().info().failed.is_empty());
        // An answer that is not wanted displaces nothing.
        let running = answers.start(command(&["n1"], false)).unwrap().command.id;
        answers.add(running, &"n2".parse().unwrap(), answer("a", 0, &[], text(600)), 1000);
        assert!(answers.get(second).is_some());
        // Empty parts take memory, too.
        assert!(answers.add(running, &n1, answer("a", 0, &[0; 100], None), 1000).stop);
        let large = answers.get(send(2000)).unwrap();
        assert_eq!(large.info().failed, ["n1"]);
        answers.flush();
        assert!(answers.list().is_empty());
    }

    /// One reader follows, and later ones get what is left.
    #[tokio::test]
    async fn followed_answers_have_no_end() {
        const LIMIT: usize = 10 * EVENT_BYTES;
        let (answers, n1) = (Answers::default(), "n1".parse().unwrap());
        let run = answers.start(command(&["n1"], false)).unwrap();
        let add = |from: u32| answers.add(run.command.id, &n1, answer("a", from.into(), &[from], None), LIMIT);
        let mut read = Vec::new();
        for number in 0..100 {
            assert!(!add(number).stop, "{number}");
            let batch = run.events(read.len(), Duration::ZERO).await;
            assert_eq!(batch.next, read.len() + 1);
            read.extend(batch.events.into_iter().filter_map(|event| event.part));
        }
        assert_eq!(read, (0..100).map(|number| json!(number)).collect::<Vec<_>>());
        let (left, dropped) = (run.events(0, Duration::ZERO).await, run.info().dropped);
        assert_eq!((left.next, left.events.len() as u64 + dropped), (100, 100));
        assert!(dropped > 80 && run.bytes.load(Ordering::Relaxed) <= LIMIT, "{dropped}");
        // What no reader has got is never dropped.
        assert!((100..).take(20).any(|number| add(number).stop));
    }

    #[test]
    fn answers_to_pages_are_dropped_first() {
        let (answers, n1) = (Answers::default(), "n1".parse().unwrap());
        let send = |line: &str| {
            let id = answers.start(NewCommand { line: line.into(), ..command(&["n1"], false) }).unwrap().command.id;
            answers.add(id, &n1, answer("a", 0, &[], Some(json!("x".repeat(1000)))), 3000);
            id
        };
        let (user, page, next) = (send("version"), send(" version"), send("version"));
        assert!(answers.get(user).is_some() && answers.get(page).is_none() && answers.get(next).is_some());
    }
}
