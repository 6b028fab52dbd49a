//! Runs the commands that servers pass to this node, and sends the answers.
//!
//! The process that keeps the connection to a server (the agent, or ecconfigd where there is none) gets them
//! all, and passes them to the control sockets of the other programs. It checks each one by this build's own
//! declarations.
//!
//! A command may arrive twice: over two connections, or once more after a reconnect. This process remembers
//! the newest ones. For what changes something that is not enough, because a process may end in the middle:
//! before such a command begins, the server that keeps the results has to confirm that no other process of
//! this node has begun it.

use std::collections::VecDeque;
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::uplink::{Uplink, UplinkError};
use crate::control::programs::{self, PROGRAMS};
use crate::control::{Client, ControlError, Declaration, Parts, Request, Router, covers, run_dir};
use ec_wire::backoff::Backoff;
use ec_wire::error::Failure;
use ec_wire::sync::locked;
use ec_wire::{ANSWER_LIMIT_BYTES, AccountRole, CommandAnswer};

/// Commands that run concurrently, most of which wait for a program. Further ones wait for half of their
/// time, and then get the error "busy".
const MAX_RUNNING: usize = 64;
/// The newest commands, which are not executed again.
const MAX_KNOWN: usize = 4096;
/// Parts that wait to be sent; then the program waits.
const PARTS_QUEUE: usize = 64;
/// Parts are collected for so long, …
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// … or until they have this size.
const BATCH_BYTES: usize = 256 << 10;
/// A command without new parts asks from time to time whether its answer is still wanted: at first after this
/// time, and then whenever it has run for twice as long, …
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// … but at least so often.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A command on its way to a node. Fields that this build does not know are ignored: `changes` and the role
/// are what both sides have to agree on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Delegated {
    pub id: String,
    /// `None` for a command of the whole node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
    pub command: String,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub arguments: Value,
    /// Who sent it, and that user's role.
    pub user: String,
    pub role: AccountRole,
    /// It is executed at most once.
    pub changes: bool,
    /// The time left until the answers are no longer collected.
    pub time_left_ms: u64,
}

/// Runs delegated commands. Clones share what they remember.
#[derive(Clone)]
pub struct Delegate {
    inner: Arc<Inner>,
}

struct Inner {
    /// The program that this is part of, and its commands.
    program: &'static str,
    router: Router,
    uplink: Box<dyn Uplink>,
    /// Tells this process from an earlier one.
    instance: String,
    known: Mutex<VecDeque<String>>,
    permits: Semaphore,
    stop: CancellationToken,
}

impl std::fmt::Debug for Delegate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Delegate").field(&self.inner.program).finish()
    }
}

