//! The files that a manager maintains. An archive may be large and remote, so a run of the janitor lists it once.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use config_documents::schema::logd::PathPattern;

use super::catalog::{AggregatedFile, find, names_of, with_extension};
use super::identity::Former;
use super::janitor::Rules;
use super::ownership::{Ownership, Stem};
use super::{mounts, record};
use crate::path::{as_regex, root};

pub(super) struct Inventory {
    pub present: Listing,
    pub former: Vec<Listing>,
}

/// The files of one pattern, sorted by path.
pub(super) struct Listing {
    pub pattern: PathPattern,
    pub recorded: Vec<AggregatedFile>,
    pub unrecorded: Vec<AggregatedFile>,
}

impl Inventory {
    pub(super) fn list(rules: &Rules, former: &[Former], ownership: &Ownership) -> Self {
        let present = maintained(&rules.pattern, find(&rules.pattern), ownership);
        let former =
            former.iter().map(|former| Listing::new(rules, former.pattern(), former_files(rules, former, ownership)));
        Self { present: Listing::new(rules, &rules.pattern, present), former: former.collect() }
    }

    pub(super) fn listings(&self) -> impl Iterator<Item = &Listing> {
        std::iter::once(&self.present).chain(&self.former)
    }

    /// Follows the compression and the removal of recorded files.
    pub(super) fn refresh(&mut self, rules: &Rules) {
        for listing in std::iter::once(&mut self.present).chain(&mut self.former) {
            let files = std::mem::take(&mut listing.recorded);
            listing.recorded = files.into_iter().filter_map(|file| refreshed(rules, &listing.pattern, file)).collect();
        }
    }

    /// See [`record::prune`]. The files of a file system that is not mounted are not gone.
    pub(super) fn prune_record(&self, before: SystemTime) {
        let unmounted: Vec<PathBuf> = self.listings().flat_map(|listing| mounts::unmounted(&listing.pattern)).collect();
        let mut skipped: HashSet<&Path> = unmounted.iter().map(PathBuf::as_path).collect();
        skipped.extend(self.listings().flat_map(|listing| &listing.recorded).map(AggregatedFile::plain_name));
        let roots: BTreeSet<PathBuf> = self.listings().map(|listing| root(&listing.pattern)).collect();
        for root in roots {
            record::prune(&root, &skipped, before);
        }
    }
}

impl Listing {
    fn new(rules: &Rules, pattern: &PathPattern, mut files: Vec<AggregatedFile>) -> Self {
        let unrecorded = files.extract_if(.., |file| !record::has(pattern, file)).collect();
        let paths: HashSet<PathBuf> = files.iter().map(|file| file.path.clone()).collect();
        files.retain(|file| !is_copy(rules, file, &paths));
        Self { pattern: pattern.clone(), recorded: files, unrecorded }
    }
}

/// True for a compressed file that only shares the entry of another file, as after `gzip -k`.
fn is_copy(rules: &Rules, file: &AggregatedFile, paths: &HashSet<PathBuf>) -> bool {
    if file.compressed.is_none() {
        return false;
    }
    let own = with_extension(&file.plain, rules.extension().unwrap_or_default());
    paths.contains(&file.plain) || (own != file.path && paths.contains(&own))
}

fn refreshed(rules: &Rules, pattern: &PathPattern, file: AggregatedFile) -> Option<AggregatedFile> {
    if file.path.exists() {
        return Some(file);
    }
    let extension = rules.extension()?;
    let path = with_extension(&file.path, extension);
    let compressed = AggregatedFile { path, compressed: Some(extension), ..file };
    (compressed.path.exists() && record::has(pattern, &compressed)).then_some(compressed)
}

/// The files of a former pattern that this manager maintains, and that the present pattern does not cover.
fn former_files(rules: &Rules, former: &Former, ownership: &Ownership) -> Vec<AggregatedFile> {
    let Some(present) = as_regex(&rules.pattern) else { return Vec::new() };
    let mut files = former.find_own();
    files.retain(|file| names_of(&present, &file.path).is_none());
    maintained(former.pattern(), files, ownership)
}

/// Those of a pattern's files that no other manager maintains. Files behind links are never changed or removed.
fn maintained(pattern: &PathPattern, mut files: Vec<AggregatedFile>, ownership: &Ownership) -> Vec<AggregatedFile> {
    files.retain(|file| !file.is_linked);
    // The files of all days have one stem.
    let mut by_stem: HashMap<Stem, bool> = HashMap::new();
    files.retain(|file| {
        *by_stem.entry(Stem::of(pattern, &file.names)).or_insert_with_key(|stem| ownership.maintains(stem))
    });
    files
}
