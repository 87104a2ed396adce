//! The table of a partition's active (in-memory) entities. An entity's id is looked up once for each message. After
//! that, the entity is addressed by its slot, an `ActivationSlot`.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::ops::{Index, IndexMut};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hashbrown::HashTable;
use slab::Slab;
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::calls::delivery::turns::TurnEntity;
use tumen_actors::overload::backlog::Backlog;
use tumen_actors::supervision::LimitGauges;
use tumen_base::cache_hint::will_use;
use tumen_core::entities::EntityRecord;
use tumen_core::partitions::request::MessageId;

use super::batch::BATCH_LEN;
use super::concurrency::Work;
use super::object::Object;
use super::tasks::EntityTasks;
use super::time_slices::TimeSlices;
use super::timers::TimerCheckpoint;
use crate::kind::EntityKind;
use crate::messages::store::InboxMessage;
use crate::partition::slot::ActivationSlot;
use crate::per_node::PerNode;

/// Memory of an active entity besides its state, in bytes.
const ACTIVATION_LEN: u64 = 400;

#[derive(Default)]
pub(crate) struct Activations {
    all: Slab<Activation>,
    /// Maps the hash of an entity's id to the entity's slot.
    by_id: HashTable<Indexed>,
    hasher: foldhash::fast::RandomState,
}

struct Indexed {
    /// Stored so that the index can be resized without reading the entities.
    hash: u64,
    slot: ActivationSlot,
}

/// An active entity.
pub(crate) struct Activation {
    pub(crate) id: Arc<str>,
    pub(crate) kind: Arc<EntityKind>,
    /// The estimated memory use that was added to the node's counter for this entity, in bytes.
    len: u64,
    per_node: Arc<PerNode>,
    /// The entity's record as of the end of the log. Only [`Self::set_stored`] changes it.
    pub(crate) stored: Option<EntityRecord>,
    /// The application's object. `None` before it is loaded, and while a handler owns it.
    pub(crate) entity: Option<Object>,
    /// What the entity is busy with, from just before a handler begins until the handler's result is logged.
    pub(crate) running: Option<Cause>,
    /// Waiting calls, in order.
    pub(crate) queue: VecDeque<QueuedCall>,
    pub(crate) gauges: LimitGauges,
    /// Created once a call to this entity is slow, or involves a permit.
    pub(crate) backlog: OnceLock<Arc<Backlog>>,
    /// The method of the entity's last call.
    pub(crate) method: MessageId,
    /// Time of the last message.
    pub(crate) used_at: Instant,
    pub(crate) time_slices: TimeSlices,
    /// When the host next checks this entity.
    pub(crate) check_at: Option<Instant>,
    pub(crate) timers: TimerCheckpoint,
    pub(crate) tasks: Option<Box<EntityTasks>>,
    /// Set while the node is stopping. Each entity drops its clone after deactivation, and the node waits until all
    /// clones are dropped.
    pub(crate) stop: Option<Arc<oneshot::Sender<()>>>,
    /// Like `stop`, but dropped as soon as the running handler is logged.
    pub(crate) awaited_by: Vec<Arc<oneshot::Sender<()>>>,
}

pub(crate) struct QueuedCall {
    /// A sequence number that increases within the partition.
    pub(crate) number: u64,
    pub(crate) delivery: Delivery,
}

pub(crate) enum Cause {
    Call(Box<Delivery>),
    /// The entity's record is being read from disk.
    Loading,
    /// No handler is running and none may start, because the restore with this token is searching for the entity's
    /// messages.
    Held {
        token: u64,
        until: Instant,
    },
    /// The result is about to be logged, for a call whose handler has finished or for any abandoned handler.
    Logging,
    /// A sent message from the entity's inbox.
    SentMessage(Box<InboxMessage>),
    Reminder,
    Timer,
    /// The entity is being activated again after one of its tasks failed.
    Restart,
    Deactivation,
}

impl Cause {
    pub(crate) const fn work(&self) -> Work {
        match self {
            Self::Call(_) => Work::Call,
            Self::SentMessage(_) => Work::SentMessage,
            Self::Reminder => Work::Reminder,
            Self::Loading
            | Self::Held { .. }
            | Self::Logging
            | Self::Timer
            | Self::Restart
            | Self::Deactivation => Work::Timer,
        }
    }
}

impl Activations {
    pub(crate) fn insert(
        &mut self,
        id: &str,
        kind: Arc<EntityKind>,
        per_node: Arc<PerNode>,
        stored: Option<EntityRecord>,
        now: Instant,
    ) -> ActivationSlot {
        kind.counters.active.fetch_add(1, Ordering::Relaxed);
        let slot = ActivationSlot(self.all.insert(Activation {
            id: id.into(),
            kind,
            len: 0,
            per_node,
            stored: None,
            entity: None,
            running: None,
            queue: VecDeque::new(),
            gauges: LimitGauges::new(),
            backlog: OnceLock::new(),
            method: MessageId(0),
            used_at: now,
            time_slices: TimeSlices::new(now),
            check_at: None,
            timers: TimerCheckpoint::default(),
            tasks: None,
            stop: None,
            awaited_by: Vec::new(),
        }));

        let hash = self.hasher.hash_one(id.as_bytes());
        self.by_id.insert_unique(hash, Indexed { hash, slot }, |it| it.hash);
        self[slot].set_stored(stored);
        slot
    }

