//! What `eccfg adopt` asks the installer to search, and what that finds. The agent decides which files count.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::schema::agent::Install;
use config_plan::preview::Content;
use sha2::{Digest as _, Sha256};

/// A search for what was done by hand on this machine.
#[derive(Clone, Debug)]
pub struct Search {
    pub node: String,
    pub subcluster: String,
    /// The directories to read. There is at least one.
    pub directories: Vec<Directory>,
    /// The node's other entries, which may install into the same directories.
    pub others: Vec<Directory>,
    /// The answer of [`crate::local_agent::known`].
    pub known: Option<serde_json::Value>,
    /// Paths of the machine: only these files, or those below these directories. Empty for all.
    pub named: Vec<String>,
    /// Where new files belong.
    pub layer: String,
    /// `layer` is the node's own, and also gets the edited files.
    pub is_for_node: bool,
}

/// An entry of a service's `install`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directory {
    pub service: String,
    pub install: Install,
}

/// A file of the machine that the repository can have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdoptedFile {
    /// On the machine.
    pub path: String,
    /// In the working copy.
    pub layer: String,
    pub content: Content,
}

/// An installed file that was deleted by hand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedFile {
    /// On the machine.
    pub path: String,
    /// In the working copy.
    pub layer: String,
}

/// The path of a file that is left out, and why.
pub type LeftOut = (String, String);

/// What is found in the directory of an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    pub files: Vec<AdoptedFile>,
    pub deleted: Vec<DeletedFile>,
    pub left_out: Vec<LeftOut>,
    /// One of these is, or may be, an edit that blocks updates.
    pub misses_edit: bool,
    /// The node's plan has secrets, so any file of the machine may contain a value.
    pub node_has_secrets: bool,
}

impl Found {
    /// Returns the SHA-256 of each regular file, by its path.
    pub fn hashes(&self) -> BTreeMap<String, String> {
        let hashed = |file: &AdoptedFile| match &file.content {
            Content::File { data, .. } => Some((file.path.clone(), hex::encode(Sha256::digest(data)))),
            Content::Link(_) => None,
        };
        self.files.iter().filter_map(hashed).collect()
    }

    /// Leaves out the files that may contain a value. `clean` are those that do not, or `None` if no agent has answered.
    pub fn leave_out_secrets(&mut self, clean: Option<&BTreeSet<String>>) {
        let why = match clean {
            Some(_) => "it contains the value of a secret; commit a template with secret() in its place",
            None if self.node_has_secrets => {
                "only the agent knows whether it contains a secret, so the agent has to run"
            }
            None => return,
        };
        let is_doubtful = |file: &mut AdoptedFile| {
            matches!(file.content, Content::File { .. }) && clean.is_none_or(|clean| !clean.contains(&file.path))
        };
        for file in self.files.extract_if(.., is_doubtful) {
            self.left_out.push((file.path, why.to_owned()));
            self.misses_edit = true;
        }
    }
}
