//! The control commands `edited` and `revert`: list and discard edits of installed files.
//!
//! The agent's loop installs the repository's version like any other update, so it is checked first, and the
//! service loads it. The edits are saved in the agent's data directory.

use std::sync::{Arc, Mutex};

use cluster::control::Router;
use cluster::error::Failure;
use cluster::sync::{blocking, locked};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use crate::agent::install::Installer;
use crate::local_agent::RevertedFiles;

/// Dropped once the loop has tried to install the files.
pub(crate) type Reverted = oneshot::Sender<()>;
pub(crate) type Reverts = mpsc::Receiver<Reverted>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Arguments {
    /// Files, or directories with all that is below them.
    paths: Vec<String>,
}

/// Adds the commands. `revert` answers with the `reverted` paths, and with those that are `left` as they were
/// edited.
pub(crate) fn add_commands(router: Router, installer: Arc<Mutex<Installer>>) -> (Router, Reverts) {
    let of_edited = Arc::clone(&installer);
    let router = router.command("edited", "list installed files that were edited by hand", move |_, _| {
        let installer = Arc::clone(&of_edited);
        async move { with(&installer, Installer::edited).await.map(Value::from) }
    });
    // One at a time: the loop handles a request with its next update.
    let (requests, reverts) = mpsc::channel(1);
    let help = "restore installed files that were edited by hand";
    let router = router.command("revert", help, move |arguments, _| {
        let (installer, requests) = (Arc::clone(&installer), requests.clone());
        async move {
            let Arguments { paths } = serde_json::from_value(arguments).map_err(|error| Failure::of(&error))?;
            let edited = with(&installer, move |installer| {
                // A mistyped path must not pass for a file without edits.
                match paths.iter().find(|path| !installer.has_installed(path)) {
                    Some(path) => Err(Failure::new(format!("{path} is outside the working copy, and not installed"))),
                    None => Ok(installer.discard_edits(&paths)),
                }
            });
            let edited = edited.await??;
            if !edited.is_empty() {
                let (done, tried) = oneshot::channel();
                requests.send(done).await.map_err(|_| Failure::new("the agent stops"))?;
                // The loop drops the sender.
                let _ = tried.await;
            }
            let left = with(&installer, Installer::edited).await?;
            let (left, reverted) = edited.into_iter().partition(|path| left.contains(path));
            serde_json::to_value(RevertedFiles { reverted, left }).map_err(|error| Failure::of(&error))
        }
    });
    (router, reverts)
}

async fn with<T: Send + 'static>(
    installer: &Arc<Mutex<Installer>>,
    work: impl FnOnce(&mut Installer) -> T + Send + 'static,
) -> Result<T, Failure> {
    let installer = Arc::clone(installer);
    blocking(move || work(&mut locked(&installer))).await.map_err(|error| Failure::of(&error))
}
