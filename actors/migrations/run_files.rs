//! Completes the store of a killed node in format 1 or 2. Its last writes may be only in its run files.

use tumen_storage::journal::records::{self, Damage, ReadError, StoredContents};
use tumen_storage::migrations::run_files::MissingWrites;

use crate::store::{Batch, Store};

/// Creates a batch with the changes that are in the journal, but not in the store.
pub(crate) fn missing_changes(store: &Store, missing: MissingWrites) -> Result<Batch, ReadError> {
    let mut batch = Batch::new();
    for (partition, (write, state)) in missing {
        let mut contents = match records::read_replica(store, partition) {
            Ok(found) => found.map(|found| found.contents).unwrap_or_default(),
            // A new replica whose state was written before its record. If more is missing, reading the replica will
            // show it.
            Err(ReadError::Damaged(Damage::Missing("records"))) => StoredContents::default(),
            // Reading the replica finds the damage again and restores it from the others.
            Err(ReadError::Damaged(_)) => continue,
            Err(error) => return Err(error),
        };
        if let Some(state) = state {
            contents.adopt_state(write.snapshot_position, state);
        }
        batch = contents.put(partition, &write, batch);
    }
    Ok(batch)
}

#[cfg(test)]
mod tests;
