//! A file of a plan. Its content is made when it is first asked for.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use config_documents::secrets::Reference;
use config_documents::{FileKind, Mistake};
use config_templates::{LayerFile, PlannedContent, RevealedBytes};
use ec_wire::SecretBytes;
use ec_wire::spec::Destination;

use crate::tree::NodeTree;
use crate::{Patterns, PlanError, Service, generated_content};

/// What a service does with a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Usage {
    /// The agent installs it, or makes sure that it is absent.
    Installed,
    /// It is in an installed directory, but `files` does not name it. The node does not get it.
    LeftOut,
    /// The service reads it in the working copy, because `paths` names it. It is never rendered.
    Read,
    /// An edit keeps it as a block in a file of the machine.
    Block,
}

/// A file of an installed directory, in whichever layer has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayerPath {
    /// The directory, such as `nginx`.
    pub from: String,
    /// Below that directory, and without `.j2`.
    pub name: String,
}

/// Identifies a file among those of its service, in all trees.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileKey {
    pub usage: Usage,
    /// The directory of the layers. Empty for a file that is read, and for a block.
    pub from: String,
    /// Below that directory, and without `.j2`. For a file that is read: its path in the working copy.
    pub name: String,
    /// Counts the earlier entries of `install` with the same `from`.
    pub repetition: usize,
}

/// A file as a node gets it.
pub struct PlannedFile<'a> {
    pub key: FileKey,
    /// The file of the tree that it is made of.
    pub source: LayerFile,
    /// `None` if the file is not installed, or the node has not reported where.
    pub destination: Option<Rc<Destination>>,
    pub(crate) tree: Rc<NodeTree<'a>>,
    pub(crate) generated: Option<generated_content::Content>,
    rendered: OnceCell<Result<Rc<PlannedContent>, PlanError>>,
}

impl<'a> PlannedFile<'a> {
    pub(crate) fn new(
        tree: &Rc<NodeTree<'a>>,
        key: FileKey,
        source: LayerFile,
        destination: Option<Rc<Destination>>,
    ) -> Self {
        Self { key, source, destination, tree: Rc::clone(tree), generated: None, rendered: OnceCell::new() }
    }

    /// Returns its name in the layers, such as `nginx/nginx.conf`.
    pub fn name(&self) -> String {
        match self.key.from.as_str() {
            "" => self.key.name.clone(),
            from => format!("{from}/{}", self.key.name),
        }
    }

    /// Returns its path on the machine, if that is known.
    pub fn path(&self) -> Option<String> {
        self.destination.as_ref().map(|destination| format!("{}/{}", destination.to, self.key.name))
    }

    /// Whether a service is still responsible for the place of this former file. Only then does the agent remove the file.
    pub(crate) fn is_covered_by(&self, service: &Service) -> bool {
        if matches!(self.key.usage, Usage::Read | Usage::Block) {
            return true;
        }
        let former_place = self.destination.as_ref().map(|destination| &destination.to);
        service.declared.directories.iter().any(|directory| {
            let place = directory.destination.as_ref().map(|destination| &destination.to);
            let is_named = directory.files.as_ref().is_none_or(|files| Patterns::default().any(files, &self.key.name));
            directory.from == self.key.from && place == former_place && is_named
        })
    }

    pub fn is_template(&self) -> bool {
        self.key.usage != Usage::Read && self.source.is_template()
    }

    /// Whether the declaration of its service makes it, and no file of the layers.
    pub fn is_generated(&self) -> bool {
        self.generated.is_some()
    }

    /// Returns its content, with placeholders for secrets. The content of a link is its target.
    pub fn content(&self) -> Result<Rc<PlannedContent>, PlanError> {
        if !self.is_template() {
            return self.make_content().map(Rc::new);
        }
        self.rendered.get_or_init(|| self.make_content().map(Rc::new)).clone()
    }

    /// Like [`content`](Self::content), but the plan does not keep the result.
    pub(crate) fn make_content(&self) -> Result<PlannedContent, PlanError> {
        if let Some(generated) = &self.generated {
            return Ok(generated.planned());
        }
        if self.key.usage == Usage::Read && matches!(self.source.kind, FileKind::File { .. }) {
            let data = self.tree.files.read(&self.source.path)?.unwrap_or_default();
            return Ok(PlannedContent { data, secrets: Vec::new() });
        }
        let content = self.tree.evaluate(|renderer| renderer.planned(&self.source))?;
        if self.key.usage == Usage::Block {
            check_block(&self.source.path, &content)?;
        }
        Ok(content)
    }

    /// Returns its permissions on the machine. `None` for a link, an absent file, and an unknown destination.
    pub fn mode(&self) -> Result<Option<u32>, PlanError> {
        let (Some(destination), FileKind::File { executable }) = (&self.destination, &self.source.kind) else {
            return Ok(None);
        };
        if self.source.is_absent {
            return Ok(None);
        }
        let mut mode = u32::from(destination.mode);
        if *executable {
            mode = executable_mode(mode);
        }
        if let Some(limit) = self.source.mode {
            mode &= limit;
        }
        // Neither a recipe nor a default knows that a file has a secret.
        if self.is_template() && !destination.is_mode_explicit && !self.content()?.secrets.is_empty() {
            mode &= 0o700;
        }
        Ok(Some(mode))
    }

    /// Returns why a service on this node may not use a secret in this file. `None` if a grant allows it.
    pub fn secret_refusal(&self, secret: &Reference, service: &str) -> Option<Mistake> {
        let refusal = secret.refusal(self.tree.renderer().conf(), service, &self.source.path)?;
        Some(match &self.generated {
            Some(generated) => generated.locate(refusal),
            None => refusal,
        })
    }

    /// Returns the same for each of its secrets that no grant allows, by name. A template that fails has no secret.
    pub(crate) fn secret_refusals(&self, service: &str) -> BTreeMap<String, Mistake> {
        let mut refusals = BTreeMap::new();
        if self.key.usage != Usage::Installed || !(self.is_template() || self.is_generated()) {
            return refusals;
        }
        let Ok(content) = self.content() else { return refusals };
        for secret in &content.secrets {
            if let Some(mistake) = self.secret_refusal(secret, service) {
                refusals.insert(secret.name.clone(), mistake);
            }
        }
        refusals
    }

    /// Renders it with the values of its secrets. An error has only file and line.
    pub fn reveal(&self, values: BTreeMap<String, SecretBytes>) -> Result<RevealedBytes, PlanError> {
        if let Some(generated_content::Content::Secret { secret, .. }) = &self.generated {
            let value = values.get(&secret.name).expect("the caller has the values of all its secrets");
            return Ok(RevealedBytes::of_value(value.clone()));
        }
        self.tree.evaluate(|renderer| renderer.reveal_bytes(&self.source, values))
    }
}

/// Returns the mode of executable files and directories: those who may read may also execute.
pub fn executable_mode(mode: u32) -> u32 {
    mode | (mode & 0o444) >> 2
}

/// A block has no secret, because the file around it keeps its own mode.
fn check_block(path: &str, content: &PlannedContent) -> Result<(), PlanError> {
    if !content.secrets.is_empty() {
        let mistake = Mistake::whole(path, "a block cannot contain a secret");
        return Err(mistake.with_hint("install the secret as a file of its own").into());
    }
    if content.data.contains(&0) || str::from_utf8(&content.data).is_err() {
        return Err(Mistake::whole(path, "a block must be text in UTF-8").into());
    }
    Ok(())
}
