//! Replaces the file of an open store by a copy of its records.
//!
//! ```text
//!  writes wait ─▶ copies.redb.0.new ─ fsync ─▶ renamed to copies.redb ─ directory synced ─▶ writes continue in it
//! ```
//!
//! Both files have the same records and the same number of their last commit, so a crash may leave either.

use std::fs;
use std::path::Path;

use parking_lot::RwLockUpgradableReadGuard;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableHandle};
use tumen_base::private_files;
use tumen_core::ids::Boot;

use super::{Disk, Fault, open_database, without_panic};
use crate::store::error::{StoreError, io_error};
use crate::store::file_creation::{Unfinished, sync_directory};

impl Disk {
    pub(in crate::store) fn rewrite(&self) -> Result<(), StoreError> {
        let _turn = self.committer.turn.lock();
        let present = self.database.upgradable_read();
        let source = present.as_ref().ok_or(StoreError::Closed)?;

        let unfinished = Unfinished::begin(&self.path, Boot::ZERO)?.path;
        let copy = self
            .put_copy_in_place(source, &unfinished)
            .inspect_err(|_| drop(fs::remove_file(&unfinished)))?;

        // Unless the disk has the new name, a power cut could take back later writes. So an error closes the store.
        let synced = sync_directory(&self.path);
        let previous = std::mem::replace(
            &mut *RwLockUpgradableReadGuard::upgrade(present),
            synced.is_ok().then_some(copy),
        );
        drop(previous);
        synced
    }

    fn put_copy_in_place(&self, source: &Database, unfinished: &Path) -> Result<Database, StoreError> {
        private_files::create(unfinished).map_err(|error| io_error(unfinished, &error))?;
        let copy = open_database(unfinished)?;
        without_panic(|| copy_records(source, &copy)).map_err(|fault| self.error(fault))?;
        fs::rename(unfinished, &self.path).map_err(|error| io_error(&self.path, &error))?;
        Ok(copy)
    }
}

fn copy_records(source: &Database, copy: &Database) -> Result<(), Fault> {
    let reading = source.begin_read()?;
    let writing = copy.begin_write()?;
    for handle in reading.list_tables()? {
        let table = TableDefinition::<&'static [u8], &'static [u8]>::new(handle.name());
        let from = reading.open_table(table)?;
        let mut to = writing.open_table(table)?;
        for record in from.iter()? {
            let (key, value) = record?;
            to.insert(key.value(), value.value())?;
        }
    }
    writing.commit()?;

    // redb goes back by one commit if the last one is damaged, and must not find an empty file then.
    Ok(copy.begin_write()?.commit()?)
}
