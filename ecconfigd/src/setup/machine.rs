//! The machine of a new server: the addresses at which it is reached, and the settings that programs on it read.

use std::path::Path;
use std::{fs, io};

use config_documents::schema::values::{Host, HostPort};
use ec_daemon::enroll::installed_units;
use ec_daemon::identity::{self, Ca, DEFAULT_VALIDITY, Identity, IdentityError, KeyRequest, NodeCert, NodeRole};
use ec_daemon::os::{files, node_files};
use ec_wire::error::Chain;
use ec_wire::text::shell_word;
use ecconfigd_replica::entry::NodeName;

use super::data_dir::{CONFIG_FILE, IDENTITY_DIR};

/// Validates the name of a new server. The error is the reason why it is not allowed.
pub(crate) fn node_name(text: &str) -> Result<NodeName, String> {
    identity::check_node_name(text).map_err(|error| error.to_string())?;
    text.parse::<NodeName>().map_err(|error| error.to_string())
}

/// The host's name, if a certificate can contain it. Where it cannot, the certificate is issued without it.
pub(crate) fn host_name() -> Option<String> {
    let name = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    name.filter(|name| name.parse::<Host>().is_ok())
}

/// The address at which others reach the node: `advertise` if given, else the first listen address; for a
/// wildcard the host's name. `None` without any address.
pub(crate) fn advertised(listen: &[HostPort], advertise: Option<&HostPort>) -> Option<HostPort> {
    if let Some(advertise) = advertise {
        return Some(advertise.clone());
    }
    let first = listen.first()?;
    match &first.host {
        Host::Ip(ip) if ip.is_unspecified() => {
            let host = host_name().and_then(|name| name.parse().ok()).unwrap_or(Host::Name("localhost".into()));
            Some(HostPort { host, port: first.port })
        }
        _ => Some(first.clone()),
    }
}

/// A new key, with a voter's certificate for these addresses and the host's name.
pub(crate) fn issue_identity<'a>(
    ca: &Ca,
    node: &str,
    subcluster: &str,
    addresses: impl Iterator<Item = &'a HostPort>,
) -> Result<Identity, IdentityError> {
    let key = KeyRequest::generate(node)?;
    let mut certificate = NodeCert::new(node, subcluster, NodeRole::Voter);
    for address in addresses.map(ToString::to_string).chain(host_name()) {
        certificate = certificate.with_address(&address);
    }
    let chain = ca.issue(key.csr_pem(), &certificate, DEFAULT_VALIDITY)?;
    key.into_identity(&chain.pem, &chain.ca_pem)
}

/// The URL at which programs on this machine reach the server, whatever its name resolves to.
pub(crate) fn local_url(listen: &[HostPort]) -> Option<String> {
    listen.first().map(|first| match &first.host {
        Host::Ip(ip) if ip.is_unspecified() => format!("https://localhost:{}", first.port),
        _ => format!("https://{first}"),
    })
}

/// The command that starts the server of a data directory.
pub(crate) fn run_command(data: &Path) -> String {
    let units = installed_units::server_command(&node_files::config_dir(), data);
    units.unwrap_or_else(|| format!("ecconfigd run --data {}", shell_word(&data.to_string_lossy())))
}

pub(crate) fn write_config(
    data: &Path,
    listen: &[HostPort],
    advertise: Option<&HostPort>,
) -> Result<(), files::FileError> {
    let quoted = |address: &HostPort| toml::Value::String(address.to_string()).to_string();
    let listen = match listen {
        [one] => quoted(one),
        several => format!("[{}]", several.iter().map(quoted).collect::<Vec<_>>().join(", ")),
    };
    let mut text = format!(
        "# Settings of ecconfigd on this machine. Limits and their defaults: docs/reference/ecconfigd-toml.md.\n\n\
         listen = {listen}\n"
    );
    if let Some(advertise) = advertise {
        text.push_str(&format!("advertise = {}        # where the others reach this server\n", quoted(advertise)));
    }
    files::write_atomic(&data.join(CONFIG_FILE), text.as_bytes(), 0o600)
}

/// Writes what the agent and eccfg on this machine need. Returns notes for the user.
pub(crate) fn write_node_files(config: &Path, data: &Path, servers: &[String]) -> Vec<String> {
    link_identity(&config.join(node_files::IDENTITY), &data.join(IDENTITY_DIR));
    node_files::write_boot(config, servers).into_iter().collect()
}

/// Links the default location of a node's identity to this one. An existing link or directory is kept, a
/// dangling link is replaced. Errors are only logged: the cluster itself has been created.
pub fn link_identity(link: &Path, identity: &Path) {
    let linked = || -> Result<(), files::FileError> {
        match fs::symlink_metadata(link) {
            Ok(found) if !found.file_type().is_symlink() || fs::metadata(link).is_ok() => return Ok(()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Ok(()),
            _ => {}
        }
        if let Some(parent) = link.parent() {
            files::create_dirs(parent, 0o755)?;
        }
        let target = fs::canonicalize(identity).unwrap_or_else(|_| identity.to_owned());
        files::symlink_atomic(&target, link)
    };
    if let Err(error) = linked() {
        tracing::warn!(link = %link.display(), error = %Chain(&error), "the identity is not linked to its default location");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn identity_link_is_kept_unless_dangling() {
        let dir = tempfile::tempdir().unwrap();
        let (one, two, link) = (dir.path().join("one"), dir.path().join("two"), dir.path().join("etc/identity"));
        fs::create_dir(&one).unwrap();
        fs::create_dir(&two).unwrap();
        link_identity(&link, &one);
        assert_eq!(fs::canonicalize(&link).unwrap(), fs::canonicalize(&one).unwrap());
        link_identity(&link, &two);
        assert_eq!(fs::canonicalize(&link).unwrap(), fs::canonicalize(&one).unwrap(), "kept");
        fs::remove_dir(&one).unwrap();
        link_identity(&link, &two);
        assert_eq!(fs::canonicalize(&link).unwrap(), fs::canonicalize(&two).unwrap(), "replaced");
    }
}
