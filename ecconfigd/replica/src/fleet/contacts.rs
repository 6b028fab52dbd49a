//! When each node's agent was last heard, and the connections on which agents are reached.
//!
//! This is not replicated: a heartbeat per node in the replicated log would cost more than all commits. Each
//! server knows the agents that are connected to itself. One that is asked collects the others' knowledge,
//! and it does so from time to time anyway, so that the end of a server does not make its nodes look silent.
//!
//! Only agents count. Another program on the node, or `eccfg` acting as the node, does not prove that the
//! node follows its configuration.
//!
//! An open connection proves nothing either: without power a machine cannot close it, and TCP notices that only
//! after a minute. So what counts is when the machine last acknowledged something. Its kernel does that also for an
//! agent that stands still, so an agent asks for its target from time to time, and counts as silent when it stops.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use ec_wire::sync::{blocking, locked};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::last_heard::{LastHeard, WriteSchedule};
use crate::core::Core;
use crate::delegation::MAX_RUNNING;
use crate::entry::NodeName;
use crate::error::{Error, Result};
use crate::peer::{Client, Method, PeerError, Refusal, Target};
use crate::verdict::evidence::{Contacts, SILENT_AFTER};

/// How often a server collects the others' knowledge: often enough that the nodes of a server that ended have
/// found another one before they count as silent.
const COLLECT_INTERVAL: Duration = Duration::from_secs(10);
/// A machine that is up answers at least so often, and is heard now: see the API's `liveness`.
const ANSWERS_WITHIN: Duration = Duration::from_secs(16);
/// How much later than announced an agent may ask for its target.
const POLL_TOLERANCE: Duration = Duration::from_secs(20);
/// How long another server may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(800);
/// Commands that wait to be written to an agent's connection: one that connects gets all that run. With more,
/// it does not read.
const MAX_COMMANDS: usize = MAX_RUNNING;

/// What this server knows.
pub(crate) struct ContactBook {
    started: Instant,
    /// From before this server started.
    remembered: Mutex<LastHeard>,
    nodes: Mutex<BTreeMap<NodeName, Contact>>,
}

struct Contact {
    /// When the agent was last heard here, or on another server.
    last: Option<Instant>,
    last_elsewhere: Option<Instant>,
    /// The agent's open target watches on this server.
    streams: Vec<Arc<AgentStream>>,
}

/// An open target watch of an agent.
pub struct AgentStream {
    retry: Notify,
    /// Events with commands for the agent.
    commands: Mutex<VecDeque<Bytes>>,
    has_command: Notify,
    opened: Instant,
    /// How often the agent asks for its target meanwhile; `None` if it does not.
    poll: Option<Duration>,
    /// When the machine last answered; `None`: that is not known, and the connection is open.
    answered: Mutex<Option<Instant>>,
}

/// An agent's open target watch.
pub struct OpenWatch {
    core: Core,
    node: NodeName,
    stream: Arc<AgentStream>,
}

/// The result of asking a node's agent to try its target again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Retried {
    NotConnected,
    Asked,
}

/// The response to [`Method::CONTACTS`].
#[derive(Default, Serialize, Deserialize)]
struct ContactsResponse {
    /// The milliseconds since each node's agent was heard on this server.
    ago_ms: BTreeMap<NodeName, u64>,
}

impl Default for ContactBook {
    fn default() -> Self {
        Self { started: Instant::now(), remembered: Mutex::default(), nodes: Mutex::default() }
    }
}

impl Contact {
    const UNKNOWN: Contact = Contact { last: None, last_elsewhere: None, streams: Vec::new() };

    fn heard_here(&self, now: Instant) -> Option<Instant> {
        self.streams.iter().map(|stream| self.heard_on(stream, now)).chain(self.last).max()
    }

