//! The cache of the last applied configuration on disk.
//!
//! One file, `<data>/configuration.cache`, replaced atomically:
//!
//! ```text
//! eccluster configuration 1 <SHA-256 of everything after this line, hex>\n
//! {"node":…,"version":{…},"files":{"default/duravip.toml":"<base64>",…}}
//! ```
//! A damaged file, or one of another node or version, is ignored with a warning: the cache is never the
//! authoritative copy.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{Content, Settings, Version};
use crate::os::files::{self, FileError};
use config_documents::{ConfError, MemoryFiles};
use ec_wire::error::Chain;

const FILE_NAME: &str = "configuration.cache";
/// The prefix of the header in all versions of the format.
const HEADER_PREFIX: &str = "eccluster configuration ";
const HEADER: &str = "eccluster configuration 1 ";
/// Larger than the files of any subscription in base64.
const LIMIT_BYTES: u64 = 512 << 20;

#[derive(Debug)]
pub(super) struct Cache {
    path: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    node: String,
    version: Version,
    files: BTreeMap<String, String>,
}

impl Cache {
    pub(super) fn new(data: &Path) -> Self {
        Self { path: data.join(FILE_NAME) }
    }

    pub(super) fn store(&self, content: &Content) -> Result<(), FileError> {
        if let Some(data) = self.path.parent() {
            files::create_dirs(data, 0o755)?;
        }
        // The files may have secrets of the services that they configure.
        files::write_atomic(&self.path, &encode(content), 0o600)
    }

    pub(super) fn load(&self, settings: &Settings) -> Option<Content> {
        match self.read(settings) {
            Ok(content) => content,
            Err(error) => {
                let (path, error) = (self.path.display(), Chain(&error));
                tracing::warn!(%path, %error, "cannot use the cached configuration");
                None
            }
        }
    }

    fn read(&self, settings: &Settings) -> Result<Option<Content>, CacheError> {
        let Some(bytes) = files::read_limited(&self.path, LIMIT_BYTES)? else { return Ok(None) };
        let (files, version) = decode(&bytes, &settings.node)?;
        Ok(Some(Content::new(settings, files, version)?))
    }
}

/// The cached configuration cannot be used.
#[derive(Debug, thiserror::Error)]
enum CacheError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("the file is not a cached configuration")]
    Format,
    /// Another build wrote the file.
    #[error("it has version {0}, this build knows 1: a newer build wrote it")]
    Version(String),
    #[error("its checksum is wrong")]
    Checksum,
    #[error("its content is invalid: {0}")]
    Json(#[from] serde_json::Error),
    #[error("the content of {path} is invalid: {source}")]
    Base64 { path: String, source: base64::DecodeError },
    #[error("it belongs to the node {0}")]
    OtherNode(String),
    /// The documents were valid when they were cached, but are not for this build.
    #[error(transparent)]
    Documents(#[from] ConfError),
}

fn encode(content: &Content) -> Vec<u8> {
    let stored = Stored {
        node: content.conf().map(|conf| conf.node().to_owned()).unwrap_or_default(),
        version: content.version.clone(),
        files: content.files.0.iter().map(|(path, data)| (path.clone(), STANDARD.encode(data))).collect(),
    };
    let body = serde_json::to_string(&stored).expect("strings and numbers can be written as JSON");
    format!("{HEADER}{}\n{body}", hex::encode(Sha256::digest(&body))).into_bytes()
}

fn decode(bytes: &[u8], node: &str) -> Result<(MemoryFiles, Version), CacheError> {
    let text = std::str::from_utf8(bytes).map_err(|_| CacheError::Format)?;
    let (sum, body) = text.strip_prefix(HEADER).and_then(|rest| rest.split_once('\n')).ok_or_else(|| {
        let version = text.strip_prefix(HEADER_PREFIX).and_then(|rest| rest.split(' ').next());
        version.map_or(CacheError::Format, |version| CacheError::Version(version.to_owned()))
    })?;
    if hex::encode(Sha256::digest(body)) != sum {
        return Err(CacheError::Checksum);
    }
    let stored: Stored = serde_json::from_str(body)?;
    if stored.node != node {
        return Err(CacheError::OtherNode(stored.node));
    }
    let mut files = MemoryFiles::default();
    for (path, data) in stored.files {
        match STANDARD.decode(data) {
            Ok(data) => files.0.insert(path, data),
            Err(source) => return Err(CacheError::Base64 { path, source }),
        };
    }
    Ok((files, stored.version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_versions_and_formats_are_refused() {
        let refused = |text: &str| decode(text.as_bytes(), "n1").map(|_| ()).expect_err("it is invalid").to_string();
        assert!(refused("eccluster configuration 2 abc\n{}").contains("version 2, this build knows 1"));
        assert!(refused("something else").contains("not a cached configuration"));
    }
}
