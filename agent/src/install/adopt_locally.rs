//! The installer's part in `eccfg adopt` on the node itself. It runs in the process of that command, so it also works while
//! no agent runs.

use std::error::Error;
use std::path::Path;

use agent_core::{InstallEntry, MachinePath, OwnKeys};
use config_documents::Files;
use config_plan::declare_directory;
use config_plan::preview::Content;
use ec_client::adoption::{AdoptedFile, Directory, Found, Search};
use ec_wire::spec::{Declarations, DeclaredService, NodeSpec};
use rustix::fs;
use rustix::io::Errno;

use super::access::{self, AccessError, FileState, Kind, NewDirectory, Ownership};
use super::adopt::{Selection, find_all};
use super::wanted::{left_files, wanted_files};

/// Compares the directories of the machine with what the node gets from a tree.
pub(crate) fn search(files: &dyn Files, search: &Search) -> Result<Found, Box<dyn Error>> {
    let entries: Vec<InstallEntry> = search.directories.iter().map(entry).collect();
    let every: Vec<InstallEntry> = search.directories.iter().chain(&search.others).map(entry).collect();
    // `--from` may name a directory that no service of the node has.
    let declarations = Declarations { services: every.iter().map(declare).collect(), systems: None };
    let spec = NodeSpec::new(&search.node, &search.subcluster, declarations);
    let selection = Selection {
        known: search.known.clone().and_then(|known| serde_json::from_value(known).ok()),
        named: search.named.clone(),
        left: left_files(files, &spec),
        layer: search.layer.clone(),
        is_for_node: search.is_for_node,
    };
    let wanted = wanted_files(files, &spec, &every)?;
    let found = find_all(&entries, &wanted, &selection)?;
    for path in &search.named {
        let is_wanted = wanted.keys().any(|file| Path::new(file.as_str()).starts_with(path));
        if !is_wanted && Path::new(path).symlink_metadata().is_err() {
            return Err(format!("there is no file {path}").into());
        }
    }
    found.ok_or_else(|| format!("there is no directory {}", entries[0].install.to).into())
}

/// Deletes and writes the files in the working copy with this root, which may belong to any user.
pub(crate) fn write(root: &Path, found: &Found) -> Result<(), Box<dyn Error>> {
    // First, because a directory may take the place of a file.
    for file in &found.deleted {
        access::remove(&format!("{}/{}", resolved(root)?, file.layer))?;
    }
    for file in &found.files {
        write_file(&resolved(root)?, file)?;
    }
    Ok(())
}

fn entry(directory: &Directory) -> InstallEntry {
    InstallEntry { service: directory.service.clone(), install: directory.install.clone(), own: OwnKeys::default() }
}

fn declare(entry: &InstallEntry) -> DeclaredService {
    DeclaredService {
        name: entry.service.clone(),
        directories: vec![declare_directory(&entry.install, false)],
        ..DeclaredService::default()
    }
}

fn resolved(root: &Path) -> Result<String, AccessError> {
    let shown = root.display().to_string();
    Ok(root.canonicalize().map_err(AccessError::io("open", &shown))?.display().to_string())
}

fn write_file(root: &str, file: &AdoptedFile) -> Result<(), AccessError> {
    let owner = access::directory(root)?.ok_or_else(|| AccessError::io("open", root)(Errno::NOENT))?;
    let owner = fs::fstat(&owner).map_err(AccessError::io("read", root))?;
    let (uid, gid) = (owner.st_uid, owner.st_gid);
    for (end, _) in file.layer.match_indices('/') {
        let path = MachinePath::new(format!("{root}/{}", &file.layer[..end]));
        access::make_directory(&NewDirectory { path, uid, gid, mode: 0o755 }, Ownership::Required, None)?;
    }
    let (kind, data) = match &file.content {
        Content::Link(target) => (Kind::Link { target: String::from_utf8_lossy(target).into_owned() }, b"".as_slice()),
        Content::File { data, executable } => {
            let mode = if *executable { 0o755 } else { 0o644 };
            (Kind::File { sha256: access::hash(data), mode }, data.as_slice())
        }
    };
    access::put(&format!("{root}/{}", file.layer), &FileState { uid, gid, kind }, data, Ownership::Required, None)
}