    /// An agent that polls may do so on another server than the one that has its stream.
    fn heard_on(&self, stream: &AgentStream, now: Instant) -> Instant {
        let answered = stream.heard(now);
        let asked = self.last.max(self.last_elsewhere).map_or(stream.opened, |asked| asked.max(stream.opened));
        let is_late = |poll| now.duration_since(asked) > poll + POLL_TOLERANCE;
        if stream.poll.is_some_and(is_late) { answered.min(asked) } else { answered }
    }
}

impl AgentStream {
    fn new(poll: Option<Duration>) -> Self {
        Self {
            retry: Notify::new(),
            commands: Mutex::default(),
            has_command: Notify::new(),
            opened: Instant::now(),
            poll,
            answered: Mutex::default(),
        }
    }

    /// Records how long ago the agent's machine answered.
    pub fn answered(&self, ago: Duration) {
        *locked(&self.answered) = Instant::now().checked_sub(ago);
    }

    /// Has events written to the connection. False if too many wait already.
    fn push_commands(&self, events: impl IntoIterator<Item = Bytes>) -> bool {
        let mut commands = locked(&self.commands);
        commands.extend(events);
        let fits = commands.len() <= MAX_COMMANDS;
        commands.truncate(MAX_COMMANDS);
        self.has_command.notify_one();
        fits
    }

    fn heard(&self, now: Instant) -> Instant {
        locked(&self.answered).filter(|answered| now.duration_since(*answered) > ANSWERS_WITHIN).unwrap_or(now)
    }
}

impl OpenWatch {
    /// Waits until the agent is to try its target again.
    pub async fn retry_requested(&self) {
        self.stream.retry.notified().await;
    }

    /// Waits for an event with a command. Cancel safe.
    pub async fn next_command(&self) -> Bytes {
        loop {
            if let Some(event) = locked(&self.stream.commands).pop_front() {
                return event;
            }
            self.stream.has_command.notified().await;
        }
    }

    /// What the connection has to report to.
    pub fn stream(&self) -> Arc<AgentStream> {
        self.stream.clone()
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        let mut nodes = locked(&self.core.memory::<ContactBook>().nodes);
        if let Some(contact) = nodes.get_mut(&self.node) {
            contact.last = contact.last.max(Some(contact.heard_on(&self.stream, Instant::now())));
            contact.streams.retain(|stream| !Arc::ptr_eq(stream, &self.stream));
        }
    }
}

/// The nodes' agents: when they were heard, and their connections to this server.
#[derive(Clone, Copy)]
pub struct Agents<'a> {
    core: &'a Core,
    book: &'a ContactBook,
}

impl Core {
    pub fn agents(&self) -> Agents<'_> {
        Agents { core: self, book: self.memory() }
    }
}

