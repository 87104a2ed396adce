//! Collects every log entry that a data directory still has. Unlike a node, it keeps those behind a lost record.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use tumen_core::ids::PartitionId;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::{AckPolicy, DiskWrite, ReplicatedEntry};
use tumen_storage::migrations::run_files;

use super::super::journal::replay::{self, Found};
use super::super::journal::segments::{self, MANIFEST_KEY, Manifest};
use super::super::records::{self, KEY_LEN, RECORD_HEADER_LEN, StateRecord};
use crate::store::{DataDir, Keyspace, PreviousExit, REPLICAS_FILE_NAME, StoreCopy};

/// Number of bytes that one error of the disk costs.
const SECTOR_LEN: usize = 4096;

/// What is left of one replica's log.
#[derive(Default)]
pub(super) struct Log {
    /// By their sequence numbers.
    pub(super) entries: BTreeMap<u64, ReplicatedEntry<Bytes>>,
    /// Number of the state that it names.
    pub(super) state: Option<u64>,
    /// Position of that state.
    pub(super) state_position: LogPosition,
    /// True if none of its records is lost.
    pub(super) is_whole: bool,
}

/// The logs of a data directory.
#[derive(Default)]
pub(super) struct Logs {
    pub(super) replicas: BTreeMap<PartitionId, Log>,
    /// True if all records of a replica may be lost.
    pub(super) has_gap: bool,
    /// Readable descriptions of the damage that was found.
    pub(super) damage: Vec<String>,
}

impl Logs {
    pub(super) fn read(dir: &DataDir, copy: &StoreCopy) -> io::Result<Self> {
        let manifests =
            copy.readings(Keyspace::Node, |key| key == MANIFEST_KEY, |store| Manifest::read(store).ok()?);
        let manifest =
            manifests.into_iter().max_by_key(|it| (it.last, it.records, it.first, !it.is_migrating));
        let mut logs = Self::default();
        // The store is read first, because the segments have the later writes, and each write replaces earlier ones.
        if manifest.as_ref().is_none_or(|manifest| manifest.is_migrating) {
            logs.read_store(dir, copy)?;
        }
        match manifest.map(|manifest| logs.read_segments(dir, &manifest)) {
            Some(Ok(())) => {}
            Some(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            Some(Err(error)) => logs.search_segments(dir, &error.to_string())?,
            None => logs.search_segments(dir, &format!("{REPLICAS_FILE_NAME} has no list of them"))?,
        }
        Ok(logs)
    }

    /// Reads logs in the format before the switch.
    fn read_store(&mut self, dir: &DataDir, copy: &StoreCopy) -> io::Result<()> {
        let has_crashed = copy.store.previous() != PreviousExit::Clean;
        let newer =
            if has_crashed { run_files::recover(dir, &copy.store).ok() } else { Some(BTreeMap::new()) };
        self.has_gap = copy.damage.is_some();
        for partition in records::partitions(&copy.store).map_err(io::Error::other)? {
            let is_own = |key: &[u8]| records::partition_of(key) == Some(partition);
            let found = copy.readings(Keyspace::Replicas, is_own, |store| {
                records::read_replica(store, partition).ok()?
            });
            let Some(found) = found.into_iter().max_by_key(|it| it.saved.commit_index) else { continue };
            let log = Log {
                entries: (found.saved.start.sequence + 1..).zip(found.saved.entries).collect(),
                state: found.contents.state_number(),
                state_position: found.saved.snapshot_position,
                // A replica that acknowledges after its fsync doesn't depend on the run files.
                is_whole: !self.has_gap && (newer.is_some() || found.acks == AckPolicy::AfterDisk),
            };
            self.replicas.insert(partition, log);
        }
        for (partition, (write, state)) in newer.into_iter().flatten() {
            self.add_write(partition, write, state);
        }
        Ok(())
    }

    fn read_segments(&mut self, dir: &DataDir, manifest: &Manifest) -> io::Result<()> {
        let replayed = replay::replay_into(dir, manifest, Some(Vec::new()))?;
        replayed.contents.into_iter().flatten().for_each(|record| self.add_record(record));
        for (partition, found) in replayed.replicas {
            if !matches!(found, Found::Deleted) {
                self.replicas.entry(partition).or_default().is_whole = matches!(found, Found::Written(_));
            }
        }
        self.has_gap |= replayed.has_gap;
        let names = replayed.damaged.into_iter().map(segments::file_name);
        self.damage.extend(names.map(|name| format!("{name}: it is missing, cut or changed")));
        Ok(())
    }

    /// Finds the intact records in all segments. It stays unknown whether any are lost.
    fn search_segments(&mut self, dir: &DataDir, reason: &str) -> io::Result<()> {
        let mut numbers = segments::numbers(dir)?;
        numbers.sort_unstable();
        let mut has_bytes = false;
        for number in numbers {
            let bytes = read_sectors(&dir.path_of(&segments::file_name(number))).unwrap_or_default();
            has_bytes |= !bytes.is_empty();
            let mut at = 0;
            while at < bytes.len() {
                let record = replay::intact_contents(&bytes[at..]);
                at += record.map_or(1, |record| RECORD_HEADER_LEN + record.len());
                record.into_iter().for_each(|record| self.add_record(Bytes::copy_from_slice(record)));
            }
        }
        if has_bytes {
            self.has_gap = true;
            self.replicas.values_mut().for_each(|log| log.is_whole = false);
            self.damage.push(format!("the segments cannot be verified: {reason}"));
        }
        Ok(())
    }

    fn add_record(&mut self, record: Bytes) {
        if let Some(deleted) = records::partition_of(&record)
            && record.len() == KEY_LEN
        {
            self.replicas.remove(&deleted);
        } else if let Some((partition, write, state)) = records::decode_write(record) {
            self.add_write(partition, write, state);
        }
    }

    fn add_write(&mut self, partition: PartitionId, write: DiskWrite<Bytes>, state: Option<StateRecord>) {
        let log = self
            .replicas
            .entry(partition)
            .or_insert_with(|| Log { is_whole: !self.has_gap, ..Log::default() });
        // A write that doesn't continue the log follows a received state, which may have replaced its last entries.
        let end = log.entries.last_key_value().map_or(0, |(sequence, _)| *sequence);
        if write.truncate_after > end && write.truncate_after == write.start.sequence {
            log.entries.clear();
        }
        // Other entries before the log's start stay, because they can take the place of a lost state.
        drop(log.entries.split_off(&(write.truncate_after + 1)));
        log.entries.extend((write.truncate_after + 1..).zip(write.entries));
        log.state = state.map(|state| state.number);
        log.state_position = write.snapshot_position;
    }
}

/// Reads a file, with zeros in place of the sectors that the disk fails to read.
fn read_sectors(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = vec![0; file.metadata()?.len() as usize];
    for (at, sector) in (0..).step_by(SECTOR_LEN).zip(bytes.chunks_mut(SECTOR_LEN)) {
        drop(file.read_exact_at(sector, at));
    }
    Ok(bytes)
}
