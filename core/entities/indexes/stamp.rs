//! The row by which a primary tells the next one that it has maintained the indexes.
//!
//! ```text
//!  no index has changed its meaning:  epoch
//!  otherwise:                         0, epoch, then index and meaning for each
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};

use super::STAMP;
use crate::ids::Epoch;
use crate::table::Row;

/// What a table's indexes were when a primary last opened them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// That primary's epoch.
    pub epoch: Epoch,
    /// For each [unversioned](super::IndexInfo::unversioned) fingerprint, a number that rises when its rows are rebuilt after a
    /// migration or a difference. An index that is absent has the meaning 0.
    pub meanings: BTreeMap<u64, u32>,
}

impl Stamp {
    /// Reads what [`Self::to_row`] wrote.
    pub fn decode(row: &Row) -> Option<Self> {
        let mut rest = row.value();
        let mut epoch = rest.try_get_u64().ok()?;
        if rest.has_remaining() {
            epoch = rest.try_get_u64().ok()?;
        }

        let mut meanings = BTreeMap::new();
        while rest.has_remaining() {
            meanings.insert(rest.try_get_u64().ok()?, rest.try_get_u32().ok()?);
        }
        Some(Self { epoch: Epoch(epoch), meanings })
    }

    /// The row that stores it.
    pub fn to_row(&self) -> Row {
        let mut value = Vec::new();
        if !self.meanings.is_empty() {
            value.put_u64(0);
        }
        value.put_u64(self.epoch.0);
        for (index, meaning) in &self.meanings {
            value.put_u64(*index);
            value.put_u32(*meaning);
        }
        Row::put(STAMP, &[&value])
    }
}
