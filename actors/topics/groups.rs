//! Groups of actors. Every node knows the members, and can call all of them in parallel.
//!
//! ```text
//!  join ─▶ this node's members ─ announced ─▶ members on every node
//!            ▲ the actor ended, or left
//!  ask ─▶ members ─▶ the mailbox of each, on any node ─▶ replies · members without a reply, and why
//! ```

use std::time::Duration;

use bytes::Bytes;
use tumen_core::names::{ActorAddress, Name};
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::topics::GroupKey;

use super::Exchange;
use crate::names::Names;
use crate::task;
use crate::transport::Deadline;

/// Number of members of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupInfo {
    /// The group's name.
    pub group: Name,
    /// Members on all nodes.
    pub all: usize,
    /// Members on this node.
    pub local: usize,
}

impl Exchange {
    /// Adds an actor on this node to a group, until the actor leaves or exits. `actor` is its number from
    /// [`Names::host`]. This node knows the member immediately, and the other nodes shortly afterwards. Returns false
    /// if the actor was already a member.
    pub fn join(&self, names: &Names, group: &Name, actor: u64) -> bool {
        self.with_inner(|inner, deferred| {
            if inner.closed {
                return false;
            }
            let (is_new, actions) =
                inner.logic.handle_join(&GroupKey::Actors(group.clone()), actor, Bytes::new());
            self.perform(inner, actions, deferred);
            if is_new {
                let holder = ActorAddress { node: self.shared.transport.local().clone(), actor };
                let exchange = self.clone();
                let names = names.clone();
                let of = group.clone();
                // The task's own call of `leave` waits for the lock that is held here.
                let watching = task::spawn_on(&self.shared.runtime, async move {
                    names.monitor(&holder).await;
                    exchange.leave(&of, actor);
                });
                inner.member_watches.insert((group.clone(), actor), watching.abort_handle());
            }
            is_new
        })
    }

    /// Removes an actor of this node from a group. Returns false if it was no member.
    pub fn leave(&self, group: &Name, actor: u64) -> bool {
        self.with_inner(|inner, deferred| {
            inner.member_watches.remove(&(group.clone(), actor)).inspect(|watching| watching.abort());
            let (was_member, actions) = inner.logic.handle_leave(&GroupKey::Actors(group.clone()), actor);
            self.perform(inner, actions, deferred);
            was_member
        })
    }

    /// Returns the members of a group on all nodes that have a session with this one, sorted by node and number.
    pub fn members(&self, group: &Name) -> Vec<ActorAddress> {
        self.shared.inner.lock().logic.members(&GroupKey::Actors(group.clone())).keys().cloned().collect()
    }

    /// Returns the members of a group on this node, sorted by number.
    pub fn local_members(&self, group: &Name) -> Vec<ActorAddress> {
        let this = self.shared.transport.local();
        let group = GroupKey::Actors(group.clone());
        self.shared
            .inner
            .lock()
            .logic
            .members(&group)
            .keys()
            .filter(|member| member.node == *this)
            .cloned()
            .collect()
    }

    /// Returns the groups with members, sorted.
    pub fn groups(&self) -> Vec<GroupInfo> {
        let this = self.shared.transport.local();
        let inner = self.shared.inner.lock();
        let groups = inner.logic.groups().map(|(group, members)| {
            let local = members.keys().filter(|member| member.node == *this).count();
            GroupInfo { group: group.clone(), all: members.len(), local }
        });
        groups.collect()
    }

    /// Calls all members of a group in parallel, and waits until each has replied or the deadline has passed. Returns
    /// the results in the order of [`Self::members`].
    pub async fn call_members(
        &self,
        names: &Names,
        group: &Name,
        message: MessageId,
        body: Bytes,
        within: Duration,
    ) -> Vec<(ActorAddress, Reply)> {
        let deadline = Deadline::after(within);
        let calls = self.members(group).into_iter().map(|member| {
            let body = body.clone();
            async move {
                let reply = names.call_actor(&member, message, body, deadline).await;
                (member, reply)
            }
        });
        task::join_all(calls).await
    }
}
