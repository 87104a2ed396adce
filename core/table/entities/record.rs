//! The stored form of one entity. Log entries, state snapshots and backups all contain these bytes.
//!
//! ```text
//!  format (u8) · length of the id (u16) · state version (u32) · length of the state (u32) · id · state · reminders
//!
//!  format 2 has between state and reminders:   mark (u64) · number of collections (u16) · their ids, sorted
//! ```
//!
//! Numbers are little-endian. The id is `kind/key`. A record without a state deletes its entity. Only an entity with
//! collections has format 2.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::reminders::Reminders;
use crate::table::{CollectionId, join};
use crate::time::UnixMillis;

/// Maximum length of an entity's key, in bytes.
pub const KEY_LEN_MAX: usize = 1024;
/// Maximum length of an entity's encoded state, in bytes.
pub const STATE_LEN_MAX: usize = 2 << 20;
/// Maximum number of collections with items in one entity.
pub const COLLECTIONS_MAX: usize = 4096;

const FORMAT: u8 = 1;
const WITH_COLLECTIONS: u8 = 2;
/// Length of the mark and of the number of collections.
const COLLECTIONS_HEADER_LEN: usize = 10;
const HEADER_LEN: usize = 11;

/// Splits an id into kind and key. `None`: it is no valid id.
pub fn split_id(id: &str) -> Option<(&str, &str)> {
    let (kind, key) = id.split_at(id.bytes().position(|byte| byte == b'/' || byte == b' ')?);
    let key = key.strip_prefix('/')?;
    // Stored records and messages must pass this check too, so a version with a lower limit couldn't read them.
    (!kind.is_empty() && (1..=KEY_LEN_MAX).contains(&key.len())).then_some((kind, key))
}

/// One entity in one allocation. Cheap to clone. Records are compared by their ids only, so a set of them is a map.
#[derive(Clone)]
pub struct EntityRecord(Arc<[u8]>);

impl EntityRecord {
    /// Creates a record. The caller has checked the id ([`split_id`]) and the length of the state.
    pub fn new(id: &str, version: u32, state: &[u8], reminders: &Reminders) -> Self {
        Self::owning(id, version, state, reminders, &[])
    }

    /// As [`Self::new`], for an entity that owns these collections. They are sorted, and at most [`COLLECTIONS_MAX`].
    pub fn owning(
        id: &str,
        version: u32,
        state: &[u8],
        reminders: &Reminders,
        owned: &[CollectionId],
    ) -> Self {
        let mut header = [FORMAT; HEADER_LEN];
        let mut end = Vec::new();
        header[1..3].copy_from_slice(&(id.len() as u16).to_le_bytes());
        header[3..7].copy_from_slice(&version.to_le_bytes());
        header[7..].copy_from_slice(&(state.len() as u32).to_le_bytes());
        if !owned.is_empty() {
            header[0] = WITH_COLLECTIONS;
            end.extend(0_u64.to_le_bytes());
            end.extend((owned.len() as u16).to_le_bytes());
            end.extend(owned.iter().flat_map(|id| id.0));
        }
        reminders.encode(&mut end);
        Self(join([&header, id.as_bytes(), state, &end].into_iter()))
    }

    /// The same record with other reminders.
    #[must_use]
    pub fn with_reminders(&self, reminders: &Reminders) -> Self {
        let mut end = Vec::new();
        reminders.encode(&mut end);
        Self(join([&self.0[..self.reminders_start()], &end].into_iter()))
    }

    /// The same record with this [mark](Self::mark). A record without collections has none.
    #[must_use]
    pub fn with_mark(&self, mark: u64) -> Self {
        if !self.has_collections() {
            return self.clone();
        }
        let (start, rest) = self.0.split_at(self.state_end());
        Self(join([start, &mark.to_le_bytes(), &rest[8..]].into_iter()))
    }

    /// Creates the record that deletes an entity.
    pub fn deletion(id: &str) -> Self {
        Self::new(id, 0, &[], &Reminders::default())
    }

