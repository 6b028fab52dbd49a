//! Adopts the files of this machine through its working copy. That also works before a service is declared.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use config_documents::schema::agent::{Agent, Install, Service};
use config_documents::schema::values::FileMode;
use config_documents::{Checkout, ConfError, DocumentKind, Files, load_local};
use ec_client::adoption::{AdoptedFile, DeletedFile, Directory, Found, Search};
use ec_client::linked_agent::LinkedAgent;
use ec_client::node_config::managed_services;
use ec_wire::error::Chain;
use repos::RepoPath;
use repos::worktree::WorkingCopy;

use super::credentials::Advice;
use super::receivers::{self, Receivers};
use super::{Args, Proposal, has_committed_nothing, nothing_adopted, preview};
use crate::commands::commit;
use crate::connect::Access;
use crate::context::{Context, DEFAULT_SUBCLUSTER, blocking};
use crate::error::CommandError;
use crate::local_agent;
use crate::settings::SettingsError;
use crate::trees::CommittedFiles;
use crate::working_copy::CopyMetadata;
use config_plan::preview::Content;

/// A dry run also works without a server.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(
    args: &Args,
    wc: WorkingCopy,
    node: String,
    agent: LinkedAgent,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    let subcluster = Some(CopyMetadata::load(&wc)?.subcluster).filter(|name| !name.is_empty());
    let file = cx.environment.machine_config().join(DocumentKind::Agent.file_name());
    let mut services = load_local::<Agent>(&file).map_err(SettingsError::File)?.unwrap_or_default().services;
    let mut managed = managed_services(cx.environment.machine_config(), &CommittedFiles::open(&wc)?, &node);
    managed.retain(|service| services.iter().all(|own| own.name != service.name));
    services.extend(managed);
    let from = args.from.as_ref().map(|dir| cx.environment.absolute(dir));
    let entries = entries(args, &services, from.as_deref())?;
    let directories: Vec<&str> = entries.iter().map(|entry| entry.install.to.as_str()).collect();
    let named = args.files.iter().map(|file| named(&cx.environment.absolute(file), &directories));
    let named = named.collect::<Result<_, _>>()?;
    let layer = if args.own_layer { &node } else { args.layer.as_deref().unwrap_or("default") }.to_owned();
    let known = local_agent::known(&directories).await;
    let others = services.iter().flat_map(all_entries).filter(|other| !entries.contains(other)).collect();
    let search = Search {
        node: node.clone(),
        subcluster: subcluster.unwrap_or_else(|| DEFAULT_SUBCLUSTER.to_owned()),
        directories: entries,
        others,
        known,
        named,
        layer,
        is_for_node: args.own_layer,
    };
    let copy = wc.clone();
    let mut found = blocking(move || {
        let found = (agent.search)(&CommittedFiles::open(&copy)?, &search).map_err(failed)?;
        without_copy_edits(&copy, found)
    })
    .await?;
    let clean = local_agent::without_secrets(&found.hashes()).await;
    found.leave_out_secrets(clean.as_ref());
    for (path, why) in &found.left_out {
        cx.ui.note(format!("left out {path}: {why}"));
    }
    if found.files.is_empty() && found.deleted.is_empty() && found.misses_edit {
        return Err(nothing_adopted("`eccfg revert FILE` saves and drops an edit"));
    }
    let proposals = proposals_of(&found);
    let receivers = find_receivers(&wc, &node, &proposals, cx).await.unwrap_or_else(|| {
        cx.ui.note("no server says which other nodes would get the files");
        Receivers::new()
    });
    receivers::announce(&receivers, &node, args, cx)?;
    let advice = advice_for(&found);
    if args.dry_run {
        advice.show_before_gate(cx);
        return preview(&proposals, &receivers, cx);
    }
    let committed = commit_found(found, args, &node, &wc, agent, cx).await;
    if matches!(committed, Err(CommandError::Refused { .. })) {
        advice.show_after_refusal(cx);
    }
    committed
}

fn advice_for(found: &Found) -> Advice {
    let mut advice = Advice::default();
    for file in &found.files {
        if let Content::File { data, .. } = &file.content {
            advice.add(&file.path, &file.layer, data);
        }
    }
    advice
}

async fn find_receivers(
    wc: &WorkingCopy,
    node: &str,
    proposals: &[Proposal],
    cx: &mut Context<'_>,
) -> Option<Receivers> {
    let client = cx.connect(Some(wc), Access::Unprompted).await.ok()?;
    tokio::time::timeout(SERVER_TIMEOUT, receivers::find(&client, node, proposals)).await.ok()?.ok()
}

/// A file that the user has named, which must be in one of the service's directories.
fn named(file: &Path, directories: &[&str]) -> Result<String, CommandError> {
    let path = file.components().collect::<PathBuf>();
    match path.to_str().filter(|_| directories.iter().any(|directory| path.starts_with(directory))) {
        Some(path) => Ok(path.to_owned()),
        None => Err(CommandError::failed(format!("{} is not in {}", path.display(), directories.join(" or ")))),
    }
}

fn proposals_of(found: &Found) -> Vec<Proposal> {
    let written = found.files.iter().map(|file| (&file.path, &file.layer, false));
    let all = written.chain(found.deleted.iter().map(|file| (&file.path, &file.layer, true)));
    all.map(|(path, to, delete)| Proposal { path: path.clone(), to: to.clone(), delete }).collect()
}

