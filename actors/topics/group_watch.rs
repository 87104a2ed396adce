//! Reports who joins and leaves a group. A subscriber that falls behind receives the difference to the present members.

use std::collections::{BTreeSet, VecDeque};

use tumen_core::names::{ActorAddress, Name};
use tumen_core::topics::{ChangeKind, GroupKey};

use super::{Exchange, FeedEvent, MemberFeed};

/// Number of changes that can wait for a subscriber.
const CHANGES_MAX: usize = 256;

/// A subscription to the members of a group.
#[derive(Debug)]
pub struct GroupWatch {
    feed: MemberFeed,
    /// The members after all changes that were returned.
    known: BTreeSet<ActorAddress>,
    /// Each of these actors has left if it is in `known`, and has joined otherwise.
    changed: VecDeque<ActorAddress>,
}

impl Exchange {
    /// Subscribes to the members of a group. The present ones are reported first.
    pub fn watch_group(&self, group: &Name) -> GroupWatch {
        let feed = self.feed(GroupKey::Actors(group.clone()), CHANGES_MAX);
        GroupWatch { feed, known: BTreeSet::new(), changed: VecDeque::new() }
    }
}

impl GroupWatch {
    /// Waits for the next member that joins or leaves. `None`: the node has stopped.
    pub async fn next(&mut self) -> Option<(ActorAddress, ChangeKind)> {
        while self.changed.is_empty() {
            match self.feed.next().await? {
                FeedEvent::Change(change) => self.changed.push_back(change.member.clone()),
                FeedEvent::All(members) => {
                    let present = members.into_keys().collect();
                    self.changed.extend(self.known.symmetric_difference(&present).cloned());
                }
            }
        }

        let member = self.changed.pop_front()?;
        if self.known.remove(&member) {
            return Some((member, ChangeKind::Left));
        }
        self.known.insert(member.clone());
        Some((member, ChangeKind::Joined))
    }
}
