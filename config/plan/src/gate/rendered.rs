//! Validates the syntax of what a template gives, as that of a committed file of its name.

use std::collections::HashSet;

use sha2::{Digest as _, Sha256};

use super::content::duplicate_keys;
use super::density::too_dense;
use super::rules::GateRules;
use super::syntax::{Language, check_syntax};
use super::{Files, Mistake};
use crate::{PlanError, PlannedFile};
use config_documents::files::MAX_DOCUMENT_BYTES;
use config_templates::{PlannedContent, rendered_name};

pub(super) struct RenderedSyntax<'a> {
    /// The repositories, each of which has its `.gate.toml`.
    own: &'a dyn Files,
    global: &'a dyn Files,
    /// Names with hashes. Most nodes get the same text.
    valid: HashSet<(String, [u8; 32])>,
}

impl<'a> RenderedSyntax<'a> {
    pub(super) fn new(own: &'a dyn Files, global: &'a dyn Files) -> Self {
        Self { own, global, valid: HashSet::new() }
    }

    /// Whether the result of a template is parsed.
    pub(super) fn applies(file: &PlannedFile<'_>) -> bool {
        Language::of(&file.key.name).is_some() && file.tree.renderer().follows_ansible().unwrap_or(false)
    }

    /// Checks that templates of one node can be rendered. They share the limits of one, and the first failure is returned.
    pub(super) fn renders(files: &[&PlannedFile<'_>]) -> Result<(), PlanError> {
        let Some(first) = files.first() else { return Ok(()) };
        first.tree.evaluate(|renderer| renderer.check_all(files.iter().map(|file| &file.source)))
    }

    /// Checks that a template can be rendered, and that the result is well-formed.
    pub(super) fn check(&mut self, planned: &PlannedFile<'_>) -> Result<(), PlanError> {
        if !Self::applies(planned) {
            return Self::renders(&[planned]);
        }
        let name = planned.key.name.as_str();
        let file = &planned.source;
        let PlannedContent { data, secrets } = planned.make_content()?;
        // A placeholder has not passed through the filters that would quote it.
        if !secrets.is_empty() {
            return Ok(());
        }
        let key = (name.to_owned(), Sha256::digest(&data).into());
        if data.len() as u64 > MAX_DOCUMENT_BYTES || self.valid.contains(&key) {
            return Ok(());
        }
        let mistake = too_dense(name, &data).or_else(|| check_syntax(name, &data).into_iter().next());
        let Some(Mistake { line, column, message, .. }) =
            mistake.or_else(|| duplicate_keys(name, &data).into_iter().next())
        else {
            self.valid.insert(key);
            return Ok(());
        };
        let (repo, path) =
            file.path.strip_prefix("global/").map_or((self.own, file.path.as_str()), |path| (self.global, path));
        let rules = GateRules::read(repo)?;
        if rules.skips_syntax(path) || rendered_name(path).is_some_and(|path| rules.skips_syntax(path)) {
            return Ok(());
        }
        let mistake = Mistake::whole(
            &file.path,
            format!("the rendered {name} is invalid in line {line}, column {column}: {message}"),
        );
        let hint = "`eccfg render` shows it; if it is right, list the template under skip_syntax in .gate.toml";
        Err(mistake.with_hint(hint).into())
    }
}
