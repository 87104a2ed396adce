//! Finds the node and the kind for which the [outcome](crate::calls::outcomes) of a call to an actor counts.

use std::fmt::Display;

use tumen_core::ids::NodeName;
use tumen_core::names::children::shards::Target;
use tumen_core::names::{ActorAddress, Claim};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::supervision::Role;

use super::{MessageRoute, Messenger, Recipient};
use crate::calls::outcomes::{CountedCall, is_fault};
use crate::names::delivery::queue::NameQueue;
use crate::names::failure::NameFailure;
use crate::transport::Deadline;

impl Messenger {
    /// Begins to count a call to a name or a shard.
    #[inline]
    pub(super) fn count(&self, route: Option<&MessageRoute>, deadline: Deadline) -> CountedCall<'_> {
        match route {
            Some(MessageRoute::Direct(sent, holder)) => {
                self.count_in(sent.queue(), Some(&holder.node.node), deadline)
            }
            Some(MessageRoute::Queued(queue)) => {
                let claim = self.shared.table.claim(&queue.name);
                let node = claim.as_ref().and_then(Claim::child).and_then(|child| child.status.node());
                self.count_in(queue, node.map(|it| &it.node), deadline)
            }
            None => self.count_hosted(None, deadline),
        }
    }

    /// A caller doesn't know the kind of a hosted actor.
    pub(super) fn count_hosted(&self, node: Option<&NodeName>, deadline: Deadline) -> CountedCall<'_> {
        self.shared.outcomes.begin(node, Role::Hosted, b"unknown", deadline)
    }

    /// Returns whether a call has failed because its caller keeps the address of an actor that no longer exists.
    #[cold]
    pub(super) fn has_ended(&self, actor: &ActorAddress, err: &CallError) -> bool {
        let snapshot = self.shared.supervision.snapshots.newest();
        matches!(err, CallError::Fenced { changed: false })
            || snapshot.is_some_and(|it| !it.names(&actor.node))
    }

    #[inline]
    pub(super) fn count_in(
        &self,
        queue: &NameQueue,
        node: Option<&NodeName>,
        deadline: Deadline,
    ) -> CountedCall<'_> {
        let receiver = self.receiver_in(queue);
        self.shared.outcomes.begin(node, receiver.role, receiver.kind.as_bytes(), deadline)
    }
}

/// Records the outcome of a call to a name or a shard.
#[inline]
pub(super) fn end(counted: CountedCall<'_>, to: &Recipient<'_>, error: Option<&CallError>) {
    match error {
        Some(error) if is_fault(error) => end_with_fault(counted, to, error),
        _ => counted.end(false),
    }
}

/// Like `end`, for a call that has waited in a queue.
pub(super) fn end_queued(counted: CountedCall<'_>, to: &Recipient<'_>, result: &Result<Reply, NameFailure>) {
    match result {
        Ok(reply) => end(counted, to, reply.as_ref().err()),
        Err(NameFailure::Call(error)) => end(counted, to, Some(&error.clone().into())),
        Err(error) => end_with_fault(counted, to, error),
    }
}

#[cold]
fn end_with_fault(counted: CountedCall<'_>, to: &Recipient<'_>, error: &dyn Display) {
    let key = match to.shard {
        None => to.name.to_string(),
        Some(Target::Index(index)) => format!("shard {index} of {}", to.name),
        // Only the hash of the key travels this far.
        Some(Target::Key(hash)) => format!("the key with the hash {hash:016x} in {}", to.name),
    };
    counted.note_key(&key, error);
    counted.end(true);
}