    /// Checks and copies the bytes of a record. `None`: they are damaged, or have a later format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let is_known = bytes.len() >= HEADER_LEN && matches!(bytes[0], FORMAT | WITH_COLLECTIONS);
        if !is_known {
            return None;
        }
        let record = Self(bytes.into());
        if record.has_collections() {
            bytes.get(record.state_end()..)?.get(..COLLECTIONS_HEADER_LEN)?;
        }
        if !Reminders::are_valid(bytes.get(record.reminders_start()..)?) {
            return None;
        }
        // `owns` searches the collections by bisection, so they must be sorted.
        if record.has_collections() && (record.is_deletion() || !record.collection_ids().is_sorted()) {
            return None;
        }
        split_id(std::str::from_utf8(record.id_bytes()).ok()?)?;
        Some(record)
    }

    /// The whole record.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The id: `kind/key`.
    pub fn id(&self) -> &str {
        std::str::from_utf8(self.id_bytes()).unwrap_or_default()
    }

    /// Kind and key.
    pub fn kind_and_key(&self) -> (&str, &str) {
        split_id(self.id()).unwrap_or_default()
    }

    /// Version of the state's type, as the application numbers them.
    #[inline]
    pub fn version(&self) -> u32 {
        self.number_at(3)
    }

    /// The state, encoded with field names.
    #[inline]
    pub fn state(&self) -> &[u8] {
        &self.0[self.id_end()..self.state_end()]
    }

    /// True if the record deletes its entity.
    pub fn is_deletion(&self) -> bool {
        self.state().is_empty()
    }

    /// The reminders.
    pub fn reminders(&self) -> Reminders {
        Reminders::decode(&self.0[self.reminders_start()..]).unwrap_or_default()
    }

    /// The time at which the first reminder is due, and [`Reminders::scheduled_at`]. Every replica needs them for each
    /// write, so this decodes no names.
    pub fn reminder_times(&self) -> [Option<UnixMillis>; 2] {
        Reminders::times(&self.0[self.reminders_start()..])
    }

    /// True if the entity owns a collection.
    #[inline]
    pub fn has_collections(&self) -> bool {
        self.0[0] == WITH_COLLECTIONS
    }

    /// The collections that the entity owns, sorted. They are deleted with it.
    pub fn collections(&self) -> impl Iterator<Item = CollectionId> {
        self.collection_ids().iter().copied().map(CollectionId)
    }

    /// True if the entity owns this collection.
    pub fn owns(&self, collection: CollectionId) -> bool {
        self.collection_ids().binary_search(&collection.0).is_ok()
    }

    /// Identity of the [copy](crate::entities::backup) from which the entity was restored. 0 after its next handler.
    pub fn mark(&self) -> u64 {
        if !self.has_collections() {
            return 0;
        }
        let mark = self.0[self.state_end()..].first_chunk();
        mark.map_or(0, |mark| u64::from_le_bytes(*mark))
    }

    fn collection_ids(&self) -> &[[u8; 16]] {
        let ids = self.0.get(self.state_end() + COLLECTIONS_HEADER_LEN..self.reminders_start());
        ids.unwrap_or_default().as_chunks().0
    }

    #[inline]
    fn reminders_start(&self) -> usize {
        if !self.has_collections() {
            return self.state_end();
        }
        let ids = self.state_end() + COLLECTIONS_HEADER_LEN;
        ids + 16 * usize::from(u16::from_le_bytes([self.0[ids - 2], self.0[ids - 1]]))
    }

    #[inline]
    fn id_bytes(&self) -> &[u8] {
        &self.0[HEADER_LEN..self.id_end()]
    }

    #[inline]
    fn id_end(&self) -> usize {
        HEADER_LEN + usize::from(u16::from_le_bytes([self.0[1], self.0[2]]))
    }

    #[inline]
    fn state_end(&self) -> usize {
        self.id_end().saturating_add(self.number_at(7) as usize)
    }

    #[inline]
    fn number_at(&self, at: usize) -> u32 {
        u32::from_le_bytes(std::array::from_fn(|nth| self.0[at + nth]))
    }
}

/// The whole record.
impl AsRef<[u8]> for EntityRecord {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// The id.
impl Borrow<[u8]> for EntityRecord {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self.id_bytes()
    }
}

impl PartialEq for EntityRecord {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.id_bytes() == other.id_bytes()
    }
}

impl Eq for EntityRecord {}

impl PartialOrd for EntityRecord {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for EntityRecord {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.id_bytes().cmp(other.id_bytes())
    }
}

impl Hash for EntityRecord {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.id_bytes().hash(hasher);
    }
}

impl fmt::Debug for EntityRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EntityRecord({:?}, {} bytes)", self.id(), self.0.len())
    }
}
