//! Reads and writes the data of the worker `kv` for exports and imports.

use bytes::Bytes;
use tumen_actors::task;
use tumen_core::cluster::deploys::programs::PartitionKind;
#[cfg(feature = "http")]
use tumen_core::partitions::identity::LogPosition;
use tumen_core::{Epoch, Kind, PartitionId};

use super::{Imported, KvEntry, KvState, Octets};
use crate::error::{Error, Result};
use crate::message::Message;
#[cfg(feature = "http")]
use crate::message::backup::decode_backup;
#[cfg(feature = "http")]
use crate::node::backup::worker_state::Backups;
use crate::node::{Node, Partition, PartitionClient, WorkerClient};
#[cfg(feature = "http")]
use crate::reports::gaps::{Gaps, MissingData};
use crate::worker::Worker;
#[cfg(feature = "http")]
use crate::worker::kv::{Change, PAGE_LEN_MAX};
use crate::worker::kv::{CompareAndSet, Compared, Get, Kv, Precondition, Put, Scan, Value};

/// Number of keys that an import writes concurrently.
const CONCURRENCY: usize = 64;
/// Number of attempts to read a partition that changes while it is read.
const TRIES: usize = 3;

/// An error of an import, with what was written before it.
pub(crate) struct FailedImport {
    pub(crate) done: Imported,
    pub(crate) why: Error,
}

/// The parts of a node with which it exports and imports the data of `kv`.
pub(crate) struct KvData<'a> {
    partitions: &'a PartitionClient,
    workers: &'a WorkerClient,
}

impl Node {
    pub(crate) fn kv_data(&self) -> KvData<'_> {
        KvData { partitions: self.partition_client(), workers: self.worker_client() }
    }
}

impl KvData<'_> {
    /// Reads the data of `kv` in one partition from its primary.
    pub(crate) async fn export_partition(&self, partition: &Partition) -> Result<KvState> {
        let mut tries = 1;
        loop {
            let state = self.read_partition(partition).await?;
            if state.exact || tries == TRIES {
                return Ok(state);
            }
            tries += 1;
        }
    }

    async fn read_partition(&self, partition: &Partition) -> Result<KvState> {
        let mut state = KvState { partition: partition.name.clone(), exact: true, ..KvState::default() };
        let mut after = None;
        loop {
            let page = self.scan(partition.id, after.clone()).await?;
            let first = after.is_none();
            let position = (page.epoch, page.sequence);
            state.exact &= first || (state.epoch, state.sequence) == position;
            (state.epoch, state.sequence) = position;
            after = page.entries.last().map(|entry| entry.key.0.clone());
            state.entries.extend(page.entries);
            if page.exact {
                return Ok(state);
            }
        }
    }

    /// Reads the next entries of a partition in the order of their keys, at most about one MiB. `exact` is `true` if no
    /// further entries follow.
    pub(crate) async fn scan(&self, partition: PartitionId, after: Option<Bytes>) -> Result<KvState> {
        self.kv_kind()?;
        let page =
            self.workers.call_partition(partition, Scan { after }, self.partitions.call_options()).await?;
        let entries = page.value.entries.into_iter().map(|(key, Value { bytes, content_type })| KvEntry {
            key: Octets(key),
            value: Octets(bytes),
            content_type,
        });
        let Epoch(epoch) = page.epoch;
        let sequence = page.sequence;
        let exact = !page.value.more;
        Ok(KvState { partition: partition.to_string(), epoch, sequence, exact, entries: entries.collect() })
    }

    /// As [`Self::scan`], but it skips the rows that no replica can read, and adds them to `gaps`.
    #[cfg(feature = "http")]
    pub(crate) async fn scan_readable(
        &self,
        backups: &Backups,
        partition: PartitionId,
        after: Bytes,
        gaps: &mut Gaps,
    ) -> Result<KvState> {
        let page = backups.read_parts(&self.kv_kind()?, partition, after, PAGE_LEN_MAX as u32).await?;
        gaps.missing.extend(page.missing.into_iter().map(|rows| MissingData::new(partition, rows)));
        let mut entries = Vec::with_capacity(page.parts.len());
        for part in page.parts {
            if let Change::Set(key, Value { bytes, content_type }) =
                decode_backup(&part.change).map_err(Error::failed)?
            {
                entries.push(KvEntry { key: Octets(key), value: Octets(bytes), content_type });
            }
        }
        let LogPosition { epoch: Epoch(epoch), sequence } = page.position;
        Ok(KvState { partition: partition.to_string(), epoch, sequence, exact: !page.more, entries })
    }

    fn kv_kind(&self) -> Result<Kind> {
        let has_kv = self.partitions.runtime().info().runs(PartitionKind::Worker(Kv::KIND));
        let hosted = if has_kv { Kind::new(Kv::KIND).ok() } else { None };
        hosted.ok_or_else(|| Error::NotFound("this node does not host kv; add .kv() to its builder".into()))
    }

    /// Checks that none of the keys has a value.
    ///
    /// # Errors
    /// A key has a value already, or a primary does not answer. Nothing changed.
    pub(crate) async fn reject_existing(&self, entries: &[KvEntry]) -> Result<()> {
        let mut count = 0_u64;
        let mut example = None;
        for chunk in entries.chunks(CONCURRENCY) {
            let reads =
                chunk.iter().map(|entry| self.call(entry.key.0.clone(), Get { key: entry.key.0.clone() }));
            for (entry, found) in chunk.iter().zip(task::join_all(reads).await) {
                if found?.is_some() {
                    count += 1;
                    example = example.or(Some(entry));
                }
            }
        }
        match example {
            None => Ok(()),
            Some(entry) => Err(Error::runtime_rejection(format!(
                "{count} of the keys already have a value, such as {:?}; nothing was changed; set overwrite to replace the values",
                entry.key
            ))),
        }
    }

    /// Writes the entries. An error contains what was written before it.
    pub(crate) async fn import_entries(
        &self,
        entries: &[KvEntry],
        overwrite: bool,
    ) -> Result<Imported, FailedImport> {
        let mut done = Imported::default();
        for chunk in entries.chunks(CONCURRENCY) {
            let mut failed = None;
            for written in task::join_all(chunk.iter().map(|entry| self.import_entry(entry, overwrite))).await
            {
                match written {
                    Ok(new) => {
                        done.written += 1;
                        done.overwritten += u64::from(!new);
                        done.changed = true;
                    }
                    Err(reason) => failed = failed.or(Some(reason)),
                }
            }
            if let Some(reason) = failed {
                return Err(FailedImport { done, why: reason });
            }
        }
        Ok(done)
    }

    /// Writes one entry. Returns whether the key had no value before.
    async fn import_entry(&self, entry: &KvEntry, overwrite: bool) -> Result<bool> {
        let KvEntry { key: Octets(key), value: Octets(bytes), content_type } = entry.clone();
        let value = Value { bytes, content_type };
        if overwrite {
            return Ok(self.call(key.clone(), Put { key, value }).await?.new);
        }
        let request = CompareAndSet { key: key.clone(), expected: Precondition::Nothing, value: Some(value) };
        match self.call(key.clone(), request).await? {
            Compared::Stored(stored) => Ok(stored.new),
            Compared::Differs(_) | Compared::Removed => Err(Error::runtime_rejection(format!(
                "another client has meanwhile written the key {key:?}; its value was kept; set overwrite to replace it"
            ))),
        }
    }

    fn call<M: Message>(&self, key: Bytes, message: M) -> impl Future<Output = Result<M::Reply>> {
        self.workers.call_with(key, message, self.partitions.call_options())
    }
}
