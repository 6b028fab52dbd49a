//! Queries and changes for commands on this machine and for the console.
//!
//! The daemon sends requests to other nodes on behalf of commands: it has the credentials, so commands need
//! none.

mod archive;
mod count;
pub mod lag;
mod lines;
pub mod messages;
mod metrics;
pub mod symptoms;
mod trace;
mod uptake;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use config_documents::schema::cluster::Cluster;
use config_documents::schema::logd::{Logd, PathPattern};
use ec_daemon::control::programs::{METRICS, logd as declared};
use ec_daemon::control::{Failure, Parts, Router};
use ec_daemon::telemetry::{Exposition, Metrics};
use ec_wire::daemons::logd::{LagHistory, NoteCode};
use ec_wire::error::Chain;
use ec_wire::symptoms::{self as diagnosis, Symptom};
use ec_wire::sync::{blocking, locked};
use futures::future::join_all;
use logd_journal::JournalError;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::manager::address_of;
use crate::manager::survey::Survey;
use crate::manager::writer::{ManagerMetrics, Sources, WriterHandle};
use crate::node::Logs;
use crate::notes::{CONFIGURATION, Notes};
use crate::sink::AllSinkMetrics;
use crate::subscriptions::programs::PREFIX;
use crate::subscriptions::unread::unread;
use crate::subscriptions::{Change, SubscriptionError, Subscriptions, past};
use crate::wire::protocol::{LogStatus, Request, Response};
use crate::wire::{Client, ClientError, Credentials};
use messages::{AcknowledgeArgs, Files, Inputs, LogsArgs, NodeLogs, PROGRAM, ProbeArgs, ProbeResult, SubscriberArgs};

/// The configuration in use, and the metrics of what it runs.
#[derive(Debug, Default)]
pub struct Current {
    /// False until the first configuration is applied.
    pub applied: bool,
    pub logd: Logd,
    pub cluster: Cluster,
    /// `None` if this node is not a manager.
    pub manager: Option<Arc<ManagerMetrics>>,
    /// The logs that the manager has read.
    pub sources: Option<Sources>,
    pub writer: Option<WriterHandle>,
    pub survey: Option<Survey>,
    pub sinks: AllSinkMetrics,
}

#[derive(Debug, Clone)]
pub struct Control {
    node: String,
    credentials: Credentials,
    logs: Arc<Logs>,
    subscriptions: Arc<Subscriptions>,
    current: Arc<Mutex<Current>>,
    process: Metrics,
    notes: Notes,
    symptoms: Arc<Mutex<Vec<Symptom>>>,
    /// When it last got a configuration.
    configured: Arc<Mutex<Option<std::time::Instant>>>,
}

