//! The simulated runtime that openraft runs on, with tasks that belong to a node and end with it.
//!
//! A crash destroys everything that a node has in memory: its [`Scope`] drops all its tasks at once, in the
//! order in which they were started. A paused node keeps its tasks, but none is polled, like after SIGSTOP.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ec_wire::sync::locked;
use openraft::{AsyncRuntime, Instant as _, OptionalSend, TokioRuntime};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::sync::oneshot;

use super::channel::OrderedWatch;
use super::executor::{self, SimInstant, Sleep, TimedOut, Timeout};
use crate::entry::{Applied, Command};
use crate::raft::{RaftNode, RaftTypes};

openraft::declare_raft_types!(
    /// The product's types on the simulated runtime.
    pub SimConfig:
        D = Command,
        R = Applied,
        NodeId = u64,
        Node = RaftNode,
        LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>,
        AsyncRuntime = Scheduler,
);

impl RaftTypes for SimConfig {}

thread_local! {
    /// The scope of the task that is being polled.
    static CURRENT: RefCell<Option<Arc<Scope>>> = const { RefCell::new(None) };
}

/// The virtual time since the run began.
pub(super) fn now() -> Duration {
    SimInstant::now() - SimInstant::START
}

pub(super) async fn sleep_us(us: u64) {
    executor::sleep(Duration::from_micros(us)).await;
}

/// The tasks of one incarnation of a node.
pub(super) struct Scope {
    inner: Mutex<Inner>,
    /// The drift of the machine's clocks, in thousandths. openraft's timers are longer on a slow machine.
    drift_permille: i64,
    /// Called with the message when a task panics.
    panicked: Box<dyn Fn(String) + Send + Sync>,
}

#[derive(Default)]
struct Inner {
    dead: bool,
    paused: bool,
    /// Tasks that were woken while the scope was paused.
    stalled: Vec<Waker>,
    next: u64,
    tasks: BTreeMap<u64, Arc<dyn Abort>>,
}

/// A task that can be dropped from outside.
trait Abort: Send + Sync {
    fn abort(&self);
}

impl<F: Future + Send> Abort for Mutex<Option<Pin<Box<F>>>> {
    fn abort(&self) {
        let future = locked(self).take();
        drop(future);
    }
}

impl Scope {
    pub(super) fn new(drift_permille: i64, panicked: impl Fn(String) + Send + Sync + 'static) -> Arc<Scope> {
        Arc::new(Scope { inner: Mutex::default(), drift_permille, panicked: Box::new(panicked) })
    }

    /// Starts a task in this scope.
    pub(super) fn spawn<F>(self: &Arc<Self>, future: F)
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        drop(executor::spawn(self.wrap(future)));
    }

    fn wrap<F: Future + Send + 'static>(self: &Arc<Self>, future: F) -> ScopedTask<F> {
        let future = Arc::new(Mutex::new(Some(Box::pin(future))));
        let mut inner = locked(&self.inner);
        let number = inner.next;
        inner.next += 1;
        if inner.dead {
            locked(&future).take();
        } else {
            inner.tasks.insert(number, future.clone());
        }
        drop(inner);
        ScopedTask { scope: self.clone(), number, future }
    }

    /// Drops all tasks, and every task that is started later. Must not be called by one of them.
    pub(super) fn kill(&self) {
        let tasks = {
            let mut inner = locked(&self.inner);
            inner.dead = true;
            inner.stalled.clear();
            std::mem::take(&mut inner.tasks)
        };
        for task in tasks.into_values() {
            task.abort();
        }
    }

    /// Pauses or resumes all tasks.
    pub(super) fn pause(&self, paused: bool) {
        let woken = {
            let mut inner = locked(&self.inner);
            inner.paused = paused;
            if paused { Vec::new() } else { std::mem::take(&mut inner.stalled) }
        };
        woken.into_iter().for_each(Waker::wake);
    }

    /// Whether a task may be polled now. Remembers its waker while the scope is paused.
    fn may_run(&self, waker: &Waker) -> bool {
        let mut inner = locked(&self.inner);
        if inner.paused {
            inner.stalled.push(waker.clone());
        }
        !inner.dead && !inner.paused
    }
}

/// A future that belongs to a scope.
struct ScopedTask<F: Future> {
    scope: Arc<Scope>,
    number: u64,
    future: Arc<Mutex<Option<Pin<Box<F>>>>>,
}

impl<F: Future> Future for ScopedTask<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        if !self.scope.may_run(cx.waker()) {
            return Poll::Pending;
        }
        let mut slot = locked(&self.future);
        // A dropped task never completes.
        let Some(future) = slot.as_mut() else { return Poll::Pending };
        let before = CURRENT.replace(Some(self.scope.clone()));
        let polled = catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx)));
        CURRENT.set(before);
        let polled = polled.unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            (self.scope.panicked)(text.unwrap_or_default());
            resume_unwind(panic)
        });
        if polled.is_ready() {
            let done = slot.take();
            drop(slot);
            drop(done);
            locked(&self.scope.inner).tasks.remove(&self.number);
        }
        polled
    }
}

/// The virtual time after which the current machine's clock has advanced by `duration`. Only slow clocks are
/// simulated: openraft compares instants, which all machines share here, so a timer that fired early would be
/// set again, for ever shorter times.
fn drifted(duration: Duration) -> Duration {
    let drift = CURRENT.with_borrow(|scope| scope.as_ref().map_or(0, |scope| scope.drift_permille));
    let slow = u32::try_from(drift.saturating_neg()).unwrap_or(0);
    duration.saturating_mul(1000 + slow) / 1000
}

fn drifted_deadline(deadline: SimInstant) -> SimInstant {
    let now = SimInstant::now();
    if deadline <= now { deadline } else { now + drifted(deadline - now) }
}

/// The [`executor`] with scopes: a spawned task belongs to the scope of the task that spawns it.
pub struct Scheduler;

impl fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Scheduler")
    }
}

impl AsyncRuntime for Scheduler {
    type JoinError = oneshot::error::RecvError;
    type JoinHandle<T: OptionalSend + 'static> = oneshot::Receiver<T>;
    type Sleep = Sleep;
    type Instant = SimInstant;
    type TimeoutError = TimedOut;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = SmallRng;
    type Watch = OrderedWatch;
    // These need no runtime of tokio, and wake their waiters in a fixed order.
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match CURRENT.with_borrow(Clone::clone) {
            Some(scope) => executor::spawn(scope.wrap(future)),
            None => executor::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        executor::sleep(drifted(duration))
    }

    fn sleep_until(deadline: SimInstant) -> Self::Sleep {
        executor::sleep_until(drifted_deadline(deadline))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        Timeout::new(Self::sleep(duration), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: SimInstant, future: F) -> Self::Timeout<R, F> {
        Timeout::new(Self::sleep_until(deadline), future)
    }

    /// A task of a killed scope never ends, so only a panic leaves a task without a result.
    fn is_panic(_error: &Self::JoinError) -> bool {
        true
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        SmallRng::seed_from_u64(executor::random())
    }

    fn new(_threads: usize) -> Self {
        Scheduler
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, _future: F) -> T {
        unreachable!("a run begins in Executor::block_on")
    }
}
