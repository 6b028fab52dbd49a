//! A note about a file that calls `secret` and is no template. Its program would take the call for the password.
//!
//! It is accepted, because a template may include the file, and other template languages have the same syntax.

use config_documents::Position;
use config_documents::services::is_source;
use config_templates::{FILE_RULES, VARIABLES, YAML_VARIABLES, rendered_name};

use super::{GLOBAL, Mistake};
use crate::tree::name_in_layer;

const CALL: &str = "secret(";

pub(super) fn secret_call(repo: &str, path: &str, data: &[u8]) -> Option<Mistake> {
    let name = if repo == GLOBAL { path } else { name_in_layer(path)? };
    let is_document = [VARIABLES, YAML_VARIABLES].contains(&name) || name.ends_with(FILE_RULES) || is_source(name);
    if is_document || rendered_name(name).is_some() {
        return None;
    }
    memchr::memmem::find(data, CALL.as_bytes())?;
    let text = String::from_utf8_lossy(data);
    let at = (1..).zip(text.lines()).find_map(|(line, text)| Some(Position { line, column: column_of_call(text)? }))?;
    let mistake = Mistake::at(path, at, "this file is no template, so nodes get this text instead of the secret");
    Some(mistake.with_hint(format!("rename it to {path}.j2")))
}

/// Returns where a line first calls `secret`, if that is after the start of a tag.
fn column_of_call(line: &str) -> Option<u32> {
    let tag = line.find("{{").into_iter().chain(line.find("{%")).min()?;
    let is_in_name = |previous: char| previous.is_alphanumeric() || previous == '_' || previous == '.';
    let mut starts = line.match_indices(CALL).map(|(start, _)| start);
    let start = starts.find(|start| *start > tag && !line[..*start].ends_with(is_in_name))?;
    u32::try_from(line[..start].chars().count() + 1).ok()
}