impl Agents<'_> {
    /// Records that a node's agent was heard.
    pub fn heard(self, node: &NodeName) {
        locked(&self.book.nodes).entry(node.clone()).or_insert(Contact::UNKNOWN).last = Some(Instant::now());
    }

    /// Records an agent's target watch, which is about to be answered. The agent also asks for its target at the
    /// interval `poll`.
    pub fn open_watch(self, node: &NodeName, poll: Option<Duration>) -> OpenWatch {
        let stream = Arc::new(AgentStream::new(poll));
        {
            let mut nodes = locked(&self.book.nodes);
            nodes.entry(node.clone()).or_insert(Contact::UNKNOWN).streams.push(stream.clone());
        }
        // After the stream is known, so that no command is missed; the agent ignores repetitions.
        stream.push_commands(self.core.commands().pending_for(node));
        OpenWatch { core: self.core.clone(), node: node.clone(), stream }
    }

    /// When the nodes' agents were last heard by any server.
    pub async fn contacts(self) -> Contacts {
        self.collect_contacts().await;
        // A node is not healthy because it was heard before the start.
        let ago = self.ago(SILENT_AFTER);
        let has_just_started = self.book.started.elapsed() < SILENT_AFTER;
        let uncertain = has_just_started.then(|| "the server that answers has just started".to_owned());
        Contacts { ago, uncertain }
    }

    /// Adds what this server has heard since `contacts` were collected.
    pub(crate) fn with_own_contacts(self, mut contacts: Contacts) -> Contacts {
        let now = Instant::now();
        for (node, contact) in locked(&self.book.nodes).iter() {
            let Some(last) = contact.heard_here(now) else { continue };
            let ago = contacts.ago.entry(node.clone()).or_insert(Duration::MAX);
            *ago = now.duration_since(last).min(*ago);
        }
        contacts
    }

    /// How long ago the agents were heard. Times from before the start count if they are older than `remembered_after`.
    fn ago(self, remembered_after: Duration) -> BTreeMap<NodeName, Duration> {
        let (now, view) = (Instant::now(), self.core.view());
        let mut all = locked(&self.book.remembered).ago();
        all.retain(|node, ago| *ago > remembered_after && view.nodes.contains_key(node));
        for (node, contact) in locked(&self.book.nodes).iter() {
            let Some(last) = contact.heard_here(now).max(contact.last_elsewhere) else { continue };
            let ago = all.entry(node.clone()).or_insert(Duration::MAX);
            *ago = now.duration_since(last).min(*ago);
        }
        all
    }

    async fn remember(self) {
        let (data, ago) = (self.core.data_dir().to_owned(), self.ago(Duration::ZERO));
        if !ago.is_empty()
            && let Ok(Err(error)) = blocking(move || LastHeard::write(&data, &ago)).await
        {
            tracing::debug!(%error, "cannot save when the agents were last seen");
        }
    }

    /// Asks all other servers.
    async fn collect_contacts(self) {
        let targets = self.core.other_members();
        let answers = match &self.core.inner.client {
            Some(client) => join_all(targets.iter().map(|target| contacts_of(client, target))).await,
            None => Vec::new(),
        };
        let now = Instant::now();
        let mut nodes = locked(&self.book.nodes);
        for answer in answers {
            match answer {
                Ok(answer) => {
                    for (node, ago_ms) in answer.ago_ms {
                        let heard = now.checked_sub(Duration::from_millis(ago_ms));
                        let contact = nodes.entry(node).or_insert(Contact::UNKNOWN);
                        contact.last_elsewhere = contact.last_elsewhere.max(heard);
                    }
                }
                // Its nodes connect to another server, unless they are cut off too.
                Err(error) => tracing::debug!(%error, "a server does not report which nodes are reachable"),
            }
        }
    }

    /// Passes an event to the agents of these nodes that are connected to this server, and returns their
    /// nodes.
    pub(crate) fn pass(self, nodes: &[NodeName], event: &Bytes) -> BTreeSet<NodeName> {
        let contacts = locked(&self.book.nodes);
        let streams =
            |node: &NodeName| contacts.get(node).map(|contact| contact.streams.as_slice()).unwrap_or_default();
        // An agent that has just reconnected may have an old connection, which looks open: all of them get
        // it.
        let pass =
            |node: &&NodeName| streams(node).iter().filter(|stream| stream.push_commands([event.clone()])).count() > 0;
        nodes.iter().filter(pass).cloned().collect()
    }

    /// Answers [`Method::CONTACTS`].
    pub(crate) fn serve_contacts(self) -> Result<Bytes, Refusal> {
        let now = Instant::now();
        let nodes = locked(&self.book.nodes);
        let ago_ms = |contact: &Contact| {
            let ago = now.duration_since(contact.heard_here(now)?);
            Some(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX))
        };
        let ago_ms = nodes.iter().filter_map(|(node, contact)| Some((node.clone(), ago_ms(contact)?))).collect();
        serde_json::to_vec(&ContactsResponse { ago_ms }).map(Bytes::from).map_err(Refusal::failed)
    }

    /// Asks a node's agent to try a target again that failed, on whichever server it is connected to.
    pub async fn retry_target(self, node: &NodeName) -> Result<Retried> {
        self.core.nodes().get(node)?;
        let here = self.retry_target_here(node);
        let (Retried::NotConnected, Some(client)) = (here, &self.core.inner.client) else {
            return Ok(here);
        };
        let body = Bytes::from(serde_json::to_vec(node).map_err(Error::internal)?);
        let targets = self.core.other_members();
        let calls =
            targets.iter().map(|target| client.call(target, Method::RETRY_TARGET, body.clone(), ANSWER_TIMEOUT));
        let answers = join_all(calls).await.into_iter().map(|answer| match answer {
            Ok(answer) => serde_json::from_slice(&answer).unwrap_or(Retried::NotConnected),
            Err(error) => {
                tracing::debug!(%error, "a server does not forward the request");
                Retried::NotConnected
            }
        });
        Ok(answers.fold(here, Ord::max))
    }

    fn retry_target_here(self, node: &NodeName) -> Retried {
        let nodes = locked(&self.book.nodes);
        let streams = nodes.get(node).map(|contact| contact.streams.as_slice()).unwrap_or_default();
        streams.iter().for_each(|stream| stream.retry.notify_one());
        if streams.is_empty() { Retried::NotConnected } else { Retried::Asked }
    }

    /// Answers [`Method::RETRY_TARGET`].
    pub(crate) fn serve_retry_target(self, body: &[u8]) -> Result<Bytes, Refusal> {
        let node: NodeName = serde_json::from_slice(body).map_err(Refusal::bad)?;
        serde_json::to_vec(&self.retry_target_here(&node)).map(Bytes::from).map_err(Refusal::failed)
    }
}

