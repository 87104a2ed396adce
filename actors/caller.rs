//! Lets a running handler find out its caller's deadline, and whether the caller is still waiting.
//!
//! Each application call has a [`CallId`]. A caller that drops its call sends the id to the receiver's node, which
//! records it in [`Callers`]. A call that completes normally therefore leaves no record anywhere.

pub mod changes;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::num::NonZeroU64;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tumen_core::Boot;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::partitions::request::MessageId;

use self::changes::HandlerChanges;
use crate::striped::{STRIPES, Striped, own_stripe};

/// Number of dropped calls that a node remembers. Once a call is forgotten, its caller counts as gone only after the
/// deadline.
const GONE_MAX: usize = 65_536;
/// Number of lost nodes that a node remembers.
const LOST_MAX: usize = 256;

thread_local! {
    static CURRENT: Cell<Option<Caller>> = const { Cell::new(None) };
}

/// Identifies one call in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallId {
    /// The boot of the caller's node.
    pub(crate) boot: Boot,
    pub(crate) number: NonZeroU64,
}

/// The caller of one handler.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// The caller stops waiting at this time.
    pub deadline: Instant,
    /// True if the method has opted in to being cancelled when its caller is gone.
    pub ends_handler: bool,
    /// `None` if the caller's node doesn't report dropped calls.
    pub(crate) id: Option<CallId>,
}

/// Tracks which calls to this node were dropped by their callers, and which handlers want to be notified of that.
#[derive(Debug, Default)]
pub struct Callers {
    /// Number of ids that each stripe has created.
    counts: Striped<AtomicU64>,
    /// The methods whose handlers are cancelled when the caller is gone.
    ending_methods: OnceLock<BTreeSet<MessageId>>,
    gone: Mutex<Gone>,
}

#[derive(Debug, Default)]
struct Gone {
    ids: BTreeSet<CallId>,
    oldest_first: VecDeque<CallId>,
    /// All callers of these nodes have gone. The newest comes first.
    lost: VecDeque<Boot>,
    /// Dropping a sender wakes the handler that waits on the channel.
    waits: BTreeMap<WaitKey, oneshot::Sender<()>>,
}

/// Identifies one waiter: the call's id, and a number that distinguishes several waiters for the same call.
type WaitKey = (CallId, NonZeroU64);

/// Removes a wait when its future is dropped.
struct Wait<'a> {
    callers: &'a Callers,
    key: WaitKey,
}

/// Restores the previous caller when dropped, even after a panic.
struct Restore(Option<Caller>);

/// Returns the caller of the handler that is running. Casts, timers, hooks and tasks have none.
#[inline]
pub fn current() -> Option<Caller> {
    CURRENT.get()
}

/// Runs a handler with this caller in scope, and records the changes that the handler makes outside its actor.
#[inline]
pub fn scope<F: Future + Unpin>(
    caller: Option<Caller>,
    changes: &mut HandlerChanges,
    mut handler: F,
) -> impl Future<Output = F::Output> + Unpin {
    poll_fn(move |cx| sync_scope(caller, changes, || handler.poll_unpin(cx)))
}

/// The same for a function, or for one poll of a handler.
#[inline(always)]
pub(crate) fn sync_scope<T>(
    caller: Option<Caller>,
    changes: &mut HandlerChanges,
    function: impl FnOnce() -> T,
) -> T {
    let _restore = Restore(CURRENT.replace(caller));
    let _entered = changes.enter();
    function()
}

impl Callers {
    /// Sets the methods whose handlers are cancelled when the caller is gone. Only the first call has an effect.
    pub fn set_ending_methods(&self, methods: &[MessageId]) {
        self.ending_methods.get_or_init(|| methods.iter().copied().collect());
    }

    /// Returns whether this caller is known to have stopped waiting.
    pub fn is_gone(&self, caller: Caller) -> bool {
        Instant::now() >= caller.deadline || caller.id.is_some_and(|id| self.gone.lock().contains(id))
    }

    /// Completes once [`Self::is_gone`] is true.
    pub async fn gone(&self, caller: Caller) {
        let Some(id) = caller.id else { return tokio::time::sleep_until(caller.deadline).await };
        let wait = Wait { callers: self, key: (id, self.next_number()) };
        let (end, ended) = oneshot::channel();
        self.gone.lock().waits.insert(wait.key, end);

        if !self.is_gone(caller) {
            let _ = timeout_at(caller.deadline, ended).await;
        }
    }

    #[inline]
    pub(crate) fn next_number(&self) -> NonZeroU64 {
        let stripe = own_stripe();
        let count = self.counts.get(stripe).fetch_add(1, Ordering::Relaxed);
        NonZeroU64::MIN.saturating_add(count * STRIPES as u64 + stripe as u64)
    }

    #[inline]
    pub(crate) fn has_ending_methods(&self) -> bool {
        self.ending_methods.get().is_some_and(|methods| !methods.is_empty())
    }

    #[inline]
    pub(crate) fn ends_with_caller(&self, method: MessageId) -> bool {
        self.ending_methods.get().is_some_and(|methods| methods.contains(&method))
    }

    /// Records that the caller has dropped this call. The call itself may not have arrived yet.
    pub(crate) fn handle_dropped(&self, id: CallId) {
        self.gone.lock().insert(id);
    }

    /// Marks all callers on a lost node as gone, until the node returns.
    pub(crate) fn handle_lost(&self, boot: Boot) {
        let mut gone = self.gone.lock();
        gone.lost.truncate(LOST_MAX - 1);
        gone.lost.push_front(boot);

        let lost: Vec<CallId> = gone.waits.keys().map(|(id, _)| *id).filter(|id| id.boot == boot).collect();
        lost.into_iter().for_each(|id| gone.insert(id));
    }

    /// Removes the mark from lost nodes that are back. A node that was only frozen or partitioned returns with the same
    /// boot id, and makes new calls.
    pub(crate) fn forget_returned(&self, snapshot: &Snapshot) {
        let serves = |boot| snapshot.members.iter().any(|it| it.id().boot == boot && it.status.may_serve());
        self.gone.lock().lost.retain(|boot| !serves(*boot));
    }
}

impl Gone {
    fn contains(&self, id: CallId) -> bool {
        self.ids.contains(&id) || self.lost.contains(&id.boot)
    }

    fn insert(&mut self, id: CallId) {
        if self.ids.insert(id) {
            self.oldest_first.push_back(id);
        }
        if self.oldest_first.len() > GONE_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.ids.remove(&oldest);
        }

        while let Some((&key, _)) = self.waits.range((id, NonZeroU64::MIN)..=(id, NonZeroU64::MAX)).next() {
            self.waits.remove(&key);
        }
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.callers.gone.lock().waits.remove(&self.key);
    }
}

impl Drop for Restore {
    #[inline]
    fn drop(&mut self) {
        CURRENT.set(self.0);
    }
}
