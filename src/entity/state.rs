//! Reads and writes the state of an entity, which another version of the application may have stored.
//!
//! The generic functions only provide a [`Slot`] for the state, so that users compile the others once for all kinds.

use std::cell::{Cell, OnceCell};
use std::cmp::Ordering;
use std::collections::BTreeSet;

use tumen_actors::table::Table;
use tumen_core::encoding::{self, Container, Encoding, Rewrite, SeparateOutcome, SeparateValue, rewrite};
use tumen_core::entities::EntityRecord;
use tumen_core::entities::handlers::origin::holds_origins;
use tumen_core::entities::watches::events::holds_events;
use tumen_core::partitions::reject_reason;
use tumen_core::partitions::request::CallError;
use tumen_core::table::CollectionId;
use tumen_core::table::collections::ItemChanges;
use tumen_entities::{EncodedState, EntityScope, ReadStateError, WriteStateError};

use super::traits::Entity;
use crate::collections::binding::{self, Saving};
use crate::collections::entity_copy::EntityCopy;
use crate::collections::unknown::{ChangedItems, SeenItems};
use crate::error::Error;
use crate::json::untyped;
use crate::stored_state::rewriting::Unknown;
use crate::stored_state::{Reading, StoredState, decode_state};

/// A longer state is compared with its type's reading of it only if the reader has noticed something unknown. The comparison
/// also finds the values that hand-written code reads as others.
const ALWAYS_COMPARED_LEN_MAX: usize = 64 << 10;

/// What an active entity's stored state has besides the data of its type.
#[derive(Default)]
pub(super) struct Surplus {
    has_unknown: Cell<bool>,
    has_duplicates: bool,
    /// Set once the entity has a collection.
    seen: OnceCell<SeenItems>,
    /// Set if the state seems to have a renamed field, so that handlers would read a wrong value.
    pub(super) misreading: Option<Box<CallError>>,
    /// The items that a rewrite adds to the running handler's changes.
    rewritten: Cell<Vec<ItemChanges>>,
}

impl Surplus {
    /// Prepares the next encoding of the state for a rewrite.
    pub(super) fn rewrite(&mut self, items: Vec<ItemChanges>, unknown: Unknown) {
        self.rewritten.set(items);
        if unknown == Unknown::Drop {
            self.has_unknown.set(false);
            self.misreading = None;
        }
    }
}

/// A place for a state, with the functions that know its type.
trait Slot {
    fn state_type(&self) -> StateType;

    /// Decodes a state of the present version.
    fn decode(&mut self, bytes: &[u8]) -> Result<Reading, encoding::Error>;

    fn migrate(&mut self, version: u32, stored: StoredState<'_>) -> Result<(), Error>;

    fn encode(&self) -> Result<Vec<u8>, encoding::Error>;

    fn clear(&mut self);
}

#[derive(Clone, Copy)]
struct StateType {
    version: u32,
    /// `None` if the kind has turned the check off.
    reread: Option<Reread>,
    rewrite: Rewrite,
    /// See [`encoding::check_no_rename`].
    skips_fields: fn(&[u8]) -> bool,
}

impl<E: Entity> Slot for Option<E> {
    fn state_type(&self) -> StateType {
        StateType {
            version: E::STATE_VERSION,
            reread: E::CHECKS_READ_BACK.then_some(reread::<E>),
            rewrite: rewrite::<E>,
            skips_fields: |bytes| {
                encoding::decode_reporting_skipped::<E>(bytes).is_ok_and(|read| read.has_skipped_fields)
            },
        }
    }

    fn decode(&mut self, bytes: &[u8]) -> Result<Reading, encoding::Error> {
        let (state, reading) = decode_state(bytes)?;
        *self = Some(state);
        Ok(reading)
    }

    fn migrate(&mut self, version: u32, stored: StoredState<'_>) -> Result<(), Error> {
        *self = Some(E::migrate(version, stored)?);
        Ok(())
    }

    fn encode(&self) -> Result<Vec<u8>, encoding::Error> {
        encoding::encode::<E>(self.as_ref().expect(FILLED))
    }

