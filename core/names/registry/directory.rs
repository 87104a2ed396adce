//! One partition of names: its replicated state, which is the same on every replica, and the rules for claims in it. It
//! also stores cluster-wide metadata, in a separate key space.
//!
//! ```text
//!  request ─ validate_* ─▶ Change ─ log ─▶ apply, on every replica and in every node's read table ─▶ DirectoryEvent
//!                  └─▶ Refused, and nothing changed
//! ```

mod index;
#[cfg(feature = "self-checks")]
mod invariants;
#[cfg(test)]
mod tests;
mod transfer;
mod trees;
mod validation;

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{Kind, NodeBoot};
use crate::names::children::specification::Specification;
use crate::names::name::Name;
use crate::names::registry::claim::{ActorAddress, Child, ChildStatus, Claim, FencingToken, Owner, Reason};
use crate::names::registry::meta::Meta;
use crate::names::registry::request::TransferredClaim;
use crate::time::UnixMillis;
use crate::{check, mark};

use index::Index;
pub use transfer::TransferCheck;
pub use validation::{Refused, VALUE_LEN_MAX};

/// Maximum number of names in one directory. All directories together hold 16 million.
pub const NAMES_MAX: usize = 1 << 20;

/// One entry of a directory's log. The `validate_*` functions create changes on the primary, and every replica applies
/// them.
///
/// A change with a `number` applies only to the claim with that number. If another change replaced the claim in the
/// meantime, the change has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Change {
    /// An actor claimed a name that was free.
    Claimed {
        /// The name.
        name: Name,
        /// The new holder.
        holder: ActorAddress,
        /// Value that the holder publishes.
        value: Bytes,
    },
    /// A holder published another value.
    Updated {
        /// The name.
        name: Name,
        /// Number of the holder's claim.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// The new value.
        value: Bytes,
    },
    /// A name became free.
    Released {
        /// The name.
        name: Name,
        /// Number of the released claim.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// Reason of the release.
        reason: Reason,
    },
    /// A child was added under a name that was free. It waits for a node.
    ChildAdded {
        /// The name.
        name: Name,
        /// Specification of the child.
        spec: Arc<Specification>,
        /// Value that is published for the child.
        value: Bytes,
    },
    /// A node is to start a waiting child. This change assigns the child a new number.
    Assigned {
        /// The name.
        name: Name,
        /// Number of the child before this change.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// The node that is to start it.
        node: NodeBoot,
    },
    /// The node started the child.
    Started {
        /// The name.
        name: Name,
        /// Number of the start.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// Number of the child's actor on that node.
        actor: u64,
    },
    /// A child is to stop, or to move to another node.
    Stopping {
        /// The name.
        name: Name,
        /// Number of the start.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// True if the child is to run on another node afterwards.
        moves: bool,
    },
    /// The child no longer runs on any node and waits for its next start.
    Unassigned {
        /// The name.
        name: Name,
        /// Number of the instance that exited.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// Reason for the exit.
        reason: Reason,
        /// State for the next instance. `None` if this one never ran: the next instance then receives the same state.
        #[serde(rename = "handed")]
        handover_state: Option<Bytes>,
    },
    /// A boot of a node is no longer a member. Its names become free, and its children wait for another node. Temporary
    /// children are released.
    NodeRemoved {
        /// The node and its boot.
        node: NodeBoot,
    },
    /// Time at which the following changes were made.
    Clock {
        /// The time.
        at: UnixMillis,
    },
    /// A claim from another side of the cluster takes this name. This change assigns it a new number.
    Transferred {
        /// The claim. Boxed, because most changes are smaller.
        transferred: Box<TransferredClaim>,
        /// Number of the claim that it replaces. `None`: the name was free.
        replaces: Option<FencingToken>,
    },
    /// Sets the cluster-wide metadata under a key. The new value replaces the previous one.
    MetaPut {
        /// The key.
        key: Name,
        /// The value.
        value: Bytes,
    },
    /// Removes the cluster-wide metadata under a key.
    MetaRemoved {
        /// The key.
        key: Name,
        /// Number of the value that is removed.
        number: FencingToken,
    },
}

