//! The node-local files of this machine: where they are, and how the first commands write them.
//!
//! `ecconfigd init`, `ecconfigd join` and `eccfg node enroll` write what the next command needs, so that it
//! works without options.
//!
//! ```text
//! DIR/identity      the node's key, certificate and CA, or a link to them
//! DIR/boot.toml     the servers that the agent follows, and eccfg unless it is given others (0644)
//! DIR/eccfg.toml    the login of root's eccfg, on the first server only (0600)
//! ```
//! Invariants: an existing file is changed only by `--managed` and `--proxy`. None has a secret: `eccfg.toml` names the
//! file that has it.
//!
//! Non-goal: the node's name and subcluster in `boot.toml`. The certificate has both, and a copy would be
//! wrong once the machine is enrolled again.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::os::files::{self, FileError};
use crate::os::toml_keys::{Value, with_keys};
use ec_wire::error::Chain;

/// The default directory of the node-local files.
pub const DEFAULT_CONFIG_DIR: &str = "/etc/eccluster";
/// The environment variable that names another one.
pub const CONFIG_DIR_VARIABLE: &str = "ECCLUSTER_CONFIG";
/// Names within the directory.
pub const IDENTITY: &str = "identity";
pub const BOOT: &str = "boot.toml";
pub const ECCFG: &str = "eccfg.toml";

/// A node's servers, or a user's: small files, of which more than this is a mistake.
const LIMIT_BYTES: u64 = 1 << 20;

/// The directory of this machine's node-local files.
pub fn config_dir() -> PathBuf {
    named_dir().map_or_else(|| DEFAULT_CONFIG_DIR.into(), PathBuf::from)
}

/// The same for a command that writes to it: only root writes to the default directory, so that a cluster that
/// a user tries out leaves the machine as it is.
pub fn writable_config_dir() -> Option<PathBuf> {
    (named_dir().is_some() || nix::unistd::geteuid().is_root()).then(config_dir)
}

fn named_dir() -> Option<OsString> {
    std::env::var_os(CONFIG_DIR_VARIABLE).filter(|dir| !dir.is_empty())
}

/// Writes `boot.toml` with the servers to follow, unless it exists. Returns a note for the user where the file
/// is not the one that the next command needs.
pub fn write_boot(dir: &Path, servers: &[String]) -> Option<String> {
    let servers = Value::from_iter(servers);
    let text =
        format!("# How this node follows the configuration. Never read from a repository.\nservers = {servers}\n");
    write_once(&dir.join(BOOT), &text, 0o644)
}

/// Makes the machine a managed one. Returns a note for the user if that fails.
pub fn set_managed(dir: &Path) -> Option<String> {
    let path = dir.join(BOOT);
    let written = || -> Result<(), FileError> {
        let present = files::read_limited(&path, LIMIT_BYTES)?.unwrap_or_default();
        let text = with_keys(&String::from_utf8_lossy(&present), &[("managed", Some(true.into()))]);
        let text = text.map_err(FileError::io("edit", &path))?;
        files::create_dirs(dir, 0o755)?;
        files::write_atomic(&path, text.as_bytes(), 0o644)
    };
    written().err().map(|error| format!("this machine is not managed: {}", Chain(&error)))
}

/// Writes `eccfg.toml` with the login of `username`, whose password is in `password_file`.
pub fn write_login(dir: &Path, username: &str, password_file: &Path) -> Option<String> {
    let text = format!(
        "# The login of eccfg on this machine, for those who may read this file.\nusername = {}\npassword_file = {}\n",
        Value::from(username),
        Value::from(&*password_file.to_string_lossy())
    );
    write_once(&dir.join(ECCFG), &text, 0o600)
}

fn write_once(path: &Path, text: &str, mode: u32) -> Option<String> {
    let written = || -> Result<Option<String>, FileError> {
        match files::read_limited(path, LIMIT_BYTES)? {
            Some(present) if present == text.as_bytes() => Ok(None),
            Some(_) => Ok(Some(format!(
                "{} exists and was kept; check that its `servers` has a server of this cluster",
                path.display()
            ))),
            None => {
                files::create_dirs(path.parent().unwrap_or(Path::new("/")), 0o755)?;
                files::write_atomic(path, text.as_bytes(), mode).map(|()| None)
            }
        }
    };
    // The command itself has succeeded, and options replace the file.
    written().unwrap_or_else(|error| Some(Chain(&error).to_string()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use config_documents::load_local;
    use config_documents::schema::boot::Boot;
    use config_documents::schema::eccfg::Eccfg;

    #[test]
    fn files_are_valid_and_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("etc/eccluster");
        let servers = ["https://localhost:2027".to_owned(), "https://n1.example:2027".to_owned()];
        assert_eq!(write_boot(&config, &servers), None);
        assert_eq!(load_local::<Boot>(&config.join(BOOT)).unwrap().unwrap().servers, servers);
        assert_eq!(write_boot(&config, &servers), None, "the same file again");
        assert!(write_boot(&config, &servers[..1]).unwrap().contains("boot.toml exists and was kept"));
        assert_eq!(load_local::<Boot>(&config.join(BOOT)).unwrap().unwrap().servers, servers);

        assert_eq!(write_login(&config, "admin", Path::new("/data/it's \"here\"")), None);
        let login = load_local::<Eccfg>(&config.join(ECCFG)).unwrap().unwrap();
        assert_eq!(login.password_file.unwrap(), Path::new("/data/it's \"here\""));
        let mode = std::fs::metadata(config.join(ECCFG)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn unwritable_directory_is_a_note() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let note = write_boot(&file.path().join("etc"), &[]).unwrap();
        assert!(note.contains(&*file.path().to_string_lossy()), "{note}");
    }
}
