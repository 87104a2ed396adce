//! The route from a name's queue to the child that runs on this node.
//!
//! A message would otherwise look up the name, then the actor, and then its counters. The queue outlives restarts and moves, so
//! references keep the queue, and the queue keeps the route. The route is dropped whenever the table's entry changes, and the next
//! message binds it again.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;
use tumen_core::names::queue::SendPermit;
use tumen_core::names::{ActorAddress, FencingToken};

use super::{NameQueue, QueueState};
use crate::calls::mailbox::Mailbox;
use crate::calls::outcomes::ReceiverKey;
use crate::names::children::child::ChildInbox;

/// The results of the lookups for one instance of a child on this node.
pub(crate) struct LocalRoute {
    pub(crate) number: FencingToken,
    pub(crate) holder: ActorAddress,
    pub(crate) inbox: ChildInbox,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) receiver_key: ReceiverKey,
    /// The table's [`members_version`](crate::names::NameTable::members_version) from before the lookups.
    pub(crate) members_version: u64,
}

/// A locked queue with a valid route.
pub(crate) struct RoutedQueue<'a>(MutexGuard<'a, QueueState>);

impl NameQueue {
    /// Returns false if the name is known to have no running child on this node.
    #[inline]
    pub(crate) fn may_be_local(&self) -> bool {
        !self.is_elsewhere.load(Ordering::Relaxed)
    }

    /// Returns whether the table has dropped this queue. If the name is registered again, it gets another one.
    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Sets the route, or records that the name has no running child here. The caller holds the table's lock, so that the result
    /// of an old lookup can't follow [`Self::unbind`].
    pub(crate) fn bind(&self, route: Option<LocalRoute>) {
        self.is_elsewhere.store(route.is_none(), Ordering::Relaxed);
        self.inner.lock().route = route.map(Arc::new);
    }

    /// The table's entry for the name has changed.
    pub(crate) fn unbind(&self) {
        self.is_elsewhere.store(false, Ordering::Relaxed);
        self.inner.lock().route = None;
    }

    /// The general way has found a shard's instance on this node, so the next message tries the local way again.
    #[inline]
    pub(crate) fn handle_found_here(&self) {
        if self.set.is_some() && !self.may_be_local() {
            self.unbind();
        }
    }

    /// Locks the queue if its route is still valid.
    #[inline]
    pub(crate) fn lock_routed(&self, members_version: u64) -> Option<RoutedQueue<'_>> {
        let state = self.inner.lock();
        let route = state.route.as_ref()?;
        let is_valid = route.members_version == members_version && !route.mailbox.is_closed();
        is_valid.then_some(RoutedQueue(state))
    }
}

impl RoutedQueue<'_> {
    #[inline]
    pub(crate) fn route(&self) -> &Arc<LocalRoute> {
        self.0.route.as_ref().expect("`lock_routed` has found a route")
    }

    /// As [`NameQueue::enter`].
    #[inline]
    pub(crate) fn enter(&mut self) -> Option<SendPermit> {
        // `try_send` needs the whole state, so the route is taken out meanwhile.
        let route = self.0.route.take()?;
        let permit = self.0.try_send(route.number, &route.holder);
        self.0.route = Some(route);
        permit
    }

    /// As [`NameQueue::enter_cast`].
    #[inline]
    pub(crate) fn enter_cast(&mut self) -> Option<SendPermit> {
        let permit = self.enter()?;
        self.0.casts_in_flight += 1;
        Some(permit)
    }
}