impl Delegate {
    /// `router` has the commands of `program`, which is this process. Commands end with `stop`.
    pub fn new(program: &'static str, router: Router, uplink: impl Uplink + 'static, stop: CancellationToken) -> Self {
        let mut instance = [0; 8];
        // Without randomness the name is still that of one process at a time.
        let _ = getrandom::fill(&mut instance);
        let instance = format!("{}-{}", std::process::id(), hex::encode(instance));
        let inner = Inner {
            program,
            router,
            uplink: Box::new(uplink),
            instance,
            known: Mutex::default(),
            permits: Semaphore::new(MAX_RUNNING),
            stop,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Begins a command that a server has sent as JSON.
    pub fn receive(&self, json: &str) {
        match serde_json::from_str::<Delegated>(json) {
            Ok(command) => self.run(command),
            Err(error) => tracing::warn!(%error, "a server sent a command that cannot be parsed"),
        }
    }

    /// Begins a command, unless this process has it already.
    pub fn run(&self, command: Delegated) {
        {
            let mut known = locked(&self.inner.known);
            if known.contains(&command.id) {
                return;
            }
            if known.len() == MAX_KNOWN {
                known.pop_front();
            }
            known.push_back(command.id.clone());
        }
        let inner = self.inner.clone();
        tokio::spawn(async move {
            let running = inner.run(command);
            inner.stop.run_until_cancelled(running).await;
        });
    }
}

impl Inner {
    async fn run(&self, command: Delegated) {
        let deadline = Instant::now() + Duration::from_millis(command.time_left_ms);
        let mut answer = Answer::new(self, &command.id, deadline);
        let declaration = match self.check(&command) {
            Ok(declaration) => declaration,
            Err(failure) => {
                tracing::warn!(user = command.user, command = command.command, "refused a command: {failure}");
                answer.finish(Err(failure)).await;
                return;
            }
        };
        let half = Duration::from_millis(command.time_left_ms) / 2;
        let Ok(Ok(_permit)) = tokio::time::timeout(half, self.permits.acquire()).await else {
            let busy = Failure::new(format!("{MAX_RUNNING} commands run on the node already")).code("busy");
            answer.finish(Err(busy)).await;
            return;
        };
        if declaration.changes || command.changes {
            // The receipt says whether another process of this node has begun it.
            if !answer.flush().await {
                return;
            }
            tracing::info!(user = command.user, program = command.program, command = command.command, "a command");
        }
        let (parts, mut received) = Parts::channel(PARTS_QUEUE);
        let mut running = pin!(self.execute(&command, deadline, parts));
        let outcome = loop {
            let flush_at = answer.flush_at().min(deadline);
            tokio::select! {
                biased;
                Some(part) = received.recv() => {
                    answer.add(part);
                    if answer.bytes < BATCH_BYTES {
                        continue;
                    }
                }
                outcome = &mut running => break outcome,
                () = tokio::time::sleep_until(flush_at) => {}
            }
            if !answer.flush().await {
                return;
            }
        };
        while let Ok(part) = received.try_recv() {
            answer.add(part);
            if answer.bytes >= BATCH_BYTES && !answer.flush().await {
                return;
            }
        }
        answer.finish(outcome).await;
    }

    /// Checks a command by this build's own declaration.
    fn check(&self, command: &Delegated) -> Result<&'static Declaration, Failure> {
        let declaration = programs::declaration(command.program.as_deref(), &command.command).ok_or_else(|| {
            let name = command.program.iter().chain([&command.command]).map(String::as_str).collect::<Vec<_>>();
            Failure::new(format!("this node knows no command {:?}", name.join(" ")))
                .hint("it runs another version; its programs have to be updated")
                .code("unknown-command")
        })?;
        if !covers(command.role, declaration.role) {
            let needed = format!("{:?}", declaration.role).to_lowercase();
            let message = format!("{} may not run {} on this node", command.user, declaration.name);
            return Err(Failure::new(message).hint(format!("it needs the role {needed}")).code("forbidden"));
        }
        declaration.check(&command.arguments)?;
        Ok(declaration)
    }

    async fn execute(&self, command: &Delegated, deadline: Instant, parts: Parts) -> Result<Value, Failure> {
        let request = Request { command: command.command.clone(), args: command.arguments.clone() };
        match &command.program {
            Some(program) => self.call(program, request, parts).await,
            // Any program would show the same documents; the agent has all files.
            None if [programs::CONFIG_SHOW.name, programs::CONFIG_LOCATE.name].contains(&command.command.as_str()) => {
                self.call(self.program, request, parts).await
            }
            None => {
                let left = deadline.saturating_duration_since(Instant::now());
                self.call_all(&request, &parts, left * 3 / 4).await
            }
        }
    }

    async fn call(&self, program: &str, request: Request, parts: Parts) -> Result<Value, Failure> {
        if program == self.program {
            return self.router.run(request, parts).await;
        }
        let called = async { Client::connect(program).await?.forward(&request, &parts).await };
        called.await.map_err(|error| match error {
            ControlError::Refused(failure) => failure,
            ControlError::NotRunning { program, .. } => {
                Failure::new(format!("{program} does not run on this node")).code("not-running")
            }
            error => Failure::of(&error),
        })
    }

    /// The answers of all programs that run on this node, by name. If some do not answer within `limit`, the
    /// others' answers are a part, and the command fails.
    async fn call_all(&self, request: &Request, parts: &Parts, limit: Duration) -> Result<Value, Failure> {
        let dir = run_dir();
        let is_here = |program: &str| program == self.program || has_socket(&dir, program);
        let programs = PROGRAMS.iter().map(|program| program.name).filter(|program| is_here(program));
        let calls = programs.map(|program| async move {
            let called = self.call(program, request.clone(), parts.clone());
            match tokio::time::timeout(limit, called).await {
                Ok(Ok(value)) => Some((program, Some(value))),
                // The socket of a program that was killed.
                Ok(Err(failure)) if failure.code == "not-running" => None,
                Ok(Err(failure)) => Some((program, Some(Value::from(format!("error: {failure}"))))),
                Err(_) => Some((program, None)),
            }
        });
        let answers: Vec<(&str, Option<Value>)> = join_all(calls).await.into_iter().flatten().collect();
        let hanging = answers.iter().filter(|(_, answer)| answer.is_none());
        let hanging = hanging.map(|(program, _)| *program).collect::<Vec<_>>().join(", ");
        let answered = answers.into_iter().filter_map(|(program, answer)| Some((program.to_owned(), answer?)));
        let answered: Map<String, Value> = answered.collect();
        if hanging.is_empty() {
            return Ok(Value::Object(answered));
        }
        if !answered.is_empty() {
            parts.send(answered).await?;
        }
        Err(Failure::new(format!("no answer from {hanging}")).code("silent"))
    }
}

fn has_socket(dir: &Path, program: &str) -> bool {
    dir.join(format!("{program}.sock")).exists()
}

/// The part of an answer that was not sent yet, and how much was.
struct Answer<'a> {
    inner: &'a Inner,
    message: CommandAnswer,
    bytes: usize,
    /// When the oldest part was added.
    since: Option<Instant>,
    begun: Instant,
    /// When the server last said that it wants more.
    checked: Instant,
    /// Answers are not collected for longer.
    deadline: Instant,
}

