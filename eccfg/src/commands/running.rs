//! `eccfg put running`: what the daemons of this machine use, as files of the repository.
//!
//! Scripts read a node's configuration there without asking the node, and its history shows when the node took each
//! change over. No daemon reads it.

use std::collections::BTreeMap;

use ec_daemon::control::programs::CONFIG_SHOW;
use ec_daemon::control::{Client, ControlError};
use ec_wire::RevisionSpec;
use repos::worktree::blob_oid;
use repos::{Mode, RepoPath};
use serde_json::{Value, json};

use super::commit::{self, Delivery, RepoPart};
use super::stored::{self, Subject};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// The daemons that use documents of the repository.
const PROGRAMS: [&str; 3] = ["cidr", "duravip", "logd"];
const DIRECTORY: &str = "running";

pub(super) async fn save(message: Option<&str>, delivery: &Delivery, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let wc = wc.as_ref();
    let node = cx.node(wc)?;
    let documents = documents().await?;
    let bad_name = |error: repos::PathError| CommandError::caused_by("its name cannot be used in a repository", error);
    let directory = RepoPath::new(format!("{DIRECTORY}/{node}")).map_err(bad_name)?;
    let place = Subject { repo: cx.repo_or_outer(None, wc), path: Some(directory.clone()) };
    let client = cx.connect(wc, Access::User).await?;
    let base = RevisionSpec::Number(client.base(&place.repo).await?.revision);
    let existing = stored::files_at(&client, &place, &base).await?;
    let mut part = RepoPart { base, changes: Vec::new(), lines: Vec::new() };
    for (file, text) in documents {
        let path = directory.join(&RepoPath::new(file.as_str()).map_err(bad_name)?);
        let old = existing.iter().find(|old| old.path == path);
        let (verb, change) = match (text, old) {
            (Some(text), Some(old)) if old.id == blob_oid(text.as_bytes()).to_string() => continue,
            (None, None) => continue,
            (None, Some(_)) => ("Deleting", stored::deletion(&path)),
            (Some(text), old) => {
                let verb = if old.is_none() { "Adding" } else { "Sending" };
                (verb, stored::file(path.clone(), Mode::File.to_string(), text.into_bytes().into()))
            }
        };
        part.lines.push((verb, Subject { path: Some(path), ..place.clone() }.shown(wc)));
        part.changes.push(change);
    }
    let request = stored::request_of(&place.repo, part);
    if request.is_empty() {
        return commit::nothing_to_commit(cx);
    }
    let message = message.map_or_else(|| format!("Save the running configuration of {node}"), str::to_owned);
    commit::deliver(delivery, request, message, &client, wc, cx).await
}

/// The documents in use, by name. `None`: no layer has it any more.
async fn documents() -> Result<BTreeMap<String, Option<String>>, CommandError> {
    let mut documents = BTreeMap::new();
    let mut is_running = false;
    for program in PROGRAMS {
        let failed = |error: ControlError| {
            CommandError::caused_by(format!("{program} does not report which documents it uses"), error)
        };
        // Further requests need no further connection.
        let mut client = match Client::connect(program).await {
            Err(ControlError::NotRunning { .. }) => continue,
            connected => connected.map_err(failed)?,
        };
        is_running = true;
        let names = match client.call(CONFIG_SHOW.name, (), |_| {}).await {
            // It has just started, or refuses its configuration.
            Err(ControlError::Refused(failure)) if failure.code == "starting" => continue,
            names => names.map_err(failed)?,
        };
        for name in names.as_array().into_iter().flatten().filter_map(Value::as_str) {
            let text = match client.call(CONFIG_SHOW.name, json!({ "file": name }), |_| {}).await {
                Ok(text) => text.as_str().map(str::to_owned),
                Err(ControlError::Refused(failure)) if failure.code == "not_found" => None,
                Err(error) => return Err(failed(error)),
            };
            documents.insert(name.to_owned(), text);
        }
    }
    if is_running {
        return Ok(documents);
    }
    Err(CommandError::failed(format!("none of {} runs here", PROGRAMS.join(", ")))
        .or_hint("`eccfg effective FILE` shows the documents of any node"))
}
