//! Rules for the names of nodes, groups, subclusters and directories.

/// Directories of a working copy that belong to no node or group.
pub const RESERVED_DIRECTORIES: [&str; 3] = ["default", "global", "running"];

/// The longest name of a node, group or subcluster: that of a DNS label.
pub const MAX_NAME: usize = 63;

/// Why a node or group cannot have this name; `None` when it can. These names are directories in every
/// working copy, and part of certificates and file names.
pub fn node_name_error(name: &str) -> Option<String> {
    let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '.' | '_');
    if name.is_empty() || name.len() > MAX_NAME {
        return Some(format!("a name has 1 to {MAX_NAME} characters"));
    }
    if !name.chars().all(allowed) || !name.starts_with(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit()) {
        return Some("a name starts with a lower-case letter or digit and continues with those and - . _".into());
    }
    if !is_path_component(name) || name.ends_with(".git") {
        return Some("this name cannot be a directory".into());
    }
    if RESERVED_DIRECTORIES.contains(&name) {
        return Some(format!("\"{name}\" is a directory with a meaning of its own"));
    }
    None
}

/// Why a subcluster cannot have this name, which is a single lower-case word.
pub fn subcluster_name_error(name: &str) -> Option<String> {
    let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_');
    if name.is_empty()
        || name.len() > MAX_NAME
        || !name.chars().all(allowed)
        || !name.starts_with(|c: char| c.is_ascii_lowercase())
    {
        return Some("a subcluster's name is a single lower-case word".into());
    }
    if name == "global" {
        return Some("\"global\" is the repository that all subclusters share".into());
    }
    None
}

/// Why a log, series, check or service cannot have this name, which is part of file names and commands.
pub fn item_name_error(name: &str) -> Option<String> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let first = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if name.is_empty() || name.len() > MAX_NAME || !name.chars().all(allowed) || !name.starts_with(first) {
        return Some(format!(
            "a name here has 1 to {MAX_NAME} letters, digits and - _ . and starts with none of - and ."
        ));
    }
    None
}

/// True for a valid component of a path inside a working copy. A backslash is an ordinary character: systemd
/// escapes the names of its units with it.
pub fn is_path_component(component: &str) -> bool {
    let git = component.len() == 4 && component.eq_ignore_ascii_case(".git");
    !matches!(component, "" | "." | "..") && !git && !component.contains(['/', '\0'])
}
