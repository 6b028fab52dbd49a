//! Logs and blame of a reader that knows the revisions.

use repos::{LogOptions, Oid, Reader, Revisions, RevisionsError};

use crate::core::support::{Repo, path, put};

/// The commits of r1, r2 and so on.
struct Numbered(Vec<Oid>);

impl Revisions for Numbered {
    fn number(&self, commit: Oid) -> Result<Option<u64>, RevisionsError> {
        Ok(self.0.iter().position(|known| *known == commit).map(|index| index as u64 + 1))
    }

    fn commit_before(&self, number: u64) -> Result<Option<Oid>, RevisionsError> {
        Ok(number.checked_sub(2).map(|index| self.0[index as usize]))
    }
}

fn reader_with(repo: &Repo, revisions: &[Oid]) -> Reader {
    repo.store.reader().unwrap().with_revisions(Box::new(Numbered(revisions.to_vec())))
}

fn log(reader: &Reader, from: Oid, options: &LogOptions) -> Vec<Oid> {
    reader.log(from, options).unwrap().iter().map(|commit| commit.id).collect()
}

fn log_of(reader: &Reader, from: Oid, file: &str) -> Vec<Oid> {
    log(reader, from, &LogOptions { path: Some(path(file)), ..LogOptions::default() })
}

fn blame(reader: &Reader, from: Oid, file: &str) -> Vec<Oid> {
    reader.blame(from, &path(file), 1 << 20).unwrap().unwrap().iter().map(|line| line.commit).collect()
}

#[test]
fn revision_follows_the_revision_before() {
    let repo = Repo::new();
    let first = repo.commit(&[], 1, &[put("a", "1")]);
    let mine = repo.commit(&[first], 2, &[put("mine", "1")]);
    let theirs = repo.commit(&[first], 3, &[put("theirs", "1")]);
    let merge = repo.commit(&[mine, theirs], 4, &[put("theirs", "1")]);
    let one = repo.commit(&[merge], 5, &[put("one", "1")]);
    let two = repo.commit(&[one], 6, &[put("two", "1")]);
    for is_indexed in [false, true] {
        if is_indexed {
            repo.store.index_commits(two, || false).unwrap();
        }
        let reader = reader_with(&repo, &[first, theirs, merge, two]);
        let predecessors = [first, mine, theirs, merge, one, two].map(|commit| reader.predecessor(commit).unwrap());
        assert_eq!(predecessors, [None, Some(first), Some(first), Some(theirs), Some(merge), Some(merge)]);
        let only_revisions = LogOptions { only_revisions: true, ..LogOptions::default() };
        assert_eq!(log(&reader, two, &only_revisions), [two, merge, theirs, first]);
        assert_eq!(log_of(&reader, two, "theirs"), [theirs]);
        assert_eq!(log_of(&reader, two, "mine"), [merge, mine]);
        assert_eq!(log_of(&reader, two, "one"), [two, one]);
        assert_eq!(blame(&reader, two, "mine"), [mine]);
    }
    // All came as one revision, after that of the colleague.
    let reader = reader_with(&repo, &[first, theirs, two]);
    assert_eq!(reader.predecessor(merge).unwrap(), Some(theirs));
    assert_eq!(log_of(&reader, two, "mine"), [two, mine]);
    // An imported history is the first revision.
    let reader = reader_with(&repo, &[two]);
    assert_eq!(reader.predecessor(two).unwrap(), None);
    assert_eq!(blame(&reader, two, "theirs"), [theirs]);
}

/// Both sides have added the second line, and the merge drops the colleague's change of the first.
#[test]
fn merge_owns_what_it_takes_back() {
    let repo = Repo::new();
    let first = repo.commit(&[], 1, &[put("a", "old\n")]);
    let mine = repo.commit(&[first], 2, &[put("a", "old\nboth\nmine\n")]);
    let theirs = repo.commit(&[first], 3, &[put("a", "new\nboth\n"), put("dropped", "1")]);
    let merge = repo.commit(&[mine, theirs], 4, &[]);
    let reader = reader_with(&repo, &[first, theirs, merge]);
    assert_eq!(blame(&reader, merge, "a"), [merge, theirs, mine]);
    assert_eq!(log_of(&reader, merge, "dropped"), [merge, theirs]);
}
