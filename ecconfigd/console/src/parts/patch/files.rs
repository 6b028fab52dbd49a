//! Splits a patch in git's format into its files.

use ecconfigd_api::terms::RepoPath;

/// A file of a patch.
#[derive(Default)]
pub(super) struct File<'a> {
    pub(super) path: String,
    /// `new`, `deleted`, `renamed` or nothing.
    pub(super) status: &'static str,
    /// What its lines do not show.
    pub(super) remarks: Vec<String>,
    /// The lines of its hunks, with their signs.
    pub(super) lines: Vec<&'a str>,
    /// It is binary or too large, so its difference has no lines.
    pub(super) is_uncompared: bool,
}

impl File<'_> {
    pub(super) fn count(&self, sign: char) -> usize {
        self.lines.iter().filter(|line| line.starts_with(sign)).count()
    }

    fn read_header(&mut self, line: &str) {
        if line.starts_with("new file") {
            self.status = "new";
        } else if line.starts_with("deleted file") {
            self.status = "deleted";
        } else if let Some(from) = line.strip_prefix("rename from ") {
            self.status = "renamed";
            self.remarks.push(format!("Renamed from {}", unquoted(from)));
        } else if let Some(to) = line.strip_prefix("rename to ") {
            self.path = unquoted(to);
        } else if let Some(mode) = line.strip_prefix("new mode ") {
            self.remarks.push(format!("The mode changes to {}.", mode.trim_prefix("100")));
        } else if let Some(remark) = line.strip_prefix("# ") {
            self.remarks.push(format!("{remark}."));
        } else if line.starts_with("Binary files ") {
            self.is_uncompared = true;
            self.remarks.push("This is a binary file.".into());
        } else if line.starts_with("Files ") {
            self.is_uncompared = true;
            self.remarks.push("This file is too large to compare. Use git diff in a clone.".into());
        }
        if line.ends_with(" 120000") {
            self.remarks.push("This is a symbolic link.".into());
        }
    }
}

pub(super) fn files(text: &str) -> Vec<File<'_>> {
    let mut files: Vec<File<'_>> = Vec::new();
    // Not `lines`: a carriage return may be all that differs.
    for line in text.split_terminator('\n') {
        if let Some(names) = line.strip_prefix("diff --git ") {
            files.push(File { path: path_of(names), ..File::default() });
        } else if let Some(file) = files.last_mut() {
            if line.starts_with("@@") || !file.lines.is_empty() {
                file.lines.push(line);
            } else {
                file.read_header(line);
            }
        }
    }
    files
}

/// The path in `a/PATH b/PATH`. Both are the same unless the file was renamed, and then a later header has the path.
fn path_of(names: &str) -> String {
    let half = unquoted(names.get(..names.len() / 2).unwrap_or(names));
    half.replacen("a/", "", 1)
}

fn unquoted(name: &str) -> String {
    name.parse::<RepoPath>().map_or_else(|_| name.to_owned(), |path| path.to_string())
}
