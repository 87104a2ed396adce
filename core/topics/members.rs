//! The members of groups. A room is a group whose members are entries with a value, and no actors.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::queue::AnnouncementKey;
use super::{Action, Exchange};
use crate::names::{ActorAddress, Name};

/// Identifies a group. A room and a group of actors may have the same name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupKey {
    /// A group of actors. Their values are empty.
    Actors(Name),
    /// A room.
    Room(Name),
}

/// The members of one group, with their values.
pub type Members = BTreeMap<ActorAddress, Bytes>;

/// A change of one member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberChange {
    /// The group.
    pub group: GroupKey,
    /// The member.
    pub member: ActorAddress,
    /// Its latest value.
    pub value: Bytes,
    /// What happened to it.
    pub kind: ChangeKind,
}

/// What happened to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// It is new.
    Joined,
    /// It has another value.
    Updated,
    /// It has left, or the session with its node was closed.
    Left,
}

impl Exchange {
    /// Adds a member of this node to a group, or changes its value. Returns `false` if it already was a member.
    pub fn handle_join(&mut self, group: &GroupKey, actor: u64, value: Bytes) -> (bool, Vec<Action>) {
        let member = ActorAddress { node: self.this.clone(), actor };
        let change = self.set_member(group.clone(), member, value);
        let is_new = change == Some(ChangeKind::Joined);

        let key = AnnouncementKey::Member(group.clone(), actor);
        let mut actions = Vec::new();
        if is_new {
            self.announce_at_once(&key, &mut actions);
        } else if change.is_some() {
            self.announce(&key, &mut actions);
        }
        (is_new, actions)
    }

    /// Removes a member of this node from a group. Returns `false` if it was not a member.
    pub fn handle_leave(&mut self, group: &GroupKey, actor: u64) -> (bool, Vec<Action>) {
        let member = ActorAddress { node: self.this.clone(), actor };
        let removed = self.remove_member(group.clone(), member);
        let mut actions = Vec::new();
        if removed {
            self.announce(&AnnouncementKey::Member(group.clone(), actor), &mut actions);
        }
        (removed, actions)
    }

    /// Returns the changes on all nodes since the last call, in order.
    pub fn take_member_changes(&mut self) -> Vec<MemberChange> {
        std::mem::take(&mut self.member_changes)
    }

    pub(super) fn set_member(
        &mut self,
        group: GroupKey,
        member: ActorAddress,
        value: Bytes,
    ) -> Option<ChangeKind> {
        let kind = match self.groups.entry(group.clone()).or_default().insert(member.clone(), value.clone()) {
            None => ChangeKind::Joined,
            Some(previous) if previous == value => return None,
            Some(_) => ChangeKind::Updated,
        };
        self.member_changes.push(MemberChange { group, member, value, kind });
        Some(kind)
    }

    pub(super) fn remove_member(&mut self, group: GroupKey, member: ActorAddress) -> bool {
        let Some(members) = self.groups.get_mut(&group) else { return false };
        let Some(value) = members.remove(&member) else { return false };
        if members.is_empty() {
            self.groups.remove(&group);
        }
        self.member_changes.push(MemberChange { group, member, value, kind: ChangeKind::Left });
        true
    }

    /// Members of a group on all nodes with a session, sorted by node and number.
    pub fn members(&self, group: &GroupKey) -> &Members {
        static NONE: Members = Members::new();
        self.groups.get(group).unwrap_or(&NONE)
    }

    /// Groups of actors with their members, sorted.
    pub fn groups(&self) -> impl Iterator<Item = (&Name, &Members)> {
        self.groups.iter().map_while(|(group, members)| match group {
            GroupKey::Actors(name) => Some((name, members)),
            // Rooms are sorted last.
            GroupKey::Room(_) => None,
        })
    }
}
