//! `logd former-files`.

use std::path::PathBuf;

use clap::Args;
use ec_daemon::command_line::Failure;
use ec_daemon::control::call;

use super::print;
use super::print_lines::make_visible;
use crate::control::messages::{FormerFile, FormerFilesAnswer, PROGRAM};
use crate::manager::survey::Decision;

/// List, adopt or keep files that match `logfile` but that this log manager has no record of
///
/// A manager compresses and deletes only recorded files. A file is "known" if its name has a node and a log that the
/// manager knows. If the manager has recorded its files from the start, the file must also have been created by logd.
/// An "unknown" file may belong to another program.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  logd former-files
  logd former-files --adopt
  logd former-files --adopt /var/log/removed-node")]
pub struct FormerFiles {
    /// Record the known files, or all files at or below these paths. Retention then deletes them
    #[arg(long, value_name = "PATH", num_args = 0..)]
    adopt: Option<Vec<PathBuf>>,
    /// Leave all listed files alone, and clear the finding
    #[arg(long, conflicts_with = "adopt")]
    keep: bool,
}

impl FormerFiles {
    pub async fn run(self, json: bool) -> Result<(), Failure> {
        let decision = serde_json::to_value(self.decision()?).map_err(|error| Failure::of(&error).usage())?;
        let answer = call(PROGRAM, "former-files", decision).await?;
        if json {
            return print(&format!("{answer}\n"));
        }
        let answer: FormerFilesAnswer = serde_json::from_value(answer)
            .map_err(|error| Failure::new(format!("the daemon sent a malformed response: {error}")))?;
        if self.adopt.is_some() {
            print(&format!("Files adopted: {}\n", answer.adopted))?;
        }
        print(&format!("Files left alone: {}\n", answer.unrecorded))?;
        answer.files.iter().try_for_each(print_file)?;
        match answer.unrecorded.saturating_sub(answer.files.len()) {
            0 => Ok(()),
            more => print(&format!("and {more} more\n")),
        }
    }

    fn decision(&self) -> std::io::Result<Option<Decision>> {
        Ok(match self.adopt.as_deref() {
            None => self.keep.then_some(Decision::Keep),
            Some([]) => Some(Decision::AdoptKnown),
            Some(paths) => Some(Decision::Adopt(paths.iter().map(std::path::absolute).collect::<Result<_, _>>()?)),
        })
    }
}

fn print_file(file: &FormerFile) -> Result<(), Failure> {
    let state = match file {
        FormerFile { kept: true, .. } => "kept",
        FormerFile { known: true, .. } => "known",
        _ => "unknown",
    };
    let mut path = Vec::new();
    make_visible(file.path.as_os_str().as_encoded_bytes(), &mut path);
    print(&format!("{state:8} {}\n", String::from_utf8_lossy(&path)))
}
