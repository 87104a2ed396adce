//! The mark that a store had before a series of boots in which its node never got a lease.
//!
//! Each boot gives the file a greater mark than any that peers remember. Without this record, a restored data directory would
//! pass for current after one start that reached no peer (V7).

use serde::{Deserialize, Serialize};
use tumen_base::codec;
use tumen_core::cluster::store_rollback::is_rolled_back;
use tumen_core::ids::Boot;
use tumen_core::storage::StoreMark;
use tumen_core::table::ranges::successor;

use super::{Backing, Batch, Space, Store, StoreError};

const KEY: &[u8] = b"unchecked";
/// Largest length of the record in bytes.
const LEN_MAX: usize = 256;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct UncheckedMark {
    found: StoreMark,
    /// The first boot of the series. Marks from then on continue this file, so they prove nothing.
    found_by: Boot,
    /// True once `found` includes the records of the journal beside the store.
    has_records: bool,
    /// The last boot of the series. An older program doesn't update the record, and so ends the series.
    opened: Boot,
}

impl UncheckedMark {
    /// Continues the stored series with this boot, or begins one with the mark that it has found.
    pub(super) fn at_open(file: &Backing, found: StoreMark, boot: Boot) -> Result<Self, StoreError> {
        let stored =
            file.read(Space::Node, KEY)?.and_then(|bytes| codec::decode::<Self>(&bytes, LEN_MAX).ok());
        Ok(match stored.filter(|stored| stored.opened == found.boot) {
            Some(stored) => Self { opened: boot, ..stored },
            None => Self { found, found_by: boot, has_records: false, opened: boot },
        })
    }

    pub(super) fn put(&self, batch: Batch) -> Batch {
        batch.put(Space::Node, KEY, codec::encode(self))
    }
}

impl Store {
    /// Returns whether a mark that a peer remembers proves that the file had lost writes before a boot that no peer checked.
    pub fn was_rolled_back_earlier(&self, remembered: StoreMark) -> bool {
        self.inner.unchecked.lock().is_some_and(|unchecked| {
            remembered.boot < unchecked.found_by
                && is_rolled_back(unchecked.found, unchecked.found_by, remembered)
        })
    }

    /// Adds to a batch the number of records that the journal has at the start. Write it before the journal grows.
    pub fn put_records_at_open(&self, records: u64, batch: Batch) -> Batch {
        let mut unchecked = self.inner.unchecked.lock();
        let Some(unchecked) = unchecked.as_mut().filter(|it| !it.has_records) else { return batch };
        unchecked.found.writes += records;
        unchecked.has_records = true;
        unchecked.put(batch)
    }

    /// Adds to a batch that earlier boots need no further check.
    pub fn put_checked(&self, batch: Batch) -> Batch {
        match self.inner.unchecked.lock().take() {
            Some(_) => batch.remove(Space::Node, KEY.to_vec()..successor(KEY)),
            None => batch,
        }
    }
}
