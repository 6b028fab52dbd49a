//! Names for the secrets that hints suggest. `eccfg secret set` replaces a value, so a suggested name has to be free.

use std::collections::BTreeMap;

use config_documents::Files;
use config_documents::secrets::path_of;
use ec_wire::GLOBAL;

use super::Fingerprint;

/// A change with more credentials of one name gets a placeholder for the others.
const MAX_NUMBER: u32 = 100;

/// Suggests names that no secret has. Different credentials get different names.
pub struct SecretNames<'a> {
    /// Repositories or working copies.
    trees: Vec<&'a dyn Files>,
    suggested: BTreeMap<String, Fingerprint>,
}

impl<'a> SecretNames<'a> {
    pub fn new(trees: impl IntoIterator<Item = &'a dyn Files>) -> Self {
        Self { trees: trees.into_iter().collect(), suggested: BTreeMap::new() }
    }

    /// Returns `wanted`, with a number if it is taken.
    pub(super) fn suggest(&mut self, wanted: &str, credential: Fingerprint) -> Option<String> {
        let numbered = (2..=MAX_NUMBER).map(|number| format!("{wanted}-{number}"));
        let is_free = |name: &String| match self.suggested.get(name) {
            Some(other) => *other == credential,
            None => !self.exists(name),
        };
        let name = std::iter::once(wanted.to_owned()).chain(numbered).find(is_free)?;
        self.suggested.insert(name.clone(), credential);
        Some(name)
    }

    fn exists(&self, name: &str) -> bool {
        let own = path_of(name);
        let paths = [format!("{GLOBAL}/{own}"), own];
        self.trees.iter().any(|tree| paths.iter().any(|path| !matches!(tree.kind(path), Ok(None))))
    }
}
