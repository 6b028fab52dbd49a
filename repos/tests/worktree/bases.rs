//! The cached bases of a working copy that another program changes.

use proptest::prelude::*;
use repos::worktree::{WorkingCopy, WorktreeError};

use super::support::{Fixture, put};

/// `base` has no cache.
fn assert_current(observer: &WorkingCopy) {
    let uncached = [observer.base("default").unwrap(), observer.base("global").unwrap()];
    assert_eq!(observer.bases().unwrap(), uncached);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 8, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn cached_bases_equal_uncached_ones(steps in proptest::collection::vec(any::<(bool, bool)>(), 1..6)) {
        let mut fixture = Fixture::filled();
        let observer = WorkingCopy::open(fixture.root()).unwrap();
        for (number, (is_global, is_local_edit)) in steps.into_iter().enumerate() {
            let text = number.to_string();
            if is_local_edit {
                // The update then moves only the metadata.
                fixture.write(if is_global { "global/file" } else { "file" }, &text);
            }
            fixture.commit(if is_global { "global" } else { "default" }, &[put("file", &text)]);
            assert_current(&observer);
            update_observed(&fixture, &observer);
            assert_current(&observer);
        }
    }
}

/// Compares the bases at each fault point of an update.
#[cfg(debug_assertions)]
fn update_observed(fixture: &Fixture, observer: &WorkingCopy) {
    let observer = observer.clone();
    let hook = move |_: &'static str| assert_current(&observer);
    repos::worktree::fault::with_hook(hook, || {
        fixture.update().unwrap();
    });
}

/// A release has no fault points.
#[cfg(not(debug_assertions))]
fn update_observed(fixture: &Fixture, _observer: &WorkingCopy) {
    fixture.update().unwrap();
}

#[test]
fn cached_bases_hide_no_damaged_state() {
    let fixture = Fixture::filled();
    assert_current(&fixture.wc);
    fixture.write("global/.git/eccfg/state", "damaged");
    assert!(matches!(fixture.wc.bases(), Err(WorktreeError::Damaged { .. })));
}
