//! Where threads and async tasks meet: locks without poisoning, and blocking work beside the async threads.

use std::any::Any;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex, also after a thread panicked while it held the lock.
///
/// Only for data that is consistent between any two statements of every critical section: a panic may have
/// ended one half way.
pub fn locked<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs work that blocks (disk, locks held during a sync, long computations) on the blocking pool.
///
/// Async threads drive sockets and timers, so none of them may wait for such work. The work runs to its end
/// even if the caller is dropped. An error means that it panicked or that the runtime is shutting down.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    // Of one type for all callers: the runtime's code for a task would otherwise be compiled for each of them.
    type Work = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;
    let work: Work = Box::new(move || Box::new(work()) as Box<dyn Any + Send>);
    let result = tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?;
    Ok(*result.downcast::<T>().expect("the work returns this type"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn panic_in_blocking_work_is_an_error() {
        assert_eq!(blocking(|| 1 + 1).await.unwrap(), 2);
        let error = blocking(|| panic!("broken")).await.unwrap_err();
        assert!(error.to_string().contains("broken"), "{error}");
    }

    #[test]
    fn poisoned_mutex_still_locks() {
        let mutex = Mutex::new(1);
        let holder = || {
            let _guard = mutex.lock().unwrap();
            panic!("while it holds the lock");
        };
        assert!(std::thread::scope(|scope| scope.spawn(holder).join().is_err()));
        assert_eq!(*locked(&mutex), 1);
    }
}