async fn contacts_of(client: &Client, target: &Target) -> Result<ContactsResponse, PeerError> {
    let answer = client.call(target, Method::CONTACTS, Bytes::new(), ANSWER_TIMEOUT).await?;
    serde_json::from_slice(&answer)
        .map_err(|error| PeerError::Lost { peer: target.node.clone(), why: error.to_string() })
}

/// Collects the others' knowledge until the core stops, and forgets removed nodes.
pub(crate) async fn run(core: Core) {
    let data = core.data_dir().to_owned();
    let remembered = blocking(move || LastHeard::read(&data)).await.unwrap_or_default();
    *locked(&core.memory::<ContactBook>().remembered) = remembered;
    let mut schedule = WriteSchedule::default();
    while core.inner.stopping.run_until_cancelled(tokio::time::sleep(COLLECT_INTERVAL)).await.is_some() {
        core.agents().collect_contacts().await;
        if schedule.take_due(&core.agents().ago(Duration::ZERO), Instant::now()) {
            core.agents().remember().await;
        }
        let view = core.view();
        locked(&core.memory::<ContactBook>().nodes)
            .retain(|node, contact| !contact.streams.is_empty() || view.nodes.contains_key(node));
    }
    core.agents().remember().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of each agent: how often it polls, when it asked last, here or elsewhere, and the time since it was heard. All
    /// of them have an open stream for 200 s, on which the kernel answers.
    #[test]
    fn agent_that_stands_still_is_silent() {
        let opened = Instant::now();
        let after = |seconds| opened + Duration::from_secs(seconds);
        let minute = Some(Duration::from_secs(60));
        for (poll, here, elsewhere, ago) in [
            (None, None, None, 0),
            (None, Some(after(10)), None, 0),
            (minute, None, None, 200),
            (minute, Some(after(100)), None, 100),
            (minute, Some(after(150)), None, 0),
            (minute, Some(after(60)), Some(after(150)), 0),
            (minute, Some(after(60)), Some(after(110)), 90),
        ] {
            let stream = AgentStream { opened, ..AgentStream::new(poll) };
            let contact = Contact { last: here, last_elsewhere: elsewhere, streams: vec![Arc::new(stream)] };
            let heard = contact.heard_here(after(200)).max(elsewhere);
            assert_eq!(heard, Some(after(200 - ago)), "{poll:?} {here:?} {elsewhere:?}");
        }
    }
}