/// Effect of a change, as listeners receive it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DirectoryEvent {
    /// An actor now runs under a name.
    Registered {
        /// The name.
        name: Name,
        /// Number of its claim.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// The actor.
        holder: ActorAddress,
        /// Kind, if the actor is a child.
        kind: Option<Kind>,
    },
    /// A holder published another value.
    Updated {
        /// The name.
        name: Name,
        /// Number of its claim.
        #[serde(rename = "number")]
        claim_number: FencingToken,
    },
    /// An actor no longer runs under a name.
    Unregistered {
        /// The name.
        name: Name,
        /// Number of its claim.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// The previous holder, if one was running.
        holder: Option<ActorAddress>,
        /// Kind, if the holder was a child.
        kind: Option<Kind>,
        /// Why the actor no longer has the name.
        reason: Reason,
        /// True if the child is to start again. False if the name has no child any longer.
        will_restart: bool,
    },
}

/// The names of one partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "SerializedDirectory", into = "SerializedDirectory")]
pub struct Directory {
    names: BTreeMap<Name, Claim>,
    /// The latest number that was assigned.
    last_number: FencingToken,
    meta: BTreeMap<Name, Meta>,
    /// Time of the latest [`Change::Clock`].
    clock: UnixMillis,
    /// Index by node, for a caller that looks up names by node repeatedly: see [`Directory::indexed`].
    index: Option<Box<Index>>,
}

/// Compares the contents of two directories and ignores the index.
impl PartialEq for Directory {
    fn eq(&self, other: &Self) -> bool {
        (&self.names, self.last_number, &self.meta, self.clock)
            == (&other.names, other.last_number, &other.meta, other.clock)
    }
}

impl Eq for Directory {}

/// The serialised form of a directory, without the index, which can be rebuilt.
#[derive(Serialize, Deserialize)]
struct SerializedDirectory {
    names: BTreeMap<Name, Claim>,
    meta: BTreeMap<Name, Meta>,
    last_number: FencingToken,
    clock: UnixMillis,
}

impl From<SerializedDirectory> for Directory {
    fn from(SerializedDirectory { names, meta, last_number, clock }: SerializedDirectory) -> Self {
        Self { names, last_number, meta, clock, index: None }
    }
}

impl From<Directory> for SerializedDirectory {
    fn from(Directory { names, meta, last_number, clock, .. }: Directory) -> Self {
        Self { names, meta, last_number, clock }
    }
}

impl Directory {
    /// Applies one change. A change that does not match the current state has no effect, on every replica alike.
    pub fn apply(&mut self, change: &Change) -> Vec<DirectoryEvent> {
        let events = match change {
            Change::Claimed { name, holder, value } => self.apply_claimed(name, holder, value),
            Change::Updated { name, claim_number: number, value } => self.apply_updated(name, *number, value),
            Change::Released { name, claim_number: number, reason } => {
                self.apply_released(name, *number, reason.clone())
            }
            Change::ChildAdded { name, spec, value } => {
                if !self.names.contains_key(name) {
                    let number = self.next_number();
                    let child = Child {
                        spec: Arc::clone(spec),
                        status: ChildStatus::Waiting,
                        restarts: 0,
                        handover_state: Bytes::new(),
                    };
                    let value = value.clone();
                    let owner = Owner::Child(Box::new(child));
                    self.insert_claim(name.clone(), Claim { number, value, owner, since: self.clock });
                }
                Vec::new()
            }
            Change::Assigned { name, claim_number: number, node } => {
                if self.child(name, *number).is_some_and(|child| child.status == ChildStatus::Waiting) {
                    let next = self.next_number();
                    self.update_child(name, |number, child| {
                        *number = next;
                        child.status = ChildStatus::Starting { node: node.clone() };
                    });
                }
                Vec::new()
            }
            Change::Started { name, claim_number: number, actor } => {
                self.apply_started(name, *number, *actor)
            }
            Change::Stopping { name, claim_number: number, moves } => {
                self.apply_stopping(name, *number, *moves)
            }
            Change::Unassigned { name, claim_number: number, reason, handover_state } => {
                self.apply_unassigned(name, *number, reason, handover_state.as_ref())
            }
            Change::NodeRemoved { node } => self.apply_node_removed(node),
            Change::Clock { at } => {
                self.clock = self.clock.max(*at);
                Vec::new()
            }
            Change::Transferred { transferred, replaces } => self.apply_transferred(transferred, *replaces),
            Change::MetaPut { key, value } => {
                let number = self.next_number();
                self.meta.insert(key.clone(), Meta { number, value: value.clone() });
                Vec::new()
            }
            Change::MetaRemoved { key, number } => {
                if self.meta.get(key).is_some_and(|meta| meta.number == *number) {
                    self.meta.remove(key);
                }
                Vec::new()
            }
        };

        check!(self);
        events
    }

