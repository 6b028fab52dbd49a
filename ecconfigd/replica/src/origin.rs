//! On whose behalf a request is served: known to everything that runs in its task.
//!
//! The audit log and the rights for paths need the caller at every write, and a write that forgot to pass it on would
//! be neither limited nor recorded. So it is no argument: the request's task has it from its authentication on, and
//! `core/` adds it to each write. A forwarded write carries it to the leader.

use std::cell::RefCell;
use std::sync::Arc;

use crate::entry::Origin;

tokio::task_local! {
    static ORIGIN: RefCell<Option<Arc<Origin>>>;
}

/// Runs work on behalf of a caller; `None` stands for the server itself, or for a caller that is not known yet.
pub async fn scope<T>(origin: Option<Arc<Origin>>, work: impl Future<Output = T>) -> T {
    ORIGIN.scope(RefCell::new(origin), work).await
}

/// Names the caller once it is authenticated. Without effect outside of [`scope`].
pub fn set(origin: Origin) {
    let _ = ORIGIN.try_with(|known| known.replace(Some(Arc::new(origin))));
}

/// The caller on whose behalf this task works.
pub fn current() -> Option<Arc<Origin>> {
    ORIGIN.try_with(|known| known.borrow().clone()).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(user: &str) -> Origin {
        Origin { user: user.into(), ..Origin::default() }
    }

    #[tokio::test]
    async fn each_task_has_its_own_caller() {
        assert_eq!(current(), None);
        set(of("lost"));
        assert_eq!(current(), None);
        let alice = scope(None, async {
            set(of("alice"));
            let bob = scope(Some(Arc::new(of("bob"))), async { current() }).await;
            (current(), bob)
        });
        let (alice, bob) = alice.await;
        assert_eq!((alice.as_deref(), bob.as_deref()), (Some(&of("alice")), Some(&of("bob"))));
    }
}
