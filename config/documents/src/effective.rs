//! Effective documents: the layers of a file along a node's search path, merged, with the origin of every
//! value.

use serde::de::DeserializeOwned;

use super::decode;
use super::files::{Files, FilesError};
use super::layers;
use super::location::{KeyPath, Location, Position};
use super::mistake::{Mistake, Mistakes};
use super::parse::Document;
use super::print;
use super::search_path::SearchPath;
use super::tree::{Item, Table, Value};

/// An effective document could not be built.
#[derive(Debug, thiserror::Error)]
pub enum EffectiveError {
    #[error(transparent)]
    Files(#[from] FilesError),
    /// A layer is not TOML.
    #[error("{0}")]
    Refused(Mistakes),
}

/// The file that a node uses under a name.
#[derive(Debug, Clone, PartialEq)]
pub enum EffectiveFile {
    /// A TOML document merged from its layers.
    Document(Effective),
    /// Any other file; the most specific one is used as a whole.
    Whole {
        /// Relative to the working copy's root.
        path: String,
        data: Vec<u8>,
    },
    /// No directory of the search path has it.
    Missing,
}

/// A path at which a layer of a document may exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayerFile {
    /// Relative to the working copy's root.
    pub path: String,
    pub exists: bool,
}

/// A document merged from its layers.
#[derive(Debug, Clone, PartialEq)]
pub struct Effective {
    file: String,
    layers: Vec<LayerFile>,
    root: Table,
}

/// The effective file for a search path. `file` is relative to each of its directories, such as
/// `duravip.toml`.
pub fn effective(files: &dyn Files, search_path: &SearchPath, file: &str) -> Result<EffectiveFile, EffectiveError> {
    if !file.ends_with(".toml") {
        return whole(files, search_path, file);
    }
    let effective = document(files, search_path, file)?;
    if effective.exists() { Ok(EffectiveFile::Document(effective)) } else { Ok(EffectiveFile::Missing) }
}

/// The effective TOML document for a search path; empty when no layer exists.
pub fn document(files: &dyn Files, search_path: &SearchPath, file: &str) -> Result<Effective, EffectiveError> {
    let mut layer_files = Vec::new();
    let mut documents = Vec::new();
    let mut mistakes = Mistakes::new();
    for path in search_path.layers_of(file) {
        let data = files.read(&path)?;
        layer_files.push(LayerFile { path: path.clone(), exists: data.is_some() });
        match data.map(|data| Document::parse(&path, &data)) {
            Some(Ok(document)) => documents.push(document),
            Some(Err(errors)) => mistakes.extend(errors),
            None => {}
        }
    }
    if !mistakes.is_empty() {
        return Err(EffectiveError::Refused(mistakes));
    }
    Ok(Effective::from_layers(file, layer_files, documents.iter()))
}

fn whole(files: &dyn Files, search_path: &SearchPath, file: &str) -> Result<EffectiveFile, EffectiveError> {
    for directory in search_path.directories() {
        let path = format!("{directory}/{file}");
        if let Some(data) = files.read(&path)? {
            return Ok(EffectiveFile::Whole { path, data });
        }
    }
    Ok(EffectiveFile::Missing)
}

impl Effective {
    /// Merges parsed layers; both lists have the least specific layer first.
    pub fn from_layers<'a>(
        file: &str,
        layer_files: Vec<LayerFile>,
        documents: impl IntoIterator<Item = &'a Document>,
    ) -> Self {
        let root = layers::merged(documents.into_iter().map(|document| &document.root));
        Self { file: file.to_owned(), layers: layer_files, root }
    }

    /// A document with a single layer, such as a node-local file.
    pub fn from_document(document: Document) -> Self {
        let path = document.file.to_string();
        let layers = vec![LayerFile { path: path.clone(), exists: true }];
        Self::from_layers(&path, layers, [&document])
    }

    /// Relative to each directory of the search path.
    pub fn file(&self) -> &str {
        &self.file
    }

    /// All paths at which a layer may exist, least specific first.
    pub fn layers(&self) -> &[LayerFile] {
        &self.layers
    }

    /// True when at least one layer exists.
    pub fn exists(&self) -> bool {
        self.layers.iter().any(|layer| layer.exists)
    }

    /// The merged document.
    pub fn root(&self) -> &Table {
        &self.root
    }

    /// The value at a path.
    pub fn get(&self, path: &KeyPath) -> Option<&Item> {
        self.root.get(path)
    }

    /// The location of the value at a path.
    pub fn origin(&self, path: &KeyPath) -> Option<Location> {
        self.get(path).map(Item::location)
    }

    /// The path and location of every leaf, in the order of the document.
    pub fn origins(&self) -> Vec<(KeyPath, Location)> {
        let mut origins = Vec::new();
        self.root.leaves(&mut |path, item| origins.push((path, item.location())));
        origins
    }

    /// The document without the values, and then empty tables, that `keep` refuses by their location.
    pub fn only(mut self, keep: &dyn Fn(&Location) -> bool) -> Self {
        fn filter(table: &mut Table, keep: &dyn Fn(&Location) -> bool) {
            table.entries.retain(|_, item| match &mut item.value {
                Value::Table(inner) if !inner.entries.is_empty() => {
                    filter(inner, keep);
                    !inner.entries.is_empty()
                }
                _ => keep(&item.location()),
            });
        }
        filter(&mut self.root, keep);
        self
    }

    /// Formats the document as TOML; with `origins`, each line ends with the `# file:line` of its value.
    pub fn to_toml(&self, origins: bool) -> String {
        print::toml(&self.root, origins)
    }

    pub fn to_json(&self) -> serde_json::Value {
        print::json(&self.root)
    }

    /// Deserializes the document; every mistake has its location.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, Mistakes> {
        decode::decode(&self.root, &self.anchor())
    }

    /// A mistake about a key, at the key's location or that of the innermost enclosing value that exists.
    pub fn mistake(&self, path: &KeyPath, message: impl Into<String>) -> Mistake {
        let location = self.root.nearest_location(path).unwrap_or_else(|| self.anchor());
        Mistake::at_location(&location, message).with_key(path)
    }

    /// The start of the most specific file that exists: the location of mistakes about missing keys.
    fn anchor(&self) -> Location {
        let layer = self.layers.iter().rev().find(|layer| layer.exists);
        let file = layer.map_or(self.file.as_str(), |layer| layer.path.as_str());
        Location { file: file.into(), at: Position::START }
    }
}
