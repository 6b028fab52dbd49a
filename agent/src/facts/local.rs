//! `ansible_local`: the files `facts.d/*.fact`, in JSON or INI.
//!
//! A file that is executable is not run. One that not every user may read is left out, too: every user of every node can
//! read committed facts.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use config_plan::templates::facts::is_word;
use serde_json::{Value, json};

use super::Facts;

pub(super) fn gather(directories: &[PathBuf]) -> Facts {
    let entries = directories.iter().flat_map(|directory| directory.read_dir()).flatten().flatten();
    let mut facts: Facts = entries.filter_map(|entry| fact(&entry.path())).collect();
    facts.sort_keys();
    facts
}

fn fact(path: &Path) -> Option<(String, Value)> {
    let name = path.file_name()?.to_str()?.strip_suffix(".fact").filter(|name| is_word(name))?;
    path.metadata().ok().filter(|file| file.is_file() && file.permissions().mode() & 0o115 == 0o004)?;
    let text = std::fs::read_to_string(path).ok()?;
    let value = serde_json::from_str(&text).ok().or_else(|| ini(&text));
    Some((name.to_owned(), value.unwrap_or_else(|| "error loading facts as JSON or ini".into())))
}

fn ini(text: &str) -> Option<Value> {
    let (mut sections, mut current) = (json!({}), None);
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with(['#', ';'])) {
        if let Some(name) = line.strip_circumfix('[', ']') {
            sections[name] = json!({});
            current = Some(name);
        } else {
            let (key, value) = line.split_once(['=', ':'])?;
            sections[current?][key.trim().to_lowercase()] = value.trim().into();
        }
    }
    Some(sections)
}
