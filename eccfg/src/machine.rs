//! What this machine's node-local files offer to commands that have no settings of their own: servers, the
//! CA, and on the first server a login.
//!
//! They come after every other source, so options, environment, the user's file and a working copy stay in
//! effect. The login is offered to the machine's own cluster only, whose CA is beside it: a working copy of
//! another cluster on the same machine never receives it.

use std::fs::File;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use config_documents::load_local;
use config_documents::schema::boot::Boot;
use ec_daemon::identity::Fingerprint;
use ec_daemon::os::files;
use ec_daemon::os::node_files::{BOOT, ECCFG};
use ec_wire::ServerUrl;

use crate::environment::Environment;
use crate::error::{CommandError, LOST_PASSWORD};
use crate::settings::{Login, Secret, Settings, SettingsError, StoredPassword};

/// The servers in the machine's `eccfg.toml`, else those in `boot.toml`.
pub(crate) fn servers(environment: &Environment) -> Result<Vec<ServerUrl>, CommandError> {
    let named = own_file(environment).map(|file| Settings::servers_of_file(&file)).transpose()?.unwrap_or_default();
    if !named.is_empty() {
        return Ok(named);
    }
    let boot = load_local::<Boot>(&environment.machine_config().join(BOOT)).map_err(SettingsError::File)?;
    let servers = boot.unwrap_or_default().servers;
    Ok(servers.iter().map(|url| url.parse()).collect::<Result<_, _>>().map_err(SettingsError::ServerUrl)?)
}

/// The CA of the machine's cluster. Every user may read it, unlike the node's key.
pub(crate) fn ca_pem(environment: &Environment) -> Option<String> {
    std::fs::read_to_string(environment.identity().join("ca.pem")).ok()
}

/// The user name and login in the machine's `eccfg.toml`, for a connection that trusts `ca_pem`.
pub(crate) fn login(environment: &Environment, ca_pem: &str) -> Result<Option<(Option<String>, Login)>, CommandError> {
    let own = self::ca_pem(environment).map(|pem| Fingerprint::of_pem_bundle(&pem)).unwrap_or_default();
    let trusted = Fingerprint::of_pem_bundle(ca_pem);
    let Some(file) = own_file(environment).filter(|_| own.iter().any(|ca| trusted.contains(ca))) else {
        return Ok(None);
    };
    let settings = Settings::of_file(&file).map_err(|error| match error {
        SettingsError::Read { .. } | SettingsError::EmptySecret { .. } => {
            CommandError::caused_by("the login of this machine is missing", error).or_hint(LOST_PASSWORD)
        }
        error => error.into(),
    })?;
    Ok(Some((settings.username, settings.login)))
}

/// The machine's `eccfg.toml`, if there is one that this user may read.
fn own_file(environment: &Environment) -> Option<PathBuf> {
    let path = environment.machine_config().join(ECCFG);
    File::open(&path).is_ok().then_some(path)
}

/// Replaces a changed password where eccfg would read the old one at its next call. Returns the files that
/// cannot be changed.
pub(crate) fn replace_password(environment: &Environment, old: &str, new: &Secret) -> Vec<PathBuf> {
    let user_file = environment.user_config().filter(|path| path.exists());
    let mut stale = Vec::new();
    for file in user_file.into_iter().chain(own_file(environment)) {
        match Settings::stored_password(&file) {
            Some(StoredPassword::InFile(path, password)) if password.expose() == old => {
                stale.extend(replace(&path, new).is_err().then_some(path));
            }
            Some(StoredPassword::Inline(password)) if password.expose() == old => stale.push(file),
            _ => {}
        }
    }
    stale
}

/// Writes a password that was reset where eccfg of this machine would read the old one.
pub(crate) fn store_password(environment: &Environment, username: &str, new: &Secret) {
    let Some(file) = own_file(environment) else { return };
    let Some(path) = Settings::password_file_of(&file, username) else { return };
    let stored = if path.exists() {
        replace(&path, new)
    } else {
        // A restore does not bring the file back.
        files::write_atomic(&path, format!("{}\n", new.expose()).as_bytes(), 0o600).map_err(Into::into)
    };
    if let Err(error) = stored {
        tracing::warn!("{} still has the old password: {error}", path.display());
    }
}

/// The new file has the owner and permissions of the old one. Links are followed, not replaced.
fn replace(path: &Path, new: &Secret) -> Result<(), Box<dyn std::error::Error>> {
    let path = std::fs::canonicalize(path)?;
    let before = std::fs::metadata(&path)?;
    files::write_atomic(&path, format!("{}\n", new.expose()).as_bytes(), before.permissions().mode() & 0o777)?;
    chown(&path, Some(before.uid()), Some(before.gid()))?;
    Ok(())
}
