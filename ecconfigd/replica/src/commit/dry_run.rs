//! What a commit would do: the difference that it makes, what the gate says, and what a node would get.
//!
//! The commit is built and validated as in the queue, on a draft that is dropped afterwards.

use std::sync::Arc;

use config_documents::{EffectiveFile, Files, Mounted};
use config_plan::gate::GateLimits;
use config_plan::lookup::{Found, text_of};
use config_plan::templates::rendered_name;
use config_plan::{NodeSpec, PlanError, Planner, private_keys};
use ec_wire::{DryRun, Preview};
use repos::{PatchOptions, Reader};

use super::build::{BatchBuilder, Candidate};
use super::gate_check::file_mistake;
use super::types::CommitRequest;
use crate::actor::Actor;
use crate::entry::{NodeName, RepoName};
use crate::error::{Error, Result};
use crate::state::State;
use crate::tree_files::{LazyFiles, TreeFiles};

/// Where the patch is truncated. It is for people.
const PATCH_LIMIT_BYTES: usize = 1 << 20;

/// Builds and validates a commit to one repository. With a node, also what that node would get of the first file
/// that the commit changes. The second value is for the audit log: why permissions refuse the commit. Blocks.
pub(crate) fn dry_run(
    state: Arc<State>,
    limits: GateLimits,
    time_ms: u64,
    request: &CommitRequest,
    node: Option<&NodeName>,
    renames: bool,
    actor: Actor,
) -> Result<(DryRun, Option<String>)> {
    let (name, change) = request.repos.first_key_value().ok_or_else(|| Error::Invalid("no repository".into()))?;
    let mut builder = BatchBuilder::beside_queue(state, limits, time_ms, actor)?;
    let candidate = match builder.candidate(name, change, request) {
        Ok(candidate) => candidate,
        Err(error) => return refusal(name, error, DryRun::default()),
    };
    let mut result = DryRun { preview: builder.preview(name, &candidate, node)?, ..DryRun::default() };
    // An account may write files that it may not read, and a patch quotes what they had.
    let mut readable = candidate.changes.clone();
    readable.retain(|change| builder.client.reads(name, &change.path));
    let pending = builder.pending_repo(name)?;
    let options = PatchOptions {
        limit_bytes: PATCH_LIMIT_BYTES,
        renames,
        redact: Some(private_keys::conceal),
        ..PatchOptions::default()
    };
    let patch = pending.draft.patch_of(&readable, &options).map_err(Error::internal)?;
    result.patch = String::from_utf8_lossy_owned(patch.text);
    result.truncated = patch.truncated;
    if !candidate.changes.is_empty()
        && let Err(error) = builder.check_writer(name, &request.author, &request.purpose, &candidate.changes)
    {
        return refusal(name, error, result);
    }
    match builder.ask_gate(&[(name.clone(), candidate)].into(), false, None) {
        Ok(notes) => Ok((DryRun { notes: notes.unwrap_or_default(), ..result }, None)),
        Err(error) => refusal(name, error, result),
    }
}

/// The reasons against a commit are part of the result, failures of this server are not.
fn refusal(repo: &RepoName, error: Error, result: DryRun) -> Result<(DryRun, Option<String>)> {
    match error {
        Error::Conflict { paths } => Ok((DryRun { paths, ..result }, None)),
        Error::Refused { mistakes } => {
            // What stands for the mistakes about hidden files has no repository. Many of those may be guesses.
            let denial = mistakes.iter().find(|mistake| mistake.repo.is_empty()).map(|mistake| mistake.message.clone());
            Ok((DryRun { mistakes, ..result }, denial))
        }
        Error::Forbidden(_) | Error::UseTheSource(_) => {
            let why = error.to_string();
            Ok((DryRun { mistakes: vec![file_mistake(repo, String::new(), why.clone())], ..result }, Some(why)))
        }
        error => Err(error),
    }
}

