//! Follows a group: first all its members, and then each change. A reader that falls behind begins again with all members.
//!
//! A feed keeps no list of its own, because each member of a large room may have a feed.

use std::sync::Arc;

use tokio::sync::mpsc;
use tumen_core::SortedMap;
use tumen_core::topics::{GroupKey, MemberChange, Members};

use super::Exchange;

/// An event of a [`MemberFeed`].
#[derive(Debug)]
pub enum FeedEvent {
    /// All members. They replace those of earlier events.
    All(Members),
    /// One change.
    Change(Arc<MemberChange>),
}

/// A subscription to the members of a group.
#[derive(Debug)]
pub struct MemberFeed {
    exchange: Exchange,
    group: GroupKey,
    changes_max: usize,
    id: u64,
    /// The members before the first of `changes`, until they are read.
    first: Option<Members>,
    changes: mpsc::Receiver<Arc<MemberChange>>,
}

/// The sending ends of a node's feeds, by group and id.
#[derive(Default)]
pub(super) struct Feeds {
    senders: SortedMap<GroupKey, SortedMap<u64, mpsc::Sender<Arc<MemberChange>>>>,
    last_id: u64,
}

impl Feeds {
    /// Passes a change to the feeds of its group, and closes those that are full.
    pub(super) fn send(&mut self, change: MemberChange) {
        let Some(senders) = self.senders.get_mut(&change.group) else { return };
        let change = Arc::new(change);
        senders.retain(|_, sender| sender.try_send(Arc::clone(&change)).is_ok());
    }

    pub(super) fn close(&mut self) {
        self.senders.clear();
    }
}

impl Exchange {
    /// Follows a group from now on. Up to `changes_max` changes wait for the reader.
    pub fn feed(&self, group: GroupKey, changes_max: usize) -> MemberFeed {
        let (sender, changes) = mpsc::channel(changes_max);

        // Changes are sent under this lock, so they begin exactly after these members.
        let mut inner = self.shared.inner.lock();
        let first = Some(inner.logic.members(&group).clone());
        inner.feeds.last_id += 1;
        let id = inner.feeds.last_id;
        if !inner.closed {
            inner.feeds.senders.entry(group.clone()).or_default().insert(id, sender);
        }
        MemberFeed { exchange: self.clone(), group, changes_max, id, first, changes }
    }
}

impl MemberFeed {
    /// Waits for the next event. `None`: the node has stopped.
    pub async fn next(&mut self) -> Option<FeedEvent> {
        loop {
            if let Some(members) = self.first.take() {
                return Some(FeedEvent::All(members));
            }
            if !self.changes.is_closed()
                && let Some(change) = self.changes.recv().await
            {
                return Some(FeedEvent::Change(change));
            }
            if self.exchange.shared.inner.lock().closed {
                return self.changes.try_recv().ok().map(FeedEvent::Change);
            }
            // The feed has overflowed, so the changes that still wait are outdated.
            *self = self.exchange.feed(self.group.clone(), self.changes_max);
        }
    }
}

impl Drop for MemberFeed {
    fn drop(&mut self) {
        let groups = &mut self.exchange.shared.inner.lock().feeds.senders;
        let Some(senders) = groups.get_mut(&self.group) else { return };
        senders.remove(&self.id);
        if senders.is_empty() {
            groups.remove(&self.group);
        }
    }
}
