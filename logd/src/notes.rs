//! What an operator should know about a running daemon: said once in the log, shown by `logd logs` for as
//! long as it lasts, and said again when it is over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use ec_wire::sync::locked;

/// What the note about a refused configuration is about.
pub(crate) const CONFIGURATION: &str = "the configuration";
/// The same for a subscriber without a reader, whose name and log follow.
pub(crate) const SUBSCRIBER: &str = "subscriber ";

/// The present notes.
#[derive(Debug, Clone, Default)]
pub struct Notes {
    /// Each text with the things that it is about.
    present: Arc<Mutex<BTreeMap<String, BTreeSet<String>>>>,
    is_frozen: Arc<AtomicBool>,
}

impl Notes {
    /// Replaces the note about a thing. It is logged if the text is new.
    pub fn set(&self, about: &str, text: &str) {
        let mut notes = locked(&self.present);
        if notes.get(text).is_some_and(|things| things.contains(about)) {
            return;
        }
        remove(&mut notes, about);
        let things = notes.entry(text.into()).or_default();
        if things.is_empty() {
            tracing::error!("{text}");
        }
        things.insert(about.into());
    }

    /// Removes the note about a thing. The end is logged if the text was about nothing else.
    pub fn clear(&self, about: &str) {
        if !self.is_frozen.load(Ordering::Relaxed) {
            remove(&mut locked(&self.present), about);
        }
    }

    /// Keeps the notes from now on: when the daemon stops, its tasks end, but their problems do not.
    pub fn freeze(&self) {
        self.is_frozen.store(true, Ordering::Relaxed);
    }

    /// The present note about a thing.
    pub(crate) fn text_about(&self, about: &str) -> Option<String> {
        locked(&self.present).iter().find(|(_, things)| things.contains(about)).map(|(text, _)| text.clone())
    }

    /// Each note: the first thing that it is about, and its text.
    pub(crate) fn all(&self) -> Vec<(String, String)> {
        locked(&self.present)
            .iter()
            .filter_map(|(text, things)| Some((things.first()?.clone(), text.clone())))
            .collect()
    }

    pub fn texts(&self) -> Vec<String> {
        locked(&self.present).keys().cloned().collect()
    }
}

fn remove(notes: &mut BTreeMap<String, BTreeSet<String>>, about: &str) {
    notes.retain(|text, things| {
        let is_over = things.remove(about) && things.is_empty();
        if is_over {
            tracing::info!("over: {text}");
        }
        !is_over
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_last_until_their_last_thing_ends() {
        let notes = Notes::default();
        notes.set("n1/a", "waits");
        notes.set("n2/a", "waits");
        notes.clear("n1/a");
        assert_eq!(notes.texts(), ["waits"]);
        notes.set("n2/a", "another reason");
        assert_eq!(notes.texts(), ["another reason"]);
        notes.clear("n2/a");
        assert!(notes.texts().is_empty());
    }
}
