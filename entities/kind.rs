//! The runtime's view of a kind of entity: bytes in, bytes out.
//!
//! | File | Job |
//! |---|---|
//! | `effect` | the same for a kind of effect |
//! | `index_functions` | runs its index functions, which may hang |
//! | `state_errors` | why a state can't be read or written |

pub(crate) mod effect;
pub(crate) mod index_functions;
pub(crate) mod state_errors;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tumen_actors::table::Table;
use tumen_core::crashes::fingerprint;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::indexes::IndexInfo;
use tumen_core::entities::messages::DurableMessage;
use tumen_core::entities::projections::ProjectionInfo;
use tumen_core::entities::requests::Envelope;
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::{HandlerKind, Supervision};
use tumen_core::table::CollectionId;
use tumen_core::table::collections::ItemChanges;

use self::effect::EffectKind;
use self::state_errors::{ReadStateError, WriteStateError};
use super::per_node::PerNode;
use super::per_node::decoded_states::DecodedStates;
use super::scope::EntityScope;
use super::scope::index_values::IndexValues;
use super::scope::timers::EntityTimers;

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
    /// How long a sent message is retried after its handler has failed.
    pub retry_messages_for: Duration,
    /// The kind's other time limits and its restart delays.
    pub supervision: Supervision,
    /// The application's code.
    pub code: Box<dyn EntityType>,
    /// The effects that its handlers can start.
    pub effects: Vec<Arc<EffectKind>>,
    /// Its projections. Each is one of the effects too.
    pub projections: Vec<ProjectionInfo>,
    /// Its indexes, in the order of [`EntityType::index_values`].
    pub indexes: Vec<IndexInfo>,
    /// The kind's metrics on this node.
    pub counters: EntityCounters,
}

/// Metrics for one kind, over the partitions whose primary is this node.
#[derive(Debug, Default)]
pub struct EntityCounters {
    /// Number of stored entities.
    pub stored: AtomicI64,
    /// Number of stored entities whose states this program can't read.
    pub unreadable: AtomicU64,
    /// Number of the kind's indexes that reject lookups, summed over the partitions.
    pub unready_indexes: AtomicU64,
    /// Until this time, health reports that this node rejects lookups because a primary's index has different values.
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
    pub per_node: Arc<PerNode>,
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
            runtime_rejection(format!(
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

    /// Runs a query on the stored state, or on the state of a new entity.
    fn query(
        &self,
        query: &Envelope<'_>,
        stored: Option<&EntityRecord>,
        table: &Table,
        copies: &DecodedStates,
    ) -> Reply;

    /// Returns whether a handler is registered for this type of message.
    fn handles(&self, message: MessageId) -> bool;

    /// Returns the concurrency limit of the method that this reminder calls, if it is a schedule.
    fn limit_of_reminder(&self, name: &str) -> Option<&'static str>;

    /// Returns the application's name for a reminder. The stored name of a schedule also contains its message.
    fn name_of_reminder<'a>(&self, stored: &'a str) -> &'a str {
        stored
    }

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
    /// This [`DurableMessage`] was returned to its sender.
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
    pub(super) fn activity(&self) -> HandlerKind {
        match self {
            Self::Activate => HandlerKind::Start,
            Self::Message(message, _) => HandlerKind::Message(*message),
            Self::Returned(durable_message) => DurableMessage::decode(durable_message)
                .map_or(HandlerKind::Other, |it| HandlerKind::Message(it.message)),
            Self::Reminder(_) | Self::Timer => HandlerKind::Timer,
            Self::Restart => HandlerKind::Other,
            Self::Deactivate => HandlerKind::Stop,
        }
    }

    /// Returns a hash that distinguishes triggers with the same activity.
    pub(super) fn fingerprint(&self) -> u64 {
        match self {
            Self::Message(_, body) => fingerprint(body),
            Self::Returned(message) => DurableMessage::decode(message).map_or(0, |it| fingerprint(it.body)),
            Self::Reminder(name) => fingerprint(name.as_bytes()),
            Self::Activate | Self::Timer | Self::Restart | Self::Deactivate => 0,
        }
    }
}
