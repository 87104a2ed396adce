//! The row by which a primary tells the next one which indexes agree with its build of the program.
//!
//! A fingerprint doesn't cover the helpers that an index function calls, so only a comparison with all entities shows whether
//! another build computes the same values.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut};

use super::CHECKS;
use crate::ids::Epoch;
use crate::table::Row;

/// The indexes of a table whose rows one build has written or compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checks {
    /// The epoch of the primary with that build. A later primary with another build may have written other rows.
    pub epoch: Epoch,
    /// Identifies the build.
    pub build: u64,
    /// The fingerprints of the indexes.
    pub indexes: BTreeSet<u64>,
}

impl Checks {
    /// Reads what [`Self::to_row`] wrote.
    pub fn decode(row: &Row) -> Option<Self> {
        let mut rest = row.value();
        let epoch = Epoch(rest.try_get_u64().ok()?);
        let build = rest.try_get_u64().ok()?;
        let indexes = std::iter::from_fn(|| rest.try_get_u64().ok()).collect();
        Some(Self { epoch, build, indexes })
    }

    /// The row that stores it.
    pub fn to_row(&self) -> Row {
        let mut value = Vec::new();
        [self.epoch.0, self.build].iter().chain(&self.indexes).for_each(|number| value.put_u64(*number));
        Row::put(CHECKS, &[&value])
    }
}