    fn apply_claimed(&mut self, name: &Name, holder: &ActorAddress, value: &Bytes) -> Vec<DirectoryEvent> {
        let btree_map::Entry::Vacant(free) = self.names.entry(name.clone()) else { return Vec::new() };
        self.last_number.0 += 1;
        let claim_number = self.last_number;
        let owner = Owner::Actor(holder.clone());
        let claim = Claim { number: claim_number, value: value.clone(), owner, since: self.clock };
        if let Some(index) = &mut self.index {
            index.add(name, &claim);
        }
        free.insert(claim);
        vec![DirectoryEvent::Registered {
            name: name.clone(),
            claim_number,
            holder: holder.clone(),
            kind: None,
        }]
    }

    fn apply_updated(
        &mut self,
        name: &Name,
        claim_number: FencingToken,
        value: &Bytes,
    ) -> Vec<DirectoryEvent> {
        let Some(claim) = self.names.get_mut(name).filter(|claim| claim.number == claim_number) else {
            return Vec::new();
        };
        claim.value = value.clone();
        vec![DirectoryEvent::Updated { name: name.clone(), claim_number }]
    }

    fn apply_released(
        &mut self,
        name: &Name,
        claim_number: FencingToken,
        reason: Reason,
    ) -> Vec<DirectoryEvent> {
        if self.names.get(name).is_none_or(|claim| claim.number != claim_number) {
            return Vec::new();
        }
        let Some(claim) = self.remove_claim(name) else { return Vec::new() };
        if reason == Reason::Moved && claim.child().is_some() {
            // The same entry adds the child again: see `Self::replacement`.
            return Vec::new();
        }
        let holder = claim.holder().cloned();
        let kind = claim.kind().cloned();
        vec![DirectoryEvent::Unregistered {
            name: name.clone(),
            claim_number,
            holder,
            kind,
            reason,
            will_restart: false,
        }]
    }

    fn apply_started(&mut self, name: &Name, claim_number: FencingToken, actor: u64) -> Vec<DirectoryEvent> {
        let Some(child) = self.child(name, claim_number) else { return Vec::new() };
        let ChildStatus::Starting { node } = &child.status else { return Vec::new() };
        let kind = Some(child.spec.kind.clone());
        let holder = ActorAddress { node: node.clone(), actor };
        self.update_child(name, |_, child| child.status = ChildStatus::Running { holder: holder.clone() });
        if let Some(claim) = self.names.get_mut(name) {
            claim.since = self.clock;
        }
        vec![DirectoryEvent::Registered { name: name.clone(), claim_number, holder, kind }]
    }

    fn apply_stopping(
        &mut self,
        name: &Name,
        claim_number: FencingToken,
        moves: bool,
    ) -> Vec<DirectoryEvent> {
        let Some(child) = self.child(name, claim_number) else { return Vec::new() };
        let (holder, node) = match &child.status {
            // A waiting child has no instance to stop: it is released, or keeps waiting.
            ChildStatus::Waiting => return Vec::new(),
            ChildStatus::Running { holder } => (Some(holder.clone()), holder.node.clone()),
            ChildStatus::Starting { node } => {
                mark!("directory: a child is to stop before its start is reported");
                (None, node.clone())
            }
            // A command to terminate the child is final and overrides a move.
            ChildStatus::Stopping { moves: false, .. } => return Vec::new(),
            ChildStatus::Stopping { node, .. } => {
                mark!("directory: a child that moves is to stop again");
                (None, node.clone())
            }
        };

        let kind = Some(child.spec.kind.clone());
        self.update_child(name, |_, child| child.status = ChildStatus::Stopping { node, moves });

        let reason = if moves {
            self.tree_failure(name).map_or(Reason::Moved, Reason::Crashed)
        } else {
            Reason::Normal
        };
        let was_running = holder.is_some();
        let event = DirectoryEvent::Unregistered {
            name: name.clone(),
            claim_number,
            holder,
            kind,
            reason,
            will_restart: moves,
        };
        if was_running { vec![event] } else { Vec::new() }
    }

