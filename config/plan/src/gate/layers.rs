//! The layers of the proposed trees, as nodes read them. Each is read and parsed only once.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};

use super::nodes::{in_repo, locate};
use super::{FilesError, Mistake, Proposal};
use config_documents::schema::duravip::Examiner;
use config_documents::schema::{Context, Examined};
use config_documents::{Document, DocumentKind, Effective, LayerFile, SearchPath};

/// The SHA-256 of a layer.
pub(super) type Digest = [u8; 32];

/// A file that may be a layer.
#[derive(Clone)]
pub(super) struct ReadLayer {
    /// `None`: the file does not exist.
    pub(super) digest: Option<Digest>,
    pub(super) parsed: Parsed,
}

#[derive(Clone)]
pub(super) enum Parsed {
    Absent,
    Document(Arc<Document>),
    /// Not TOML. The mistakes are about the repository's file.
    Broken(Arc<Vec<Mistake>>),
}

/// The layers of one document.
pub(super) struct Layers {
    kind: DocumentKind,
    files: Vec<LayerFile>,
    /// Least specific first.
    documents: Vec<Arc<Document>>,
}

impl Layers {
    pub(super) fn merged(&self) -> Effective {
        let documents = self.documents.iter().map(Arc::as_ref);
        Effective::from_layers(self.kind.file_name(), self.files.clone(), documents)
    }
}

/// The proposed trees as working copies.
pub(super) struct View<'a> {
    pub(super) proposal: &'a Proposal<'a>,
    /// By repository and path.
    layers: RefCell<HashMap<(String, String), ReadLayer>>,
    /// Changed layers as they were before; `None` if that is not known.
    former: RefCell<HashMap<(String, String), Option<Parsed>>>,
    duravip: RefCell<Examiner>,
}

impl<'a> View<'a> {
    pub(super) fn new(proposal: &'a Proposal<'a>) -> Self {
        Self { proposal, layers: RefCell::default(), former: RefCell::default(), duravip: RefCell::default() }
    }

    /// The layer at a path of a subcluster's working copy.
    pub(super) fn read_layer(&self, subcluster: &str, path: &str) -> Result<ReadLayer, FilesError> {
        let (repo, file) = locate(subcluster, path);
        let key = (repo.to_owned(), file.to_owned());
        if let Some(known) = self.layers.borrow().get(&key) {
            return Ok(known.clone());
        }
        let data = match self.proposal.repos.get(repo) {
            Some(proposed) => proposed.files.read(file)?,
            None => None,
        };
        let digest = data.as_ref().map(|data| Sha256::digest(data).into());
        let layer = ReadLayer { digest, parsed: parse(repo, path, data) };
        self.layers.borrow_mut().insert(key, layer.clone());
        Ok(layer)
    }

    /// The layers of a document along a search path, or their syntax errors.
    pub(super) fn layers(
        &self,
        subcluster: &str,
        search_path: &SearchPath,
        kind: DocumentKind,
    ) -> Result<Result<Layers, Vec<Mistake>>, FilesError> {
        let (mut files, mut documents, mut broken) = (Vec::new(), Vec::new(), Vec::new());
        // `cluster.toml` is read from the repository `global` only.
        let is_cluster = kind == DocumentKind::Cluster;
        for path in search_path.layers_of(kind.file_name()).filter(|path| !is_cluster || path.starts_with("global/")) {
            let parsed = self.read_layer(subcluster, &path)?.parsed;
            files.push(LayerFile { path, exists: !matches!(parsed, Parsed::Absent) });
            match parsed {
                Parsed::Absent => {}
                Parsed::Document(document) => documents.push(document),
                Parsed::Broken(mistakes) => broken.extend(mistakes.iter().cloned()),
            }
        }
        Ok(if broken.is_empty() { Ok(Layers { kind, files, documents }) } else { Err(broken) })
    }

    /// Validates the document that the layers result in.
    pub(super) fn examine(&self, layers: &Layers, context: &Context<'_>) -> Examined {
        match layers.kind {
            DocumentKind::Duravip => self.duravip.borrow_mut().examine(&layers.files, &layers.documents, context),
            kind => kind.examine(&layers.merged(), context),
        }
    }

    /// The effective document before the change; `None` if that is not known or was invalid.
    pub(super) fn former(
        &self,
        subcluster: &str,
        search_path: &SearchPath,
        kind: DocumentKind,
    ) -> Result<Option<Effective>, FilesError> {
        let mut documents = Vec::new();
        for path in search_path.layers_of(kind.file_name()) {
            match self.former_layer(subcluster, &path)? {
                Some(Parsed::Document(document)) => documents.push(document),
                Some(Parsed::Absent) => {}
                Some(Parsed::Broken(_)) | None => return Ok(None),
            }
        }
        Ok(Some(Effective::from_layers(kind.file_name(), Vec::new(), documents.iter().map(Arc::as_ref))))
    }

    /// `None` if it is not known.
    pub(super) fn former_layer(&self, subcluster: &str, path: &str) -> Result<Option<Parsed>, FilesError> {
        let (repo, file) = locate(subcluster, path);
        let Some(proposed) = self.proposal.repos.get(repo) else { return Ok(Some(Parsed::Absent)) };
        if !proposed.changes.iter().any(|change| change.path == file.as_bytes()) {
            return Ok(Some(self.read_layer(subcluster, path)?.parsed));
        }
        let key = (repo.to_owned(), file.to_owned());
        if let Some(known) = self.former.borrow().get(&key) {
            return Ok(known.clone());
        }
        let former = match proposed.before {
            Some(before) => Some(parse(repo, path, before.read(file)?)),
            None => None,
        };
        self.former.borrow_mut().insert(key, former.clone());
        Ok(former)
    }
}

/// Locations have the path in a working copy; mistakes are converted to the repository's path later.
fn parse(repo: &str, path: &str, data: Option<Vec<u8>>) -> Parsed {
    match data.map(|data| Document::parse(path, &data)) {
        None => Parsed::Absent,
        Some(Ok(document)) => Parsed::Document(Arc::new(document)),
        Some(Err(mistakes)) => Parsed::Broken(Arc::new(mistakes.into_iter().map(|f| in_repo(repo, f)).collect())),
    }
}