    fn clear(&mut self) {
        *self = None;
    }
}

type Reread = fn(&[u8], &mut usize) -> Result<Option<Vec<u8>>, encoding::Error>;

/// As [`encoding::reread`], and sets `held` to the number of collections that it has read.
fn reread<E: Entity>(bytes: &[u8], held: &mut usize) -> Result<Option<Vec<u8>>, encoding::Error> {
    let read;
    (read, *held) = binding::counting(|| encoding::decode_reporting_skipped::<E>(bytes));
    read?.written_again()
}

const FILLED: &str = "a state was decoded into the slot";

/// Decodes a stored state, and migrates it if it is older.
pub(super) fn read<E: Entity>(record: &EntityRecord, table: &Table) -> Result<E, CallError> {
    let mut slot = None::<E>;
    read_into(&mut slot, record, table, None)?;
    Ok(slot.expect(FILLED))
}

fn read_into(
    slot: &mut dyn Slot,
    record: &EntityRecord,
    table: &Table,
    seen: Option<SeenItems>,
) -> Result<Reading, CallError> {
    binding::reading(table, record, seen, || decode(slot, record)).map_err(|err| unreadable(record, &err))
}

/// As [`read`], for a state whose collections have their items in memory.
pub(super) fn read_copy<E: Entity>(copy: EntityCopy) -> Result<E, CallError> {
    let mut slot = None::<E>;
    read_copy_into(&mut slot, copy)?;
    Ok(slot.expect(FILLED))
}

fn read_copy_into(slot: &mut dyn Slot, EntityCopy { record, items }: EntityCopy) -> Result<(), CallError> {
    if record.has_collections() {
        // Copied collections are written as their items, so `decode` can't compare their number with that of the handles.
        read_without_items_into(slot, &record).map_err(|err| unreadable(&record, &err))?;
        slot.clear();
    }
    binding::copying(items, || decode(slot, &record)).map_err(|err| unreadable(&record, &err))?;
    Ok(())
}

/// Converts a state into JSON. If this program can't read one of its items, or doesn't have one of its collections, the
/// result is the state as it is stored.
pub(super) fn state_as_json<E: Entity>(copy: EntityCopy) -> Result<Vec<u8>, Error> {
    let mut slot = None::<E>;
    if read_whole_into(&mut slot, &copy)?
        && let Some(state) = &slot
        && let Ok(json) = untyped::to_whole_string(state)
    {
        return Ok(json.into_bytes());
    }
    stored_as_json(copy)
}

/// Returns whether the state has all stored collections.
fn read_whole_into(slot: &mut dyn Slot, copy: &EntityCopy) -> Result<bool, Error> {
    let record = &copy.record;
    let copy = EntityCopy { record: record.clone(), items: copy.items.clone() };
    let (read, held) = binding::counting(|| read_copy_into(slot, copy));
    read?;

    // A migration may drop a collection.
    Ok(held >= collections_of(record).count() || record.version() < slot.state_type().version)
}

fn stored_as_json(copy: EntityCopy) -> Result<Vec<u8>, Error> {
    let record = copy.record.clone();
    match untyped::items::with_items(copy) {
        Ok(json) => Ok(json.to_string().into_bytes()),
        Err(err) => {
            Err(Error::runtime_rejection(format!("the state of {:?} has no JSON form: {err}", record.id())))
        }
    }
}

/// Returns the reason if a state can't be read.
pub(super) fn check<E: Entity>(record: &EntityRecord) -> Result<(), ReadStateError> {
    read_without_items_into(&mut None::<E>, record)
}

/// Decodes a state whose collections are never read.
pub(super) fn read_without_items<E: Entity>(record: &EntityRecord) -> Result<E, ReadStateError> {
    let mut slot = None::<E>;
    read_without_items_into(&mut slot, record)?;
    Ok(slot.expect(FILLED))
}

fn read_without_items_into(slot: &mut dyn Slot, record: &EntityRecord) -> Result<(), ReadStateError> {
    binding::unread(|| decode(slot, record)).map(drop)
}

/// Decodes a state for handlers.
pub(super) fn load<E: Entity>(record: &EntityRecord, table: &Table) -> Result<(E, Surplus), CallError> {
    let mut slot = None::<E>;
    let surplus = load_into(&mut slot, record, table)?;
    Ok((slot.expect(FILLED), surplus))
}

fn load_into(slot: &mut dyn Slot, record: &EntityRecord, table: &Table) -> Result<Surplus, CallError> {
    let seen = record.has_collections().then(SeenItems::default);
    let reading = read_into(slot, record, table, seen.clone())?;

    let StateType { version, rewrite, skips_fields, .. } = slot.state_type();
    let stored = record.state();
    let has_duplicates = reading.has_duplicates;
    if has_duplicates {
        tracing::warn!(entity = ?record.id(), "state has a field under two names, only one of the two values is used");
    }
    let is_compared =
        record.version() == version && (stored.len() <= ALWAYS_COMPARED_LEN_MAX || reading.may_lack_data());
    let has_unknown = has_duplicates
        || is_compared
            && binding::unread(|| {
                slot.encode().is_ok_and(|known| encoding::has_unknown(stored, &known, rewrite))
            });
    let mut misreading = None;
    if has_unknown && !has_duplicates && reading.has_unchecked_fields {
        let checked =
            binding::unread(|| encoding::check_no_rename(stored, &slot.encode()?, rewrite, skips_fields));
        misreading = checked.err().map(|err| {
            let id = record.id();
            Box::new(reject_reason::runtime_rejection(format!(
                "the state of {id:?} would be misread, and is unchanged: {err}"
            )))
        });
    }
    let seen = seen.map_or_else(OnceCell::new, OnceCell::from);
    Ok(Surplus {
        has_unknown: has_unknown.into(),
        has_duplicates,
        seen,
        misreading,
        rewritten: Cell::default(),
    })
}

fn decode(slot: &mut dyn Slot, record: &EntityRecord) -> Result<Reading, ReadStateError> {
    if !record.has_collections() {
        return decode_or_migrate(slot, record);
    }

    let (decoded, held) = binding::counting(|| decode_or_migrate(slot, record));
    let reading = decoded?;
    // The type has either skipped a handle, or keeps it as a text.
    if held < collections_of(record).count()
        && let Ok(known) = binding::unread(|| slot.encode())
        && ids_in(&known).into_iter().filter(|id| record.owns(*id)).count() > held
    {
        return Err(ReadStateError::CollectionAsText);
    }
    Ok(reading)
}

/// The collections that the state of a record has.
pub(super) fn collections_of(record: &EntityRecord) -> impl Iterator<Item = CollectionId> {
    record.collections().filter(|id| !holds_events(*id) && !holds_origins(*id))
}

/// The ids of the handles in an encoded state.
fn ids_in(state: &[u8]) -> BTreeSet<CollectionId> {
    let text = String::from_utf8_lossy(state);
    text.split(':').filter(|part| part.len() == 32).filter_map(CollectionId::parse).collect()
}

fn decode_or_migrate(slot: &mut dyn Slot, record: &EntityRecord) -> Result<Reading, ReadStateError> {
    let version = record.version();
    let known = slot.state_type().version;
    let bytes = record.state();
    match version.cmp(&known) {
        Ordering::Equal => slot.decode(bytes).map_err(ReadStateError::Malformed),
        Ordering::Less => slot
            .migrate(version, StoredState { bytes, encoding: Encoding::Named })
            .map(|()| Reading::default())
            .map_err(|err| ReadStateError::Migration(err.to_string())),
        Ordering::Greater => Err(ReadStateError::NewerVersion { stored: version, known }),
    }
}

pub(super) fn unreadable(record: &EntityRecord, err: &ReadStateError) -> CallError {
    reject_reason::runtime_rejection(format!(
        "the state of {:?} cannot be read: {err}; it stays stored; deploy a version that can read it, or show and \
         delete it with `tumen entity`",
        record.id()
    ))
}

/// Encodes the state after a handler, and takes the changes of its collections.
pub(super) fn write<E: Entity>(
    state: &E,
    scope: &EntityScope,
    stored: Option<&EntityRecord>,
    surplus: &Surplus,
) -> Result<EncodedState, WriteStateError> {
    write_with(&|| encoding::encode(state), None::<E>.state_type(), scope, stored, surplus)
}

fn write_with(
    encode: &dyn Fn() -> Result<Vec<u8>, encoding::Error>,
    state_type: StateType,
    scope: &EntityScope,
    stored: Option<&EntityRecord>,
    surplus: &Surplus,
) -> Result<EncodedState, WriteStateError> {
    let mut saving = binding::saving(&scope.table, surplus.seen.get().cloned(), encode)
        .map_err(WriteStateError::Unwritable)?;
    // This comes first, because it changes the items and may add handles that `check_collections` must keep.
    binding::unread(|| complete(state_type, &mut saving, stored, surplus))?;
    let mut saved = saving.saved;
    saved.items = surplus.rewritten.take();
    saved.items.extend(saving.changed.iter().map(ChangedItems::encode));
    if !saved.collections.is_empty() || stored.is_some_and(EntityRecord::has_collections) {
        check_collections(&mut saved, stored)?;
    }
    Ok(saved)
}

/// Sorts the collections of a state, and checks that they are its own.
fn check_collections(saved: &mut EncodedState, stored: Option<&EntityRecord>) -> Result<(), WriteStateError> {
    let EncodedState { bytes, collections, created, .. } = saved;

    collections.sort_unstable();
    created.sort_unstable();
    let is_own = |id| created.binary_search(id).is_ok() || stored.is_some_and(|stored| stored.owns(*id));
    if !collections.iter().all(is_own) || collections.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(WriteStateError::ForeignCollection);
    }

