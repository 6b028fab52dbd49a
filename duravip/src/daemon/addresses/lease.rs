//! The lease in the kernel's fence, renewed on a thread of its own: another program that changes nftables may
//! hold the kernel's lock for long, and the event loop has heartbeats to send.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use duravip_core::Time;

use crate::effects::fence::Fence;
use crate::sys;

/// A handle for the event loop and for threads that wait until the fence is open.
#[derive(Debug, Clone)]
pub struct Lease {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    fenced: bool,
}

#[derive(Debug, Default)]
struct State {
    pending: Option<Time>,
    /// The newest lease, requested or already set.
    newest: Option<Time>,
    /// Until when the kernel lets packets pass.
    open_until: Option<Time>,
    /// The fence did not exist at the last attempt to open it.
    missing: bool,
    ended: bool,
}

impl Lease {
    /// Starts the thread if there is a fence.
    pub fn start(fence: Option<Fence>) -> io::Result<Self> {
        let fenced = fence.is_some();
        let lease = Self { shared: Arc::new(Shared { state: Mutex::default(), changed: Condvar::new(), fenced }) };
        if let Some(fence) = fence {
            let lease = lease.clone();
            std::thread::Builder::new().name("vip-fence".into()).spawn(move || lease.renew(fence))?;
        }
        Ok(lease)
    }

    /// Whether a fence enforces the end of the lease.
    pub fn is_fenced(&self) -> bool {
        self.shared.fenced
    }

    /// Sets a new lease. It replaces one that the kernel has not got yet.
    pub fn set(&self, until: Time) {
        let mut state = self.state();
        state.pending = Some(until);
        state.newest = Some(until);
        if !self.shared.fenced {
            state.open_until = Some(until);
        }
        drop(state);
        self.shared.changed.notify_all();
    }

    /// Opens a fence that has been created again, for the current lease.
    pub fn reapply(&self) {
        let mut state = self.state();
        state.pending = state.pending.or(state.newest);
        state.open_until = None;
        drop(state);
        self.shared.changed.notify_all();
    }

    /// Waits until the fence is open, or until the timeout: announcements through a closed fence are lost.
    pub fn wait_open(&self, timeout: Duration) {
        let open = |state: &mut State| !state.ended && state.open_until.is_none_or(|until| until <= sys::now());
        drop(self.shared.changed.wait_timeout_while(self.state(), timeout, open));
    }

    /// Whether the fence did not exist at the last attempt to open it.
    pub fn is_fence_missing(&self) -> bool {
        self.state().missing
    }

    pub fn has_ended(&self) -> bool {
        self.state().ended
    }

    pub fn end(&self) {
        self.state().ended = true;
        self.shared.changed.notify_all();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn renew(&self, mut fence: Fence) {
        let _ = sys::set_lease_priority();
        loop {
            let idle = |state: &mut State| state.pending.is_none() && !state.ended;
            let state = self.shared.changed.wait_while(self.state(), idle);
            let mut state = state.unwrap_or_else(PoisonError::into_inner);
            if state.ended {
                return;
            }
            let Some(until) = state.pending.take() else { continue };
            drop(state);
            let opened = open(&mut fence, until);
            let mut state = self.state();
            if let Err(error) = &opened
                && !state.missing
            {
                tracing::error!(%error, "the fence cannot be opened");
            }
            state.missing = opened.is_err();
            state.open_until = opened.ok().flatten();
            drop(state);
            self.shared.changed.notify_all();
        }
    }
}

/// Tolerated delay of the kernel when it opens the fence; well within the margin that other members wait
/// beyond the lease.
const MAX_DELAY: Duration = Duration::from_millis(5);

/// The operations on the fence, replaced in tests.
trait FenceControl {
    fn open_for(&mut self, left: Duration) -> io::Result<()>;
    fn close(&mut self) -> io::Result<()>;
    fn now(&self) -> Time;
}

impl FenceControl for Fence {
    fn open_for(&mut self, left: Duration) -> io::Result<()> {
        Self::open_for(self, left)
    }

    fn close(&mut self) -> io::Result<()> {
        Self::close(self)
    }

    fn now(&self) -> Time {
        sys::now()
    }
}

/// Opens the fence until the given time. The kernel's timeout starts when it processes the request. If that
/// took longer than tolerated, the fence would stay open beyond the lease, so the request is repeated with a
/// duration shortened by the delay; if the lease has expired meanwhile, the fence is closed. Returns the time
/// until which the fence is certainly open.
fn open(fence: &mut impl FenceControl, until: Time) -> io::Result<Option<Time>> {
    let mut late = Duration::ZERO;
    loop {
        let requested_at = fence.now();
        let left = until.since(requested_at).saturating_sub(late);
        if left.is_zero() {
            break;
        }
        fence.open_for(left)?;
        let took = fence.now().since(requested_at);
        if took <= late + MAX_DELAY {
            return Ok(Some(until - late));
        }
        late = took;
    }
    if let Err(error) = fence.close() {
        tracing::error!(%error, "the fence cannot be closed");
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// A kernel with delays: the timeout starts when it processes a request.
    struct DelayedFence {
        now: Time,
        delays: Vec<Duration>,
        open_until: Time,
    }

    impl FenceControl for DelayedFence {
        fn open_for(&mut self, left: Duration) -> io::Result<()> {
            self.now = self.now + self.delays.pop().unwrap_or_default();
            self.open_until = self.now + left;
            Ok(())
        }

        fn close(&mut self) -> io::Result<()> {
            self.open_until = self.now;
            Ok(())
        }

        fn now(&self) -> Time {
            self.now
        }
    }

    #[test]
    fn a_slow_kernel_never_extends_the_lease() {
        let ms = Duration::from_millis;
        let delays =
            [vec![], vec![ms(4)], vec![ms(100)], vec![ms(100); 2], vec![ms(6); 50], vec![ms(290)], vec![ms(400)]];
        for delays in delays {
            let start = Time::from_millis(1000);
            let until = start + ms(300);
            let mut fence = DelayedFence { now: start, delays: delays.clone(), open_until: Time::ZERO };
            let opened = open(&mut fence, until).unwrap();
            assert!(fence.open_until <= (until + MAX_DELAY).max(fence.now), "{delays:?}: until {}", fence.open_until);
            assert!(
                opened.is_none_or(|opened| fence.now <= opened && opened <= fence.open_until),
                "{delays:?}: {opened:?}"
            );
            // A kernel that is always slightly late causes neither endless retries nor a closed fence.
            assert!(opened.is_some() || delays.iter().any(|delay| *delay > ms(200)), "{delays:?}");
            assert!(
                delays.len() < 20 || fence.delays.len() > 40,
                "{delays:?}: asked {} times",
                50 - fence.delays.len()
            );
            assert_eq!(open(&mut fence, Time::ZERO).unwrap(), None, "an expired lease");
            assert!(fence.open_until <= fence.now, "{delays:?}: open without a lease");
        }
    }
}
