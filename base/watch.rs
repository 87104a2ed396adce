//! A value whose changes many tasks can wait for, with the interface of `tokio::sync::watch`.
//!
//! tokio's channel wakes its receivers in a random order that no seed controls. This one wakes them in the order in
//! which they began to wait, so that a simulation is reproducible.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;
use tokio::task::coop::cooperative;

/// The borrowed value. It blocks changes until it is dropped.
#[derive(Debug)]
pub struct Ref<'a, T>(RwLockReadGuard<'a, T>);

/// All senders were dropped, so the value no longer changes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the watched value has no sender")]
pub struct Closed;

/// Changes the value. Cheap to clone.
#[derive(Debug)]
pub struct Sender<T>(Arc<Channel<T>>);

/// Reads the value, and waits for changes that it has not seen. Cheap to clone.
#[derive(Debug)]
pub struct Receiver<T> {
    channel: Arc<Channel<T>>,
    /// The last version that it has seen.
    seen: u64,
}

#[derive(Debug)]
struct Channel<T> {
    value: RwLock<T>,
    /// Number of changes. It rises under the lock of the value.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    changed: Notify,
}

/// Creates a sender and its first receiver.
pub fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let sender = Sender::new(value);
    let receiver = sender.subscribe();
    (sender, receiver)
}

impl<T> Sender<T> {
    /// Creates a sender without receivers.
    pub fn new(value: T) -> Self {
        Self(Arc::new(Channel {
            value: RwLock::new(value),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            changed: Notify::new(),
        }))
    }

    /// Creates a receiver that has seen the present value.
    pub fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version())
    }

    /// Returns the present value.
    pub fn borrow(&self) -> Ref<'_, T> {
        self.0.read()
    }

    /// Returns the number of receivers.
    pub fn receiver_count(&self) -> usize {
        self.0.receivers.load(Ordering::SeqCst)
    }

    /// Replaces the value, and returns the previous one.
    pub fn send_replace(&self, mut value: T) -> T {
        self.send_modify(|present| std::mem::swap(present, &mut value));
        value
    }

    /// Changes the value.
    pub fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            modify(value);
            true
        });
    }

    /// Changes the value. It counts as a change only if `modify` returns true, which is also the result.
    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, Ordering::SeqCst);
        drop(value);
        self.0.changed.notify_waiters();
        true
    }
}

impl<T> Receiver<T> {
    fn new(channel: &Arc<Channel<T>>, seen: u64) -> Self {
        channel.receivers.fetch_add(1, Ordering::SeqCst);
        Self { channel: Arc::clone(channel), seen }
    }

    /// Returns the present value, which does not count as seen.
    pub fn borrow(&self) -> Ref<'_, T> {
        self.channel.read()
    }

    /// Returns the present value, which counts as seen.
    pub fn borrow_and_update(&mut self) -> Ref<'_, T> {
        let value = self.channel.read();
        self.seen = self.channel.version();
        value
    }

    /// Makes the next call of [`Self::changed`] return immediately.
    pub const fn mark_changed(&mut self) {
        self.seen = self.seen.wrapping_sub(1);
    }

    /// Counts the present value as seen.
    pub fn mark_unchanged(&mut self) {
        self.seen = self.channel.version();
    }

    /// Waits for a value that this receiver has not seen, and counts it as seen. A wait that is cancelled loses no change.
    ///
    /// # Errors
    /// The receiver has seen the last value.
    pub async fn changed(&mut self) -> Result<(), Closed> {
        self.seen = cooperative(self.channel.version_after(self.seen)).await?;
        Ok(())
    }

    /// Waits until the value meets a condition, and returns it. That may be the present one.
    ///
    /// # Errors
    /// The last value does not meet the condition.
    pub async fn wait_for(&mut self, mut is_met: impl FnMut(&T) -> bool) -> Result<Ref<'_, T>, Closed> {
        let Self { channel, seen } = self;
        let channel = &**channel;
        cooperative(async move {
            loop {
                {
                    let value = channel.read();
                    *seen = channel.version();
                    if is_met(&value) {
                        return Ok(value);
                    }
                }
                channel.version_after(*seen).await?;
            }
        })
        .await
    }
}

impl<T> Channel<T> {
    fn read(&self) -> Ref<'_, T> {
        Ref(self.value.read())
    }

    fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    async fn version_after(&self, seen: u64) -> Result<u64, Closed> {
        loop {
            // It receives every notification from its creation on.
            let changed = self.changed.notified();
            // In this order a sender's last change is not missed.
            let is_closed = self.senders.load(Ordering::SeqCst) == 0;
            match self.version() {
                version if version != seen => return Ok(version),
                _ if is_closed => return Err(Closed),
                _ => changed.await,
            }
        }
    }
}

impl<T> Deref for Ref<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Default> Default for Sender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.channel, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.channel.receivers.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {

    use futures_util::FutureExt;
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn a_receiver_sees_each_change_once_and_the_last_one_before_the_end() {
        let (sender, mut receiver) = channel(0);
        assert!(!sender.send_if_modified(|_| false));
        assert_eq!(receiver.changed().now_or_never(), None);
        assert_eq!(sender.send_replace(1), 0);
        assert_eq!((receiver.changed().await, receiver.changed().now_or_never()), (Ok(()), None));
        receiver.mark_changed();
        assert_eq!(receiver.changed().await, Ok(()));
        let second = sender.clone();
        drop(sender);
        assert_eq!((receiver.changed().now_or_never(), second.receiver_count()), (None, 1));
        second.send_replace(2);
        drop(second);
        assert_eq!((receiver.changed().await, receiver.changed().await), (Ok(()), Err(Closed)));
        assert!(receiver.wait_for(|value| *value == 2).await.is_ok());
        assert!(receiver.wait_for(|value| *value == 3).await.is_err());
    }

    #[tokio::test]
    async fn receivers_wake_in_the_order_in_which_they_began_to_wait() {
        let sender = Sender::new(false);
        let woken = Arc::new(Mutex::new(Vec::new()));
        let wait = |number| {
            let mut receiver = sender.subscribe();
            let woken = Arc::clone(&woken);
            tokio::spawn(async move {
                receiver.changed().await.unwrap();
                woken.lock().push(number);
            })
        };
        let tasks: Vec<_> = (0..20).map(wait).collect();
        tokio::task::yield_now().await;
        sender.send_replace(true);
        futures_util::future::join_all(tasks).await;
        assert_eq!(*woken.lock(), Vec::from_iter(0..20));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_wakeup_is_lost_between_threads() {
        let (ping, mut pinged) = channel(0);
        let (pong, mut ponged) = channel(0);
        let answering = tokio::spawn(async move {
            while pinged.changed().await.is_ok() {
                pong.send_replace(*pinged.borrow_and_update());
            }
        });
        for round in 1..=5000 {
            ping.send_replace(round);
            assert!(ponged.wait_for(|answered| *answered == round).await.is_ok());
        }
        drop(ping);
        answering.await.unwrap();
    }
}