impl<'a> Answer<'a> {
    fn new(inner: &'a Inner, id: &str, deadline: Instant) -> Self {
        let message =
            CommandAnswer { command: id.to_owned(), instance: inner.instance.clone(), ..CommandAnswer::default() };
        let now = Instant::now();
        Self { inner, message, bytes: 0, since: None, begun: now, checked: now, deadline }
    }

    fn add(&mut self, part: Value) {
        let (part, bytes) = limited(part).unwrap_or_else(|failure| (Value::from(failure.message), 0));
        self.bytes += bytes;
        self.message.parts.push(part);
        self.since.get_or_insert_with(Instant::now);
    }

    /// When the next message is due.
    fn flush_at(&self) -> Instant {
        let pause = self.checked.duration_since(self.begun).clamp(MIN_CHECK_INTERVAL, CHECK_INTERVAL);
        self.since.map_or(self.checked + pause, |since| since + BATCH_DELAY)
    }

    async fn finish(mut self, outcome: Result<Value, Failure>) {
        match outcome.and_then(|value| limited(value).map(|(value, _)| value)) {
            Ok(value) => self.message.ok = Some(value),
            Err(failure) => self.message.error = Some(failure),
        }
        self.flush().await;
    }

    /// Sends what there is, also if that is nothing. Returns whether the server wants more; false after the
    /// deadline.
    async fn flush(&mut self) -> bool {
        let mut backoff = Backoff::default();
        let sent = async {
            loop {
                match self.inner.uplink.send(&self.message).await {
                    Ok(receipt) => return !receipt.stop,
                    Err(UplinkError::Unavailable(why)) => {
                        tracing::debug!(why, "the answer to a command waits until a server is reachable")
                    }
                    Err(UplinkError::Refused(failure)) => {
                        tracing::warn!(
                            command = self.message.command,
                            "no server accepts the answer to a command: {failure}"
                        );
                        return false;
                    }
                }
                tokio::time::sleep(backoff.next_delay()).await;
            }
        };
        let is_wanted = tokio::time::timeout_at(self.deadline, sent).await.unwrap_or(false);
        self.message.from += self.message.parts.len() as u64;
        self.message.parts.clear();
        (self.bytes, self.since, self.checked) = (0, None, Instant::now());
        is_wanted
    }
}

