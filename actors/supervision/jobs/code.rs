//! The application's code of one instance of a job, in a place from which another thread can take it away.
//!
//! A future that an ordinary task owns is dropped only when its runtime gets to that task, which a busy runtime may do much too
//! late. So the task has only a key, and borrows the future for each poll.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use slab::Slab;

type JobFuture = BoxFuture<'static, ()>;

/// The futures of one instance. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Code(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// An entry is `None` during its poll, and after the revocation.
    futures: Slab<Option<JobFuture>>,
    /// Number of threads that are in a poll or in a destructor.
    executing: usize,
    is_revoked: bool,
}

/// The key to one future. Dropping the key drops the future.
pub(super) struct Key {
    code: Code,
    index: usize,
}

/// Counts a thread as executing, until it is dropped.
pub(super) struct Executing(Code);

impl Code {
    pub(super) fn add(&self, future: JobFuture) -> Key {
        let index = self.0.lock().futures.insert(Some(future));
        Key { code: self.clone(), index }
    }

    /// Prevents all further polls, and returns the idle futures. A future that is in a poll is dropped when that poll returns.
    pub(super) fn revoke(&self) -> Vec<JobFuture> {
        let mut state = self.0.lock();
        state.is_revoked = true;
        state.futures.iter_mut().filter_map(|(_, future)| future.take()).collect()
    }

    pub(super) fn begin_executing(&self) -> Executing {
        self.0.lock().executing += 1;
        Executing(self.clone())
    }

    pub(super) fn is_executing(&self) -> bool {
        self.0.lock().executing > 0
    }

    /// Returns whether a future is idle or executing.
    pub(super) fn exists(&self) -> bool {
        let state = self.0.lock();
        state.executing > 0 || state.futures.iter().any(|(_, future)| future.is_some())
    }
}

impl Key {
    /// Polls the future. After the revocation, the result is always `Pending`.
    pub(super) fn poll(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.code.0.lock();
        if state.is_revoked {
            return Poll::Pending;
        }
        let Some(taken) = state.futures[self.index].take() else { return Poll::Pending };
        state.executing += 1;
        drop(state);

        // In this order, the future's destructor counts as executing too, also after a panic.
        let _executing = Executing(self.code.clone());
        let mut future = taken;
        let polled = future.poll_unpin(cx);

        let mut state = self.code.0.lock();
        if state.is_revoked {
            // The future may have returned only because it has seen the revocation, so that is no result.
            return Poll::Pending;
        }
        if polled.is_pending() {
            state.futures[self.index] = Some(future);
        }
        polled
    }
}

impl Drop for Key {
    fn drop(&mut self) {
        let mut state = self.code.0.lock();
        let Some(future) = state.futures.remove(self.index) else { return };
        state.executing += 1;
        drop(state);

        let _executing = Executing(self.code.clone());
        drop(future);
    }
}

impl Drop for Executing {
    fn drop(&mut self) {
        self.0.0.lock().executing -= 1;
    }
}

impl std::fmt::Debug for Code {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Code").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    fn poll(key: &Key) -> Poll<()> {
        key.poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn only_a_poll_counts_as_executing() {
        let code = Code::default();
        let inner = code.clone();
        let key = code.add(Box::pin(async move {
            assert!(inner.is_executing());
            std::future::pending::<()>().await;
        }));

        assert_eq!(poll(&key), Poll::Pending);
        assert!(!code.is_executing());
        assert!(code.exists());

        drop(key);
        assert!(!code.exists());
    }

    #[test]
    fn a_revoked_future_is_never_polled() {
        let code = Code::default();
        let before = code.add(Box::pin(async { panic!("it was polled") }));
        assert_eq!(code.revoke().len(), 1);
        let after = code.add(Box::pin(async { panic!("it was polled") }));

        assert_eq!(poll(&before), Poll::Pending);
        assert_eq!(poll(&after), Poll::Pending);
    }

    #[test]
    fn a_future_that_returns_after_its_revocation_has_no_result() {
        let code = Code::default();
        let inner = code.clone();
        let key = code.add(Box::pin(async move { drop(inner.revoke()) }));
        assert_eq!(poll(&key), Poll::Pending);
    }

    #[test]
    fn a_future_that_is_revoked_during_its_poll_is_dropped_after_that_poll() {
        let code = Code::default();
        let inner = code.clone();
        let key = code.add(Box::pin(async move {
            assert!(inner.revoke().is_empty());
            std::future::pending::<()>().await;
        }));

        assert_eq!(poll(&key), Poll::Pending);
        assert!(!code.exists());
    }
}
