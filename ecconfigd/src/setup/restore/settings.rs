//! Brings back the settings of a backup's servers, as far as they apply on this machine.
//!
//! Invariants: the restored `ecconfigd.toml` is valid. Whatever is left out is named, and no value is printed, since
//! the URL of a webhook or a proxy may be a secret.

use std::collections::BTreeMap;
use std::path::Path;

use config_documents::load_local;
use config_documents::schema::ecconfigd::Ecconfigd;
use ec_daemon::identity::check_node_name;
use ec_daemon::os::files;
use toml::{Table, Value};

use super::{RestoreError, content};
use crate::setup::data_dir::{CONFIG_FILE, FORMER_SETTINGS_DIR};

/// The command line gives these.
const ADDRESSES: [&str; 2] = ["listen", "advertise"];
/// The work that any server does for the whole cluster, each with the tables that it needs.
const DUTIES: [&[&str]; 4] = [&["backup"], &["webhook", "outbound"], &["heartbeat", "outbound"], &["oidc", "outbound"]];
/// The keys that name a file which no backup has.
const FILES: [&str; 7] =
    ["passphrase_file", "secret_file", "ca", "extra_ca", "proxy_password_file", "certificate_file", "key_file"];

#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub restored: Vec<String>,
    pub left_out: Vec<String>,
}

/// Adds to the new `ecconfigd.toml` of `node`. `writer` is the server that has made the backup.
pub(super) fn restore(
    data: &Path,
    texts: &BTreeMap<String, String>,
    node: &str,
    writer: &str,
) -> Result<Outcome, RestoreError> {
    let mut outcome = Outcome::default();
    if texts.is_empty() {
        let what = "the schedule of backups, the webhook and all else in ecconfigd.toml: this backup has no settings";
        outcome.left_out.push(what.to_owned());
    }
    let saved = |server: &str| data.join(FORMER_SETTINGS_DIR).join(format!("{server}.toml"));
    let mut servers = Vec::new();
    for (server, text) in texts {
        check_node_name(server).map_err(content)?;
        files::create_dirs(&data.join(FORMER_SETTINGS_DIR), 0o700)?;
        files::write_atomic(&saved(server), text.as_bytes(), 0o600)?;
        let is_valid = load_local::<Ecconfigd>(&saved(server)).is_ok();
        match text.trim_start_matches('\u{feff}').parse::<Table>().ok().filter(|_| is_valid) {
            Some(table) => servers.push((server.as_str(), table)),
            None => outcome.left_out.push(format!("{}, which is invalid", saved(server).display())),
        }
    }
    servers.sort_by_key(|(server, _)| (*server != node, *server != writer));
    let chosen = choose(data, &servers);
    for (server, table) in &servers {
        let others =
            table.iter().filter(|(key, value)| !ADDRESSES.contains(&key.as_str()) && chosen.get(*key) != Some(value));
        for (key, _) in others {
            let why = obstacle(data, table, key).unwrap_or_else(|| "the settings of another server count".to_owned());
            outcome.left_out.push(format!("{key} of {}: {why}", saved(server).display()));
        }
    }
    outcome.restored = chosen.keys().cloned().collect();
    if !chosen.is_empty() {
        let path = data.join(CONFIG_FILE);
        let addresses = files::read_text(&path).map_err(|source| RestoreError::Io { path: path.clone(), source })?;
        files::write_atomic(&path, format!("{addresses}\n{chosen}").as_bytes(), 0o600)?;
    }
    Ok(outcome)
}

/// The settings of the first server, and each duty of the first one from which it applies here.
fn choose(data: &Path, servers: &[(&str, Table)]) -> Table {
    let Some((_, first)) = servers.first() else { return Table::new() };
    let mut chosen = first.clone();
    chosen.retain(|key, _| !ADDRESSES.contains(&key) && obstacle(data, first, key).is_none());
    for keys in DUTIES {
        let applies = |table: &&Table| table.contains_key(keys[0]) && obstacle(data, table, keys[0]).is_none();
        if let Some(table) = servers.iter().map(|(_, table)| table).find(applies) {
            let former = chosen.get("outbound").cloned();
            chosen.extend(table.clone().into_iter().filter(|(key, _)| keys.contains(&key.as_str())));
            if let (Some(former), Some(outbound)) = (former, chosen.get_mut("outbound")) {
                keep_hosts(&former, outbound);
            }
        }
    }
    chosen
}

/// Two duties may come from different servers, and each is invalid without its host.
fn keep_hosts(former: &Value, outbound: &mut Value) {
    let Some(hosts) = outbound.get_mut("hosts").and_then(Value::as_array_mut) else { return };
    for host in former.get("hosts").and_then(Value::as_array).into_iter().flatten() {
        if !hosts.contains(host) {
            hosts.push(host.clone());
        }
    }
}

/// Why a key of a server's settings cannot work on this machine.
fn obstacle(data: &Path, settings: &Table, key: &str) -> Option<String> {
    let alone = [key];
    let keys = DUTIES.into_iter().find(|keys| keys[0] == key).unwrap_or(&alone);
    let mut needed = Vec::new();
    for table in keys.iter().filter_map(|key| settings.get(*key)) {
        let path = |name| table.get(name).and_then(Value::as_str).map(Path::new);
        needed.extend(FILES.into_iter().filter_map(path));
        // The server creates the directory itself, but it must not stand in for a file system that is not mounted.
        needed.extend(path("directory").and_then(Path::parent));
    }
    let missing = needed.into_iter().map(|path| data.join(path)).find(|path| !path.exists())?;
    Some(format!("{} is missing on this machine", missing.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEBHOOK: &str = "[outbound]\nhosts = [\"hooks.example\"]\n[webhook]\nurl = \"https://hooks.example/T0P\"\nsecret_file = \"key\"\n";

    fn restored(has_key: bool) -> (Ecconfigd, Outcome) {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(CONFIG_FILE), "listen = \"127.0.0.1:1\"\n").unwrap();
        if has_key {
            std::fs::write(dir.path().join("key"), "").unwrap();
        }
        let texts = [("n1", WEBHOOK), ("n2", "listen = \"127.0.0.1:2\"\nlog = \"warn\"\n"), ("n3", "nonsense = 1")];
        let texts = texts.map(|(node, text)| (node.to_owned(), text.to_owned())).into();
        let outcome = restore(dir.path(), &texts, "n2", "n1").unwrap();
        (load_local(&dir.path().join(CONFIG_FILE)).unwrap().unwrap(), outcome)
    }

    #[test]
    fn webhook_of_another_server_is_restored() {
        let (settings, outcome) = restored(true);
        assert_eq!((settings.listen[0].port, settings.log.as_deref()), (1, Some("warn")));
        assert!(settings.webhook.is_some());
        assert!(matches!(&outcome.left_out[..], [only] if only.ends_with("n3.toml, which is invalid")), "{outcome:?}");
    }

    #[test]
    fn webhook_without_its_key_is_named() {
        let (settings, outcome) = restored(false);
        let named = outcome.left_out.join("\n");
        assert!(settings.webhook.is_none());
        assert!(
            named.contains("webhook of ") && named.contains("/key is missing") && !named.contains("T0P"),
            "{named}"
        );
    }
}
