//! What delegated commands need of the core: the other servers, the agents' connections, and the log. See
//! [`crate::delegation`] for how they work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use ec_daemon::control::Failure;
use ec_daemon::delegation::{Delegate, Delegated, ParsedCommand, Uplink, UplinkError, parse};
use ec_wire::clock::is_of_the_future;
use ec_wire::runs::is_run;
use ec_wire::sync::{blocking, locked};
use ec_wire::units::HumanDuration;
use ec_wire::{AccountRole, AnswerReceipt, CommandAnswer, CommandEvent, CommandInfo, CommandState};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

use super::runs::audited_parts;
use crate::actor::Actor;
use crate::core::{Core, Inner};
use crate::delegation::{Answers, Batch, CommandId, NewCommand, Passing, Run, event};
use crate::entry::{CommandRecord, NodeName, Op, rfc3339};
use crate::error::{Error, Result};
use crate::peer::{Method, PeerError, Refusal, Target};
use crate::verdict::evidence::{Contacts, SILENT_AFTER};

/// How long another server may take to pass a command on, or to take an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which another server's answers are read. A question that waited there would hold one of
/// the connection's permits.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest command line that is recorded. All servers keep the newest thousand of them.
const RECORDED_LINE_BYTES: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct Delegation {
    answers: Answers,
    passing: Passing,
    /// Executes commands on this node while no agent does. It refers to the core, so the shutdown removes it.
    executor: Mutex<Option<Delegate>>,
}

impl Delegation {
    pub(crate) fn close(&self) {
        drop(locked(&self.executor).take());
    }
}

/// A command that a user may send.
#[derive(Debug, Clone)]
pub struct Order {
    pub command: ParsedCommand,
    pub line: String,
    pub user: String,
    /// The user's role.
    pub role: AccountRole,
    pub nodes: Vec<NodeName>,
    pub timeout: Duration,
}

/// A request of [`Method::COMMANDS`].
#[derive(Debug, Serialize, Deserialize)]
enum Message {
    /// Pass a command to these nodes' agents. The response has the nodes whose agents are connected there.
    Pass { command: Delegated, nodes: Vec<NodeName> },
    /// Execute a command on the server's own node, which has no agent. The response says whether it does.
    Execute { command: Delegated },
    /// Keep a node's answer: an [`AnswerReceipt`].
    Answer { node: NodeName, answer: CommandAnswer },
    /// The command without its answers, or `null`.
    Info { id: CommandId },
    /// The events after a position: a [`Batch`], or `null`.
    Events { id: CommandId, after: usize },
    /// Collect no more answers.
    Cancel { id: CommandId, user: String },
    /// All commands whose answers the server keeps.
    List,
    /// Forget the answers.
    Flush,
}

/// Commands to nodes, and the answers that this server keeps.
#[derive(Clone, Copy)]
pub struct Commands<'a> {
    core: &'a Core,
    delegation: &'a Delegation,
}

impl Core {
    pub fn commands(&self) -> Commands<'_> {
        Commands { core: self, delegation: self.memory() }
    }
}

