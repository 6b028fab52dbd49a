//! Validates the content of changed files: syntax by extension, and content that no program can use as it is.
//!
//! Invariant: the first release refused only invalid syntax. What is refused beyond that has to be new in the
//! change; where the former content of a file has it too, it is a note.

use std::collections::BTreeSet;

use super::rules::{self, GateRules};
use super::syntax::{Language, check_syntax};
use super::{ChangeKind, Collector, FilesError, Mistake, Proposal, ProposedRepo, duplicates, nodes, unrendered};
use config_documents::Document;
use config_documents::files::MAX_DOCUMENT_BYTES;
use config_documents::secrets::{self, Reference};
use config_documents::text::conflict_markers;

/// Larger files without a known syntax are data, in which a merge leaves no markers.
pub(super) const MAX_TEXT_BYTES: u64 = 1 << 20;

pub(super) fn check(proposal: &Proposal<'_>, collector: &mut Collector) -> Result<(), FilesError> {
    for (repo, proposed) in &proposal.repos {
        let mut checker = FileChecker { repo, proposed, rules: None, collector: &mut *collector };
        for change in &proposed.changes {
            let ChangeKind::File { size } = change.kind else { continue };
            // A name that is not UTF-8 has no extension with a known syntax.
            let Ok(path) = std::str::from_utf8(&change.path) else { continue };
            // Parsing data would delay other commits.
            let limit = if Language::of(path).is_some() { MAX_DOCUMENT_BYTES } else { MAX_TEXT_BYTES };
            if size.is_none_or(|size| size <= limit) {
                checker.check(path)?;
            }
        }
    }
    Ok(())
}

struct FileChecker<'a, 'c> {
    repo: &'a str,
    proposed: &'a ProposedRepo<'a>,
    /// Read when the first file has a mistake.
    rules: Option<GateRules>,
    collector: &'c mut Collector,
}

impl FileChecker<'_, '_> {
    fn check(&mut self, path: &str) -> Result<(), FilesError> {
        let Some(data) = self.proposed.files.read(path)? else { return Ok(()) };
        let is_document = nodes::layer_of(self.repo, path).is_some();
        if path == rules::FILE {
            let mistakes = GateRules::parse(&data).err().unwrap_or_default();
            mistakes.into_iter().for_each(|mistake| self.refuse(mistake));
            return Ok(());
        }
        if secrets::name_at(path).is_some() {
            let mistakes = Reference::parse(path, &data).err().unwrap_or_default();
            mistakes.into_iter().for_each(|mistake| self.refuse(mistake));
            return Ok(());
        }
        if let Some(note) = unrendered::secret_call(self.repo, path, &data) {
            self.collector.note(Mistake { repo: self.repo.to_owned(), ..note });
        }
        if let Some(mistake) = lfs_pointer(path, &data) {
            self.refuse_if_new(path, vec![mistake], |data| lfs_pointer(path, data).into_iter().collect())?;
            return Ok(());
        }
        if let Some(mistake) = conflict_markers(path, &data) {
            if !is_document && self.skips_syntax(path)? {
                return Ok(());
            }
            // Other mistakes are mostly consequences of new markers.
            if self.refuse_if_new(path, vec![mistake], |data| conflict_markers(path, data).into_iter().collect())? {
                return Ok(());
            }
        }
        let mut mistakes: Vec<Mistake> = check_syntax(path, &data).into_iter().collect();
        if !mistakes.is_empty() {
            if is_document || !self.skips_syntax(path)? {
                mistakes.iter_mut().for_each(|mistake| add_way_out(mistake, is_document, &data));
                mistakes.into_iter().for_each(|mistake| self.refuse(mistake));
            }
            return Ok(());
        }
        let duplicates = duplicate_keys(path, &data);
        if !duplicates.is_empty() && !self.skips_syntax(path)? {
            self.refuse_if_new(path, duplicates, |data| duplicate_keys(path, data))?;
        }
        if is_document && has_no_entries(&data) && self.had_entries(path)? {
            let mistake = Mistake::whole(path, "the document has no entries left");
            self.refuse(mistake.with_hint("if that is intended, delete the file"));
        }
        Ok(())
    }

