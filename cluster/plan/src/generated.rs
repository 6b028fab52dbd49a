//! The files that a service's declaration generates: its [roles and databases](databases).
//!
//! Invariant: they follow from the tree and their `from` alone, like the files of the layers. So an agent, and a server
//! that is asked for a secret, find them without knowing the node's services.

use std::rc::Rc;

use cluster_api::spec::InstalledDirectory;
use cluster_documents::schema::databases::{self, GENERATED, Generated};
use cluster_documents::secrets::Reference;
use cluster_documents::{Effective, FileKind, Finding, services};
use cluster_templates::{LayerFile, PlannedContent};

use crate::tree::NodeTree;
use crate::{FileKey, PlanError, PlannedFile, Usage};

/// What a generated file has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Content {
    Text(String),
    /// The value of a secret, and nothing else. `at` has the place that names it.
    Secret {
        secret: Reference,
        at: Box<Finding>,
    },
}

impl Content {
    pub(crate) fn planned(&self) -> PlannedContent {
        match self {
            Self::Text(text) => PlannedContent { data: text.clone().into(), secrets: Vec::new() },
            Self::Secret { secret, .. } => {
                let placeholder = format!("<secret {}@{}>", secret.name, secret.version);
                PlannedContent { data: placeholder.into(), secrets: vec![secret.clone()] }
            }
        }
    }

    /// Moves the refusal of its secret to the line that names the secret.
    pub(crate) fn locate(&self, refusal: Finding) -> Finding {
        let Self::Secret { secret, at } = self else { return refusal };
        let mut finding = Finding::clone(at);
        finding.message = refusal.message;
        finding.with_hint(format!("run `eccfg secret grant {}`, and name all services that use it", secret.name))
    }
}

/// Whether the files of a `from` are generated.
pub(crate) fn is_directory(from: &str) -> bool {
    from.starts_with(GENERATED)
}

pub(crate) fn files<'a>(
    tree: &Rc<NodeTree<'a>>,
    directory: &InstalledDirectory,
) -> Result<Vec<PlannedFile<'a>>, PlanError> {
    let document = crate::services::rendered(tree)?;
    let service = directory.from.strip_prefix(GENERATED).unwrap_or_default();
    let destination = directory.destination.clone().map(Rc::new);
    let mut files = Vec::new();
    for (name, generated) in databases::generated_files(&document, service).map_err(PlanError::Mistake)? {
        let key = FileKey { usage: Usage::Installed, from: directory.from.clone(), name, repetition: 0 };
        let source = LayerFile::new(services::FILE.to_owned(), FileKind::File { executable: false });
        let mut file = PlannedFile::new(tree, key, source, destination.clone());
        file.generated = Some(content(tree, &document, generated)?);
        files.push(file);
    }
    Ok(files)
}

fn content(tree: &NodeTree<'_>, document: &Effective, generated: Generated) -> Result<Content, PlanError> {
    match generated {
        Generated::Text(text) => Ok(Content::Text(text)),
        Generated::Secret { name, key } => match Reference::find(tree.files, &name)? {
            Some(secret) => Ok(Content::Secret { secret, at: Box::new(document.finding(&key, "")) }),
            None => {
                let finding = document.finding(&key, format!("there is no secret {name}"));
                Err(finding.with_hint("store it first, with `eccfg secret set`").into())
            }
        },
    }
}
