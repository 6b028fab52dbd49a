//! The files that fit `logfile` and are not in the [record](super::record): those of former releases, and those of
//! other programs.
//!
//! ```text
//! STATE/survey.json    a `Stored`
//! ```
//! Invariant: only a manager's first survey records files without the operator, and it records all or none.
//!
//! New entries of the record are not synced here. If a crash loses one, its file stays and is reported.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use ec_daemon::os::files;
use ec_wire::error::Chain;
use ec_wire::sync::locked;
use globset::{GlobBuilder, GlobSet};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::catalog::AggregatedFile;
use super::files::FileError;
use super::inventory::{Inventory, Listing};
use super::janitor::Rules;
use super::record::{self, Status};
use super::time_index;
use super::writer::WriterHandle;
use crate::path::{Names, as_glob, root};

/// What the note about unrecorded files is about.
pub(crate) const UNRECORDED: &str = "unrecorded files";
const STAGE_FILE: &str = "survey.json";
/// The files that the note names. The others are counted.
const NAMED: usize = 5;

/// A manager's view of unrecorded files. All methods block.
#[derive(Debug, Clone)]
pub struct Survey {
    writer: WriterHandle,
    rules: watch::Receiver<Rules>,
    stage: Arc<Mutex<Stage>>,
    began_new: bool,
}

/// What the operator wants for unrecorded files.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Decision {
    /// Record those of known nodes and logs, and leave the others alone.
    AdoptKnown,
    /// Record those at or below these paths.
    Adopt(Vec<PathBuf>),
    /// Leave all alone.
    Keep,
}

