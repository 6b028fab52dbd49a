//! Conditions that weaken this member's guarantees, as any thread finds them. Each has a stable key, which identifies
//! it in the diagnosis.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The key of a missing real-time priority.
pub const PRIORITY: &str = "priority";

/// A key, and a line for people.
pub type Warning = (String, String);

/// A handle to the current conditions. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Troubles(Arc<Mutex<BTreeMap<String, String>>>);

impl Troubles {
    /// Begins a condition and logs it, or ends it.
    pub fn set(&self, key: &str, warning: Option<String>) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match warning {
            Some(warning) if all.insert(key.to_owned(), warning.clone()).is_none() => tracing::warn!("{warning}"),
            Some(_) => {}
            None => drop(all.remove(key)),
        }
    }

    pub fn get(&self, key: &str) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(key).cloned()
    }

    pub fn all(&self) -> Vec<Warning> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone().into_iter().collect()
    }
}
