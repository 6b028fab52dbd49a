//! Keeps the links of an enabled unit as the `[Install]` section of its changed files asks, so that a boot starts it
//! like on a new machine.
//!
//! Invariant: an enabled unit stays enabled, and any other unit is left alone. So a rollback finds the unit enabled,
//! and restores its former links.

use std::path::Path;

use agent_core::MachinePath;
use agent_machine::systemd::states::show;
use agent_machine::{enabled, systemctl};

/// The keys that make a boot start a unit.
const KEYS: [&str; 3] = ["WantedBy", "RequiredBy", "UpheldBy"];

/// `changed` are the unit files that systemd has just read anew. `installed` are the agent's files among the units.
pub(super) async fn relink_units(units: &[String], changed: &[MachinePath], installed: &[MachinePath]) {
    for (_, unit) in show(units).await {
        let id = unit.get("Id");
        let is_changed = changed.iter().any(|path| is_file_of(path, id) && may_change_links(path));
        // Links that the layers have are the installer's.
        let has_own_link = installed.iter().chain(changed).any(|path| is_link_of(path, id));
        if is_changed && !has_own_link && unit.get("UnitFileState") == "enabled" {
            relink(id).await;
        }
    }
}

/// `reenable` removes the links first, so it runs only if it is going to make new ones.
async fn relink(unit: &str) {
    let is_wanted = systemctl::request(&["cat", unit]).await.is_ok_and(|text| has_target(&text));
    if is_wanted && systemctl::change(&["enable", "--no-reload", unit]).await {
        systemctl::change(&["reenable", unit]).await;
    }
}

/// Whether a path is the file of a unit, or one of its drop-ins.
fn is_file_of(path: &str, unit: &str) -> bool {
    let Some((_, inner)) = path.split_once("/systemd/system/") else { return false };
    let name = inner.split_once(".d/").map_or(inner, |(name, _)| name);
    name == unit || name == enabled::file_of(unit)
}

/// True for a file with an `[Install]` section, and for one that is gone.
fn may_change_links(path: &str) -> bool {
    std::fs::read_to_string(path).ok().is_none_or(|text| text.contains("[Install]"))
}

fn is_link_of(path: &str, unit: &str) -> bool {
    let path = Path::new(path);
    path.ends_with(unit) && path.parent().is_some_and(|directory| !directory.ends_with("systemd/system"))
}

/// Whether the text of a unit and its drop-ins names a unit that starts it. An empty value clears its key.
fn has_target(text: &str) -> bool {
    let settings = || text.lines().filter_map(|line| line.split_once('='));
    KEYS.iter()
        .any(|key| settings().rfind(|(name, _)| name.trim() == *key).is_some_and(|(_, value)| !value.trim().is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_and_links_of_a_unit_differ() {
        for (inner, is_file, is_link) in [
            ("app@1.service", true, false),
            ("app@.service", true, false),
            ("app@.service.d/boot.conf", true, false),
            ("multi-user.target.wants/app@1.service", false, true),
            ("other.service", false, false),
        ] {
            let path = format!("/etc/systemd/system/{inner}");
            assert_eq!(is_file_of(&path, "app@1.service"), is_file, "{inner}");
            assert_eq!(is_link_of(&path, "app@1.service"), is_link, "{inner}");
        }
    }

    #[test]
    fn cleared_key_names_no_target() {
        assert!(has_target("[Install]\nWantedBy=a.target\nWantedBy=\nWantedBy = b.target"));
        assert!(!has_target("[Install]\nWantedBy=a.target\nWantedBy=\n# RequiredBy=b.target"));
    }
}
