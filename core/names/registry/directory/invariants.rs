//! The invariants between the fields of a [`Directory`], which must be true after each change.

use super::Directory;
use crate::self_checks::{Validity, require};

/// A directory with more entries has only its counts compared.
const WALKED_MAX: usize = 32;

impl Directory {
    /// Checks the invariants.
    pub fn validate(&self) -> Validity {
        if let Some(index) = &self.index {
            require!(index.len() == self.names.len(), "the index has one entry for each name");
            for node in index.nodes() {
                require!(self.count_on(node) > 0, "the index lists {node} only while it has names");
            }
        }

        if self.names.len() + self.meta.len() <= WALKED_MAX { self.validate_entries() } else { Ok(()) }
    }

    fn validate_entries(&self) -> Validity {
        if let Some(index) = &self.index {
            for (name, claim) in &self.names {
                require!(index.lists(name, claim), "the index lists {name} under its node, or as waiting");
            }
        }

        let of_claims = self.names.values().map(|claim| claim.number.0);
        let mut numbers: Vec<u64> = of_claims.chain(self.meta.values().map(|meta| meta.number.0)).collect();
        numbers.sort_unstable();
        require!(numbers.is_sorted_by(|a, b| a < b), "each claim and each value has a number of its own");
        require!(
            numbers.last().is_none_or(|highest| *highest <= self.last_number.0),
            "the next number is higher than all that were assigned"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::names::name::Name;
    use crate::names::registry::directory::Change;

    #[test]
    fn a_number_that_would_be_assigned_again_is_found() {
        let mut directory = Directory::default();
        directory.apply(&Change::MetaPut { key: Name::new("a").unwrap(), value: Bytes::new() });
        assert_eq!(directory.validate(), Ok(()));

        directory.last_number.0 -= 1;
        assert!(directory.validate().unwrap_err().to_string().contains("the next number is higher"));
    }
}