#[derive(Debug)]
pub struct Unrecorded {
    pub file: AggregatedFile,
    /// The pattern produces its name for a node and a log that the manager knows. See also `Stored::began_new`.
    pub is_known: bool,
    pub is_kept: bool,
    root: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    #[error("the manager cannot use its archive; `logd logs` says why")]
    NoArchive,
    #[error("no unrecorded file at or below {} fits logfile", path.display())]
    NoFile { path: PathBuf },
    #[error(transparent)]
    Record(#[from] FileError),
    #[error(transparent)]
    Stage(#[from] files::FileError),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stage {
    /// Before the first survey of a manager that has recorded all that it wrote.
    New,
    /// Before the first survey of a manager that has written files without a record.
    Upgraded,
    /// All unrecorded files are reported.
    Undecided,
    /// Only those with known names are reported, such as the files from a return to a former release.
    Decided,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    stage: Stage,
    /// Such a manager may have replaced another log system with the same names. So a file is known only if logd has
    /// written the times of its lines.
    began_new: bool,
}

impl Survey {
    /// To be called before the manager reads its first node.
    pub(super) fn open(writer: WriterHandle, rules: watch::Receiver<Rules>) -> Self {
        let unreadable = Stored { stage: Stage::Undecided, began_new: true };
        let Stored { stage, began_new } = match std::fs::read(writer.identity.dir().join(STAGE_FILE)) {
            Ok(json) => serde_json::from_slice(&json).unwrap_or(unreadable),
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => unreadable,
            Err(_) if writer.positions.borrow().is_empty() => Stored { stage: Stage::New, began_new: true },
            Err(_) => Stored { stage: Stage::Upgraded, began_new: false },
        };
        let survey = Self { writer, rules, stage: Arc::new(Mutex::new(stage)), began_new };
        // Otherwise a restart before the first survey would look like an upgrade.
        if stage == Stage::New
            && let Err(error) = survey.store(stage)
        {
            tracing::warn!(error = %Chain(&error), "the manager cannot store that it is new");
        }
        survey
    }

    /// Makes the first survey if that is due.
    pub(super) fn run_first(&self) {
        let mut stage = locked(&self.stage);
        if matches!(*stage, Stage::New | Stage::Upgraded) {
            match self.survey_first() {
                Ok(next) => *stage = next,
                Err(SurveyError::NoArchive) => {}
                Err(error) => tracing::error!(error = %Chain(&error), "existing log files cannot be recorded"),
            }
        }
    }

    pub(super) fn update_note(&self, inventory: &Inventory) {
        let stage = locked(&self.stage);
        self.report(*stage, inventory);
    }

    /// The unrecorded files, those with unknown names first.
    pub fn unrecorded(&self) -> Result<Vec<Unrecorded>, SurveyError> {
        self.unrecorded_in(&self.list())
    }

    fn list(&self) -> Inventory {
        let rules = self.rules.borrow().clone();
        Inventory::list(&rules, &self.writer.identity.remaining_former(), &self.writer.ownership)
    }

    fn unrecorded_in(&self, inventory: &Inventory) -> Result<Vec<Unrecorded>, SurveyError> {
        if self.writer.present.borrow().as_ref() != Some(&inventory.present.pattern) {
            return Err(SurveyError::NoArchive);
        }
        let rules = self.rules.borrow().clone();
        let names = self.known_names(&rules);
        let mut found: Vec<Unrecorded> =
            inventory.listings().flat_map(|listing| unrecorded_of(listing, &names)).collect();
        if self.began_new {
            for found in &mut found {
                found.is_known &= time_index::covers_start(found.file.plain_name());
            }
        }
        found.sort_by_key(|found| found.is_known);
        Ok(found)
    }

    /// Returns the number of files that were recorded.
    pub fn decide(&self, decision: &Decision) -> Result<usize, SurveyError> {
        let mut stage = locked(&self.stage);
        let inventory = self.list();
        let mut chosen = self.unrecorded_in(&inventory)?;
        if let Decision::Adopt(paths) = decision {
            if let Some(path) = paths.iter().find(|path| !chosen.iter().any(|found| found.is_below(path))) {
                return Err(SurveyError::NoFile { path: path.clone() });
            }
            chosen.retain(|found| paths.iter().any(|path| found.is_below(path)));
            self.enter(&chosen, decision)?;
        } else {
            // The files of other programs get no entries.
            chosen.retain(|found| found.is_known && !found.is_kept);
            self.enter(&chosen, decision)?;
            *stage = self.store(Stage::Decided)?;
        }
        self.report(*stage, &inventory);
        Ok(if matches!(decision, Decision::Keep) { 0 } else { chosen.len() })
    }

    fn survey_first(&self) -> Result<Stage, SurveyError> {
        let mut found = self.unrecorded()?;
        found.retain(|found| !found.is_kept);
        if !found.iter().all(|found| found.is_known) {
            return self.store(Stage::Undecided);
        }
        self.enter(&found, &Decision::AdoptKnown)?;
        self.store(Stage::Decided)
    }

    fn enter(&self, chosen: &[Unrecorded], decision: &Decision) -> Result<(), FileError> {
        let rules = self.rules.borrow().clone();
        let modes = record::Modes { file: rules.file_mode, dir: rules.dir_mode };
        for Unrecorded { file, root, .. } in chosen {
            let entered = match decision {
                Decision::Keep => record::keep(root, file.plain_name(), modes),
                Decision::AdoptKnown | Decision::Adopt(_) => record::add(root, file.plain_name(), modes),
            };
            entered.map_err(|source| FileError { action: "record", path: file.path.clone(), source })?;
        }
        Ok(())
    }

    fn store(&self, stage: Stage) -> Result<Stage, SurveyError> {
        let json = serde_json::to_vec(&Stored { stage, began_new: self.began_new }).expect("it is a word and a flag");
        files::write_atomic(&self.writer.identity.dir().join(STAGE_FILE), &json, 0o644)?;
        Ok(stage)
    }

    fn report(&self, stage: Stage, inventory: &Inventory) {
        if !self.rules.borrow().changes_files() {
            return self.writer.notes.clear(UNRECORDED);
        }
        let Ok(mut found) = self.unrecorded_in(inventory) else { return };
        found.retain(|found| !found.is_kept && (found.is_known || stage != Stage::Decided));
        if found.is_empty() {
            return self.writer.notes.clear(UNRECORDED);
        }
        let mut named: Vec<_> = found.iter().take(NAMED).map(|found| found.file.path.display().to_string()).collect();
        if found.len() > NAMED {
            named.push(format!("and {} more", found.len() - NAMED));
        }
        let text = format!(
            "these files fit logfile, but are not deleted or compressed until you decide with `logd former-files`: {}",
            named.join(", ")
        );
        self.writer.notes.set(UNRECORDED, &text);
    }

    /// Globs for the names that are configured, or that the manager has ever read.
    fn known_names(&self, rules: &Rules) -> Names {
        let sources = self.writer.positions.borrow().clone();
        Names {
            log: any_of(rules.logs.keys().chain(sources.keys().map(|source| &source.log))),
            node: any_of(rules.nodes.keys().chain(sources.keys().map(|source| &source.node))),
            subcluster: any_of(rules.nodes.values()),
        }
    }
}

impl Unrecorded {
    fn is_below(&self, path: &Path) -> bool {
        self.file.path.starts_with(path)
    }
}

fn unrecorded_of(listing: &Listing, known: &Names) -> Vec<Unrecorded> {
    let pattern = &listing.pattern;
    // Unlike the catalog, a glob is strict about times: it does not match `mail-20261218.bak`.
    let glob = GlobBuilder::new(&as_glob(pattern, known).to_string_lossy()).literal_separator(true).build();
    let known = glob.and_then(|glob| GlobSet::builder().add(glob).build()).unwrap_or_default();
    let mut found = Vec::new();
    for file in &listing.unrecorded {
        let status = record::status(pattern, file);
        // The file may have been adopted or removed since it was listed.
        if status != Status::Recorded && file.path.exists() {
            found.push(Unrecorded {
                is_known: known.is_match(&file.plain),
                is_kept: status == Status::Kept,
                file: file.clone(),
                root: root(pattern),
            });
        }
    }
    found
}

fn any_of<'a>(names: impl Iterator<Item = &'a String>) -> String {
    let names: BTreeSet<&str> = names.map(String::as_str).collect();
    format!("{{{}}}", Vec::from_iter(names).join(","))
}
