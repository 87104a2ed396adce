//! The runtime's view of a kind of entity: bytes in, bytes out.

pub(crate) mod effect;
pub(crate) mod index_functions;
pub(crate) mod state_errors;

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tumen_core::crashes::fingerprint;
use tumen_core::entities::indexes::IndexInfo;
use tumen_core::entities::messages::Letter;
use tumen_core::entities::projections::ProjectionInfo;
use tumen_core::entities::requests::Envelope;
use tumen_core::entities::{EntityRecord, Reminders};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::refusal::refused;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::{Activity, Supervision};
use tumen_core::table::CollectionId;
use tumen_core::table::collections::ItemChanges;

use self::effect::EffectKind;
use self::state_errors::{ReadStateError, WriteStateError};
use super::handlers::timers::EntityTimers;
use super::hosting::backlogs::Backlogs;
use super::hosting::in_place::InPlace;
use super::hosting::message_budget::LetterBudget;
use super::indexes::changes::IndexValues;
use super::indexes::index::SharedIndexes;
use super::scope::outgoing::Post;
use crate::calls::state_machine::DurableLog;
use crate::clock::Clock;
use crate::supervision::{Overseer, StopSignal};
use crate::table::Table;
use crate::tasks::Spawner;

/// A kind of entity that a node hosts.
pub struct EntityKind {
    /// Name of the kind.
    pub name: &'static str,
    /// Version of the states that it writes.
    pub state_version: u32,
    /// Time without a message after which an entity is deactivated.
    pub idle_after: Duration,
    /// Time after which a handler is cancelled.
    pub handle_within: Duration,
    /// Time for which a sent message is tried again after its handler has failed.
    pub retry_messages_for: Duration,
    /// Its other limits and pauses.
    pub supervision: Supervision,
    /// The application's code.
    pub code: Box<dyn EntityType>,
    /// The effects that its handlers can start.
    pub effects: Vec<Arc<EffectKind>>,
    /// Its projections. Each is one of the effects too.
    pub projections: Vec<ProjectionInfo>,
    /// Its indexes, in the order of [`EntityType::index_values`].
    pub indexes: Vec<IndexInfo>,
    /// Figures of this node.
    pub counters: EntityCounters,
}

/// Figures of one kind in the partitions that a node leads.
#[derive(Debug, Default)]
pub struct EntityCounters {
    /// Number of stored entities.
    pub stored: AtomicI64,
    /// Number of stored entities whose states this program can't read.
    pub unreadable: AtomicU64,
    /// Number of its indexes that refuse lookups, summed over the partitions.
    pub unready_indexes: AtomicU64,
    /// Time until which health reports that this node refuses lookups, because a primary's index has other values.
    pub disputed_until: parking_lot::Mutex<Option<Instant>>,
    /// Number of active entities.
    pub active: AtomicI64,
    /// Number of activations so far.
    pub activations: AtomicU64,
    /// Number of calls that handlers have received so far.
    pub calls: AtomicU64,
    /// Number of sent messages that handlers have taken or rejected so far.
    pub delivered: AtomicU64,
    /// Number of those that were rejected.
    pub rejected: AtomicU64,
    /// Number of events that handlers have emitted so far, including those that were rolled back.
    pub events: AtomicU64,
    /// Number of reminders that have fired so far.
    pub reminders: AtomicU64,
    /// Number of handlers whose changes were rolled back so far.
    pub failures: AtomicU64,
}

/// All kinds of entity that a node hosts. Cheap to clone.
#[derive(Clone, Default)]
pub struct EntityKinds {
    /// The kinds, in the order of their registration.
    pub all: Arc<[Arc<EntityKind>]>,
    /// State that their entities share.
    pub hosting: Arc<Hosting>,
}