/// Writes the files into the working copy, and commits them. If that is refused, the working copy is as before: an edit
/// there would keep the agent from the next update.
async fn commit_found(
    found: Found,
    args: &Args,
    node: &str,
    wc: &WorkingCopy,
    agent: LinkedAgent,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    let deleted = found.deleted.iter().map(|file| file.path.clone());
    let on_machine: Vec<String> = found.files.iter().map(|file| file.path.clone()).chain(deleted).collect();
    let copy = wc.clone();
    let (paths, earlier) = blocking(move || write(&copy, &found, agent)).await?;
    // Before the commit, whose entry may reach the agent at once.
    local_agent::mark_adopted(&on_machine, true).await;
    let mut commit_args = commit::Args::of_files(paths, args.message_for(node), args.waiting);
    commit_args.settled_notes = super::notes_about(node, &on_machine);
    let committed = commit::run(&commit_args, cx).await;
    match committed {
        Err(error) if has_committed_nothing(&error) => {
            local_agent::mark_adopted(&on_machine, false).await;
            let copy = wc.clone();
            blocking(move || write(&copy, &earlier, agent)).await?;
            let CommandError::Conflict { paths, .. } = error else { return Err(error) };
            let hint = format!(
                "to merge both versions, run `eccfg adopt {} --node {node}` in a working copy of your own\n\
                 to save and drop the edit, run `eccfg revert FILE`",
                args.service
            );
            Err(CommandError::Conflict {
                message: "others have changed the same lines; nothing was committed".into(),
                paths,
                hint: Some(hint),
            })
        }
        committed => committed,
    }
}

/// The directories to read.
fn entries(args: &Args, services: &[Service], from: Option<&Path>) -> Result<Vec<Directory>, CommandError> {
    let service = services.iter().find(|service| service.name == args.service);
    let configured: Vec<Directory> = service.map(all_entries).unwrap_or_default();
    let Some(from) = from else {
        if configured.is_empty() {
            let message = format!("this node has no service {} that installs files", args.service);
            return Err(CommandError::failed(message).or_hint("name the directory with --from, such as /etc/nginx"));
        }
        return Ok(configured);
    };
    let from = from.to_str().ok_or_else(|| CommandError::failed("the directory's name is not UTF-8"))?;
    let from = from.trim_end_matches('/');
    if from.is_empty() {
        return Err(CommandError::failed("/ is not the directory of a service"));
    }
    if let Some(entry) = configured.iter().find(|entry| entry.install.to == from) {
        return Ok(vec![entry.clone()]);
    }
    // Only its paths matter here.
    let directory = configured.first().map_or_else(|| args.service.clone(), |entry| entry.install.from.clone());
    let install = Install {
        from: directory,
        to: from.to_owned(),
        files: None,
        owner: None,
        mode: FileMode(0o644),
        whole: false,
        local: Vec::new(),
    };
    Ok(vec![Directory { service: args.service.clone(), install }])
}

fn all_entries(service: &Service) -> Vec<Directory> {
    let entry = |install: &Install| Directory { service: service.name.clone(), install: install.clone() };
    service.install.iter().map(entry).collect()
}

fn content(files: &dyn Files, path: &str) -> Result<Option<Content>, CommandError> {
    Content::of(files, path).map_err(|error| crate::commands::effective::refused(ConfError::Files(error)))
}

/// Leaves out the files of which the working copy has other edits.
fn without_copy_edits(wc: &WorkingCopy, mut found: Found) -> Result<Found, CommandError> {
    let (committed, checkout) = (CommittedFiles::open(wc)?, Checkout::new(wc.root()));
    let files = found.files.iter().map(|file| (&file.path, &file.layer, Some(&file.content)));
    let mut edited = BTreeSet::new();
    for (path, layer, new) in files.chain(found.deleted.iter().map(|file| (&file.path, &file.layer, None))) {
        let here = content(&checkout, layer)?;
        if here.is_some() && here.as_ref() != new && here != content(&committed, layer)? {
            found.left_out.push((path.clone(), format!("{layer} has other local edits")));
            edited.insert(path.clone());
        }
    }
    found.files.retain(|file| !edited.contains(&file.path));
    found.deleted.retain(|file| !edited.contains(&file.path));
    found.misses_edit |= !edited.is_empty();
    Ok(found)
}

/// Writes and deletes the files in the working copy. Returns their paths there, and what would undo that.
fn write(wc: &WorkingCopy, found: &Found, agent: LinkedAgent) -> Result<(BTreeSet<RepoPath>, Found), CommandError> {
    let (checkout, mut paths, mut earlier) = (Checkout::new(wc.root()), BTreeSet::new(), Found::default());
    let files = found.files.iter().map(|file| (&file.path, &file.layer));
    for (path, layer) in files.chain(found.deleted.iter().map(|file| (&file.path, &file.layer))) {
        let invalid = |error| CommandError::caused_by(format!("{path} cannot be committed"), error);
        paths.insert(RepoPath::new(layer.as_str()).map_err(invalid)?);
        let (path, layer) = (path.clone(), layer.clone());
        match content(&checkout, &layer)? {
            Some(content) => earlier.files.push(AdoptedFile { path, layer, content }),
            None => earlier.deleted.push(DeletedFile { path, layer }),
        }
    }
    (agent.write)(wc.root(), found).map_err(failed)?;
    Ok((paths, earlier))
}

fn failed(error: Box<dyn Error>) -> CommandError {
    CommandError::failed(Chain(&*error).to_string())
}
