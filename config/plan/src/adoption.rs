//! What becomes of the files that a node's agent sends for adoption. The command line and the console both ask here.
//!
//! The commit has the operator's permissions. So a node can propose no document, no template and no layer that it does
//! not read.

use config_templates::EXTENSION;
use ec_wire::hand_work::{FileVersion, HandFile, HandWork};
use ec_wire::text::shell_word;
use ec_wire::{GLOBAL, NodeInfo};

use crate::preview::{Content, Item};

/// The layers that the operator allows for the files of a node.
#[derive(Debug, Clone, Copy)]
pub enum Layers<'a> {
    Own,
    /// Those that the node reads, and this further one.
    Read(Option<&'a str>),
}

/// Where a file is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Destination<'a> {
    pub repo: &'a str,
    pub path: &'a str,
    /// The revision that the node has compared the file with. The servers merge the file from there.
    pub base: u64,
}

/// Returns `None` if the node may not propose this file.
pub fn destination<'a>(
    file: &'a HandFile,
    work: &HandWork,
    node: &'a NodeInfo,
    layers: Layers<'_>,
) -> Option<Destination<'a>> {
    let (layer, name) = file.to.split_once('/')?;
    let is_allowed = match layers {
        _ if layer == node.name => true,
        Layers::Own => false,
        Layers::Read(further) => further == Some(layer) || node.search_path.iter().any(|read| read == layer),
    };
    if !is_allowed || !name.contains('/') || name.ends_with(EXTENSION) {
        return None;
    }
    let (repo, path) = if layer == GLOBAL { (GLOBAL, name) } else { (node.subcluster.as_str(), file.to.as_str()) };
    Some(Destination { repo, path, base: work.revisions.get(repo)?.revision })
}

/// Whether updates may replace edits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    Adopted,
    /// The commit has failed.
    Undone,
}

/// Returns the command that marks the edits among these files, as they are on the node when it arrives. Without the mark,
/// the node refuses only a commit that was merged with another one. `None` if no file is an edit.
pub fn mark_command(files: &[HandFile], mark: Mark) -> Option<String> {
    let edits = files.iter().filter(|file| file.is_edit);
    let paths: Vec<String> = edits.map(|file| shell_word(&file.path).to_string()).collect();
    let option = if mark == Mark::Undone { " --undo" } else { "" };
    (!paths.is_empty()).then(|| format!("agent adopting{option} {}", paths.join(" ")))
}

/// Whether only the node has a file, and no update would change it. No difference is shown for such a file.
pub fn is_left_alone(file: &HandFile) -> bool {
    file.committed.is_none() && !file.is_in_the_way
}

/// Returns the difference from the repository's version to the node's. `None` if the node has sent an invalid version.
pub fn difference(file: &HandFile) -> Option<Item> {
    let mut item = Item { name: file.path.clone(), before: None, after: None, remarks: Vec::new() };
    if let Some(version) = &file.committed {
        item.before = Some(content_of(version)?);
    }
    if let Some(version) = &file.on_node {
        item.after = Some(content_of(version)?);
    }
    Some(item)
}

fn content_of(version: &FileVersion) -> Option<Content> {
    let data = version.data()?;
    match version.mode.as_str() {
        "100644" => Some(Content::File { data, executable: false }),
        "100755" => Some(Content::File { data, executable: true }),
        "120000" => Some(Content::Link(data)),
        _ => None,
    }
}
