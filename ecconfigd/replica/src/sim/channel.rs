//! A watch channel that wakes its receivers in a fixed order.
//!
//! tokio's own channel puts each waiting receiver on a random one of several lists, so a seed would not replay. Here that
//! channel only holds the value, and all receivers wait on one [`Notify`].

use std::sync::Arc;

use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};
use tokio::sync::{Notify, watch};

pub struct OrderedWatch;

pub struct Sender<T> {
    value: watch::Sender<T>,
    waiters: Arc<Notify>,
}

pub struct Receiver<T> {
    value: watch::Receiver<T>,
    waiters: Arc<Notify>,
}

impl Watch for OrderedWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = watch::Ref<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(first: T) -> (Sender<T>, Receiver<T>) {
        let sender = Sender { value: watch::Sender::new(first), waiters: Arc::default() };
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<OrderedWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.value.send(value).map_err(|refused| SendError(refused.0))?;
        self.waiters.notify_waiters();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = self.value.send_if_modified(modify);
        if is_modified {
            self.waiters.notify_waiters();
        }
        is_modified
    }

    fn borrow_watched(&self) -> <OrderedWatch as Watch>::Ref<'_, T> {
        self.value.borrow()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver { value: self.value.subscribe(), waiters: self.waiters.clone() }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<OrderedWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        while matches!(self.value.has_changed(), Ok(false)) {
            self.waiters.notified().await;
        }
        // There is a new value or no sender, so this does not wait.
        self.value.changed().await.map_err(|_| RecvError(()))
    }

    fn borrow_watched(&self) -> <OrderedWatch as Watch>::Ref<'_, T> {
        self.value.borrow()
    }

    fn borrow_and_update(&mut self) -> <OrderedWatch as Watch>::Ref<'_, T> {
        self.value.borrow_and_update()
    }
}

impl<T> Drop for Sender<T> {
    /// A run has one thread, so the receivers are polled only after the value's sender is gone, too.
    fn drop(&mut self) {
        self.waiters.notify_waiters();
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), waiters: self.waiters.clone() }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), waiters: self.waiters.clone() }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::time::Duration;

    use ec_wire::sync::locked;

    use super::*;
    use crate::sim::executor::{Executor, sleep, spawn};

    #[test]
    fn receivers_wake_in_order_until_the_sender_ends() {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let (sender, receiver) = OrderedWatch::channel(0);
        let mut executor = Executor::new(0);
        let mut tasks = Vec::new();
        for number in 0..32 {
            let seen = seen.clone();
            let mut receiver = receiver.clone();
            tasks.push(spawn(async move {
                while receiver.changed().await.is_ok() {
                    locked(&seen).push((number, *receiver.borrow_watched()));
                }
            }));
        }
        executor.block_on(async move {
            sleep(Duration::from_secs(1)).await;
            assert_eq!(sender.send(7), Ok(()));
            sleep(Duration::from_secs(1)).await;
            drop(sender);
            assert!(futures::future::try_join_all(tasks).await.is_ok());
        });
        assert_eq!(*locked(&seen), (0..32).map(|number| (number, 7)).collect::<Vec<_>>());
    }
}
