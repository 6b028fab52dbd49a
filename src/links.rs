//! `eccluster install-links`: creates a symbolic link for each program, so that it can be called by its own
//! name.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::PROGRAMS;

/// Create a link in DIR for every program of this binary
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The directory of the links; created if it does not exist
    dir: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Prints each link, or the path that could not be created.
pub(crate) fn main(options: &Options) -> ExitCode {
    match install(&options.dir) {
        Ok(links) => {
            print("links", &links, options.json);
            ExitCode::SUCCESS
        }
        Err((path, cause)) => refuse(&path, &cause),
    }
}

/// Prints what was created; with `json` as an object with one key.
pub(crate) fn print(key: &str, paths: &[PathBuf], json: bool) {
    let mut out = io::stdout().lock();
    let _ = if json {
        let paths: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
        writeln!(out, "{}", serde_json::json!({ key: paths }))
    } else {
        paths.iter().try_for_each(|path| writeln!(out, "{}", path.display()))
    };
}

/// Prints what could not be created.
pub(crate) fn refuse(path: &Path, cause: &io::Error) -> ExitCode {
    let mut err = io::stderr();
    let _ = writeln!(err, "error: cannot make {}: {cause}", path.display());
    if cause.kind() == io::ErrorKind::AlreadyExists {
        let _ = writeln!(err, "hint: another file has that name; move it away, or name another directory");
    }
    ExitCode::FAILURE
}

/// Creates the links to this binary.
pub(crate) fn install(dir: &Path) -> Result<Vec<PathBuf>, (PathBuf, io::Error)> {
    let binary = std::env::current_exe().map_err(|cause| (dir.to_owned(), cause))?;
    create(dir, &binary)
}

/// Creates links to a binary. Existing links to it are kept; a file that is not a link is never replaced.
pub(crate) fn create(dir: &Path, binary: &Path) -> Result<Vec<PathBuf>, (PathBuf, io::Error)> {
    std::fs::create_dir_all(dir).map_err(|cause| (dir.to_owned(), cause))?;
    let link = |name: &str| {
        let path = dir.join(name);
        point(&path, binary).map_err(|cause| (path.clone(), cause))?;
        Ok(path)
    };
    PROGRAMS.iter().map(|program| link(program.name)).collect()
}

fn point(path: &Path, binary: &Path) -> io::Result<()> {
    match std::fs::read_link(path) {
        Ok(target) if target == binary => return Ok(()),
        // A link to an earlier location of the binary. Files that are not links make `symlink` fail below.
        Ok(_) => std::fs::remove_file(path)?,
        Err(_) => {}
    }
    std::os::unix::fs::symlink(binary, path)
}
