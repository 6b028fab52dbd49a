//! A value that is not text, as the engine sees it.
//!
//! Invariant: it is printed as it is, or read by a filter that knows it. Whatever else makes text of it fails the rendering,
//! because that text would be wrong.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ec_wire::SecretBytes;
use minijinja::value::{Object, ObjectRepr};

#[derive(Debug)]
pub(crate) struct Binary {
    pub bytes: SecretBytes,
    /// Formatting cannot fail, so it sets this.
    pub(super) was_made_text: Arc<AtomicBool>,
}

impl Object for Binary {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn render(self: &Arc<Self>, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.was_made_text.store(true, Relaxed);
        Ok(())
    }
}
