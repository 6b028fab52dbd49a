//! `eccfg forget`.
//!
//! One commit deletes the files, and adds a rule with `leave = true` for each. The rule stays, so that a node which is off
//! meanwhile does not take the commit for a deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use config_documents::location::quoted_key;
use config_documents::{ConfError, Document, Files, FilesError};
use config_plan::Planner;
use config_plan::templates::{Dialect, FILE_RULES, RULES_FILE, Rules, rendered_name};
use ec_wire::RevisionSpec;
use ec_wire::spec::NodeSpec;
use repos::worktree::WorkingCopy;
use repos::{Mode, RepoPath};

use super::commit::{self, Delivery, RepoPart, Request};
use super::effective::refused;
use super::stored;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::trees::CommittedFiles;
use crate::{pulled, working_copy};

/// Stop managing files, and leave them on the machines
///
/// Deletes the files from the repository, and commits a rule with `leave = true` for each into the .files.toml of its
/// directory. The machines keep the files as they are, and no service is reloaded. To manage such a file again, delete its
/// rule.
///
/// A file with a secret is refused.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg forget default/etc/hosts")]
pub struct Args {
    /// Files or directories of the working copy
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// The commit message
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    #[command(flatten)]
    delivery: Delivery,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy()?;
    wc.require_main()?;
    let named = named_paths(args, &wc, cx)?;
    let client = cx.connect(Some(&wc), Access::User).await?;
    pulled::follow(&wc, cx).await?;
    let nodes = client.node_specs(&cx.repo_or_outer(None, Some(&wc))).await?.nodes;
    let request = request_for(&named, &nodes, &wc)?;
    let message = args.message.clone().unwrap_or_else(|| format!("Stop managing {}", named.join(", ")));
    commit::deliver(&args.delivery, request, message, &client, Some(&wc), cx).await
}

/// Returns the paths from the root of the working copy.
fn named_paths(args: &Args, wc: &WorkingCopy, cx: &Context<'_>) -> Result<Vec<String>, CommandError> {
    let hint = "name the file in your working copy, such as default/etc/hosts for /etc/hosts";
    let outer = cx.repo_or_outer(None, Some(wc));
    let mut paths = Vec::new();
    for typed in &args.paths {
        let subject = cx.subject(typed, Some(wc), &outer).ok().filter(|subject| subject.path.is_some());
        let refusal = || CommandError::usage(format!("{} is no file of the working copy", typed.display()), hint);
        paths.push(subject.ok_or_else(refusal)?.shown(Some(wc)));
    }
    Ok(paths)
}

fn request_for(named: &[String], nodes: &[NodeSpec], wc: &WorkingCopy) -> Result<Request, CommandError> {
    let files = CommittedFiles::open(wc)?;
    if Dialect::of(&files).map_err(refused)?.rules != Rules::Ansible {
        let message = format!("nothing was committed: this repository does not read {FILE_RULES}");
        return Err(CommandError::failed(message).or_hint(&format!("commit rules = \"ansible\" in {RULES_FILE}")));
    }
    let directories = installed_directories(&files, nodes)?;
    let mut request = Request::default();
    let mut documents: BTreeMap<String, String> = BTreeMap::new();
    for path in committed_files(named, &files)? {
        for (rules, name) in places_of_rule(&path, &directories)? {
            let committed = files.read(&rules).map_err(unreadable)?.unwrap_or_default();
            let text =
                documents.entry(rules.clone()).or_insert_with(|| String::from_utf8_lossy(&committed).into_owned());
            add_rule(text, &rules, name)?;
        }
        let (part, inside) = part_with(&path, &mut request, wc)?;
        part.changes.push(stored::deletion(&inside));
        part.lines.push(("Deleting", path.clone()));
    }
    for (path, text) in documents {
        let verb = if files.kind(&path).map_err(unreadable)?.is_some() { "Sending" } else { "Adding" };
        let (part, inside) = part_with(&path, &mut request, wc)?;
        part.changes.push(stored::file(inside, Mode::File.to_string(), text.into()));
        part.lines.push((verb, path));
    }
    Ok(request)
}

/// Returns the directories of the layers that the nodes install.
fn installed_directories(files: &dyn Files, nodes: &[NodeSpec]) -> Result<BTreeSet<String>, CommandError> {
    let planner = Planner::new(files).map_err(|error| CommandError::caused_by("the nodes have no plans", error))?;
    let mut directories = BTreeSet::new();
    for service in nodes.iter().flat_map(|node| planner.services(node)).filter(|service| !service.is_sources()) {
        directories.extend(service.declared.sources().map(str::to_owned));
    }
    Ok(directories)
}

