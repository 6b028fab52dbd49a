//! Polls a future that has woken itself again at once.
//!
//! hyper passes a request's body to its handler through a channel, whose two ends are in the connection's task. tokio
//! takes a task that wakes itself for one that yields, and wakes another thread to take it over. That costs more than a
//! small answer itself.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;

/// Polls in a row, after which other tasks get their turn. Enough for a small request.
const MAX_POLLS: usize = 4;

const WAITING: u8 = 0;
const POLLED: u8 = 1;
const WOKEN: u8 = 2;

#[derive(Default)]
struct Wakes {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, Ordering::AcqRel) == WAITING {
            self.task.wake();
        }
    }
}

/// Runs a future, and keeps it on its thread when it wakes itself.
pub(super) fn in_place<F: Future + Unpin>(mut future: F) -> impl Future<Output = F::Output> {
    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(wakes.clone());
    poll_fn(move |task| {
        wakes.task.register(task.waker());
        for _ in 0..MAX_POLLS {
            wakes.state.swap(POLLED, Ordering::AcqRel);
            let polled = Pin::new(&mut future).poll(&mut Context::from_waker(&waker));
            if polled.is_ready() || wakes.state.swap(WAITING, Ordering::AcqRel) == POLLED {
                return polled;
            }
        }
        task.waker().wake_by_ref();
        Poll::Pending
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn only_other_wakes_and_long_runs_reach_the_task() {
        for (self_wakes, expected) in [(0, 0), (MAX_POLLS - 1, 0), (MAX_POLLS, 1)] {
            let (sender, mut receiver) = futures::channel::oneshot::channel();
            let mut left = self_wakes;
            let mut future = pin!(in_place(poll_fn(|context| {
                if left == 0 {
                    return Pin::new(&mut receiver).poll(context);
                }
                left -= 1;
                context.waker().wake_by_ref();
                Poll::Pending
            })));
            let count = Arc::new(Count::default());
            let (waker, wakes) = (Waker::from(count.clone()), || count.0.load(Ordering::Relaxed));
            let mut poll = || future.as_mut().poll(&mut Context::from_waker(&waker));
            assert!(poll().is_pending());
            assert_eq!(wakes(), expected);
            assert!(poll().is_pending());
            assert_eq!(sender.send(7), Ok(()));
            assert_eq!(wakes(), expected + 1);
            assert_eq!(poll(), Poll::Ready(Ok(7)));
        }
    }
}
