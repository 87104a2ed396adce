//! An entity with the items of its collections.

use tumen_core::entities::EntityRecord;
#[cfg(feature = "http")]
use tumen_core::entities::watches::events;
#[cfg(feature = "http")]
use tumen_core::entities::watches::events::{EventId, StoredEvent};

use super::binding::CopiedItems;

/// An entity as it was at one moment.
pub(crate) struct EntityCopy {
    pub(crate) record: EntityRecord,
    pub(crate) items: CopiedItems,
}

impl EntityCopy {
    /// Id of the last event whose change the copy contains.
    #[cfg(feature = "http")]
    pub(crate) fn last_event(&self) -> EventId {
        let last = events::collection_of(&self.record).and_then(|id| self.items.get(&id)?.last());
        last.and_then(StoredEvent::of).map_or(EventId::START, |event| event.id)
    }
}
