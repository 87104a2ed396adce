//! Finds unknown data in a value whose tree would take too much memory.
//!
//! ```text
//!  names that the reading has lost ─▶ a sample with one element for each ─▶ `compare`: unknown, or only an alias?
//! ```

use std::collections::BTreeSet;

use super::Rewrite;
use super::compare::find_unknown;
use crate::encoding::Error;
use crate::encoding::read::{lost_names, parse_sample};

/// As [`has_unknown`](super::has_unknown), with little memory. In doubt it returns true.
pub fn may_have_unknown(stored: &[u8], known: &[u8], rewrite: Rewrite) -> bool {
    stored != known && search(stored, known, rewrite).unwrap_or(true)
}

fn search(stored: &[u8], known: &[u8], rewrite: Rewrite) -> Result<bool, Error> {
    let lost = lost_names(stored, known)?;
    if lost.is_empty() {
        return Ok(false);
    }
    // Only some elements have lost this name, so the first one with it doesn't stand for them.
    if lost.iter().any(|name| name.known > 0) {
        return Ok(true);
    }
    let places: BTreeSet<usize> = lost.iter().map(|name| name.first_place).collect();
    let sample = parse_sample(stored, &places)?.encode();
    Ok(find_unknown(&sample, &rewrite(&sample)?, rewrite)?.is_some())
}
