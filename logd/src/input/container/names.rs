//! The name of the container that writes a file. It comes from the runtime's files, so logd needs no runtime's socket.
//!
//! ```text
//! containers/ID/ID-json.log                   Docker: `Name` in config.v2.json beside the file
//! overlay-containers/ID/userdata/ctr.log      Podman: `names` in overlay-containers/containers.json
//! pods/NAMESPACE_POD_UID/NAME/0.log           Kubernetes
//! containers/POD_NAMESPACE_NAME-ID.log        its links
//! ```

use std::path::Path;

use ec_daemon::os::files::read_limited;
use serde_json::Value;

/// Podman's list has about a kilobyte for each container.
const MAX_JSON_BYTES: u64 = 16 << 20;
const ID_DIGITS: usize = 64;

/// Blocks on the disk.
pub(super) fn of_file(path: &Path) -> Option<String> {
    let dir = path.parent()?;
    match path.file_stem()?.to_str()? {
        "ctr" => of_podman(dir.parent()?),
        stem if stem.ends_with("-json") => of_docker(dir),
        stem if stem.parse::<u32>().is_ok() => Some(dir.file_name()?.to_str()?.into()),
        stem => of_link(stem),
    }
}

fn of_docker(dir: &Path) -> Option<String> {
    let config = read_json(&dir.join("config.v2.json"))?;
    Some(config["Name"].as_str()?.trim_start_matches('/').into())
}

fn of_podman(dir: &Path) -> Option<String> {
    let id = dir.file_name()?.to_str()?;
    // The second list has the containers that were started with `--rm`.
    ["containers.json", "volatile-containers.json"].into_iter().find_map(|list| {
        let containers = read_json(&dir.with_file_name(list))?;
        let container = containers.as_array()?.iter().find(|container| container["id"] == id)?;
        Some(container["names"][0].as_str()?.into())
    })
}

fn of_link(stem: &str) -> Option<String> {
    let (name, id) = stem.splitn(3, '_').nth(2)?.rsplit_once('-')?;
    (id.len() == ID_DIGITS).then(|| name.into())
}

fn read_json(path: &Path) -> Option<Value> {
    // Opening a pipe would block.
    if !path.is_file() {
        return None;
    }
    serde_json::from_slice(&read_limited(path, MAX_JSON_BYTES).ok()??).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn each_runtime_names_its_containers() {
        let dir = tempfile::tempdir().unwrap();
        let list = r#"[{"id":"ab","names":["db"]},{"id":"cd","names":["my-web"]}]"#;
        std::fs::write(dir.path().join("volatile-containers.json"), list).unwrap();
        std::fs::write(dir.path().join("config.v2.json"), r#"{"Name":"/my-web"}"#).unwrap();
        let link = format!("shop-1_default_my-web-{}.log", "a".repeat(64));
        for file in ["cd-json.log", "cd/userdata/ctr.log", "default_shop_1/my-web/0.log", &link] {
            assert_eq!(of_file(&dir.path().join(file)).as_deref(), Some("my-web"), "{file}");
        }
        assert_eq!(of_file(&dir.path().join("app.log")), None);
    }
}
