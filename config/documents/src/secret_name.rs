//! The names that secrets can have. Schemas check them without reading a secret's file.

const MAX_NAME: usize = 100;

/// Why a secret cannot have this name. The message does not repeat it, since it may be a misplaced value.
pub fn name_error(name: &str) -> Option<String> {
    let is_valid = name.len() <= MAX_NAME
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_'));
    (!is_valid).then(|| {
        format!("the name of a secret has 1 to {MAX_NAME} letters, digits and - . _ and starts with a letter or digit")
    })
}
