//! The commands of the agent's control socket, which `eccfg` on the same machine uses, and the servers as far
//! as they are declared in [`ec_daemon::delegation`].

pub(super) mod hand_work;
pub(super) mod maintenance;
pub(super) mod metrics;
pub(super) mod revert;
pub(super) mod run;
pub(super) mod trial;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use config_documents::{Checkout, Files as _, NodeConf};
use ec_daemon::control::{Declaration, Router, programs};
use ec_daemon::delegation::configuration::{self, ConfigArgs};
use ec_daemon::os::shutdown::Shutdown;
use ec_wire::error::Failure;
use ec_wire::symptoms::{self, Symptom};
use ec_wire::sync::{blocking, locked};
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};

use super::report::Outbox;
use super::{PROGRAM, follow};
use ec_client::local_agent::AgentStatus;

/// What the commands read, and whom they notify.
pub(crate) struct Commands {
    pub(crate) facts: Arc<super::facts::Gatherer>,
    pub(crate) status: Arc<Mutex<AgentStatus>>,
    pub(crate) outage: follow::Outage,
    pub(crate) outbox: watch::Receiver<Outbox>,
    pub(crate) updates: Arc<Notify>,
    pub(crate) retries: Arc<Notify>,
    pub(crate) shutdown: Shutdown,
    /// The root of the working copy.
    pub(crate) wc: PathBuf,
    pub(crate) subcluster: String,
}

impl Commands {
    pub(crate) fn router(self) -> Router {
        let Commands { facts, status, outage, outbox, updates, retries, shutdown, wc, subcluster } = self;
        let (started, node) = (Instant::now(), locked(&status).node.clone());
        let root = wc.clone();
        let reported = outbox.clone();
        let now = move || {
            let mut status = locked(&status).clone();
            status.last_error = status.last_error.or_else(|| outage.borrow().clone());
            status.last_error =
                status.last_error.or_else(|| outbox.borrow().older_servers.map(|older| older.to_string()));
            status.working_copy = root.canonicalize().ok();
            if outbox.borrow().is_held {
                status.last_error = Some(ec_daemon::continuity::Withheld::WentBack.to_string());
                status.held_copy = root.canonicalize().ok();
            }
            status.health.clone_from(&outbox.borrow().states.services);
            status.held = outbox.borrow().report().and_then(|report| report.partial).unwrap_or_default().held;
            status
        };
        let (info, symptoms) = (now.clone(), now.clone());
        let router = Arc::clone(&facts)
            .add_command(Router::new())
            .command(symptoms::COMMAND, symptoms::HELP, move |_, _| {
                let mut found = symptoms_of(&symptoms());
                found.extend(locked(&facts.outdated).clone());
                found.extend(reported.borrow().older_servers.map(|older| older.symptom()));
                async move { Ok(json!(found)) }
            })
            .declare(&programs::agent::STATUS, move |_, _| {
                let status = now();
                async move { serde_json::to_value(status).map_err(|error| Failure::of(&error)) }
            })
            .declare(&programs::agent::UPDATE, move |_, _| {
                updates.notify_one();
                async { Ok(Value::Null) }
            })
            .declare(&programs::agent::RETRY, move |_, _| {
                retries.notify_one();
                async { Ok(Value::from("the target is tried again")) }
            })
            .declare(&programs::INFO, move |_, _| {
                let AgentStatus { node, report, last_error, .. } = info();
                let problem = last_error.or_else(|| report.as_ref().map(|report| report.detail.clone()));
                let configuration = report.map(|report| json!({ "serial": report.serial, "repos": report.repos }));
                let problem = problem.filter(|problem| !problem.is_empty());
                let info = configuration::info(PROGRAM, &node, started, json!(configuration), problem);
                async { Ok(info) }
            })
            .with_reload(shutdown);
        configuration::add_commands(router, move |args, origins| {
            let (wc, node, subcluster) = (wc.clone(), node.clone(), subcluster.clone());
            async move {
                let described = blocking(move || describe(&wc, &node, &subcluster, &args, origins));
                described.await.map_err(|error| Failure::of(&error))?
            }
        })
    }
}

fn declared(command: &str) -> &'static Declaration {
    programs::declaration(Some(PROGRAM), command).expect("the agent has this command")
}

fn stopping() -> Failure {
    Failure::new("the agent stops, or has no working copy yet").code("stopping")
}

/// What the agent's reports do not say in a typed form.
fn symptoms_of(status: &AgentStatus) -> Vec<Symptom> {
    let refused = |error: &String| {
        let error = error.split_whitespace().collect::<Vec<_>>().join(" ");
        Symptom::new("agent-settings-refused", "", format!("the agent keeps its previous settings: {error}"))
    };
    status.settings_error.iter().map(refused).collect()
}

/// The names of the documents in the working copy, or one file as this node sees it.
fn describe(wc: &Path, node: &str, subcluster: &str, args: &ConfigArgs, origins: bool) -> Result<Value, Failure> {
    let files = Checkout::new(wc);
    let conf = NodeConf::read(&files, node, Some(subcluster)).map_err(|error| Failure::of(&error))?;
    if args.file.is_some() {
        return configuration::describe_file(&conf, args, origins, &[]);
    }
    let mut names = Vec::new();
    for directory in conf.search_path().directories() {
        let found = files.list(directory).map_err(|error| Failure::of(&error))?;
        let below = found.iter().filter_map(|path| path.strip_prefix(directory.as_str())?.strip_prefix('/'));
        names.extend(below.map(str::to_owned));
    }
    names.sort_unstable();
    names.dedup();
    Ok(json!(names))
}
