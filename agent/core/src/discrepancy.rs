//! What the proof of a service finds: committed configuration that is not in effect.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discrepancy {
    pub cause: Cause,
    /// The setting, account or unit, in a word or two. It is the subject of the finding.
    pub subject: String,
    /// The committed value, or a digest of it. It is never shown. An update that leaves the cause, the subject and this
    /// value as they were has not caused the discrepancy.
    pub committed: String,
    /// The committed files that it concerns. If it is empty, it concerns all files of the service.
    pub files: BTreeSet<PathBuf>,
    /// One line that says what is in effect instead, with file and line where they are known.
    pub message: String,
    /// The command or the edit that corrects it, for the operator.
    pub remedy: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The program has refused the configuration. Only this cause fails an update.
    Refused,
    /// A file of the machine takes precedence.
    Overridden,
    /// The program does not read the file, or reads the setting only at its next start.
    NotLoaded,
    /// The subject is a unit that has started with a former credential or environment.
    NeedsRestart,
}

impl Discrepancy {
    /// Whether it is an earlier one. The message does not count, because its line numbers move.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.cause == other.cause && self.subject == other.subject && self.committed == other.committed
    }
}

impl fmt::Display for Discrepancy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.message, self.remedy)
    }
}
