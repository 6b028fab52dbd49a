//! Recognises systemd's units, their drop-ins, and Podman's quadlets. `systemctl show` gives their settings to every user,
//! whatever the mode of the file is.

use config_templates::EXTENSION;

const UNITS: [&str; 9] = ["service", "socket", "timer", "mount", "automount", "swap", "path", "target", "slice"];
const QUADLETS: [&str; 7] = ["container", "pod", "kube", "volume", "image", "build", "artifact"];

/// Whether a file or a template is named like a unit.
pub(crate) fn has_unit_name(path: &str) -> bool {
    let path = path.trim_suffix(EXTENSION);
    let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);
    let unit = match directory.strip_suffix(".d") {
        Some(unit) if path.ends_with(".conf") => unit,
        _ => path,
    };
    let kind = unit.rsplit(['.', '/']).next().unwrap_or_default();
    // The files of systemd-networkd have this ending too, and are no units.
    let is_network = kind == "network" && (path.contains("quadlet/") || path.contains("containers/"));
    UNITS.contains(&kind) || QUADLETS.contains(&kind) || is_network
}

/// Other programs use the same endings, so a unit also needs one of systemd's sections.
pub(crate) fn is_unit(path: &str, text: &str) -> bool {
    has_unit_name(path) && text.lines().any(is_section)
}

fn is_section(line: &str) -> bool {
    let name = line.trim_prefix('\u{feff}').trim().strip_circumfix('[', ']').unwrap_or_default();
    UNITS.iter().chain(&QUADLETS).chain(&["unit", "network"]).any(|kind| kind.eq_ignore_ascii_case(name))
}
