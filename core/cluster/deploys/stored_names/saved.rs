//! The names of a child's saved state. No builder knows its type, so the state itself contains them.
//!
//! ```text
//!  0xfd │ length of the versions, 2 bytes │ versions │ value
//! ```
//!
//! No encoded value begins with this byte, so a state without names is just its value.

use std::collections::BTreeSet;

use super::Versions;
use super::misreading::{Finding, Misreading};
use crate::encoding::type_names::{Difference, TypeNames};
use crate::encoding::{decode, encode};

const HAS_NAMES: u8 = 0xfd;
/// Number of earlier versions that a state remembers.
const REPLACED_MAX: usize = 16;

/// A saved state in its parts.
#[derive(Debug, Default)]
pub struct SavedValue<'a> {
    /// The versions of the type that have saved it.
    pub versions: Versions,
    /// The encoded value.
    pub value: &'a [u8],
}

impl<'a> SavedValue<'a> {
    /// Splits a state.
    pub fn read(state: &'a [u8]) -> Self {
        if let [HAS_NAMES, low, high, rest @ ..] = state
            && let Some((versions, value)) = rest.split_at_checked(u16::from_le_bytes([*low, *high]).into())
        {
            return Self { versions: decode(versions).unwrap_or_default(), value };
        }
        Self { versions: Versions::default(), value: state }
    }

    /// Returns the state that a type with these names saves. It has no names if it would exceed `len_max` bytes with them.
    pub fn write(mut self, names: &TypeNames, len_max: usize) -> Vec<u8> {
        while self.versions.replaced.len() >= REPLACED_MAX {
            self.versions.replaced.pop_first();
        }
        self.versions.add(names);

        let versions = encode(&self.versions).expect("plain data");
        let fits = 3 + versions.len() + self.value.len() <= len_max;
        match u16::try_from(versions.len()) {
            Ok(len) if fits && !names.is_empty() => {
                [&[HAS_NAMES][..], &len.to_le_bytes(), &versions, self.value].concat()
            }
            _ => self.value.to_vec(),
        }
    }

    /// Checks that a type with these names may read the value. `label` begins the paths in errors and declarations.
    ///
    /// A type that only has fewer names passes, because it may belong to a rollback.
    ///
    /// # Errors
    /// The type looks as if it had renamed or moved a field or a variant.
    pub fn check(
        &self,
        label: &str,
        names: &TypeNames,
        removed: &BTreeSet<String>,
    ) -> Result<(), Misreading> {
        if self.versions.contains(names) {
            return Ok(());
        }
        let mut findings = BTreeSet::new();
        for recorded in &self.versions.current {
            // The writer may have kept this type's name for a field only as an alias.
            let has_renamed = recorded.differences(names).iter().any(|(_, it)| *it == Difference::OnlyAlias);
            if has_renamed || names.has_more_than(recorded) {
                findings.extend(Finding::between(label, names, recorded, removed));
            }
        }
        // Decoding reports a missing field.
        findings.retain(|finding| !matches!(finding, Finding::Name(Difference::Required, _)));
        Misreading::of(findings)
    }
}