    fn refuse(&mut self, mistake: Mistake) {
        self.collector.add(Mistake { repo: self.repo.to_owned(), ..mistake });
    }

    /// Refuses the mistakes that the former content does not have, and notes the others. Returns whether any
    /// was refused.
    fn refuse_if_new(
        &mut self,
        path: &str,
        mistakes: Vec<Mistake>,
        check: impl Fn(&[u8]) -> Vec<Mistake>,
    ) -> Result<bool, FilesError> {
        let former: Vec<Mistake> = self.former(path)?.iter().flat_map(|data| check(data)).collect();
        // Of a longer list only the beginning is known, and corrections move others into it.
        let is_cut = former.len() >= duplicates::MAX_DUPLICATES;
        let known: BTreeSet<String> = former.into_iter().map(|known| known.message).collect();
        let mut is_refused = false;
        for mistake in mistakes {
            if is_cut || known.contains(&mistake.message) {
                self.collector.note(Mistake { repo: self.repo.to_owned(), ..mistake });
            } else {
                self.refuse(mistake);
                is_refused = true;
            }
        }
        Ok(is_refused)
    }

    fn former(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        match self.proposed.before {
            Some(before) => before.read(path),
            None => Ok(None),
        }
    }

    fn had_entries(&self, path: &str) -> Result<bool, FilesError> {
        let former = self.former(path)?.and_then(|data| Document::parse(path, &data).ok());
        Ok(former.is_some_and(|document| !document.root.entries.is_empty()))
    }

    fn skips_syntax(&mut self, path: &str) -> Result<bool, FilesError> {
        if self.rules.is_none() {
            self.rules = Some(GateRules::read(self.proposed.files)?);
        }
        Ok(self.rules.as_ref().is_some_and(|rules| rules.skips_syntax(path)))
    }
}

/// Files of other programs may have reasons for their syntax.
fn add_way_out(mistake: &mut Mistake, is_document: bool, data: &[u8]) {
    if is_document || mistake.hint.is_some() {
        return;
    }
    let has = |mark: &[u8]| data.windows(mark.len()).any(|window| window == mark);
    let kind = match Language::of(&mistake.file) {
        Some(Language::Json) if has(b"//") || has(b"/*") => "for JSON with comments",
        _ if has(b"{{") || has(b"{%") => "for a template",
        _ => "if the file is right",
    };
    mistake.hint = Some(format!("{kind}, list its path under skip_syntax in .gate.toml"));
}

/// git stores these lines in place of a file that it keeps on an LFS server, which nodes do not ask.
fn lfs_pointer(path: &str, data: &[u8]) -> Option<Mistake> {
    const LONGEST: usize = 1024;
    let is_pointer = data.len() < LONGEST
        && data.starts_with(b"version https://git-lfs.github.com/spec/")
        && data.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"oid sha256:"));
    is_pointer.then(|| {
        let message = "this is a Git LFS pointer: nodes would get these lines instead of the file";
        let hint = format!("commit the file itself: `git lfs migrate export --include=\"{path}\" --everything`");
        Mistake::whole(path, message).with_hint(hint)
    })
}

/// Of a well-formed file.
pub(super) fn duplicate_keys(path: &str, data: &[u8]) -> Vec<Mistake> {
    let text = std::str::from_utf8(data).unwrap_or_default();
    match Language::of(path) {
        Some(Language::Json) => duplicates::in_json(path, text),
        Some(Language::Yaml) => duplicates::in_yaml(path, text),
        // The TOML parser refuses them.
        Some(Language::Toml) | None => Vec::new(),
    }
}

/// True for a TOML file of comments and blank lines.
fn has_no_entries(data: &[u8]) -> bool {
    let data = data.trim_prefix(b"\xef\xbb\xbf");
    data.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).all(|line| line.is_empty() || line[0] == b'#')
}
