//! Reports who joins and leaves a group. A subscriber that falls behind receives the difference to the present members.

use std::collections::{BTreeSet, VecDeque};

use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tumen_core::exchange::MemberChange;
use tumen_core::names::{ActorAddress, Name};

use super::Exchange;

/// Number of changes of one group that are kept for its slowest subscriber.
const CHANGES_MAX: usize = 256;

/// A subscription to the members of a group.
#[derive(Debug)]
pub struct GroupWatch {
    exchange: Exchange,
    group: Name,
    changes: broadcast::Receiver<MemberChange>,
    /// The members after all changes that were returned or are `ready`.
    known: BTreeSet<ActorAddress>,
    ready: VecDeque<MemberChange>,
}

impl Exchange {
    /// Subscribes to the members of a group. The present ones are reported first.
    pub fn watch_group(&self, group: &Name) -> GroupWatch {
        let channel = || broadcast::Sender::new(CHANGES_MAX);
        let changes =
            self.shared.inner.lock().group_watches.entry(group.clone()).or_insert_with(channel).subscribe();
        let mut watch = GroupWatch {
            exchange: self.clone(),
            group: group.clone(),
            changes,
            known: BTreeSet::new(),
            ready: VecDeque::new(),
        };
        watch.compare();
        watch
    }
}

impl GroupWatch {
    /// Waits for the next change. `None`: the node has stopped.
    pub async fn next(&mut self) -> Option<MemberChange> {
        while self.ready.is_empty() {
            match self.changes.recv().await {
                Ok(change) => {
                    if change.has_joined {
                        self.known.insert(change.member.clone());
                    } else {
                        self.known.remove(&change.member);
                    }
                    return Some(change);
                }
                Err(RecvError::Lagged(_)) => self.compare(),
                Err(RecvError::Closed) => return None,
            }
        }
        self.ready.pop_front()
    }

    fn compare(&mut self) {
        // Changes are sent under this lock, so the new receiver begins exactly after these members.
        let mut inner = self.exchange.shared.inner.lock();
        self.changes = self.changes.resubscribe();
        let present: BTreeSet<ActorAddress> = inner.logic.members(&self.group).cloned().collect();
        if inner.closed {
            inner.group_watches.clear();
        }
        drop(inner);
        self.ready.extend(self.known.symmetric_difference(&present).map(|member| MemberChange {
            group: self.group.clone(),
            member: member.clone(),
            has_joined: present.contains(member),
        }));
        self.known = present;
    }
}

impl Drop for GroupWatch {
    fn drop(&mut self) {
        let watches = &mut self.exchange.shared.inner.lock().group_watches;
        if watches.get(&self.group).is_some_and(|sender| sender.receiver_count() == 1) {
            watches.remove(&self.group);
        }
    }
}
