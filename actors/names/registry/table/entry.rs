//! The table's entry for one name. It is as small as possible, because each node may have a million of them, and the
//! time of a lookup depends on the memory that it reads.
//!
//! ```text
//!  name 24 · number 8 · actor 8 · peer 8 ─▶ shared by all names of one boot of a node: its id, and whether it is a member
//!           └─ extras 16 ─▶ only if the name has a value, or this node sent messages to it
//! ```

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tumen_core::UnixMillis;
use tumen_core::ids::NodeBoot;
use tumen_core::names::children::shards;
use tumen_core::names::{ActorAddress, Child, Claim, FencingToken, Name, Owner};

use crate::names::delivery::queue::NameQueue;

/// A boot of a node that holds names.
#[derive(Debug)]
pub(super) struct Peer {
    node: NodeBoot,
    serves: AtomicBool,
}

impl Peer {
    pub(super) const fn new(node: NodeBoot, serves: bool) -> Self {
        Self { node, serves: AtomicBool::new(serves) }
    }

    pub(super) const fn node(&self) -> &NodeBoot {
        &self.node
    }

    pub(super) fn set_serves(&self, serves: bool) {
        self.serves.store(serves, Ordering::Release);
    }
}

/// The table's entry for one name.
pub struct NameEntry {
    /// Number of its claim.
    pub(super) number: FencingToken,
    owner: EntryOwner,
    extras: OnceLock<Box<Extras>>,
}

/// Holder of the name.
enum EntryOwner {
    Plain { peer: Arc<Peer>, actor: u64 },
    Child { peer: Option<Arc<Peer>>, child: Box<Child> },
}

/// Parts that most names don't need.
#[derive(Default)]
struct Extras {
    value: Bytes,
    /// Queue of this node's messages to the name, created with the first message.
    queue: OnceLock<Arc<NameQueue>>,
}

/// The value of most names.
static NO_VALUE: Bytes = Bytes::new();

impl NameEntry {
    /// Creates the entry for a claim. `peer` is the node on which the holder runs or is starting.
    pub(super) fn new(claim: &Claim, peer: Option<Arc<Peer>>) -> Self {
        let owner = match (&claim.owner, peer) {
            (Owner::Actor(ActorAddress { actor, .. }), Some(peer)) => {
                EntryOwner::Plain { peer, actor: *actor }
            }
            // The actor that holds a name always has a node.
            (Owner::Actor(ActorAddress { node, actor }), None) => {
                EntryOwner::Plain { peer: Arc::new(Peer::new(node.clone(), false)), actor: *actor }
            }
            (Owner::Child(child), peer) => EntryOwner::Child { peer, child: child.clone() },
        };
        let extras = OnceLock::new();
        if !claim.value.is_empty() {
            let with_value = Extras { value: claim.value.clone(), queue: OnceLock::new() };
            drop(extras.set(Box::new(with_value)));
        }
        Self { number: claim.number, owner, extras }
    }

    /// Value that the holder has set.
    #[inline]
    pub fn value(&self) -> &Bytes {
        self.extras.get().map_or(&NO_VALUE, |extras| &extras.value)
    }

    /// The child, if it is one.
    #[inline]
    pub fn child(&self) -> Option<&Child> {
        match &self.owner {
            EntryOwner::Plain { .. } => None,
            EntryOwner::Child { child, .. } => Some(child),
        }
    }

    /// Node on which the holder runs or is starting.
    pub fn node(&self) -> Option<&NodeBoot> {
        match &self.owner {
            EntryOwner::Plain { peer, .. } => Some(&peer.node),
            EntryOwner::Child { child, .. } => child.status.node(),
        }
    }

    /// Node on which the holder runs, or on which this node last saw it run.
    pub fn last_node(&self) -> Option<&NodeBoot> {
        match &self.owner {
            EntryOwner::Plain { peer, .. } => Some(&peer.node),
            EntryOwner::Child { peer, .. } => peer.as_ref().map(|peer| &peer.node),
        }
    }

