//! Matches the patterns of declarations.

use std::cell::RefCell;
use std::collections::HashMap;

use config_documents::schema::values::PathGlob;

/// Compiles each pattern once, since hundreds of nodes have the same ones.
#[derive(Default)]
pub struct Patterns(RefCell<HashMap<String, Option<PathGlob>>>);

impl Patterns {
    /// `None` for a pattern that is not valid.
    pub(crate) fn matches(&self, pattern: &str, path: &str) -> Option<bool> {
        let mut known = self.0.borrow_mut();
        if !known.contains_key(pattern) {
            known.insert(pattern.to_owned(), pattern.parse().ok());
        }
        known[pattern].as_ref().map(|glob| glob.matches(path))
    }

    pub fn any(&self, patterns: &[String], path: &str) -> bool {
        patterns.iter().any(|pattern| self.matches(pattern, path) == Some(true))
    }
}
