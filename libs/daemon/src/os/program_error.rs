//! Why a program that was run to its end did not do its work.

use std::io;
use std::process::Output;

/// A program did not do its work.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    /// It did not start, or its pipes failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The first line that it wrote to stderr.
    #[error("{0}")]
    Failed(String),
    #[error("it ended with {0} and no message")]
    Silent(std::process::ExitStatus),
}

/// An error unless the program succeeded.
pub fn succeeded(output: &Output) -> Result<(), ProgramError> {
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(match stderr.lines().next() {
        Some(line) => ProgramError::Failed(line.trim_start_matches("error: ").to_owned()),
        None => ProgramError::Silent(output.status),
    })
}