    pub(crate) fn remove(&mut self, slot: ActivationSlot) {
        let hash = self.hasher.hash_one(self.all.remove(slot.0).id.as_bytes());
        if let Ok(entry) = self.by_id.find_entry(hash, |it| it.slot == slot) {
            entry.remove();
        }
        // Free the memory after a burst. The gap between the factors 8 and 2 keeps the map from resizing constantly.
        if self.by_id.capacity() > 8 * self.by_id.len().max(16) {
            self.by_id.shrink_to(2 * self.by_id.len(), |it| it.hash);
            self.all.shrink_to_fit();
        }
    }

    #[inline]
    pub(crate) fn find(&self, id: &str) -> Option<ActivationSlot> {
        let hash = self.hasher.hash_one(id.as_bytes());
        self.by_id.find(hash, |it| it.hash == hash && *self[it.slot].id == *id).map(|it| it.slot)
    }

    /// Prefetches into the CPU cache what the handlers of these entities will read.
    pub(crate) fn warm_up(&self, ids: &[&[u8]]) {
        let place_of = |id: &&[u8]| {
            let hash = self.hasher.hash_one(id);
            self.by_id.find(hash, |it| it.hash == hash).map(|it| it.slot)
        };
        // Each pass depends on what the previous pass loads. Within a pass, the memory loads overlap.
        let slots: SmallVec<ActivationSlot, BATCH_LEN> = ids.iter().filter_map(place_of).collect();
        slots.iter().for_each(|slot| will_use(&self[*slot]));
        slots.iter().for_each(|slot| self[*slot].warm_up());
    }

    pub(crate) fn get(&self, id: &str) -> Option<&Activation> {
        Some(&self[self.find(id)?])
    }

    /// Returns the entity in this slot, or `None` if the slot has been freed.
    pub(crate) fn at(&self, slot: ActivationSlot) -> Option<&Activation> {
        self.all.get(slot.0)
    }

    pub(crate) fn is_busy(&self, id: &str) -> bool {
        self.get(id).is_some_and(|activation| activation.running.is_some())
    }

    pub(crate) fn is_handling_durable_message(&self, id: &str) -> bool {
        self.get(id).is_some_and(|activation| matches!(activation.running, Some(Cause::SentMessage(_))))
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn slots(&self) -> Vec<ActivationSlot> {
        self.all.iter().map(|(slot, _)| ActivationSlot(slot)).collect()
    }
}

impl Index<ActivationSlot> for Activations {
    type Output = Activation;

    fn index(&self, slot: ActivationSlot) -> &Activation {
        &self.all[slot.0]
    }
}

impl IndexMut<ActivationSlot> for Activations {
    fn index_mut(&mut self, slot: ActivationSlot) -> &mut Activation {
        &mut self.all[slot.0]
    }
}

impl Activation {
    /// Prefetches the entity's heap data into the CPU cache.
    #[inline]
    fn warm_up(&self) {
        will_use(&*self.id);
        if let Some(entity) = self.entity.as_deref() {
            will_use(entity);
        }
        if let Some(stored) = &self.stored {
            will_use(stored.as_bytes());
        }
    }

    pub(crate) fn set_stored(&mut self, stored: Option<EntityRecord>) {
        // The object takes about as much memory as its record. Rounding lets most writes skip the update of the shared
        // counter.
        let len = (ACTIVATION_LEN + 2 * stored.as_ref().map_or(0, |it| it.as_bytes().len()) as u64)
            .next_multiple_of(128);
        if len != self.len {
            self.per_node.active_len.fetch_add(len.wrapping_sub(self.len), Ordering::Relaxed);
        }
        self.stored = stored;
        self.len = len;
    }

    /// Drops the object, timers and tasks of an idle entity whose record was replaced. Queued calls are kept.
    pub(crate) fn reset(&mut self, stored: Option<EntityRecord>) {
        self.entity = None;
        self.timers = TimerCheckpoint::default();
        self.tasks = None;
        self.set_stored(stored);
    }

    #[inline]
    pub(crate) fn for_turn(&self) -> TurnEntity<'_> {
        TurnEntity { id: &self.id, kind: self.kind.name, backlog: Some(&self.backlog) }
    }

    pub(crate) fn next_timer(&self) -> Option<Instant> {
        let next = self.entity.as_ref().map_or_else(|| self.timers.next_due(), |entity| entity.next_timer());
        if self.stop.is_none() { next } else { None }
    }

    /// Time until the entity is deactivated, unless it has timers.
    pub(crate) fn idle_in(&self, now: Instant) -> Duration {
        if self.stop.is_some() {
            Duration::ZERO
        } else {
            self.kind.idle_after.saturating_sub(now - self.used_at)
        }
    }
}

impl Drop for Activation {
    fn drop(&mut self) {
        self.per_node.active_len.fetch_sub(self.len, Ordering::Relaxed);
        self.kind.counters.active.fetch_sub(1, Ordering::Relaxed);
    }
}
