//! Projections: effects that pass the stored events of each entity to a read model.
//!
//! | What | Where | It exists |
//! |---|---|---|
//! | [`Registration`] | [`MARKS`](super::messages::MARKS), under `projection:` and the name | while the partition follows the projection |
//! | [`Cursor`] | the body of the entity's one effect | while the entity has unread changes |
//! | an *owed* entity | its id is a key of [`owed_collection`] | until a round or a write lets the projection start over with it |
//!
//! So an entity whose changes are all read stores nothing.

mod cursor;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::cursor::{Change, Cursor, Delivered, Unread, next_position};
use super::indexes;
use crate::ids::{Epoch, Generation, NodeName};
use crate::partitions::request::MessageId;
use crate::table::{CollectionId, Row};
use crate::wire::StableHasher;
use crate::{UnixMillis, encoding};

/// Empty. The reply has a [`Lag`] for each projection that the partition runs. The value is arbitrary, but must never change.
pub const LAGS: MessageId = MessageId(0x656e_7469_7479_00a0);
/// Maximum number of changes in a batch.
pub const BATCH_MAX: u32 = 10_000;
/// Length of a batch without its last event, and maximum length of the changes that a cursor holds, in bytes.
pub const CHANGES_LEN_MAX: usize = 1 << 20;
/// Time for which a partition records the changed entities for a projection that its program doesn't have.
pub const REMOVED_KEPT_FOR: Duration = Duration::from_secs(24 * 3600);
/// Beginning of the key of each [`Registration`].
pub const REGISTRATIONS: &[u8] = b"projection:";

/// Beginning of the name of each projection's effect.
const PREFIX: &str = "tumen.projection:";

/// Returns whether an effect with this name is a projection.
pub fn is_projection(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Returns the name of a projection for people, such as `cart.sales`.
pub fn short_name(name: &str) -> &str {
    name.strip_prefix(PREFIX).unwrap_or(name)
}

/// The collection of the entities with which a projection has yet to start over. Tables treat it as an index: no entity owns it.
pub fn owed_collection(name: &str) -> CollectionId {
    let mut hasher = StableHasher::new();
    hasher.write_str(name);
    indexes::collection_of(hasher.finish())
}

/// A projection as a program declares it.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ProjectionInfo {
    /// The name of its effect.
    pub name: &'static str,
    /// It starts over whenever this differs from the stored number.
    pub version: u32,
    /// Maximum number of changes in one attempt.
    pub batch: u32,
    /// Number of unread events beyond which an entity can't emit.
    pub max_unread: u32,
    /// True if it starts over with the state, even if all events are stored.
    pub from_state: bool,
    /// False if the node acts as if its program didn't have the projection.
    pub enabled: bool,
    /// Returns whether the program can read this stored event.
    pub can_read: fn(&[u8]) -> bool,
}

impl ProjectionInfo {
    /// A projection without options.
    pub const fn new(name: &'static str) -> Self {
        Self {
            name,
            version: 0,
            batch: 500,
            max_unread: 100_000,
            from_state: false,
            enabled: true,
            can_read: |_| true,
        }
    }
}

/// What a partition stores about one projection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// The name of its effect.
    pub name: String,
    /// Its kind of entity.
    pub kind: String,
    /// Its version.
    pub version: u32,
    /// The last epoch whose primary has followed it.
    pub epoch: Epoch,
    /// Set while the projection starts over with all entities: the id up to which it has done so.
    pub started_until: Option<String>,
    /// Time since which the primaries' programs don't have the projection.
    pub removed_at: Option<UnixMillis>,
    /// The cluster's generation in `epoch`. `None`: an older version has written the row.
    #[serde(default)]
    pub generation: Option<Generation>,
    /// Set if the projection was removed at this time, and the partition has stopped recording deletions for it. It stays
    /// until the version changes.
    #[serde(default)]
    pub missed_deletions_since: Option<UnixMillis>,
    /// True if the read model may have rows of entities that the partition no longer knows. The projection then starts over
    /// with each new entity, because the entity may have the key of such a row.
    #[serde(default)]
    pub may_have_orphans: bool,
}

impl Registration {
    /// The key of a projection's row.
    pub fn key_of(name: &str) -> Vec<u8> {
        [REGISTRATIONS, short_name(name).as_bytes()].concat()
    }

    /// Reads what [`Self::to_row`] wrote.
    pub fn decode(row: &Row) -> Option<Self> {
        encoding::decode(row.value()).ok()
    }

    /// The row that stores it.
    pub fn to_row(&self) -> Row {
        let value = encoding::encode(self).expect("texts and numbers can be encoded");
        Row::put(&Self::key_of(&self.name), &[&value])
    }

    /// Lets it start over with all entities.
    pub fn start_over(&mut self) {
        self.started_until = Some(String::new());
    }

    /// Returns whether the partition may have lost changes that the projection has read (J10). `last_loss` is the first
    /// epoch after the partition's last accepted loss.
    pub fn precedes_loss(&self, generation: Generation, last_loss: Epoch) -> bool {
        self.epoch < last_loss || self.generation.is_some_and(|own| own != generation)
    }

    /// Stops recording the changed entities for a removed projection.
    pub fn expire(&mut self) {
        self.missed_deletions_since = self.removed_at;
        self.may_have_orphans = true;
        self.start_over();
    }
}

/// A projection that some member has, and that a primary doesn't have. All changes on that primary therefore wait for
/// the projection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// The name of its effect.
    pub name: String,
    /// The primary.
    pub node: NodeName,
    /// Time since which this is known.
    pub since: UnixMillis,
}

/// How far a projection is behind, in one partition or in several.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    /// The name of its effect.
    pub name: String,
    /// Number of entities with unread changes.
    pub waiting: u64,
    /// Number of those whose last attempt has failed.
    pub failing: u64,
    /// No unread change is older.
    pub oldest: Option<UnixMillis>,
    /// Number of partitions in which it has started with all entities.
    pub started: u32,
}

impl Lag {
    /// Adds up those with this name.
    pub fn total<'a>(name: &str, all: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut total = Self { name: name.to_owned(), ..Self::default() };
        for lag in all.into_iter().filter(|lag| lag.name == name) {
            total.waiting = total.waiting.saturating_add(lag.waiting);
            total.failing = total.failing.saturating_add(lag.failing);
            total.oldest = total.oldest.into_iter().chain(lag.oldest).min();
            total.started = total.started.saturating_add(lag.started);
        }
        total
    }

    /// Age of the oldest unread change, in milliseconds.
    pub fn millis(&self, now: UnixMillis) -> u64 {
        self.oldest.map_or(0, |oldest| now.0.saturating_sub(oldest.0))
    }
}
