//! The plan of a service that reads the working copy: the files that match its `paths`, and what links lead to from
//! there.

use std::collections::BTreeSet;

use super::data::{PLAIN, is_inert, link_target, may_lead_to};
use crate::Patterns;
use crate::tree::with_parents;
use config_documents::{FileKind, Files, FilesError};
use ec_wire::spec::DeclaredService;

/// The files of one tree that a service reads.
pub(crate) struct ReadPaths<'a> {
    files: &'a dyn Files,
    service: &'a DeclaredService,
    patterns: &'a Patterns,
    /// The links on the service's way, …
    links: BTreeSet<String>,
    /// … and where they lead.
    targets: Vec<String>,
}

impl<'a> ReadPaths<'a> {
    pub(crate) fn new(
        files: &'a dyn Files,
        service: &'a DeclaredService,
        patterns: &'a Patterns,
    ) -> Result<Self, FilesError> {
        let mut read = Self { files, service, patterns, links: BTreeSet::new(), targets: Vec::new() };
        for pattern in &service.paths {
            let is_on_the_way =
                |link: &str| with_parents(pattern).any(|part| patterns.matches(part, link) != Some(false));
            read.follow_links(fixed_beginning(pattern), &is_on_the_way)?;
        }
        let mut followed = 0;
        while let Some(target) = read.targets.get(followed).cloned() {
            read.follow_links(&target, &|_| true)?;
            followed += 1;
        }
        Ok(read)
    }

    /// Notes the links at, above and below a path.
    fn follow_links(&mut self, path: &str, counts: &dyn Fn(&str) -> bool) -> Result<(), FilesError> {
        let below = self.files.list(path)?;
        for link in with_parents(path).chain(below.iter().map(String::as_str)) {
            if let Some(FileKind::Link(target)) = self.files.kind(link)?
                && counts(link)
                && self.links.insert(link.to_owned())
            {
                self.targets.push(link_target(link, &target));
            }
        }
        Ok(())
    }

    /// Whether the tree has a file at this path which the service reads, and which is not its data.
    pub(crate) fn controls(&self, path: &str) -> Result<bool, FilesError> {
        let is_linked = self.links.contains(path)
            || self.targets.iter().any(|target| target.is_empty() || may_lead_to(target, path));
        if !is_linked && !self.patterns.any(&self.service.paths, path) {
            return Ok(false);
        }
        let Some(kind) = self.files.kind(path)? else { return Ok(false) };
        let is_data = !is_linked && kind == PLAIN && self.is_named_as_data(path);
        Ok(!is_data || !is_inert(path, &self.files.read(path)?.unwrap_or_default()))
    }

    /// By its whole path, or by its name in the directory that a pattern stands for.
    fn is_named_as_data(&self, path: &str) -> bool {
        let matching = self.service.paths.iter().filter(|pattern| self.patterns.matches(pattern, path) == Some(true));
        let names = matching.filter_map(|pattern| {
            let depth = pattern.split("**").next().unwrap_or_default().matches('/').count();
            path.splitn(depth + 1, '/').last()
        });
        names.chain([path]).any(|name| self.patterns.any(&self.service.data, name))
    }
}

/// The names of a pattern before its first wildcard.
fn fixed_beginning(pattern: &str) -> &str {
    with_parents(pattern).take_while(|part| !part.contains(['*', '?', '[', '{', '\\'])).last().unwrap_or_default()
}
