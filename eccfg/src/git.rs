//! The machine's own git, for repositories that are not ours. Only git reads every kind of them.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::error::CommandError;

pub(crate) fn command(dir: &Path) -> Command {
    let mut command = Command::new("git");
    command.current_dir(dir).stdin(Stdio::inherit());
    // Set by git itself around hooks and aliases; they would name another repository.
    for variable in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY", "GIT_COMMON_DIR"] {
        command.env_remove(variable);
    }
    command
}

/// Returns the standard output. If git fails, the error has `failure` and git's messages. Blocks.
pub(crate) fn output(mut command: Command, failure: &str) -> Result<Vec<u8>, CommandError> {
    let output = command.output().map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => {
            CommandError::failed("this command needs git, which is not installed").or_hint("install the package git")
        }
        _ => CommandError::caused_by("git could not be started", error),
    })?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let mistakes = said.lines().map(str::trim_end).filter(|line| !line.is_empty()).map(str::to_owned).collect();
    Err(CommandError::Refused { message: failure.to_owned(), mistakes, hint: None })
}

/// The same as text, without the white space at its end.
pub(crate) fn text(command: Command, failure: &str) -> Result<String, CommandError> {
    Ok(String::from_utf8_lossy(&output(command, failure)?).trim_end().to_owned())
}