/// Returns the committed files at and below these paths.
fn committed_files(named: &[String], files: &dyn Files) -> Result<BTreeSet<String>, CommandError> {
    let mut all = BTreeSet::new();
    for path in named {
        let mut found = files.list(path).map_err(unreadable)?;
        found.extend(files.kind(path).map_err(unreadable)?.map(|_| path.clone()));
        found.retain(|path| !path.ends_with(&format!("/{FILE_RULES}")));
        if found.is_empty() {
            let hint = "name a committed file that a service installs; `eccfg pull` brings the newest revision";
            return Err(CommandError::failed(format!("the repository has no file {path}")).or_hint(hint));
        }
        all.extend(found);
    }
    Ok(all)
}

/// Returns the `.files.toml` of each installed directory that has a file of the working copy, and the file's name there.
fn places_of_rule<'p>(path: &'p str, directories: &BTreeSet<String>) -> Result<Vec<(String, &'p str)>, CommandError> {
    let (layer, in_layer) = path.split_once('/').unwrap_or_default();
    let mut places = Vec::new();
    for directory in directories {
        if let Some(name) = in_layer.strip_prefix(directory.as_str()).and_then(|rest| rest.strip_prefix('/')) {
            places.push((format!("{layer}/{directory}/{FILE_RULES}"), name));
        }
    }
    if places.is_empty() {
        return Err(CommandError::failed(format!("nothing was committed: no service of any node installs {path}"))
            .or_hint(&format!("`eccfg delete {path}` removes it from the repository")));
    }
    Ok(places)
}

/// Adds `leave = true` to the table of a file, and keeps the rest of the text.
fn add_rule(text: &mut String, path: &str, name: &str) -> Result<(), CommandError> {
    let document = Document::parse(path, text.as_bytes()).map_err(|mistakes| refused(ConfError::Refused(mistakes)))?;
    let name = rendered_name(name).unwrap_or(name);
    let table = document.root.entries.iter().find(|(key, _)| rendered_name(key).unwrap_or(key) == name);
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    match table.map(|(_, item)| item.key_at.line as usize) {
        None => {
            lines.extend((!lines.is_empty()).then(String::new));
            lines.extend([format!("[{}]", quoted_key(name)), "leave = true".to_owned()]);
        }
        Some(number) if lines[number - 1].trim_start().starts_with('[') => lines.insert(number, "leave = true".into()),
        Some(number) => {
            let message = format!("nothing was committed: {path}:{number} has a rule for {name}");
            return Err(CommandError::failed(message).or_hint("add leave = true to it, delete the file, and commit"));
        }
    }
    let end = if text.contains("\r\n") { "\r\n" } else { "\n" };
    *text = lines.join(end) + end;
    Ok(())
}

/// Returns the part of the request for the repository of a path, and the path in that repository.
fn part_with<'r>(
    path: &str,
    request: &'r mut Request,
    wc: &WorkingCopy,
) -> Result<(&'r mut RepoPart, RepoPath), CommandError> {
    let path = RepoPath::new(path).map_err(|error| CommandError::caused_by("the path cannot be committed", error))?;
    let (repo, inside) = working_copy::split(wc, &path)?;
    if !request.repos.contains_key(&repo) {
        let (base, _) = wc.local_changes(&repo, &mut |_| false)?;
        let base = RevisionSpec::Commit(base.commit.to_string());
        request.repos.insert(repo.clone(), RepoPart { base, changes: Vec::new(), lines: Vec::new() });
    }
    Ok((request.repos.get_mut(&repo).expect("it was just inserted"), inside))
}

fn unreadable(error: FilesError) -> CommandError {
    refused(ConfError::Files(error))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn rule_keeps_the_rest_of_the_document() {
        for (before, name, expected) in [
            ("", "hosts", "[hosts]\nleave = true\n"),
            ("# rules\r\n", "d/a.conf.j2", "# rules\r\n\r\n[\"d/a.conf\"]\r\nleave = true\r\n"),
            ("['a.j2'] # own\nmode = '0600'", "a.j2", "['a.j2'] # own\nleave = true\nmode = '0600'\n"),
        ] {
            let mut text = before.to_owned();
            add_rule(&mut text, "default/etc/.files.toml", name).unwrap();
            assert_eq!(text, expected);
        }
    }
}