/// State that all entities of one node share.
#[derive(Debug, Default)]
pub struct Hosting {
    /// The letters of the partitions that the node leads.
    pub backlogs: Backlogs,
    /// Their memory.
    pub letter_budget: Arc<LetterBudget>,
    /// The attempts of effects that finish in place.
    pub in_place: InPlace,
    /// True if each handler first runs on a copy whose result is dropped, for a test.
    pub runs_twice: bool,
    /// Estimate of the memory of the active entities, in bytes.
    pub active_len: AtomicU64,
    /// Number of watches and queries that wait in the partitions that the node leads.
    pub waits: AtomicU64,
    /// Estimate of their memory, in bytes.
    pub waits_len: AtomicU64,
    /// What the indexes of the node's partitions share.
    pub indexes: SharedIndexes,
    /// For queries, which run outside a watched actor. It is set when the node starts.
    pub overseer: OnceLock<Overseer>,
}

impl Hosting {
    /// Memory for the waits in all partitions of a node, in bytes. Further ones are `Overloaded`.
    pub(crate) const WAITS_LEN_MAX: u64 = 128 << 20;

    /// The used part of that memory.
    pub(crate) fn waits_ratio(&self) -> f64 {
        self.waits_len.load(Ordering::Relaxed) as f64 / Self::WAITS_LEN_MAX as f64
    }
}

impl EntityKinds {
    /// The policy of the worker that runs these kinds. It has the longest of their stop times.
    pub fn supervision(&self) -> Supervision {
        let longest = self.all.iter().map(|kind| kind.supervision.stop_limit()).max();
        longest.map_or(Supervision::new(), |longest| Supervision::new().stop_within(longest))
    }

    /// Finds a kind by its name.
    ///
    /// # Errors
    /// This node has no such kind.
    pub fn get(&self, name: &str) -> Result<&Arc<EntityKind>, CallError> {
        self.all.iter().find(|kind| kind.name == name).ok_or_else(|| {
            refused(format!(
                "the kind of entity {name:?} is not registered; nothing changed; register it with Builder::entity on all nodes"
            ))
        })
    }
}

/// The code of a kind. All functions may panic.
pub trait EntityType: Send + Sync + 'static {
    /// Creates the live object of a stored entity, or of a new one.
    fn load(
        &self,
        scope: Box<EntityScope>,
        stored: Option<EntityRecord>,
    ) -> BoxFuture<'_, Result<Box<dyn LiveEntity>, CallError>>;

    /// Answers a query from the stored state, or from that of a new entity.
    fn query(&self, query: &Envelope<'_>, stored: Option<&EntityRecord>, table: &Table) -> Reply;

    /// Returns whether a handler is registered for this type of message.
    fn handles(&self, message: MessageId) -> bool;

    /// Returns the concurrency limit of the method that this reminder calls, if it is a schedule.
    fn limit_of_reminder(&self, name: &str) -> Option<&'static str>;

    /// Returns the reason if a stored state can't be read.
    fn check(&self, stored: &EntityRecord) -> Result<(), ReadStateError>;

    /// Returns the values of a stored state in each index, or the reason why it can't be read.
    fn index_values(&self, stored: &EntityRecord) -> Result<Vec<IndexValues>, ReadStateError>;
}

/// An entity as an object in memory.
pub trait LiveEntity: Send + 'static {
    /// Runs one handler or hook. Only the reply to a message has bytes.
    fn handle(&mut self, trigger: Trigger) -> BoxFuture<'_, Reply>;

    /// Serialises the state, and takes the changes of its collections. `stored` is its present record.
    fn encode(&self, stored: Option<&EntityRecord>) -> Result<EncodedState, WriteStateError>;

    /// The scope that it received when it was loaded.
    fn scope(&mut self) -> &mut EntityScope;

    /// Time at which its first timer is due.
    fn next_timer(&self) -> Option<Instant>;

    /// Its present timers, if it has any.
    fn timers(&self) -> Option<Arc<dyn EntityTimers>>;

    /// Replaces its timers by earlier ones.
    fn replace_timers(&mut self, timers: Option<Arc<dyn EntityTimers>>);
}

