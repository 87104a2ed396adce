//! Connects the collections in a state with the table while that state is decoded or encoded.
//!
//! A stored state has only a handle for each collection. serde passes no context, so the runtime sets one for the thread.
//! Without it a handle can be neither read nor written, which keeps it out of messages, replies and items.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use tumen_actors::table::Table;
use tumen_core::encoding::Rewrite;
use tumen_core::entities::EntityRecord;
use tumen_core::table::{CollectionId, Row};
use tumen_entities::EncodedState;

use super::unknown::{ChangedItems, SeenItems};

/// The items of one entity's collections, apart from any table.
pub(crate) type CopiedItems = BTreeMap<CollectionId, BTreeSet<Row>>;

/// The type of the items in each stored collection of a state.
pub(crate) type CollectionTypes = BTreeMap<CollectionId, Rewrite>;

/// Meaning of a handle on this thread.
#[derive(Default)]
pub(super) enum Binding {
    /// It has none.
    #[default]
    None,
    /// The state is only checked or compared. Its collections can't be read.
    Unread,
    /// The state of this record is loaded, and its collections read the table. Only handlers have `seen`.
    Table { table: Table, record: EntityRecord, seen: Option<SeenItems> },
    /// The state is loaded, and its collections take their items from here.
    Copied(CopiedItems),
    /// The state is encoded after a handler. Boxed, because each change of the binding would copy it.
    Saving(Box<Saving>),
    /// The state is encoded only to find its collections.
    Listing(CollectionTypes),
}

/// Receives the collections of a state, and their changes.
pub(crate) struct Saving {
    pub(super) table: Table,
    /// It has no items yet.
    pub(crate) saved: EncodedState,
    pub(crate) changed: Vec<ChangedItems>,
    /// `None`: the entity has had no collection so far.
    pub(crate) seen: Option<SeenItems>,
}

thread_local! {
    static BINDING: RefCell<Binding> = const { RefCell::new(Binding::None) };
    /// Number of [`Held`]s that this thread has created, less those that it has dropped.
    static HELD: Cell<usize> = const { Cell::new(0) };
}

/// Counts a collection that was read from its handle, for as long as it exists. serde drops those of variants that don't fit.
pub(super) struct Held(());

impl Held {
    pub(super) fn new() -> Self {
        HELD.set(HELD.get().wrapping_add(1));
        Self(())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        HELD.set(HELD.get().wrapping_sub(1));
    }
}

/// Decodes a state, and returns it with the number of stored collections that it has.
#[inline]
pub(crate) fn counting<T>(decode: impl FnOnce() -> T) -> (T, usize) {
    let before = HELD.get();
    let state = decode();
    (state, HELD.get().wrapping_sub(before))
}

/// Exchanges a binding with that of the thread, and again when it is dropped, even after a panic.
struct Exchanged<'a>(&'a mut Binding);

impl<'a> Exchanged<'a> {
    #[inline]
    fn new(binding: &'a mut Binding) -> Self {
        current(|present| std::mem::swap(present, binding));
        Self(binding)
    }
}

impl Drop for Exchanged<'_> {
    #[inline]
    fn drop(&mut self) {
        current(|present| std::mem::swap(present, self.0));
    }
}

/// Runs `work` with this binding, and returns that too.
#[inline]
pub(super) fn with<T>(mut binding: Binding, work: impl FnOnce() -> T) -> (T, Binding) {
    let exchanged = Exchanged::new(&mut binding);
    let result = work();
    drop(exchanged);
    (result, binding)
}

/// Uses the present binding. `work` must not run the application's code.
pub(super) fn current<T>(work: impl FnOnce(&mut Binding) -> T) -> T {
    BINDING.with_borrow_mut(work)
}

/// Decodes or encodes states whose collections are never read.
#[inline]
pub(crate) fn unread<T>(work: impl FnOnce() -> T) -> T {
    with(Binding::Unread, work).0
}

/// Decodes the state of a record, whose collections then read this table.
#[inline]
pub(crate) fn reading<T>(
    table: &Table,
    record: &EntityRecord,
    seen: Option<SeenItems>,
    work: impl FnOnce() -> T,
) -> T {
    let binding = if record.has_collections() {
        Binding::Table { table: table.clone(), record: record.clone(), seen }
    } else {
        Binding::Unread
    };
    with(binding, work).0
}

/// Decodes a state whose collections then have these items in memory.
pub(crate) fn copying<T>(items: CopiedItems, work: impl FnOnce() -> T) -> T {
    with(Binding::Copied(items), work).0
}

/// Returns the stored collections of the state that `encode` encodes.
pub(crate) fn listing<T>(encode: impl FnOnce() -> T) -> CollectionTypes {
    match with(Binding::Listing(CollectionTypes::new()), encode) {
        (_, Binding::Listing(types)) => types,
        _ => unreachable!("a nested binding restores the former one"),
    }
}

/// Encodes a state. Its collections give up their changes, and read them from this table afterwards. So the state must be
/// dropped unless the result is logged.
#[inline]
pub(crate) fn saving<E>(
    table: &Table,
    seen: Option<SeenItems>,
    encode: impl FnOnce() -> Result<Vec<u8>, E>,
) -> Result<Box<Saving>, E> {
    let saving = Saving { table: table.clone(), saved: EncodedState::default(), changed: Vec::new(), seen };
    match with(Binding::Saving(Box::new(saving)), encode) {
        (bytes, Binding::Saving(mut saving)) => {
            saving.saved.bytes = bytes?;
            Ok(saving)
        }
        _ => unreachable!("a nested binding restores the former one"),
    }
}
