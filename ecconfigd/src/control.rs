//! The control socket of the server, whose commands other nodes may send, too: see [`ec_daemon::delegation`].

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use config_documents::{Document, Effective, KeyPath};
use ec_daemon::control::{self, Failure, Router, programs};
use ec_daemon::delegation::Delegate;
use ec_daemon::delegation::configuration::{self, ConfigArgs};
use ec_daemon::os::shutdown::Shutdown;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use ecconfigd_api::app::App;
use ecconfigd_replica::commands::CoreUplink;
use ecconfigd_replica::core::Readiness;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::server::Server;
use crate::setup::data_dir::CONFIG_FILE;

const PROGRAM: &str = "ecconfigd";

/// Serves the control socket; returns its stop token and task. The server runs without one, too: several may
/// share a machine. On a node without an agent the server also executes the commands that are sent to the
/// node.
pub(crate) fn serve(server: &Server, shutdown: &Shutdown) -> Option<(CancellationToken, JoinHandle<()>)> {
    let core = &server.app().core;
    let router = router(server, shutdown);
    let stop = shutdown.token().child_token();
    core.commands().set_executor(Delegate::new(PROGRAM, router.clone(), CoreUplink::new(core), stop.clone()));
    match control::Server::bind(&control::ServerOptions::new(PROGRAM, core.node_name().as_str())) {
        Ok(socket) => {
            let task = shutdown.spawn(socket.serve(router, stop.clone()));
            Some((stop, task))
        }
        Err(error) => {
            tracing::info!(error = %Chain(&error), "the control socket is not available");
            None
        }
    }
}

fn router(server: &Server, shutdown: &Shutdown) -> Router {
    let (app, started, shutdown) = (server.app().clone(), Instant::now(), shutdown.clone());
    let addresses: Vec<String> = server.addresses().iter().map(ToString::to_string).collect();
    let (informed, file) = (app.clone(), app.core.data_dir().join(CONFIG_FILE));
    let core = app.core.clone();
    let router = Router::new()
        .declare(&programs::ecconfigd::STEP_DOWN, move |_, _| {
            let core = core.clone();
            async move { Ok(json!(core.step_down().await)) }
        })
        .declare(&programs::ecconfigd::STATUS, move |_, _| {
            let status = status(&app, &addresses);
            async { Ok(status) }
        })
        .declare(&programs::INFO, move |_, _| {
            let info = info(&informed, started);
            async { Ok(info) }
        })
        .with_reload(shutdown);
    configuration::add_commands(router, move |args, origins| {
        let file = file.clone();
        async move {
            let described = blocking(move || describe(file, &args, origins));
            described.await.map_err(|error| Failure::of(&error))?
        }
    })
}

fn status(app: &Arc<App>, addresses: &[String]) -> Value {
    let group = app.core.group();
    json!({
        "node": app.core.node_name().as_str(),
        "cluster": app.cluster(),
        "addresses": addresses,
        "leader": group.leader,
        "term": group.term,
        "applied": group.applied,
        "readiness": readiness_name(&app.core.readiness()),
    })
}

fn info(app: &Arc<App>, started: Instant) -> Value {
    let repos =
        app.core.repos().all().into_iter().map(|(name, record)| (name.to_string(), record.head.revision.into()));
    let heads: serde_json::Map<String, Value> = repos.collect();
    let problem = app.core.readiness().problem();
    configuration::info(PROGRAM, app.core.node_name().as_str(), started, heads.into(), problem)
}

/// The server's own settings, which are in no repository.
fn describe(file: PathBuf, args: &ConfigArgs, origins: bool) -> Result<Value, Failure> {
    if args.file.is_none() {
        return Ok(json!([CONFIG_FILE]));
    }
    if args.file.as_deref() != Some(CONFIG_FILE) {
        let message = format!("ecconfigd reads {CONFIG_FILE} only");
        return Err(Failure::new(message)
            .hint("the node's agent shows the documents of the repositories")
            .code("usage"));
    }
    let document = read(&file)?;
    if origins {
        return configuration::locate(&document, args.key.as_deref());
    }
    Ok(without_secrets(document).to_toml(false).into())
}

/// The URL of a webhook or a heartbeat is the login of some services, and every reader may send `config show`.
fn without_secrets(mut document: Effective) -> Effective {
    for table in ["webhook", "heartbeat"] {
        if let Some(secret) = document.origin(&KeyPath::keys([table, "url"])) {
            document = document.only(&|location| *location != secret);
        }
    }
    document
}

fn read(file: &Path) -> Result<Effective, Failure> {
    let failed = |why: &dyn Display| Failure::new(format!("cannot read {}: {why}", file.display()));
    let data = std::fs::read(file).map_err(|error| failed(&error))?;
    let document = Document::parse(&file.display().to_string(), &data).map_err(|mistakes| failed(&mistakes))?;
    Ok(Effective::from_document(document))
}

/// The names that scripts read from the control socket. Three of them are older than the variants' names.
fn readiness_name(readiness: &Readiness) -> String {
    match readiness {
        Readiness::NotReady(why) => format!("Starting({why:?})"),
        Readiness::DiskFull(why) => format!("OutOfRoom({why:?})"),
        Readiness::OutOfService(why) => format!("Out({why:?})"),
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn url_of_the_heartbeat_is_not_shown() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(CONFIG_FILE);
        let text =
            "[webhook]\nurl = 'https://a.example/hush'\n[heartbeat]\nurl = 'https://b.example/hush'\nevery = '5m'\n";
        std::fs::write(&file, text).unwrap();
        let shown = describe(file, &ConfigArgs { file: Some(CONFIG_FILE.into()), key: None }, false).unwrap();
        let shown = shown.as_str().unwrap();
        assert!(shown.contains("5m") && !shown.contains("hush"), "{shown}");
    }

    #[test]
    fn url_of_the_webhook_is_not_shown() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(CONFIG_FILE);
        std::fs::write(&file, "[webhook]\nurl = \"https://hooks.example.com/key\"\nsecret_file = \"/a\"\n").unwrap();
        let args = ConfigArgs { file: Some(CONFIG_FILE.into()), key: None };
        let shown = describe(file, &args, false).unwrap();
        let text = shown.as_str().unwrap();
        assert!(text.contains("secret_file") && !text.contains("hooks"), "{text}");
    }
}
