//! How an import writes its documents, and what it prints.

use std::path::{Path, PathBuf};

use crate::error::{CommandError, FAILED};
use crate::output::Ui;

pub struct Outcome {
    pub written: Vec<PathBuf>,
    pub notes: Vec<String>,
    /// What `--verify` has found.
    pub differences: Option<Vec<String>>,
}

impl Outcome {
    /// Returns the exit status.
    pub fn show(&self, ui: &mut Ui) -> Result<u8, CommandError> {
        let status = if self.differences.as_ref().is_some_and(|found| !found.is_empty()) { FAILED } else { 0 };
        let written: Vec<String> = self.written.iter().map(|path| path.display().to_string()).collect();
        if ui.json() {
            let mut document = serde_json::json!({ "written": written, "notes": self.notes });
            if let Some(differences) = &self.differences {
                document["differences"] = differences.clone().into();
            }
            ui.json_document(&document)?;
            return Ok(status);
        }
        for path in &written {
            ui.progress(format!("Writing  {path}"))?;
        }
        self.notes.iter().for_each(|note| ui.note(note));
        if written.is_empty() {
            ui.note("these files configure nothing of the cluster");
        }
        if let Some(differences) = &self.differences {
            for difference in differences {
                ui.line(format!("Differs  {difference}"))?;
            }
            ui.line(format!("Differences from ansible-inventory: {}", differences.len()))?;
        }
        Ok(status)
    }
}

pub fn refuse_existing(paths: &[PathBuf], force: bool) -> Result<(), CommandError> {
    let in_the_way: Vec<String> =
        paths.iter().filter(|path| path.exists()).map(|path| path.display().to_string()).collect();
    if !in_the_way.is_empty() && !force {
        return Err(CommandError::Conflict {
            message: "these documents exist; nothing was written".into(),
            paths: in_the_way,
            hint: Some("--force replaces them, --to DIR writes elsewhere".into()),
        });
    }
    Ok(())
}

pub fn store(files: Vec<(PathBuf, String)>) -> Result<Vec<PathBuf>, CommandError> {
    for (path, text) in &files {
        let io = |source| CommandError::io("write", path, source);
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent).map_err(io)?;
        }
        std::fs::write(path, text).map_err(io)?;
    }
    Ok(files.into_iter().map(|(path, _)| path).collect())
}

pub fn read(path: &Path) -> Result<String, CommandError> {
    ec_daemon::os::files::read_text(path).map_err(|source| CommandError::io("read", path, source))
}
