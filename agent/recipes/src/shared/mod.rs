//! What several recipes use. Nothing here imports a recipe.

pub(crate) mod complaints;
pub(crate) mod includes;
pub(crate) mod probe;
pub(crate) mod smtp;
pub(crate) mod sshd;
pub(crate) mod startup;
pub(crate) mod web;

use std::collections::BTreeSet;
use std::path::Path;

use agent_core::{Cause, Discrepancy};
use agent_machine::files;

/// For a check: whether the update gives a file another text.
pub(crate) fn is_altered(file: &Path) -> bool {
    files::text(file) != files::text(files::before_update(file))
}

/// Returns a discrepancy that concerns all files of the service.
pub(crate) fn discrepancy(cause: Cause, subject: String, message: String, remedy: String) -> Discrepancy {
    Discrepancy { cause, subject, committed: String::new(), files: BTreeSet::new(), message, remedy }
}

/// Describes a part of the configuration that a program refuses only when a client needs it.
pub(crate) fn unusable_part(program: &str, part: &str, reply: &str) -> Discrepancy {
    let message = format!("{program} cannot use {part}, and answers clients with \"{reply}\"");
    discrepancy(Cause::Refused, part.to_owned(), message, "correct what its log reports".to_owned())
}