    fn apply_unassigned(
        &mut self,
        name: &Name,
        claim_number: FencingToken,
        reason: &Reason,
        handover_state: Option<&Bytes>,
    ) -> Vec<DirectoryEvent> {
        let Some(child) = self.child(name, claim_number).filter(|child| child.status != ChildStatus::Waiting)
        else {
            return Vec::new();
        };
        let holder = match &child.status {
            ChildStatus::Running { holder } => Some(holder.clone()),
            ChildStatus::Waiting | ChildStatus::Starting { .. } | ChildStatus::Stopping { .. } => None,
        };

        let kind = child.spec.kind.clone();
        self.update_child(name, |_, child| {
            child.status = ChildStatus::Waiting;
            child.restarts = child.restarts.saturating_add(1);
            if let Some(handover_state) = handover_state {
                child.handover_state = handover_state.clone();
            }
        });

        let event = |holder| DirectoryEvent::Unregistered {
            name: name.clone(),
            claim_number,
            holder: Some(holder),
            kind: Some(kind),
            reason: reason.clone(),
            will_restart: true,
        };
        holder.map(event).into_iter().collect()
    }

    fn apply_node_removed(&mut self, node: &NodeBoot) -> Vec<DirectoryEvent> {
        let mut events = Vec::new();
        let names: Vec<Name> = self.on_node(node).cloned().collect();
        for name in names {
            let Some(claim) = self.names.get(&name) else { continue };
            let claim_number = claim.number;
            events.extend(match &claim.owner {
                Owner::Child(child) if restarts_without_node(child) => {
                    self.apply_unassigned(&name, claim_number, &Reason::NodeDown, None)
                }
                Owner::Child(_) => {
                    mark!("directory: a child ends for good with its node");
                    self.apply_released(&name, claim_number, Reason::NodeDown)
                }
                Owner::Actor(_) => self.apply_released(&name, claim_number, Reason::NodeDown),
            });
        }
        events
    }

    fn next_number(&mut self) -> FencingToken {
        self.last_number.0 += 1;
        self.last_number
    }

    fn insert_claim(&mut self, name: Name, claim: Claim) {
        if let Some(index) = &mut self.index {
            index.add(&name, &claim);
        }
        self.names.insert(name, claim);
    }

    fn remove_claim(&mut self, name: &Name) -> Option<Claim> {
        let claim = self.names.remove(name)?;
        if let Some(index) = &mut self.index {
            index.remove(name, &claim);
        }
        Some(claim)
    }

    fn update_child(&mut self, name: &Name, update: impl FnOnce(&mut FencingToken, &mut Child)) {
        let Some(claim) = self.names.get_mut(name) else { return };
        if let Some(index) = &mut self.index {
            index.remove(name, claim);
        }
        if let Owner::Child(child) = &mut claim.owner {
            update(&mut claim.number, child);
        }
        if let Some(index) = &mut self.index {
            index.add(name, claim);
        }
    }

    fn child(&self, name: &Name, claim_number: FencingToken) -> Option<&Child> {
        self.names.get(name).filter(|claim| claim.number == claim_number)?.child()
    }
}

/// True if a child starts again after its node was removed. A temporary child does not, nor does one that was being
/// terminated.
pub fn restarts_without_node(child: &Child) -> bool {
    let ends = matches!(child.status, ChildStatus::Stopping { moves: false, .. });
    child.spec.restart != crate::supervision::Restart::Temporary && !ends
}

impl Directory {
    /// The claim under a name.
    pub fn get(&self, name: &Name) -> Option<&Claim> {
        self.names.get(name)
    }

    /// Creates a directory from claims, metadata and the latest number that was assigned.
    pub fn from_parts(
        claims: impl IntoIterator<Item = (Name, Claim)>,
        meta: impl IntoIterator<Item = (Name, Meta)>,
        last_number: FencingToken,
    ) -> Self {
        let names = claims.into_iter().collect();
        let meta = meta.into_iter().collect();
        SerializedDirectory { names, meta, last_number, clock: UnixMillis(0) }.into()
    }

