//! Has systemd-tmpfiles make the declared directories that a reboot removes. The agent itself starts too late for that,
//! because the units of services do not wait for it.

use std::path::{Path, PathBuf};

use config_documents::schema::prerequisites::Directory;
use ec_daemon::os::files::{self, FileError};

const DIRECTORY: &str = "/etc/tmpfiles.d";
const HEADER: &str = "# Written by the agent of eccluster, from `directories` in services.toml.\n";

/// Returns the file for the directories of a service that a reboot removes. `None` without any.
pub fn text_for(directories: &[Directory]) -> Option<String> {
    let mut lines = String::new();
    for directory in directories {
        // The format cannot express such a path, so only the agent makes it.
        if directory.path.contains(char::is_control) {
            continue;
        }
        lines.push_str(&line(&directory.path, directory.owner.as_deref(), directory.mode.map(|mode| mode.0)));
    }
    (!lines.is_empty()).then(|| format!("{HEADER}{lines}"))
}

pub fn write(service: &str, text: &str) -> Result<(), FileError> {
    let path = path_of(service);
    if std::fs::read_to_string(&path).is_ok_and(|present| present == text) {
        return Ok(());
    }
    files::create_dirs(Path::new(DIRECTORY), 0o755)?;
    files::write_atomic(&path, text.as_bytes(), 0o644)
}

pub fn remove(service: &str) -> Result<(), FileError> {
    let path = path_of(service);
    if path.exists() { files::remove(&path) } else { Ok(()) }
}

/// The first file that names a directory counts. This one sorts last, so that a package's directory keeps what the service
/// does not declare.
fn path_of(service: &str) -> PathBuf {
    Path::new(DIRECTORY).join(format!("zz-eccluster-{service}.conf"))
}

/// See `tmpfiles.d(5)`. Without an age, nothing in the directory is ever cleaned up.
fn line(path: &str, owner: Option<&str>, mode: Option<u32>) -> String {
    let path = field(&path.replace('%', "%%"));
    let mode = mode.map_or("-".to_owned(), |mode| format!("{mode:04o}"));
    let owner = owner.unwrap_or_default();
    let (user, group) = owner.split_once(':').unwrap_or((owner, ""));
    format!("d {path} {mode} {} {}\n", field(user), field(group))
}

/// Returns a text as one field, or the dash that stands for the default.
fn field(text: &str) -> String {
    if text.is_empty() {
        return "-".to_owned();
    }
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_has_only_what_is_declared() {
        assert_eq!(line("/run/app", Some("app:adm"), Some(0o750)), "d \"/run/app\" 0750 \"app\" \"adm\"\n");
        assert_eq!(line("/run/app", Some(":adm"), None), "d \"/run/app\" - - \"adm\"\n");
    }

    #[test]
    fn odd_path_stays_one_field() {
        assert_eq!(line("/run/a b%m\"\\c", None, None).trim_end(), r#"d "/run/a b%%m\"\\c" - - -"#);
    }
}