    // A field that only another version knows keeps its collection.
    let unseen =
        stored.into_iter().flat_map(collections_of).filter(|id| collections.binary_search(id).is_err());
    let mut unseen = unseen.peekable();
    if unseen.peek().is_some() {
        let named = ids_in(bytes);
        let kept: Vec<_> = unseen.filter(|id| named.contains(id)).collect();
        collections.extend(kept);
        collections.sort_unstable();
    }
    Ok(())
}

/// Checks an encoded state, and adds the stored data that this version doesn't know to it and its changed items.
fn complete(
    state_type: StateType,
    saving: &mut Saving,
    stored: Option<&EntityRecord>,
    surplus: &Surplus,
) -> Result<(), WriteStateError> {
    let StateType { version, reread, rewrite, .. } = state_type;
    let Saving { saved, changed, seen, .. } = saving;
    // This precedes every return, so that the next handler doesn't inherit the items that this one has read.
    let seen = seen.take().map(|seen| surplus.seen.get_or_init(|| seen).take()).unwrap_or_default();
    let stored = stored.filter(|stored| stored.version() == version).map(EntityRecord::state);
    let is_unchanged = stored == Some(&saved.bytes[..]);

    if let Some(reread) = reread
        && !is_unchanged
    {
        check_read_back(reread, saved)?;
    }

    if is_unchanged && changed.is_empty() || !surplus.has_unknown.get() && !seen.has_unknown(changed) {
        return Ok(());
    }

    let resolved = if surplus.has_duplicates {
        stored.and_then(|it| encoding::resolve_duplicates(it, rewrite))
    } else {
        None
    };
    let place = SeparateValue {
        container: Container::State,
        rewrite,
        stored: resolved.as_deref().or(stored),
        was_read: true,
        outcome: SeparateOutcome::Written(&saved.bytes),
    };
    let completed = seen
        .complete(place, &saved.collections, changed)
        .map_err(|err| WriteStateError::LosesUnknownData(Box::new(err)))?;

    if let Some(bytes) = completed {
        surplus.has_unknown.set(true);
        saved.bytes = bytes;
    }
    Ok(())
}

fn check_read_back(reread: Reread, saved: &EncodedState) -> Result<(), WriteStateError> {
    let mut held = 0;
    let checked = encoding::check_read_back(&saved.bytes, &mut |bytes| {
        let rewritten = reread(bytes, &mut held);
        if held < saved.collections.len() { rewritten.map(|_| None) } else { rewritten }
    });
    checked.map_err(WriteStateError::NoReadBack)?;
    if held < saved.collections.len() {
        return Err(WriteStateError::LosesCollection);
    }
    Ok(())
}
