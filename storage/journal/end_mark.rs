//! Detects that the last segment has lost its tail. The segment itself can't show that, because its last stamps are
//! lost with the tail, and the manifest is up to a second old. So a small separate file has two *stamps*: the numbers
//! of the last written record and of the last fsynced record.
//!
//! ```text
//!  copies.end:   stamp with the number of records on disk │ stamp with the number of written records
//! ```
//!
//! A stamp is written only after the write or fsync that it reports, and before anything that depends on those records
//! leaves the node. The file gets no fsync: a stamp that is old, torn or missing only proves less.

use std::io;

use super::segments::{Manifest, STAMP_LEN, SYNCED, WRITTEN, read_stamp, stamp};
use crate::store::{DataDir, DataFile};

/// Name of the file in the data directory.
pub const FILE_NAME: &str = "copies.end";

/// The numbers of the last records that a run of the node has marked, or zero if they are unknown.
pub(super) struct End {
    /// This record was fsynced, so no power failure explains its absence.
    pub(super) synced: u64,
    /// This record was written to the operating system, so no kill explains its absence.
    pub(super) written: u64,
}

impl End {
    pub(super) fn read(dir: &DataDir, manifest: &Manifest) -> io::Result<Self> {
        let bytes = match dir.read(FILE_NAME) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            bytes => bytes?,
        };
        // The manifest names a segment before the journal continues in it. Stamps for any other segment belong to other
        // files, such as those that an operator has replaced.
        let segments = [manifest.last, manifest.last.saturating_sub(1)];
        let read = |kind, at: usize| {
            segments.iter().find_map(|segment| read_stamp(bytes.get(at..)?, kind, manifest.salt, *segment))
        };
        Ok(Self { synced: read(SYNCED, 0).unwrap_or(0), written: read(WRITTEN, STAMP_LEN).unwrap_or(0) })
    }
}

/// Writes the file. Its errors never stop the journal, because it holds no data.
#[derive(Default)]
pub(super) struct EndMark {
    /// `None` from an error to the next segment.
    file: Option<DataFile>,
    salt: u64,
    segment: u64,
    /// The highest number in either stamp.
    marked: u64,
}

impl EndMark {
    /// The journal continues in the last segment of this manifest. The store must already have the manifest, because
    /// this call replaces the stamps of an earlier run.
    pub(super) fn begin_segment(&mut self, dir: &DataDir, manifest: &Manifest) {
        self.salt = manifest.salt;
        self.segment = manifest.last;
        if self.file.is_none() {
            self.file = dir.create(FILE_NAME).inspect_err(warn).ok();
        }
    }

    /// The operating system has this many records.
    #[inline]
    pub(super) fn mark_written(&mut self, records: u64) {
        if records > self.marked {
            self.write(WRITTEN, STAMP_LEN as u64, records);
        }
    }

    /// The disk has this many records.
    pub(super) fn mark_synced(&mut self, records: u64) {
        self.write(SYNCED, 0, records);
    }

    fn write(&mut self, kind: u32, at: u64, records: u64) {
        let Some(file) = &self.file else { return };
        self.marked = self.marked.max(records);
        if let Err(error) = file.write_at(&stamp(kind, self.salt, self.segment, records), at) {
            warn(&error);
            self.file = None;
        }
    }
}

fn warn(error: &io::Error) {
    tracing::warn!(
        file = FILE_NAME,
        %error,
        "cannot write the journal's end mark, retrying with the next segment"
    );
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tumen_core::ids::PartitionId;

    use super::*;
    use crate::journal::replay::{replay, replay_into};
    use crate::journal::test_replica::TestReplica;
    use crate::journal::{Journal, segments};
    use crate::store::SimulatedDisk;

    const RECORDS_LEN_MAX: usize = 1000;

    /// Leaves two records on disk and two with the operating system. The manifest knows none of them.
    fn write_four_records(dir: &DataDir) -> Manifest {
        let manifest = Manifest {
            salt: 7,
            first: 1,
            last: 1,
            records: 0,
            machine_boot: String::new(),
            is_migrating: false,
        };
        let file = segments::create(dir, 1).unwrap();
        let journal = Journal::with_segments(dir.clone(), &manifest, file, 0, BTreeMap::new()).unwrap();
        let replicas = [0, 1, 2, 3].map(|index| TestReplica::with_one_entry(PartitionId::user(index)));
        journal.save(replicas[..2].to_vec()).unwrap();
        journal.write_changes(&replicas[2..]).unwrap();
        let bytes = dir.read(&segments::file_name(1)).unwrap();
        assert!(bytes[RECORDS_LEN_MAX..].iter().all(|byte| *byte == 0));
        manifest
    }

    fn replace(dir: &DataDir, name: &str, bytes: &[u8]) {
        dir.create(name).unwrap().write_at(bytes, 0).unwrap();
    }

    #[test]
    fn an_end_that_is_cut_or_zeroed_at_any_byte_is_noticed() {
        let dir = DataDir::Simulated(SimulatedDisk::default());
        let manifest = write_four_records(&dir);
        let name = segments::file_name(1);
        let intact = dir.read(&name).unwrap();
        for len in 0..RECORDS_LEN_MAX {
            for zeros in [0, RECORDS_LEN_MAX] {
                replace(&dir, &name, &[&intact[..len], &vec![0; zeros]].concat());
                let found = replay_into(&dir, &manifest, Some(Vec::new())).unwrap();
                let left = found.contents.unwrap().len();
                assert_eq!(!found.damaged.is_empty(), left < 2, "{left} records in {len} bytes");
                assert_eq!(found.is_torn, left < 4, "{left} records in {len} bytes");
            }
        }
    }

    #[test]
    fn a_power_cut_is_no_damage() {
        for seed in 0..30 {
            tumen_base::clock::seed_thread(Some(seed));
            let disk = SimulatedDisk::default();
            let manifest = write_four_records(&DataDir::Simulated(disk.for_process()));
            disk.cut_power();
            let found = replay(&DataDir::Simulated(disk.for_process()), &manifest).unwrap();
            assert!(found.damaged.is_empty() && found.records >= 2, "seed {seed}");
        }
    }

    #[test]
    fn a_damaged_or_foreign_stamp_claims_nothing() {
        let dir = DataDir::Simulated(SimulatedDisk::default());
        let manifest = write_four_records(&dir);
        let read =
            |manifest: &Manifest| End::read(&dir, manifest).map(|end| [end.synced, end.written]).unwrap();
        assert_eq!(read(&Manifest { last: 2, ..manifest.clone() }), [2, 4]);
        assert_eq!(read(&Manifest { last: 3, ..manifest.clone() }), [0, 0]);
        assert_eq!(read(&Manifest { salt: 8, ..manifest.clone() }), [0, 0]);
        let intact = dir.read(FILE_NAME).unwrap();
        for at in 0..intact.len() {
            let mut changed = intact.clone();
            changed[at] ^= 0x10;
            replace(&dir, FILE_NAME, &changed);
            assert_eq!(read(&manifest), if at < STAMP_LEN { [0, 4] } else { [2, 0] });
        }
        dir.remove(FILE_NAME).unwrap();
        assert_eq!(read(&manifest), [0, 0]);
    }
}
