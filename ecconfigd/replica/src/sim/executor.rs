//! Runs all tasks of a simulation on the calling thread, under a virtual clock.
//!
//! tokio's paused clock would round every timer up to a millisecond, which is longer than most simulated messages and
//! syncs take. It would also let a run hang that has a deadlock or a busy loop.
//!
//! Invariants:
//! * The order of polls depends only on the order of spawns, wakes and timers.
//! * The clock moves only when no task can run, and then to the next timer.
//! * A run that cannot end panics.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::FutureExt as _;
use futures::executor::{LocalPool, LocalSpawner};
use futures::task::LocalSpawnExt as _;
use openraft::Instant;
use tokio::sync::oneshot;

use super::rng::Rng;

/// More polls than this without a move of the clock are a busy loop.
const BUSY_LOOP_POLLS: u64 = 100_000;

thread_local! {
    static RUN: RefCell<Option<Run>> = const { RefCell::new(None) };
}

/// What the tasks of a run share.
struct Run {
    spawner: LocalSpawner,
    rng: Rng,
    now: SimInstant,
    /// Since the clock last moved.
    polls: u64,
    timers: BTreeMap<Timer, Waker>,
    timers_created: u64,
}

/// Timers with the same deadline fire in the order of their creation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Timer {
    deadline: SimInstant,
    number: u64,
}

fn with_run<T>(access: impl FnOnce(&mut Run) -> T) -> T {
    RUN.with_borrow_mut(|run| access(run.as_mut().expect("this thread has an executor")))
}

/// Owns the tasks. The functions of this module work on its thread while it exists.
pub(super) struct Executor(LocalPool);

impl Executor {
    pub(super) fn new(seed: u64) -> Self {
        let pool = LocalPool::new();
        let run = Run {
            spawner: pool.spawner(),
            rng: Rng::new(seed),
            now: SimInstant::START,
            polls: 0,
            timers: BTreeMap::new(),
            timers_created: 0,
        };
        assert!(RUN.replace(Some(run)).is_none(), "a thread has one executor at a time");
        Self(pool)
    }

    /// Runs all tasks until `main` has ended. Panics if `main` does, or if it cannot end.
    pub(super) fn block_on<T: 'static>(&mut self, main: impl Future<Output = T> + 'static) -> T {
        let (sender, mut result) = oneshot::channel();
        start(async move { drop(sender.send(main.await)) });
        loop {
            self.0.run_until_stalled();
            if let Ok(result) = result.try_recv() {
                return result;
            }
            with_run(Run::advance).wake();
        }
    }
}

impl Drop for Executor {
    /// Drops the tasks first, because their destructors may read the clock.
    fn drop(&mut self) {
        drop(std::mem::take(&mut self.0));
        drop(RUN.take());
    }
}

impl Run {
    /// Moves the clock to the next timer, and returns its waker.
    fn advance(&mut self) -> Waker {
        let Some((timer, waker)) = self.timers.pop_first() else {
            panic!("deadlock at {:?}: all tasks wait, and none for a timer", self.now - SimInstant::START)
        };
        if timer.deadline > self.now {
            self.now = timer.deadline;
            self.polls = 0;
        }
        waker
    }

    fn count_poll(&mut self) {
        self.polls += 1;
        assert!(
            self.polls < BUSY_LOOP_POLLS,
            "busy loop at {:?}: the clock stands still",
            self.now - SimInstant::START
        );
    }
}

/// Starts a task. If it panics, the other tasks continue, and the receiver gets an error.
pub(super) fn spawn<T: 'static>(future: impl Future<Output = T> + 'static) -> oneshot::Receiver<T> {
    let (sender, result) = oneshot::channel();
    let mut task = Box::pin(future.map(|output| drop(sender.send(output))));
    start(poll_fn(move |cx| catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(cx))).unwrap_or(Poll::Ready(()))));
    result
}