impl Commands<'_> {
    /// Sets what executes commands on this node while it has no agent.
    pub fn set_executor(self, executor: Delegate) {
        *locked(&self.delegation.executor) = Some(executor);
    }

    /// Sends a command to nodes. What changes something is recorded first.
    pub async fn send(self, actor: &Actor, order: Order) -> Result<CommandId> {
        let Order { command, line, user, role, nodes, timeout } = order;
        let id = CommandId::new(self.core.inner.raft_id);
        let (changes, needed) = (command.declaration.changes, command.declaration.role);
        if is_run(&line) {
            for part in audited_parts(&nodes) {
                self.record_command(actor, id, &user, &line, &part).await?;
            }
        } else if changes {
            self.record_command(actor, id, &user, &line, &nodes).await?;
        }
        let new = NewCommand { id, line, user: user.clone(), role: needed, changes, nodes };
        let overloaded = || Error::Overloaded { queue: "the list of running commands".into() };
        let run = self.delegation.answers.start(new).ok_or_else(overloaded)?;
        let command = Delegated {
            id: id.to_string(),
            program: command.program.map(str::to_owned),
            command: command.declaration.name.to_owned(),
            arguments: command.arguments,
            user,
            role,
            changes,
            time_left_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX),
        };
        let core = self.core.clone();
        tokio::spawn(async move {
            let stopping = core.inner.stopping.clone();
            stopping.run_until_cancelled(core.commands().conduct(&run, command, timeout)).await;
        });
        Ok(id)
    }

    async fn record_command(
        self,
        actor: &Actor,
        id: CommandId,
        user: &str,
        line: &str,
        nodes: &[NodeName],
    ) -> Result<()> {
        if line.len() > RECORDED_LINE_BYTES {
            return Err(Error::TooLarge { what: "the command".into(), limit_bytes: RECORDED_LINE_BYTES as u64 });
        }
        let record = CommandRecord {
            id: id.to_bytes(),
            name: id.to_string(),
            user: user.to_owned(),
            line: line.to_owned(),
            nodes: nodes.to_vec(),
            time_ms: id.time_ms,
        };
        self.core.replicated().propose_simple(actor, Op::RecordCommand(record), "command", line).await
    }

    /// Passes a command on and sees to it that every node ends.
    async fn conduct(self, run: &Run, command: Delegated, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        let nodes = run.unreached();
        run.reached(&self.pass_here(&command, &nodes));
        let servers = self.core.other_members();
        let message = &Message::Pass { command: command.clone(), nodes };
        let passed = servers.iter().map(|server| self.pass_to_server(server, message, run));
        let failed: BTreeSet<String> = join_all(passed).await.into_iter().flatten().collect();
        self.execute_without_agents(run, &command, &servers).await;
        let missing = run.unreached();
        if !missing.is_empty() {
            let contacts = self.core.agents().contacts().await;
            for node in missing {
                if let Some(why) = absence(&contacts, &node) {
                    run.end(&node, Err(why));
                }
            }
        }
        if tokio::time::timeout_at(deadline, run.done()).await.is_ok() {
            return;
        }
        let within = HumanDuration::from_millis(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        run.end_all(|_, is_reached, has_parts| match (is_reached, has_parts) {
            (true, true) => Failure::new(format!("the answer was not complete after {within}")).code("incomplete"),
            (true, false) if command.changes => Failure::new(format!("no answer within {within}"))
                .hint("the command may have been executed all the same")
                .code("silent"),
            (true, false) => Failure::new(format!("no answer within {within}")).code("silent"),
            (false, _) => match failed.first() {
                None => Failure::new("its agent is not connected to any server").code("silent"),
                Some(server) => Failure::new(format!(
                    "its agent is not connected to the other servers, and {server} does not answer"
                ))
                .code("silent"),
            },
        });
    }

    /// Has another server pass a command on. Returns its name if it does not.
    async fn pass_to_server(self, server: &Target, message: &Message, run: &Run) -> Option<String> {
        match self.ask(server, message).await {
            Ok(reached) => {
                run.reached(&reached);
                None
            }
            Err(_) => Some(server.node.clone()),
        }
    }

    /// Passes a command to the agents that are connected to this server, and to those that connect before its
    /// deadline. Returns the nodes of the former.
    fn pass_here(self, command: &Delegated, nodes: &[NodeName]) -> BTreeSet<NodeName> {
        // First, so that no agent connects in between.
        self.delegation.passing.add(command, nodes);
        self.core.agents().pass(nodes, &event(command, Duration::from_millis(command.time_left_ms)))
    }

    /// The events for an agent that has just connected.
    pub(crate) fn pending_for(self, node: &NodeName) -> Vec<Bytes> {
        self.delegation.passing.events_for(node)
    }

    /// Lets the servers among the unreached nodes execute the command themselves.
    async fn execute_without_agents(self, run: &Run, command: &Delegated, servers: &[Target]) {
        let missing = run.unreached();
        if missing.contains(self.core.node_name()) && self.run_here(command) {
            run.reached(&BTreeSet::from([self.core.node_name().clone()]));
        }
        let message = &Message::Execute { command: command.clone() };
        let asked = servers.iter().filter_map(|server| {
            let node = missing.iter().find(|node| node.as_str() == server.node)?;
            Some(self.execute_on_server(server, message, run, node))
        });
        join_all(asked).await;
    }

    async fn execute_on_server(self, server: &Target, message: &Message, run: &Run, node: &NodeName) {
        if self.ask(server, message).await.unwrap_or(false) {
            run.reached(&BTreeSet::from([node.clone()]));
        }
    }

    fn run_here(self, command: &Delegated) -> bool {
        let executor = locked(&self.delegation.executor).clone();
        let Some(executor) = executor else { return false };
        executor.run(command.clone());
        true
    }

    /// Keeps what a node has answered, on the server that sent the command.
    pub async fn answer(self, node: &NodeName, answer: CommandAnswer) -> Result<AnswerReceipt> {
        let id = answer.command.parse::<CommandId>().map_err(|error| Error::Invalid(error.to_string()))?;
        if id.origin == self.core.inner.raft_id {
            let limit_bytes = usize::try_from(self.core.inner.options.limits.command_answers_bytes.get());
            let answers = &self.delegation.answers;
            return Ok(answers.add(id, node, answer, limit_bytes.unwrap_or(usize::MAX)));
        }
        // A server that was removed has forgotten the command.
        let Some(server) = self.sender_of(id) else { return Ok(AnswerReceipt { stop: true }) };
        self.ask(&server, &Message::Answer { node: node.clone(), answer }).await.map_err(|error| unavailable(&error))
    }

    /// A command without its answers.
    pub async fn get(self, id: CommandId) -> Result<CommandInfo> {
        let found = if id.origin == self.core.inner.raft_id {
            self.delegation.answers.get(id).map(|run| run.info())
        } else {
            match self.sender_of(id) {
                Some(server) => self.ask(&server, &Message::Info { id }).await.map_err(|error| unavailable(&error))?,
                None => None,
            }
        };
        match found {
            Some(info) => Ok(info),
            None => {
                let name = id.to_string();
                let recorded = self.recorded_commands().await?.into_iter().find(|record| record.name == name);
                recorded.map(forgotten).ok_or_else(|| no_command(id))
            }
        }
    }

    /// The events of a command after a position; waits for the first one.
    pub async fn events(self, id: CommandId, after: usize, wait: Duration) -> Result<Batch> {
        if id.origin == self.core.inner.raft_id {
            let run = self.delegation.answers.get(id).ok_or_else(|| no_command(id))?;
            return Ok(run.events(after, wait).await);
        }
        let server = self.sender_of(id).ok_or_else(|| no_command(id))?;
        let deadline = Instant::now() + wait;
        loop {
            let batch: Option<Batch> =
                self.ask(&server, &Message::Events { id, after }).await.map_err(|error| unavailable(&error))?;
            let batch = batch.ok_or_else(|| no_command(id))?;
            if batch.is_done || !batch.events.is_empty() || Instant::now() >= deadline {
                return Ok(batch);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The newest commands of all servers first: those whose answers are kept, and the recorded ones.
    pub async fn all(self) -> Result<Vec<CommandInfo>> {
        let mut all: BTreeMap<CommandId, CommandInfo> = BTreeMap::new();
        for record in self.recorded_commands().await? {
            if let Ok(id) = record.name.parse::<CommandId>() {
                all.insert(id, forgotten(record));
            }
        }
        let (servers, list) = (self.core.other_members(), Message::List);
        let asked = servers.iter().map(|server| self.ask::<Vec<CommandInfo>>(server, &list));
        // The answers of a server that does not respond cannot be read, either.
        let others = join_all(asked).await.into_iter().flatten().flatten();
        let kept = self.delegation.answers.list().into_iter().chain(others);
        all.extend(kept.filter_map(|info| Some((info.id.parse::<CommandId>().ok()?, info))));
        // A command that a wrong clock has dated must not pass for the newest one until that date.
        let now_ms = self.core.now().time_ms;
        let mut all: Vec<_> = all.into_iter().rev().collect();
        all.sort_by_key(|(id, _)| is_of_the_future(id.time_ms, now_ms));
        Ok(all.into_iter().map(|(_, info)| info).collect())
    }

    /// A command that this server has sent, while it keeps the answers.
    pub(super) fn kept(self, id: CommandId) -> Option<Arc<Run>> {
        self.delegation.answers.get(id)
    }

    /// Drops the answers of a command that this server has sent.
    pub(super) fn forget(self, id: CommandId) {
        self.delegation.answers.remove(id);
    }

    /// Waits until all nodes have answered a command that this server has sent.
    pub(crate) async fn done(self, id: CommandId) {
        if let Some(run) = self.delegation.answers.get(id) {
            run.done().await;
        }
    }

    /// What a node answers to a command that only reads, and that no user has sent. It is not kept.
    pub async fn ask_node(self, line: &str, node: &NodeName, timeout: Duration) -> Result<Value> {
        let refused = |failure: Failure| Error::NotPossible(failure.to_string());
        let command = parse(line).map_err(refused)?;
        let (line, user, nodes) = (line.to_owned(), self.core.view().cluster.clone(), vec![node.clone()]);
        let order = Order { command, line, user, role: AccountRole::Reader, nodes, timeout };
        let id = self.send(&Actor::Server, order).await?;
        let run = self.delegation.answers.get(id).ok_or_else(|| no_command(id))?;
        run.done().await;
        self.delegation.answers.remove(id);
        let end = run.events(0, Duration::ZERO).await.events.into_iter().rfind(CommandEvent::is_end);
        let end = end.ok_or_else(|| Error::Internal("a command ended without an answer".into()))?;
        end.error.map_or(Ok(end.ok.unwrap_or_default()), |error| Err(Error::NotPossible(error)))
    }

    /// Ends a command: answers that arrive later are refused, which also ends it on the nodes.
    pub async fn cancel(self, id: CommandId, user: &str) -> Result<()> {
        if id.origin == self.core.inner.raft_id {
            let run = self.delegation.answers.get(id).ok_or_else(|| no_command(id))?;
            cancel(&run, user);
            return Ok(());
        }
        let server = self.sender_of(id).ok_or_else(|| no_command(id))?;
        let message = Message::Cancel { id, user: user.to_owned() };
        self.ask::<()>(&server, &message).await.map_err(|error| unavailable(&error))
    }

    /// Forgets the answers of finished commands, on all servers that respond.
    pub async fn flush(self) {
        self.delegation.answers.flush();
        let (servers, flush) = (self.core.other_members(), Message::Flush);
        join_all(servers.iter().map(|server| self.ask::<()>(server, &flush))).await;
    }

    async fn recorded_commands(self) -> Result<Vec<CommandRecord>> {
        let state = Arc::clone(&self.core.inner.proposer.state);
        Ok(blocking(move || state.commands()).await.map_err(Error::internal)??)
    }

    /// The server that keeps the answers of a command.
    fn sender_of(self, id: CommandId) -> Option<Target> {
        self.core.other_members().into_iter().find(|server| server.raft_id == id.origin)
    }

    async fn ask<T: DeserializeOwned>(self, server: &Target, message: &Message) -> Result<T, PeerError> {
        let lost = |why: String| PeerError::Lost { peer: server.node.clone(), why };
        let Some(client) = &self.core.inner.client else {
            return Err(PeerError::Unreachable {
                peer: server.node.clone(),
                why: "this server has no connection to other servers".into(),
            });
        };
        let body = serde_json::to_vec(message).map_err(|error| lost(error.to_string()))?;
        let answer = client.call(server, Method::COMMANDS, body.into(), ANSWER_TIMEOUT).await?;
        serde_json::from_slice(&answer).map_err(|error| lost(error.to_string()))
    }

    /// Answers [`Method::COMMANDS`].
    pub(crate) async fn serve(self, body: &[u8]) -> Result<Bytes, Refusal> {
        fn json(value: &impl Serialize) -> Result<Bytes, Refusal> {
            serde_json::to_vec(value).map(Bytes::from).map_err(Refusal::failed)
        }
        let answers = &self.delegation.answers;
        match serde_json::from_slice(body).map_err(Refusal::bad)? {
            Message::Pass { command, nodes } => json(&self.pass_here(&command, &nodes)),
            Message::Execute { command } => json(&self.run_here(&command)),
            Message::Answer { node, answer } => json(&self.answer(&node, answer).await.map_err(Refusal::failed)?),
            Message::Info { id } => json(&answers.get(id).map(|run| run.info())),
            Message::Events { id, after } => match answers.get(id) {
                Some(run) => json(&Some(run.events(after, Duration::ZERO).await)),
                None => json(&None::<Batch>),
            },
            Message::Cancel { id, user } => {
                if let Some(run) = answers.get(id) {
                    cancel(&run, &user);
                }
                json(&())
            }
            Message::List => json(&answers.list()),
            Message::Flush => {
                answers.flush();
                json(&())
            }
        }
    }
}

fn cancel(run: &Run, user: &str) {
    run.end_all(|_, _, _| Failure::new(format!("{user} cancelled the command")).code("cancelled"));
}

fn no_command(id: CommandId) -> Error {
    Error::NotFound { kind: "command".into(), name: id.to_string() }
}

fn unavailable(error: &PeerError) -> Error {
    Error::Unavailable(format!("the server that keeps the answers does not respond: {error}"))
}

/// A recorded command whose answers are no longer kept.
fn forgotten(record: CommandRecord) -> CommandInfo {
    // A former or later build may have declared it differently.
    let role = parse(&record.line).map_or(AccountRole::Admin, |command| command.declaration.role);
    CommandInfo {
        id: record.name,
        command: record.line,
        user: record.user,
        time: rfc3339(record.time_ms),
        state: CommandState::Forgotten,
        role,
        nodes: record.nodes.iter().map(ToString::to_string).collect(),
        waiting: Vec::new(),
        failed: Vec::new(),
        dropped: 0,
        answers: BTreeMap::new(),
    }
}

/// Why a node that no server has reached will not answer; `None` if its agent may still connect.
fn absence(contacts: &Contacts, node: &NodeName) -> Option<Failure> {
    match contacts.ago.get(node) {
        Some(ago) if *ago <= SILENT_AFTER => None,
        _ if contacts.uncertain.is_some() => None,
        Some(ago) => {
            let ago = HumanDuration::from_secs(ago.as_secs());
            Some(Failure::new(format!("its agent was last seen {ago} ago")).code("silent"))
        }
        None => Some(Failure::new("it has no agent that takes commands").code("silent")),
    }
}

/// Keeps the answers of the commands that this server executes itself.
pub struct CoreUplink {
    core: Weak<Inner>,
}

impl CoreUplink {
    pub fn new(core: &Core) -> Self {
        Self { core: Arc::downgrade(&core.inner) }
    }
}

impl Uplink for CoreUplink {
    fn send<'a>(&'a self, answer: &'a CommandAnswer) -> BoxFuture<'a, Result<AnswerReceipt, UplinkError>> {
        let sent = async move {
            let inner = self.core.upgrade().ok_or_else(|| UplinkError::Refused(Failure::new("the server stops")))?;
            let core = Core { inner };
            let node = core.node_name().clone();
            let taken = core.commands().answer(&node, answer.clone()).await;
            taken.map_err(|error| UplinkError::Unavailable(error.to_string()))
        };
        sent.boxed()
    }
}