    /// The metadata under a key.
    pub fn meta(&self, key: &Name) -> Option<&Meta> {
        self.meta.get(key)
    }

    /// True if a key of the metadata has this prefix.
    pub fn has_meta_under(&self, prefix: &str) -> bool {
        self.meta_under(prefix).next().is_some()
    }

    /// The metadata whose keys have this prefix, in order.
    pub fn meta_under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Name, &'a Meta)> {
        let from = (Bound::Included(prefix.as_bytes()), Bound::Unbounded);
        self.meta
            .range::<[u8], _>(from)
            .take_while(move |(key, _)| key.as_bytes().starts_with(prefix.as_bytes()))
    }

    /// All metadata, in the order of the keys.
    pub fn all_meta(&self) -> impl Iterator<Item = (&Name, &Meta)> {
        self.meta.iter()
    }

    /// The metadata after this key, in order.
    pub fn meta_after(&self, key: &[u8]) -> impl Iterator<Item = (&Name, &Meta)> {
        self.meta.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded))
    }

    /// The claims after this name, in order.
    pub fn claims_after(&self, name: &[u8]) -> impl Iterator<Item = (&Name, &Claim)> {
        self.names.range::<[u8], _>((Bound::Excluded(name), Bound::Unbounded))
    }

    /// Number of names.
    pub fn len(&self) -> usize {
        self.names.len()
    }

    /// True if the directory holds no names.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// All names and claims, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&Name, &Claim)> {
        self.names.iter()
    }

    /// Names with this prefix and their claims, in order.
    pub fn with_prefix<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = (&'a Name, &'a Claim)> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        self.names.range::<[u8], _>(from).take_while(move |(name, _)| name.as_bytes().starts_with(prefix))
    }

    /// Names under which an actor may run on a node, in order.
    pub fn on_node(&self, node: &NodeBoot) -> impl Iterator<Item = &Name> {
        self.on_node_from(node, Bound::Unbounded)
    }

    /// Same as [`Self::on_node`], restricted to names after `from`.
    pub fn on_node_from(&self, node: &NodeBoot, from: Bound<Name>) -> impl Iterator<Item = &Name> {
        let range = (from, Bound::Unbounded);
        let indexed = self.index.as_ref().and_then(|index| index.on_node(node));
        let indexed = indexed.map(|names| names.range(range.clone()));
        let all = self.index.is_none().then(|| self.names.range(range));
        let node = node.clone();
        let matching = move |(name, claim): (_, &Claim)| (claim.node() == Some(&node)).then_some(name);
        indexed.into_iter().flatten().chain(all.into_iter().flatten().filter_map(matching))
    }

    /// Number of names under which an actor may run on a node.
    pub fn count_on(&self, node: &NodeBoot) -> usize {
        match &self.index {
            Some(index) => index.on_node(node).map_or(0, BTreeSet::len),
            None => self.on_node(node).count(),
        }
    }

    /// Nodes on which an actor may run, in order.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeBoot> {
        let indexed = self.index.as_ref().map(|index| index.nodes());
        let all = || self.names.values().filter_map(Claim::node).collect::<BTreeSet<_>>();
        let all = self.index.is_none().then(all);
        indexed.into_iter().flatten().chain(all.into_iter().flatten())
    }

    /// Children that no node has a command to run, in order.
    pub fn waiting(&self) -> impl Iterator<Item = &Name> {
        let all = self.index.is_none().then_some(&self.names);
        let waiting = |(name, claim): (_, &Claim)| claim.node().is_none().then_some(name);
        let indexed = self.index.as_ref().map(|index| index.waiting());
        indexed.into_iter().flatten().chain(all.into_iter().flatten().filter_map(waiting))
    }

    /// The same directory with an index by node. A caller that repeatedly looks up names by node then avoids a walk
    /// over all names.
    #[must_use]
    pub fn indexed(mut self) -> Self {
        self.ensure_index();
        self
    }

    pub(crate) fn ensure_index(&mut self) {
        self.index.get_or_insert_with(|| Box::new(self.names.iter().collect()));
    }

    /// Time of the latest [`Change::Clock`], zero if there was none.
    pub const fn clock(&self) -> UnixMillis {
        self.clock
    }

    /// The latest number that was assigned.
    pub const fn last_number(&self) -> FencingToken {
        self.last_number
    }
}