fn start(task: impl Future<Output = ()> + 'static) {
    let mut task = Box::pin(task);
    let counted = poll_fn(move |cx| {
        with_run(Run::count_poll);
        task.as_mut().poll(cx)
    });
    // This fails only while the executor is being dropped, when no task will run again.
    drop(with_run(|run| run.spawner.clone()).spawn_local(counted));
}

/// The next number of a stream that derives from the seed.
pub(super) fn random() -> u64 {
    with_run(|run| run.rng.next())
}

pub(super) fn sleep(duration: Duration) -> Sleep {
    sleep_until(SimInstant::now() + duration)
}

pub(super) fn sleep_until(deadline: SimInstant) -> Sleep {
    with_run(|run| {
        run.timers_created += 1;
        Sleep(Timer { deadline, number: run.timers_created })
    })
}

pub struct Sleep(Timer);

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if SimInstant::now() >= self.0.deadline {
            return Poll::Ready(());
        }
        drop(with_run(|run| run.timers.insert(self.0, cx.waker().clone())));
        Poll::Pending
    }
}

impl Drop for Sleep {
    /// A sleep may outlive its run.
    fn drop(&mut self) {
        drop(RUN.with_borrow_mut(|run| run.as_mut()?.timers.remove(&self.0)));
    }
}

/// A future with a deadline. If both are ready, the future wins.
pub struct Timeout<F> {
    future: Pin<Box<F>>,
    deadline: Sleep,
}

#[derive(Debug, thiserror::Error)]
#[error("timed out")]
pub struct TimedOut;

impl<F> Timeout<F> {
    pub(super) fn new(deadline: Sleep, future: F) -> Self {
        Self { future: Box::pin(future), deadline }
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, TimedOut>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.future.as_mut().poll(cx) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => self.deadline.poll_unpin(cx).map(|()| Err(TimedOut)),
        }
    }
}

/// A reading of the virtual clock. Its arithmetic saturates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimInstant(Duration);

impl SimInstant {
    /// Not zero, because openraft computes instants before the present.
    pub(super) const START: Self = Self(Duration::from_secs(3600));
}

impl Instant for SimInstant {
    fn now() -> Self {
        with_run(|run| run.now)
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for SimInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

impl Sub<Duration> for SimInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration))
    }
}

impl Sub for SimInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl AddAssign<Duration> for SimInstant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl SubAssign<Duration> for SimInstant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[test]
    fn timers_fire_at_their_exact_time() {
        let waited = Executor::new(0).block_on(async {
            let timed_out = Timeout::new(sleep(Duration::from_micros(30)), sleep(Duration::from_secs(9))).await;
            assert!(timed_out.is_err());
            let in_time = Timeout::new(sleep(Duration::from_nanos(5)), sleep(Duration::from_nanos(5))).await;
            assert!(in_time.is_ok());
            SimInstant::START.elapsed()
        });
        assert_eq!(waited, Duration::from_nanos(30_005));
    }

    #[test]
    fn panic_ends_only_its_task() {
        let (failed, other) = Executor::new(0).block_on(async {
            let failed = spawn(async { panic!("on purpose") });
            let other = spawn(async { 7 });
            (failed.await.is_err(), other.await)
        });
        assert!(failed);
        assert_eq!(other, Ok(7));
    }

    #[test]
    #[should_panic(expected = "deadlock at 0ns")]
    fn deadlock_panics() {
        Executor::new(0).block_on(async {
            // A timer that was dropped does not count.
            assert_eq!(sleep(Duration::from_secs(1)).now_or_never(), None);
            pending::<()>().await;
        });
    }

    #[test]
    #[should_panic(expected = "busy loop at 0ns")]
    fn busy_loop_panics() {
        Executor::new(0).block_on(async {
            drop(spawn(poll_fn(|cx| {
                cx.waker().wake_by_ref();
                Poll::<()>::Pending
            })));
            sleep(Duration::from_secs(1)).await;
        });
    }
}
