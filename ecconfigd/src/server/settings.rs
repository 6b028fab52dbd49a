//! Reads `ecconfigd.toml`, and keeps the URLs in it from other users.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use config_documents::schema::ecconfigd::Ecconfigd;
use config_documents::{LocalError, load_local};

use crate::setup::data_dir::CONFIG_FILE;

const OTHERS: u32 = 0o007;

/// The URL of a webhook, a heartbeat or a proxy is a credential. A file that has one loses the permissions of other users.
pub(super) fn load(data: &Path) -> Result<Option<Ecconfigd>, LocalError> {
    let path = data.join(CONFIG_FILE);
    let settings = load_local::<Ecconfigd>(&path)?;
    let has_url = |set: &Ecconfigd| set.webhook.is_some() || set.heartbeat.is_some() || set.outbound.proxy.is_some();
    if settings.as_ref().is_some_and(has_url)
        && let Err(error) = close(&path)
    {
        tracing::warn!(path = %path.display(), %error, "all users can read the URLs in this file");
    }
    Ok(settings)
}

fn close(path: &Path) -> std::io::Result<()> {
    let mode = path.metadata()?.permissions().mode();
    if mode & OTHERS == 0 {
        return Ok(());
    }
    std::fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn file_with_a_url_is_closed() {
        let data = tempfile::tempdir().unwrap();
        let path = data.path().join(CONFIG_FILE);
        for (text, mode) in [("log = 'info'", 0o644), ("[outbound]\nproxy = 'http://proxy.example:3128'", 0o640)] {
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
            load(data.path()).unwrap();
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, mode, "{text}");
        }
    }
}
