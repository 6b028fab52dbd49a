//! The files that a service's declaration generates: its [roles and databases](databases).
//!
//! Invariant: they follow from the tree and their `from` alone, like the files of the layers. So an agent, and a server
//! that is asked for a secret, find them without knowing the node's services.

use std::rc::Rc;

use config_documents::schema::databases::{self, GENERATED, Generated};
use config_documents::secrets::Reference;
use config_documents::{Effective, FileKind, services};
use config_templates::LayerFile;
use ec_wire::spec::InstalledDirectory;

use crate::generated_content::Content;
use crate::tree::NodeTree;
use crate::{FileKey, PlanError, PlannedFile, Usage};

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
            Some(secret) => Ok(Content::Secret { secret, at: Box::new(document.mistake(&key, "")) }),
            None => {
                let mistake = document.mistake(&key, format!("there is no secret {name}"));
                Err(mistake.with_hint("store it first, with `eccfg secret set`").into())
            }
        },
    }
}
