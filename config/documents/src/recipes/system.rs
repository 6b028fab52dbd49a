//! The names of this machine's operating system: `debian-12`, `debian`; or `rocky-9.4`, `rocky-9`, `rocky`,
//! `rhel`, `centos`, `fedora`.

/// As `os-release(5)` finds them.
const FILES: [&str; 2] = ["/etc/os-release", "/usr/lib/os-release"];

/// The most specific name first. Empty on a system that does not say what it is.
pub fn names() -> Vec<String> {
    let text = FILES.iter().find_map(|path| std::fs::read_to_string(path).ok());
    names_in(&text.unwrap_or_default())
}

/// `ID` with all and with the first part of `VERSION_ID`, `ID` alone, and the systems of `ID_LIKE`, which
/// begins with the nearest one.
pub(super) fn names_in(os_release: &str) -> Vec<String> {
    let value = |key: &str| {
        let mut values = os_release.lines().filter_map(|line| line.trim().split_once('='));
        let value = values.find(|(name, _)| *name == key).map_or("", |(_, value)| value);
        value.trim_matches(['"', '\'']).to_owned()
    };
    let (id, version) = (value("ID"), value("VERSION_ID"));
    let mut names = Vec::new();
    if !id.is_empty() && !version.is_empty() {
        names.push(format!("{id}-{version}"));
        names.push(format!("{id}-{}", version.split('.').next().unwrap_or_default()));
    }
    names.push(id);
    names.extend(value("ID_LIKE").split_whitespace().map(str::to_owned));
    names.retain(|name| !name.is_empty());
    names.dedup();
    names
}
