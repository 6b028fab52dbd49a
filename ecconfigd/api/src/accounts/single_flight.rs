//! Deduplicates equal concurrent work: a call for a key that is already being worked on waits for that
//! result.
//!
//! After a restart hundreds of clients reconnect at the same moment with the same credentials. The first call
//! starts the work in a task of its own, so that the other callers do not depend on its connection, and all
//! of them get the one result. Results are forgotten as soon as they are delivered; [`super::cache`] keeps
//! them.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};

use ec_wire::sync::locked;
use tokio::sync::watch;

use crate::limits::Queued;

/// Bound on callers that wait, over all keys: the default limit of open connections. Further callers are
/// refused.
const MAX_WAITING: usize = 32_768;

/// Work in flight, by key.
#[derive(Debug)]
pub struct SingleFlight<K: Eq + Hash, T> {
    /// Bounded by `max`: each entry is one task.
    in_flight: Arc<Mutex<InFlight<K, T>>>,
    waiting: AtomicUsize,
    max: usize,
}

type InFlight<K, T> = HashMap<K, watch::Receiver<Option<T>>>;

impl<K: Copy + Eq + Hash + Send + 'static, T: Clone + Send + Sync + 'static> SingleFlight<K, T> {
    /// Bounds the number of keys that are worked on concurrently.
    pub fn new(max: usize) -> Self {
        Self { in_flight: Arc::default(), waiting: AtomicUsize::new(0), max }
    }

    /// Returns the result of the work in flight for `key`, or starts `work` if there is none. `None` when a
    /// bound is reached or the work panicked.
    pub async fn join<W>(&self, key: K, work: impl FnOnce() -> W) -> Option<T>
    where
        W: Future<Output = T> + Send + 'static,
    {
        let _queued = Queued::enter(&self.waiting, MAX_WAITING)?;
        let mut result = self.start_or_join(key, work)?;
        let result = result.wait_for(Option::is_some).await.ok()?;
        result.clone()
    }

    fn start_or_join<W>(&self, key: K, work: impl FnOnce() -> W) -> Option<watch::Receiver<Option<T>>>
    where
        W: Future<Output = T> + Send + 'static,
    {
        let mut in_flight = locked(&self.in_flight);
        if let Some(result) = in_flight.get(&key) {
            return Some(result.clone());
        }
        if in_flight.len() >= self.max {
            return None;
        }
        let (sender, receiver) = watch::channel(None);
        in_flight.insert(key, receiver.clone());
        let entry = Entry { in_flight: self.in_flight.clone(), key };
        let work = work();
        tokio::spawn(async move {
            let result = work.await;
            // Removed before the result is delivered: a caller that has it and calls again starts a new run.
            drop(entry);
            sender.send_replace(Some(result));
        });
        Some(receiver)
    }
}

/// Removes the entry of a key when its task ends, by a panic too.
struct Entry<K: Copy + Eq + Hash, T> {
    in_flight: Arc<Mutex<InFlight<K, T>>>,
    key: K,
}

impl<K: Copy + Eq + Hash, T> Drop for Entry<K, T> {
    fn drop(&mut self) {
        locked(&self.in_flight).remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::atomic::Ordering;

    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn concurrent_equal_calls_share_one_run() {
        let calls = SingleFlight::<u8, usize>::new(4);
        let (runs, gate) = (Arc::new(AtomicUsize::new(0)), Arc::new(Semaphore::new(0)));
        let work = || {
            let (runs, gate) = (runs.clone(), gate.clone());
            async move {
                gate.acquire().await.unwrap().forget();
                runs.fetch_add(1, Ordering::Relaxed) + 40
            }
        };
        let callers = futures::future::join_all((0..500).map(|_| calls.join(1, work)));
        let (answers, ()) = tokio::join!(callers, async { gate.add_permits(1) });
        assert!(answers.iter().all(|answer| *answer == Some(40)), "{answers:?}");
        gate.add_permits(1);
        assert_eq!(calls.join(1, work).await, Some(41), "a finished call is not joined");
    }

    #[tokio::test]
    async fn work_survives_its_first_caller() {
        let calls = SingleFlight::<u8, u8>::new(4);
        let gate = Arc::new(Semaphore::new(0));
        let work = || {
            let gate = gate.clone();
            async move {
                gate.acquire().await.unwrap().forget();
                7
            }
        };
        assert!(futures::poll!(Box::pin(calls.join(1, work))).is_pending());
        let second = calls.join(1, || async { unreachable!("it is in flight") });
        let (answer, ()) = tokio::join!(second, async { gate.add_permits(1) });
        assert_eq!(answer, Some(7));
        assert_eq!(calls.waiting.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn panic_and_full_table_return_none() {
        let calls = SingleFlight::<u8, u8>::new(1);
        assert_eq!(calls.join(1, || async { panic!("part of the test") }).await, None);
        let mut held = Box::pin(calls.join(1, std::future::pending));
        assert!(futures::poll!(&mut held).is_pending());
        assert_eq!(calls.join(2, || async { 2 }).await, None, "the table is full");
    }
}