/// The state of an entity after a handler.
#[derive(Debug, Default)]
pub struct EncodedState {
    /// The state, with field names.
    pub bytes: Vec<u8>,
    /// The collections to which it refers, sorted.
    pub collections: Vec<CollectionId>,
    /// Those of them that are new.
    pub created: Vec<CollectionId>,
    /// Changes of their items.
    pub items: Vec<ItemChanges>,
}

/// Reason why a handler runs.
#[derive(Clone, Debug)]
pub enum Trigger {
    /// The entity was loaded.
    Activate,
    /// A message arrived.
    Message(MessageId, Bytes),
    /// This [`Letter`] has come back.
    Returned(Bytes),
    /// The reminder with this name is due.
    Reminder(String),
    /// The first timer is due.
    Timer,
    /// A task has failed. Only the activation runs.
    Restart,
    /// The live object is about to be dropped.
    Deactivate,
}

impl Trigger {
    pub(super) fn activity(&self) -> Activity {
        match self {
            Self::Activate => Activity::Start,
            Self::Message(message, _) => Activity::Message(*message),
            Self::Returned(letter) => {
                Letter::decode(letter).map_or(Activity::Other, |it| Activity::Message(it.message))
            }
            Self::Reminder(_) | Self::Timer => Activity::Timer,
            Self::Restart => Activity::Other,
            Self::Deactivate => Activity::Stop,
        }
    }

    /// Returns a hash that distinguishes triggers with the same activity.
    pub(super) fn fingerprint(&self) -> u64 {
        match self {
            Self::Message(_, body) => fingerprint(body),
            Self::Returned(letter) => Letter::decode(letter).map_or(0, |it| fingerprint(it.body)),
            Self::Reminder(name) => fingerprint(name.as_bytes()),
            Self::Activate | Self::Timer | Self::Restart | Self::Deactivate => 0,
        }
    }
}

/// The data that a handler can read and change besides its entity's state.
pub struct EntityScope {
    /// Id of the entity: `kind/key`.
    pub id: Arc<str>,
    /// Fencing token of its partition's primary.
    pub fence: Fence,
    /// The node's clock.
    pub clock: Clock,
    /// The partition's log.
    pub log: Arc<dyn DurableLog>,
    /// The partition's table at the end of that log.
    pub table: Table,
    /// The reminders that are stored if the handler succeeds.
    pub reminders: Reminders,
    /// True if the entity is deleted if the handler succeeds.
    pub is_deleted: bool,
    /// Timers of the former object, which a rollback dropped. They replace those with the same names after `on_activate`.
    pub former_timers: Option<Arc<dyn EntityTimers>>,
    /// True once the application's handler has received the present message.
    pub has_handler_begun: bool,
    /// True if the application's handler has rejected the present message, so that another try would be useless.
    pub has_rejected: bool,
    /// The messages and events that leave if the handler succeeds.
    pub post: Post,
    /// Raised when the partition is about to leave this node.
    pub stop_signal: StopSignal,
    /// Raised earlier, when the partition's tasks and streams have to end.
    pub tasks_signal: StopSignal,
    /// The tasks that begin if the handler succeeds.
    pub spawner: Spawner,
    /// The values of the stored state in each index, once a handler has derived them.
    pub index_values: Option<Vec<IndexValues>>,
}

impl EntityScope {
    /// The scope of another object for the same entity and handler.
    pub(super) fn for_copy(&self) -> Self {
        Self {
            id: Arc::clone(&self.id),
            log: Arc::clone(&self.log),
            table: self.table.clone(),
            reminders: self.reminders.clone(),
            former_timers: None,
            post: self.post.empty_copy(),
            stop_signal: self.stop_signal.clone(),
            tasks_signal: self.tasks_signal.clone(),
            spawner: Spawner::default(),
            index_values: None,
            ..*self
        }
    }
}