/// Why a node could not execute a request.
#[derive(Debug, thiserror::Error)]
enum NodeError {
    #[error("cluster.toml has no address of {node}")]
    NoAddress { node: String },
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Subscription(#[from] SubscriptionError),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("an internal error of logd")]
    Internal(#[from] std::io::Error),
}

/// A node of the cluster, as seen from this one.
enum Target {
    Local,
    /// `host:port`; `None` if cluster.toml has no address.
    Remote(Option<String>),
}

impl Current {
    /// The names of the configured logs, and of those that this manager has read from other nodes.
    fn log_names(&self) -> Vec<String> {
        let mut names: BTreeSet<String> = self.logd.logs.keys().cloned().collect();
        if let Some(sources) = &self.sources {
            names.extend(sources.borrow().keys().map(|source| source.log.clone()));
        }
        names.into_iter().collect()
    }
}

fn arguments<T: for<'a> Deserialize<'a>>(args: Value) -> Result<T, Failure> {
    serde_json::from_value(args).map_err(|error| Failure::new(format!("wrong arguments: {error}")).code("bad-request"))
}

/// The failure of a program that reads a log.
fn subscription_failure(error: &SubscriptionError) -> Failure {
    let failure = Failure::of(error);
    match error {
        SubscriptionError::UnknownLog { .. } => failure.code("not_found"),
        SubscriptionError::NoSubscriber { node, log, subscriber, .. } => {
            let add = format!("`logd subscriber add {subscriber} --log {log} --node {node}` adds it");
            failure.hint(add).code("not_found")
        }
        SubscriptionError::Journal(JournalError::NoSubscriber { .. }) => failure.code("not_found"),
        // A program ends some time, but not a manager or a sink.
        SubscriptionError::HasReader { node, log, .. } if !node.starts_with(PREFIX) => failure
            .hint(format!("`logd subscriber add NAME --log {log}` adds one for the program alone"))
            .code("conflict"),
        _ => failure,
    }
}

fn to_json(result: impl Serialize) -> Result<Value, Failure> {
    serde_json::to_value(result).map_err(|error| Failure::new(error.to_string()))
}

impl Control {
    pub fn new(node: &str, credentials: Credentials, logs: Arc<Logs>, subscriptions: Arc<Subscriptions>) -> Self {
        let process = Metrics::new(PROGRAM, node);
        let (current, notes) = (Arc::default(), Notes::default());
        Self {
            node: node.into(),
            credentials,
            logs,
            subscriptions,
            current,
            process,
            notes,
            symptoms: Arc::default(),
            configured: Arc::default(),
        }
    }

    /// What `logd logs` shows beside the journals.
    pub fn notes(&self) -> &Notes {
        &self.notes
    }

    pub fn configure(&self, current: Current) {
        *self.current() = current;
        *locked(&self.configured) = Some(std::time::Instant::now());
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        locked(&self.current)
    }

    /// The commands on the control socket.
    pub fn router(&self) -> Router {
        let [logs, lag, subscriber, files, inputs, probe, metrics] = std::array::from_fn(|_| self.clone());
        let [tail, grep, count, trace, accept_loss, former_files] = std::array::from_fn(|_| self.clone());
        let [hold, records, acknowledge] = std::array::from_fn(|_| self.subscriptions.clone());
        let symptoms = self.symptoms.clone();
        let outcome = self.clone();
        Router::new()
            .command(ec_wire::daemon_report::COMMAND, ec_wire::daemon_report::HELP, move |_: Value, _| {
                let control = outcome.clone();
                async move { control.outcome().await }
            })
            .command(diagnosis::COMMAND, diagnosis::HELP, move |_, _| std::future::ready(to_json(&*locked(&symptoms))))
            .declare(&declared::TAIL, move |args, parts| {
                let control = tail.clone();
                async move { control.tail(args, parts).await }
            })
            .declare(&declared::GREP, move |args, parts| {
                let control = grep.clone();
                async move { control.grep(args, parts).await }
            })
            .declare(&declared::COUNT, move |args, parts| {
                let control = count.clone();
                async move { control.count(args, parts).await }
            })
            .declare(&declared::TRACE, move |args, parts| {
                let control = trace.clone();
                async move { control.trace(args, parts).await }
            })
            .declare(&declared::ACCEPT_LOSS, move |_, _| {
                let control = accept_loss.clone();
                async move { control.accept_loss().await }
            })
            .declare(&declared::LOGS, move |args, _| {
                let control = logs.clone();
                async move { control.logs(if args.is_null() { LogsArgs::default() } else { arguments(args)? }).await }
            })
            .declare(&declared::LAG, move |_, _| {
                let control = lag.clone();
                async move { control.past_lag().await }
            })
            .command("subscriber", "add or remove a subscriber on every node", move |args, parts| {
                let control = subscriber.clone();
                async move { control.change_subscriber(arguments(args)?, parts).await }
            })
            .command("files", "where this node's manager writes", move |_, _| {
                let control = files.clone();
                async move { to_json(control.files()?) }
            })
            .command("former-files", "list unrecorded files, or decide about them", move |args, _| {
                let control = former_files.clone();
                async move { control.former_files(arguments(args)?).await }
            })
            .command("inputs", "the logs that this node takes lines for", move |_, _| {
                let control = inputs.clone();
                async move { to_json(control.inputs()) }
            })
            .command("hold", "read a log as a subscriber, until the connection ends", move |args, parts| {
                let subscriptions = hold.clone();
                async move {
                    let held = subscriptions.hold(arguments(args)?).await;
                    let held = held.map_err(|error| subscription_failure(&error))?;
                    parts.send(json!({ "next": held.next })).await?;
                    subscriptions.keep(&held).await.map_err(|error| subscription_failure(&error))?;
                    Err(Failure::new("another process reads as this subscriber now"))
                }
            })
            .command("records", "the next records of a subscriber", move |args, _| {
                let subscriptions = records.clone();
                async move {
                    let records = subscriptions.records(arguments(args)?).await;
                    to_json(records.map_err(|error| subscription_failure(&error))?)
                }
            })
            .command("acknowledge", "move a subscriber past records", move |args, _| {
                let subscriptions = acknowledge.clone();
                async move {
                    let AcknowledgeArgs { log, subscriber, next } = arguments(args)?;
                    let done = subscriptions.acknowledge(&log, &subscriber, next).await;
                    done.map(|()| Value::Null).map_err(|error| subscription_failure(&error))
                }
            })
            .command("glimpse", "have another node check a file of check-mount", move |args, _| {
                let control = probe.clone();
                async move { control.probe(arguments(args)?).await }
            })
            .declare(&METRICS, move |_, _| {
                let control = metrics.clone();
                async move { control.metrics().await.map(|text| Value::String(Exposition::Text.encode(text))) }
            })
    }

    /// The journals of this node or of others, as `logd logs --json` prints them.
    pub async fn logs(&self, args: LogsArgs) -> Result<Value, Failure> {
        let targets = self.targets(args.all, &args.nodes)?;
        let queries = targets.into_iter().map(|(node, target)| async move {
            let result = self.status(&node, target).await;
            let ((logs, mut notes), error) = result
                .map_or_else(|error| (Default::default(), Some(Chain(&error).to_string())), |found| (found, None));
            notes.extend(self.notes_of(&node, &logs));
            let aggregated = if node == self.node { self.files().unwrap_or_default().logs } else { Vec::new() };
            let note_codes = if node == self.node { self.note_codes() } else { BTreeMap::new() };
            NodeLogs { node, logs, error, notes, aggregated, note_codes }
        });
        to_json(join_all(queries).await)
    }

    /// How far the subscribers of all nodes were behind. Nodes that do not answer are left out.
    async fn past_lag(&self) -> Result<Value, Failure> {
        let queries = self.targets(true, &[])?.into_iter().map(|(node, target)| async move {
            let Target::Remote(address) = target else { return self.subscriptions.past.all() };
            let asked = async { self.connect(&node, address).await.ok()?.request(Request::PastLag).await.ok() };
            match asked.await {
                Some(Response::PastLag(past)) => past,
                _ => Vec::new(),
            }
        });
        let readers = past::merged(join_all(queries).await.into_iter().flatten());
        to_json(LagHistory { step_s: past::STEP_S, readers })
    }

    /// The notes about a node. Those of another node are what its journals show.
    fn notes_of(&self, node: &str, logs: &[LogStatus]) -> Vec<String> {
        let mut notes = if node == self.node { self.notes.texts() } else { Vec::new() };
        if !self.current().applied {
            return notes;
        }
        for (_, text) in unread(&self.subscriptions.permissions.conf(), node, logs) {
            if !notes.contains(&text) {
                notes.push(text);
            }
        }
        notes
    }

    /// The codes of this node's notes.
    fn note_codes(&self) -> BTreeMap<String, NoteCode> {
        let refusal = self.notes.text_about(CONFIGURATION);
        refusal.map(|text| (text, NoteCode::ConfigurationRefused)).into_iter().collect()
    }

    /// Metrics in the Prometheus text format.
    pub async fn metrics(&self) -> Result<String, Failure> {
        let control = self.clone();
        let rendered = blocking(move || {
            let (manager, sinks) = {
                let current = control.current();
                (current.manager.clone(), current.sinks.clone())
            };
            let sources =
                metrics::Sources { status: control.subscriptions.status(), logs: control.logs.all(), manager, sinks };
            metrics::render(&control.process, &sources)
        });
        rendered.await.map_err(|error| Failure::new(error.to_string()))
    }

    /// Where this node's manager writes; `None` if it is not a manager.
    pub fn pattern(&self) -> Option<PathPattern> {
        self.current().logd.managers.get(&self.node).map(|manager| manager.logfile.of_manager(&self.node))
    }

    fn inputs(&self) -> Inputs {
        let current = self.current();
        Inputs { logs: current.applied.then(|| current.logd.logs.keys().cloned().collect()) }
    }

    /// True for a node that aggregates logs.
    pub fn is_manager(&self, node: &str) -> bool {
        self.subscriptions.permissions.is_manager(node)
    }

    /// The `named` nodes, or this one, or with `all` every node of the cluster.
    fn targets(&self, all: bool, named: &[String]) -> Result<Vec<(String, Target)>, Failure> {
        let current = self.current();
        let mut targets = Vec::new();
        for (name, node) in &current.cluster.nodes {
            let wanted = if named.is_empty() { all || *name == self.node } else { named.contains(name) };
            if !wanted {
                continue;
            }
            let address = node.address.as_ref().map(|host| address_of(&host.to_string(), node.ports.logd));
            let target = if *name == self.node { Target::Local } else { Target::Remote(address) };
            targets.push((name.clone(), target));
        }
        // This node can be queried even if cluster.toml does not have it yet.
        let here = named.is_empty() || named.contains(&self.node);
        if here && !targets.iter().any(|(name, _)| *name == self.node) {
            targets.push((self.node.clone(), Target::Local));
        }
        match named.iter().find(|name| !targets.iter().any(|(target, _)| target == *name)) {
            Some(unknown) => Err(Failure::new(format!("cluster.toml names no node {unknown}")).code("not-found")),
            None => Ok(targets),
        }
    }

    async fn connect(&self, node: &str, address: Option<String>) -> Result<Client, NodeError> {
        let address = address.ok_or_else(|| NodeError::NoAddress { node: node.into() })?;
        Ok(Client::connect(&self.credentials, &self.node, node, &address).await?)
    }

    /// A node's journals, and what is wrong with their inputs.
    async fn status(&self, node: &str, target: Target) -> Result<(Vec<LogStatus>, Vec<String>), NodeError> {
        match target {
            Target::Local => {
                let subscriptions = self.subscriptions.clone();
                Ok((blocking(move || subscriptions.status()).await??, self.logs.notes()))
            }
            Target::Remote(address) => {
                let client = self.connect(node, address).await?;
                let logs = match client.request(Request::Status).await? {
                    Response::Status(logs) => logs,
                    other => return Err(client.unexpected(&other).into()),
                };
                match client.request(Request::Notes).await? {
                    Response::Notes(notes) => Ok((logs, notes)),
                    other => Err(client.unexpected(&other).into()),
                }
            }
        }
    }

    async fn change(&self, node: &str, target: Target, change: Change) -> Result<u32, NodeError> {
        match target {
            Target::Local => {
                let subscriptions = self.subscriptions.clone();
                Ok(blocking(move || subscriptions.change(&change)).await??)
            }
            Target::Remote(address) => {
                let request = match change {
                    Change::Add { subscriber, logs, at_end } => Request::Subscribe { subscriber, logs, at_end },
                    Change::Remove { subscriber, logs } => Request::Unsubscribe { subscriber, logs },
                };
                let client = self.connect(node, address).await?;
                match client.request(request).await? {
                    Response::Done { changed } => Ok(changed),
                    other => Err(client.unexpected(&other).into()),
                }
            }
        }
    }

    /// Changes a subscriber on one node after the other and reports each result. Idempotent, so a partial
    /// failure is repaired by a repetition.
    async fn change_subscriber(&self, args: SubscriberArgs, parts: Parts) -> Result<Value, Failure> {
        let SubscriberArgs { action, subscriber, logs, nodes, at_end } = args;
        let change = match action.as_str() {
            "add" => Change::Add { subscriber, logs, at_end },
            "remove" => Change::Remove { subscriber, logs },
            other => return Err(Failure::new(format!("{other} is neither add nor remove")).code("bad-request")),
        };
        let mut failed = Vec::new();
        for (node, target) in self.targets(true, &nodes)? {
            let part = match self.change(&node, target, change.clone()).await {
                Ok(changed) => json!({ "node": node, "changed": changed }),
                Err(error) => {
                    failed.push(node.clone());
                    json!({ "node": node, "error": Chain(&error).to_string() })
                }
            };
            parts.send(part).await?;
        }
        match failed.is_empty() {
            true => Ok(Value::Null),
            false => Err(Failure::new(format!("failed on {}", failed.join(", ")))
                .hint("repeat the command; nodes that are done are not changed again")),
        }
    }

    /// Has another node check a file of `check-mount`.
    async fn probe(&self, args: ProbeArgs) -> Result<Value, Failure> {
        let ProbeArgs { node, path } = args;
        let target = self.targets(false, std::slice::from_ref(&node))?.into_iter().next();
        let Some((node, Target::Remote(address))) = target else {
            return Err(Failure::new(format!("{node} is this node")).code("bad-request"));
        };
        let probed = async {
            let client = self.connect(&node, address).await?;
            match client.request(Request::ProbeFile { path }).await? {
                Response::FileProbed { locked, content } => Ok(ProbeResult { held: locked, content }),
                other => Err(NodeError::from(client.unexpected(&other))),
            }
        };
        to_json(probed.await.map_err(|error| Failure::new(Chain(&error).to_string()))?)
    }

    /// What this manager has in files.
    pub fn files(&self) -> Result<Files, Failure> {
        // Under one lock, so that the pattern and the logs are of the same configuration.
        let current = self.current();
        // The refused configuration may be the one that makes this node a manager.
        if current.manager.is_none()
            && let Some(refusal) = self.notes.text_about(CONFIGURATION)
        {
            return Err(Failure::new(refusal).code("no-manager"));
        }
        let manager = current.logd.managers.get(&self.node);
        let manager = manager.ok_or_else(|| {
            let others: Vec<&str> = current.logd.managers.keys().map(String::as_str).collect();
            let message = match others.is_empty() {
                true => "logd.toml has no manager".into(),
                false => format!("{} is not a manager, but {}", self.node, others.join(", ")),
            };
            Failure::new(message).code("no-manager")
        })?;
        let nodes: BTreeSet<&String> = current.cluster.nodes.keys().chain([&self.node]).collect();
        let subclusters: BTreeSet<&String> = current.cluster.nodes.values().map(|node| &node.subcluster).collect();
        Ok(Files {
            pattern: manager.logfile.of_manager(&self.node).to_string(),
            logs: current.log_names(),
            nodes: nodes.into_iter().cloned().collect(),
            subclusters: subclusters.into_iter().cloned().collect(),
            state: current.writer.as_ref().map(|writer| writer.identity.dir().to_owned()),
            lacks: self.lacks(&current),
        })
    }
}
