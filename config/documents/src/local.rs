//! Node-local files: documents with one layer, read from a path on the machine.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::effective::Effective;
use super::mistake::Mistakes;
use super::parse::Document;
use super::schema::cluster::Cluster;
use super::schema::{self, Context, Schema};

/// A node-local file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    /// The file exists and cannot be read.
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The document is invalid. One mistake per line.
    #[error("{0}")]
    Refused(Mistakes),
}

/// Reads a node-local document; `None` when the file does not exist.
pub fn load_local<S: Schema>(path: &Path) -> Result<Option<S>, LocalError> {
    let data = match fs::read(path) {
        Ok(data) => data,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(LocalError::Read { path: path.to_owned(), source }),
    };
    parse_local(&path.to_string_lossy(), &data).map(Some).map_err(LocalError::Refused)
}

/// Parses a document that has a single layer.
pub fn parse_local<S: Schema>(file: &str, data: &[u8]) -> Result<S, Mistakes> {
    let mut document = Document::parse(file, data)?;
    S::complete(&mut document)?;
    let mistakes = schema::check_layer::<S>(&document);
    if !mistakes.is_empty() {
        return Err(mistakes);
    }
    let cluster = Cluster::default();
    schema::resolve(
        &Effective::from_document(document),
        &Context { cluster: &cluster, subcluster: "default", node: None },
    )
}