impl BatchBuilder {
    fn preview(&self, name: &RepoName, candidate: &Candidate, node: Option<&NodeName>) -> Result<Option<Preview>> {
        let changed = candidate.changes.iter().find(|change| change.new.is_some());
        let (Some(node), Some(path)) = (node, changed.and_then(|change| change.path.as_str())) else { return Ok(None) };
        let record = self.view.nodes.get(node).ok_or_else(|| Error::no_node(node))?;
        // What a node gets is made of any file of its two repositories.
        if (!name.is_global() && record.subcluster != *name) || !self.client.reads_working_copy(&record.subcluster) {
            return Ok(None);
        }
        let draft: &Reader = &self.pending[name].draft;
        let edited = TreeFiles::<&Reader>::new(draft, candidate.tree);
        let other = if name.is_global() { record.subcluster.clone() } else { RepoName::global() };
        let other = self.view.repos.get(&other).ok_or_else(|| Error::no_repo(&other))?;
        let other = LazyFiles::new(other.store.clone(), other.record.head.commit);
        let (subcluster, global): (&dyn Files, &dyn Files) =
            if name.is_global() { (&other, &edited) } else { (&edited, &other) };
        let path = if name.is_global() { format!("global/{path}") } else { path.to_owned() };
        // A file at the root belongs to no layer.
        let Some((_, file)) = path.split_once('/') else { return Ok(None) };
        let preview = Preview { node: node.to_string(), file: file.to_owned(), ..Preview::default() };
        match file_of_node(&Mounted { subcluster, global }, &self.view.spec(record), file) {
            Ok((path, text)) => Ok(Some(Preview { path, text, ..preview })),
            Err(error) => {
                let problem = Some(error.mistakes().map_err(Error::internal)?.to_string());
                Ok(Some(Preview { problem, ..preview }))
            }
        }
    }
}

/// The file of the layers that a node uses under a name, and its text as the node gets it.
fn file_of_node(
    files: &dyn Files,
    node: &NodeSpec,
    file: &str,
) -> std::result::Result<(Option<String>, Option<String>), PlanError> {
    let planner = Planner::on_node(files, &node.name, Some(&node.subcluster))?;
    let name = rendered_name(file).unwrap_or(file);
    if name != file || planner.installs(node, name) {
        let Found::Files(found) = planner.find(node, name)? else { return Ok((None, None)) };
        let path = found.first().map(|file| file.source.path.clone());
        return Ok((path, String::from_utf8(private_keys::conceal(text_of(&found, name)?)).ok()));
    }
    Ok(match planner.effective(node, file)? {
        EffectiveFile::Document(document) => {
            (None, String::from_utf8(private_keys::conceal(document.to_toml(true).into())).ok())
        }
        EffectiveFile::Whole { path, data } => (Some(path), String::from_utf8(private_keys::conceal(data)).ok()),
        EffectiveFile::Missing => (None, None),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use config_documents::MemoryFiles;

    use super::*;

    #[test]
    fn node_gets_its_own_layer_rendered_and_merged() {
        let files = MemoryFiles::from_texts([
            ("default/nginx/a.conf.j2", "name {{ node.name }}"),
            ("default/motd", "hello"),
            ("n2/motd", "hello n2"),
            ("default/vars.toml", "a = 1\nb = 1"),
            ("n1/vars.toml", "b = 2"),
        ]);
        let get = |node: &str, file: &str| {
            file_of_node(
                &files,
                &NodeSpec { name: node.into(), subcluster: "default".into(), ..NodeSpec::default() },
                file,
            )
            .unwrap()
        };
        let path = |path: &str| Some(path.to_owned());
        assert_eq!(get("n1", "nginx/a.conf.j2"), (path("default/nginx/a.conf.j2"), path("name n1")));
        assert_eq!(get("n2", "motd"), (path("n2/motd"), path("hello n2")));
        let (_, merged) = get("n1", "vars.toml");
        let merged = merged.unwrap();
        assert!(merged.contains("b = 2 ") && merged.contains("# n1/vars.toml:1"), "{merged}");
        assert_eq!(get("n1", "none"), (None, None));
    }
}