/// A value with its length as JSON, or the reason why it is not sent.
fn limited(value: Value) -> Result<(Value, usize), Failure> {
    let bytes = serde_json::to_vec(&value).map_or(0, |json| json.len());
    if bytes <= ANSWER_LIMIT_BYTES {
        return Ok((value, bytes));
    }
    let message = format!("the answer has {} MiB, the limit is {}", bytes >> 20, ANSWER_LIMIT_BYTES >> 20);
    Err(Failure::new(message).hint("run the command on the node itself").code("too-large"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use futures::FutureExt as _;
    use futures::future::BoxFuture;
    use serde_json::json;
    use tokio::sync::mpsc;

    use super::*;
    use ec_wire::AnswerReceipt;

    /// A server that is not there for the first messages, and wants a number of them.
    struct Server {
        received: mpsc::UnboundedSender<CommandAnswer>,
        failures: Mutex<u32>,
        wanted: Mutex<u32>,
    }

    impl Uplink for Server {
        fn send<'a>(&'a self, answer: &'a CommandAnswer) -> BoxFuture<'a, Result<AnswerReceipt, UplinkError>> {
            let mut failures = locked(&self.failures);
            if *failures > 0 {
                *failures -= 1;
                return async { Err(UplinkError::Unavailable("restarting".into())) }.boxed();
            }
            let mut wanted = locked(&self.wanted);
            *wanted = wanted.saturating_sub(1);
            let stop = *wanted == 0;
            self.received.send(answer.clone()).unwrap();
            async move { Ok(AnswerReceipt { stop }) }.boxed()
        }
    }

    /// An agent whose `update` counts, and whose `status` has three parts.
    fn delegate(failures: u32, wanted: u32) -> (Delegate, mpsc::UnboundedReceiver<CommandAnswer>, Arc<Mutex<u32>>) {
        let (received, answers) = mpsc::unbounded_channel();
        let updates = Arc::<Mutex<u32>>::default();
        let counted = updates.clone();
        let router = Router::new()
            .declare(&programs::agent::STATUS, |_, parts| async move {
                for number in 0..3 {
                    parts.send(number).await?;
                }
                Ok(json!("done"))
            })
            .declare(&programs::agent::UPDATE, move |_, _| {
                *locked(&counted) += 1;
                async { Ok(Value::Null) }
            });
        let server = Server { received, failures: failures.into(), wanted: wanted.into() };
        (Delegate::new("agent", router, server, CancellationToken::new()), answers, updates)
    }

    fn command(id: &str, name: &str, role: AccountRole) -> Delegated {
        let declaration = programs::declaration(Some("agent"), name).unwrap();
        Delegated {
            id: id.into(),
            program: Some("agent".into()),
            command: name.into(),
            arguments: Value::Null,
            user: "joe".into(),
            role,
            changes: declaration.changes,
            time_left_ms: 60_000,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn answer_survives_missing_servers() {
        let (delegate, mut answers, _) = delegate(3, 9);
        delegate.run(command("c1", "status", AccountRole::Reader));
        // A second copy over another connection.
        delegate.run(command("c1", "status", AccountRole::Reader));
        let (mut parts, mut end) = (Vec::new(), None);
        while end.is_none() {
            let answer = answers.recv().await.unwrap();
            assert_eq!(answer.from, parts.len() as u64);
            parts.extend(answer.parts);
            end = answer.ok;
        }
        assert_eq!((parts, end), (vec![json!(0), json!(1), json!(2)], Some(json!("done"))));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(answers.try_recv().is_err(), "it was executed once");
    }

    #[tokio::test(start_paused = true)]
    async fn change_begins_only_with_the_servers_consent() {
        let (delegate, mut answers, updates) = delegate(0, 3);
        delegate.run(command("c1", "update", AccountRole::Committer));
        let (asked, done) = (answers.recv().await.unwrap(), answers.recv().await.unwrap());
        assert_eq!((asked.ok, done.ok, *locked(&updates)), (None, Some(Value::Null), 1));
        // The server has heard of the next one from another process.
        delegate.run(command("c2", "update", AccountRole::Committer));
        answers.recv().await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(*locked(&updates), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn node_checks_role_and_declaration_itself() {
        let (delegate, mut answers, updates) = delegate(0, 9);
        delegate.run(command("c1", "update", AccountRole::Reader));
        let unknown = Delegated { command: "explode".into(), ..command("c2", "status", AccountRole::Admin) };
        delegate.run(unknown);
        let codes = [answers.recv().await.unwrap(), answers.recv().await.unwrap()].map(|answer| answer.error.unwrap());
        assert_eq!(codes.map(|failure| failure.code), ["forbidden", "unknown-command"]);
        assert_eq!(*locked(&updates), 0);
    }
}
