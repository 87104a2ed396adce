//! The single mark that 0.1.6 keeps until its node gets a lease.

use tumen_base::codec;

use crate::store::boot_marks::{BootMarks, FoundMark, LEN_MAX};

/// Key of the mark in the space of the node.
pub(crate) const KEY: &[u8] = b"unchecked";

/// Reads that mark as a record in the current format.
pub(crate) fn decode(bytes: &[u8]) -> Option<BootMarks> {
    let (found, found_by, has_records, opened) = codec::decode(bytes, LEN_MAX).ok()?;
    let mark = FoundMark { found, found_by, has_records, has_served: true };
    Some(BootMarks { marks: vec![mark], opened, has_served: false })
}
