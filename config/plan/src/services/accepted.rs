//! `NODE/.accepted`: files that an account with `control` has accepted for a node, each with the SHA-256 of the content
//! that it has seen. The lines are those of `sha256sum`.

use sha2::{Digest as _, Sha256};

use config_documents::{FileKind, Files, FilesError, services};

/// Its name in the node's layer.
pub const FILE: &str = ".accepted";

/// Whether a file of a layer decides what managed nodes run, so that every change of it needs `control`.
pub fn is_authoritative(name_in_layer: &str) -> bool {
    name_in_layer == FILE || services::is_source(name_in_layer)
}

/// Of a file's content, or of a link's target. `None` if there is neither.
pub fn digest(files: &dyn Files, path: &str) -> Result<Option<String>, FilesError> {
    let content = match files.kind(path)? {
        Some(FileKind::Link(target)) => Some([b"link\0".as_slice(), target.as_slice()].concat()),
        _ => files.read(path)?,
    };
    Ok(content.map(|content| hex::encode(Sha256::digest(content))))
}

/// A name with a line break must not add an entry.
pub fn line(path: &str, digest: &str) -> String {
    format!("{digest}  {}", path.escape_debug())
}
