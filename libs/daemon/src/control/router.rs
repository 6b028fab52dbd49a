//! Dispatches requests to a daemon's commands by name.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use futures::future::BoxFuture;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::Request;
use crate::control::{Declaration, programs};
use ec_wire::error::Failure;

type Handler = Arc<dyn Fn(Value, Parts) -> BoxFuture<'static, Result<Value, Failure>> + Send + Sync>;

/// The commands of a daemon, including the built-in `help` and `version`.
#[derive(Clone, Default)]
pub struct Router {
    commands: BTreeMap<&'static str, Command>,
}

const BUILT_IN: [(&str, &str); 2] =
    [("help", "the commands, each with what it does"), (programs::VERSION.name, programs::VERSION.help)];

#[derive(Clone)]
struct Command {
    help: &'static str,
    handler: Handler,
}

/// The sender of a handler's streamed answer, which goes to the client in parts.
#[derive(Debug, Clone)]
pub struct Parts {
    pub(super) sender: mpsc::Sender<Value>,
}

/// The client closed its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the client disconnected")]
pub struct Disconnected;

impl From<Disconnected> for Failure {
    fn from(error: Disconnected) -> Self {
        Self::new(error.to_string())
    }
}

impl Parts {
    /// Parts for a handler that is executed in this process, and their receiver. The handler waits while
    /// `capacity` parts are queued.
    pub fn channel(capacity: usize) -> (Self, mpsc::Receiver<Value>) {
        let (sender, receiver) = mpsc::channel(capacity);
        (Self { sender }, receiver)
    }

    /// Sends one part. Waits while the client is slow; fails once it has disconnected.
    pub async fn send(&self, part: impl Serialize) -> Result<(), Disconnected> {
        let part = serde_json::to_value(part).unwrap_or_else(|error| json!({ "unprintable": error.to_string() }));
        self.sender.send(part).await.map_err(|_| Disconnected)
    }

    /// Waits until the client disconnects: for handlers that wait for something else concurrently.
    pub async fn closed(&self) {
        self.sender.closed().await;
    }
}

impl Router {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a command, or replaces the one with this name. `help` is one line.
    pub fn command<F, Fut>(mut self, name: &'static str, help: &'static str, handler: F) -> Self
    where
        F: Fn(Value, Parts) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Value, Failure>> + Send + 'static,
    {
        let handler: Handler = Arc::new(move |args, parts| Box::pin(handler(args, parts)));
        self.commands.insert(name, Command { help, handler });
        self
    }

    /// Adds a command that servers may pass to the node, too: see [`crate::delegation`].
    pub fn declare<F, Fut>(self, declaration: &'static Declaration, handler: F) -> Self
    where
        F: Fn(Value, Parts) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Value, Failure>> + Send + 'static,
    {
        self.command(declaration.name, declaration.help, handler)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.commands.contains_key(name)
    }

    /// Executes a request.
    pub async fn run(&self, request: Request, parts: Parts) -> Result<Value, Failure> {
        match (self.commands.get(request.command.as_str()), request.command.as_str()) {
            (Some(command), _) => (command.handler)(request.args, parts).await,
            (None, "help") => Ok(self.help()),
            (None, "version") => Ok(json!({
                "version": env!("CARGO_PKG_VERSION"),
                "cluster_version": ec_wire::version::NEWEST,
            })),
            (None, unknown) => Err(Failure::new(format!("unknown command {unknown:?}"))
                .hint(format!("the commands are {}", self.names().join(", ")))
                .code("unknown-command")),
        }
    }

    fn names(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.commands.keys().copied().chain(BUILT_IN.map(|(name, _)| name)).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    fn help(&self) -> Value {
        let own = self.commands.iter().map(|(name, command)| (*name, command.help));
        // A daemon's own command replaces the built-in one with the same name.
        BUILT_IN.into_iter().chain(own).map(|(name, help)| (name.to_owned(), Value::from(help))).collect()
    }
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Router").field(&self.names()).finish()
    }
}
