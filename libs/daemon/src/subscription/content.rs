//! The content of a snapshot: its files, its version, and a digest of the effective documents.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::Settings;
use config_documents::conf::canonical;
use config_documents::{ConfError, EffectiveFile, MemoryFiles, NodeConf, SearchPath};
use ec_wire::Head;

/// The version of a configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The serial of the node's target; `None` for a directory.
    pub serial: Option<u64>,
    /// The revisions of the target; empty for a directory.
    pub repos: BTreeMap<String, Head>,
    /// The id of the configuration, 40 hex digits. For a directory it is [`config_documents::conf::hash`], a
    /// hash of the effective documents of all nodes; for a target it is a hash of the commits. Nodes with
    /// equal ids have equal documents.
    pub commit: String,
}

impl Version {
    pub fn of_target(serial: u64, repos: BTreeMap<String, Head>) -> Self {
        let mut hash = Sha256::new();
        for (repo, head) in &repos {
            hash.update(format!("{repo} {}\n", head.commit));
        }
        Self { serial: Some(serial), repos, commit: hex::encode(&hash.finalize()[..20]) }
    }

    /// `commit` is the hash of the directory's effective documents.
    pub fn of_directory(commit: String) -> Self {
        Self { serial: None, repos: BTreeMap::new(), commit }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.serial {
            Some(serial) => {
                write!(f, "#{serial}")?;
                self.repos.iter().try_for_each(|(repo, head)| write!(f, " {repo} r{}", head.revision))
            }
            None => f.write_str(self.commit.get(..12).unwrap_or(&self.commit)),
        }
    }
}

/// The complete, immutable configuration of a node.
#[derive(Debug)]
pub struct Content {
    node: String,
    subcluster: Option<String>,
    search_path: Option<SearchPath>,
    pub(super) files: MemoryFiles,
    pub(super) version: Version,
    digest: [u8; 32],
}

impl Content {
    /// Reads all wanted documents, so that a configuration with an invalid one is refused here.
    pub(super) fn new(settings: &Settings, files: MemoryFiles, version: Version) -> Result<Self, ConfError> {
        let mut content = Self {
            node: settings.node.clone(),
            subcluster: settings.subcluster.clone(),
            search_path: settings.search_path.clone(),
            files,
            version,
            digest: [0; 32],
        };
        content.digest = content.digest_of(settings)?;
        Ok(content)
    }

    /// The version of a configuration.
    pub fn version(&self) -> &Version {
        &self.version
    }

    /// Configurations with equal digests are the same for the daemon, even if their commits differ.
    pub(super) fn digest(&self) -> [u8; 32] {
        self.digest
    }

    /// The node's view of the files.
    pub fn conf(&self) -> Result<NodeConf<'_>, ConfError> {
        let conf = NodeConf::read(&self.files, &self.node, self.subcluster.as_deref())?;
        Ok(match &self.search_path {
            Some(search_path) => conf.with_search_path(search_path.clone()),
            None => conf,
        })
    }

    fn digest_of(&self, settings: &Settings) -> Result<[u8; 32], ConfError> {
        let conf = self.conf()?;
        let mut hash = Sha256::new();
        let mut add = |kind: u8, name: &str, data: &[u8]| {
            hash.update([kind]);
            hash.update((name.len() as u64).to_be_bytes());
            hash.update(name);
            hash.update((data.len() as u64).to_be_bytes());
            hash.update(data);
        };
        for name in settings.wanted.document_names() {
            match conf.file(name)? {
                EffectiveFile::Missing => add(b'-', name, b""),
                EffectiveFile::Whole { data, .. } => add(b'w', name, &data),
                EffectiveFile::Document(document) => {
                    add(b'd', name, canonical(document.to_json()).to_string().as_bytes());
                }
            }
        }
        // Nodes with the same layers have the same documents, which need to be added only once. Invalid
        // documents of other nodes are ignored: they must not prevent this node from using its own.
        let others = settings.wanted.others(&conf);
        for name in settings.wanted.document_names() {
            let mut added = BTreeSet::from([conf.layers(name)?]);
            for other in &others {
                if added.insert(other.layers(name)?)
                    && let Ok(EffectiveFile::Document(document)) = other.file(name)
                {
                    let name = format!("{}/{name}", other.node());
                    add(b'o', &name, canonical(document.to_json()).to_string().as_bytes());
                }
            }
        }
        for (path, data) in &self.files.0 {
            if settings.wanted.matches(path) {
                add(b'f', path, data);
            }
        }
        Ok(hash.finalize().into())
    }
}
