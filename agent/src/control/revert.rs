//! The control commands about edits by hand: `edited` and `known` list them, `without-secrets` screens them,
//! `adopted` marks them as committed, and `revert` and `discard` drop them.
//!
//! The agent's loop installs the repository's version like any other update, so it is checked first, and the
//! service loads it. The edits are saved in the agent's data directory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ec_daemon::control::{Router, programs};
use ec_wire::error::Failure;
use ec_wire::sync::{blocking, locked};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};

use crate::effects::edits::Discarded;
use crate::install::Installer;
use agent_core::MachinePath;
use ec_client::local_agent::RevertedFiles;

/// What the loop is asked to do before its next attempt.
pub(crate) struct Restoration {
    pub(crate) discard: Option<Discard>,
    /// Dropped once the loop has tried to install the files.
    _done: oneshot::Sender<()>,
}

/// `eccfg node discard`.
pub(crate) struct Discard {
    pub(crate) service: Option<String>,
    pub(crate) answer: oneshot::Sender<Result<Discarded, Failure>>,
}

pub(crate) type Reverts = mpsc::Receiver<Restoration>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Arguments {
    /// Files, or directories with all that is below them.
    paths: Vec<MachinePath>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Hashed {
    /// SHA-256 by path.
    files: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Adopted {
    paths: Vec<MachinePath>,
    adopted: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OfService {
    service: Option<String>,
}

/// What the commands share.
#[derive(Clone)]
struct Edits {
    installer: Arc<Mutex<Installer>>,
    requests: mpsc::Sender<Restoration>,
}

/// Adds the commands. `revert` and `discard` answer with the `reverted` paths, and with those that are `left` as they
/// were edited.
pub(crate) fn add_commands(router: Router, installer: Arc<Mutex<Installer>>) -> (Router, Reverts) {
    // One at a time: the loop handles a request with its next update.
    let (requests, reverts) = mpsc::channel(1);
    let edits = Edits { installer, requests };
    let [edited, known, screened, waiting, adopted, adopting, revert, discard] = [(); 8].map(|()| edits.clone());
    let router = router
        .command("edited", "list installed files that were edited by hand", move |_, _| edited.clone().edited())
        .command("known", "list the installed files below directories, with their edits", move |arguments, _| {
            known.clone().known(arguments)
        })
        .command("without-secrets", "list those of some files that contain no secret", move |arguments, _| {
            screened.clone().without_secrets(arguments)
        })
        .command("adopted", "let updates replace edits that were committed", move |arguments, _| {
            adopted.clone().adopted(arguments)
        })
        .declare(super::declared("adopting"), move |arguments, _| {
            let paths: Vec<&str> = arguments["paths"].as_str().unwrap_or_default().lines().collect();
            adopting.clone().adopted(json!({ "paths": paths, "adopted": arguments["undo"] != true }))
        })
        .command("waiting", "list the services that wait for files of the machine", move |_, _| {
            waiting.clone().waiting()
        })
        .command("revert", "restore installed files that were edited by hand", move |arguments, _| {
            revert.clone().revert(arguments)
        })
        .declare(&programs::agent::DISCARD, move |arguments, _| discard.clone().discard(arguments));
    (router, reverts)
}

impl Edits {
    async fn edited(self) -> Result<Value, Failure> {
        with(&self.installer, Installer::edited).await.map(|paths| json!(paths))
    }

    async fn waiting(self) -> Result<Value, Failure> {
        with(&self.installer, |installer| json!(Vec::from_iter(installer.waiting().keys()))).await
    }

    async fn known(self, arguments: Value) -> Result<Value, Failure> {
        let Arguments { paths } = parse(arguments)?;
        Ok(json!(with(&self.installer, move |installer| installer.known(&paths)).await?))
    }

    async fn without_secrets(self, arguments: Value) -> Result<Value, Failure> {
        let Hashed { files } = parse(arguments)?;
        Ok(json!(with(&self.installer, move |installer| installer.without_secrets(files)).await?))
    }

    async fn adopted(self, arguments: Value) -> Result<Value, Failure> {
        let Adopted { paths, adopted } = parse(arguments)?;
        let marked = with(&self.installer, move |installer| installer.mark_adopted(&paths, adopted)).await?;
        marked.map(|()| Value::Null).map_err(|error| Failure::of(&error))
    }

    async fn revert(self, arguments: Value) -> Result<Value, Failure> {
        let Arguments { paths } = parse(arguments)?;
        let edited = with(&self.installer, move |installer| {
            // A mistyped path must not pass for a file without edits.
            match paths.iter().find(|path| !installer.has_installed(path)) {
                Some(path) => Err(Failure::new(format!("{path} is outside the working copy, and not installed"))),
                None => Ok(installer.discard_edits(&paths)),
            }
        });
        let edited = edited.await??;
        if !edited.is_empty() {
            self.attempt(None).await?;
        }
        Ok(json!(self.result(edited).await?))
    }

    async fn discard(self, arguments: Value) -> Result<Value, Failure> {
        let service = parse::<Option<OfService>>(arguments)?.and_then(|arguments| arguments.service);
        let accepted = with(&self.installer, Installer::waited_for_otherwise).await?;
        let (answer, answered) = oneshot::channel();
        self.attempt(Some(Discard { service, answer })).await?;
        let Discarded { in_copy, installed, unfinished } =
            answered.await.map_err(|_| Failure::new("the agent has no working copy yet"))??;
        let mut result = self.result(installed).await?;
        let all = result.reverted.iter().chain(&result.given_up).chain(&result.left);
        result.accepted = all.filter(|path| accepted.contains(path.as_str())).cloned().collect();
        result.reverted.retain(|path| !accepted.contains(path.as_str()));
        result.reverted.extend(in_copy);
        result.accepted.extend(unfinished.into_iter().map(String::from));
        Ok(json!(result))
    }

    /// Has the loop make an attempt, and waits for its end.
    async fn attempt(&self, discard: Option<Discard>) -> Result<(), Failure> {
        let (done, tried) = oneshot::channel();
        self.requests.send(Restoration { discard, _done: done }).await.map_err(|_| Failure::new("the agent stops"))?;
        // The loop drops the sender.
        let _ = tried.await;
        Ok(())
    }

    /// What has become of the files that were given up.
    async fn result(&self, discarded: Vec<MachinePath>) -> Result<RevertedFiles, Failure> {
        with(&self.installer, |installer| {
            let edited = installer.edited();
            let mut result = RevertedFiles::default();
            for path in discarded {
                if edited.contains(&path) || installer.origins.is_in_the_way(&path) {
                    result.left.push(path.into());
                } else if installer.is_waited_for(&path) {
                    result.given_up.push(path.into());
                } else {
                    result.reverted.push(path.into());
                }
            }
            result
        })
        .await
    }
}

fn parse<T: DeserializeOwned>(arguments: Value) -> Result<T, Failure> {
    serde_json::from_value(arguments).map_err(|error| Failure::of(&error))
}

async fn with<T: Send + 'static>(
    installer: &Arc<Mutex<Installer>>,
    work: impl FnOnce(&mut Installer) -> T + Send + 'static,
) -> Result<T, Failure> {
    let installer = Arc::clone(installer);
    blocking(move || work(&mut locked(&installer))).await.map_err(|error| Failure::of(&error))
}