    /// A child that is not running remembers the node of its previous entry, because a drain of that node waits for the
    /// child.
    pub(super) fn keep_last_node(&mut self, previous: &Self) {
        if let EntryOwner::Child { peer, child } = &mut self.owner
            // Only a child without a holder inherits the node.
            && child.status.holder().is_none()
            && let EntryOwner::Child { peer: Some(last), .. } = &previous.owner
        {
            *peer = Some(Arc::clone(last));
        }
    }

    /// The node of the current holder. The holder can respond as long as that node is a member.
    pub fn holder_node(&self) -> Option<&NodeBoot> {
        match &self.owner {
            EntryOwner::Plain { peer, .. } => Some(&peer.node),
            EntryOwner::Child { child, .. } => child.status.holder().map(|holder| &holder.node),
        }
    }

    /// Returns the holder if it can respond. A holder on a node that is no longer a member never can.
    #[inline]
    pub(super) fn reachable_holder(&self) -> Option<ActorAddress> {
        if !self.serves() {
            return None;
        }
        match &self.owner {
            EntryOwner::Plain { peer, actor } => {
                Some(ActorAddress { node: peer.node.clone(), actor: *actor })
            }
            EntryOwner::Child { child, .. } => child.status.holder().cloned(),
        }
    }

    /// As [`Self::reachable_holder`], only for a child.
    #[inline]
    pub(super) fn reachable_child(&self) -> Option<&ActorAddress> {
        match &self.owner {
            EntryOwner::Child { child, .. } if self.serves() => child.status.holder(),
            EntryOwner::Child { .. } | EntryOwner::Plain { .. } => None,
        }
    }

    #[inline]
    fn serves(&self) -> bool {
        let peer = match &self.owner {
            EntryOwner::Plain { peer, .. } => Some(peer),
            EntryOwner::Child { peer, .. } => peer.as_ref(),
        };
        peer.is_some_and(|peer| peer.serves.load(Ordering::Acquire))
    }

    /// A hosted actor's name disappears with its node. A child's name stays until the child is permanently terminated.
    pub(super) fn is_visible(&self) -> bool {
        if self.child().is_some() { !self.is_guard() } else { self.serves() }
    }

    /// Returns whether it only reserves the name of a set of shards.
    pub(super) fn is_guard(&self) -> bool {
        self.child().is_some_and(|child| shards::is_guard(&child.spec))
    }

    /// The claim as the directory has it.
    pub(super) fn claim(&self) -> Claim {
        let owner = match &self.owner {
            EntryOwner::Plain { peer, actor } => {
                Owner::Actor(ActorAddress { node: peer.node.clone(), actor: *actor })
            }
            EntryOwner::Child { child, .. } => Owner::Child(child.clone()),
        };
        Claim { number: self.number, value: self.value().clone(), owner, since: UnixMillis(0) }
    }

    /// Queue of this node's messages to the name.
    pub(super) fn queue(&self, name: &Name) -> &Arc<NameQueue> {
        self.extras.get_or_init(Box::default).queue.get_or_init(|| Arc::new(NameQueue::new(name.clone())))
    }

    /// The queue, if this node has sent a message to the name.
    pub(super) fn used_queue(&self) -> Option<&Arc<NameQueue>> {
        self.extras.get()?.queue.get()
    }

    /// Takes the queue out of an entry that is being replaced, for the next holder.
    pub(super) fn into_queue(self) -> Option<Arc<NameQueue>> {
        self.extras.into_inner()?.queue.into_inner()
    }

    /// Takes over the queue of the previous entry.
    pub(super) fn set_queue(&self, queue: Arc<NameQueue>) {
        drop(self.extras.get_or_init(Box::default).queue.set(queue));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_needs_little_memory() {
        assert!(size_of::<(Name, NameEntry)>() <= 72, "{}", size_of::<(Name, NameEntry)>());
    }
}
