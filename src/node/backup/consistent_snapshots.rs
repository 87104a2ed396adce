//! Takes and reads a [consistent snapshot](tumen_core::backup): all data of the cluster
//! at one moment. This node sends each [`Step`] to every partition and name directory:
//!
//! 1. `Hold` pauses commits. While all places are paused, this node reads the configuration.
//! 2. `Release` resumes commits, and each primary begins to copy its state.
//! 3. `Collect` asks each partition up to which number it has accepted each sender's messages.
//! 4. `Complete` passes these numbers to the senders, and the configuration to the directories.
//!
//! The backup then reads the copies in pages, until it ends the cut or the copies expire.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};
use tumen_actors::clock::random_u64;
use tumen_actors::codec;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::backup::{CONSISTENT_SNAPSHOT, DIRECTORY_KIND, DirectoryPage, DirectoryQuery, Section, Step};
use tumen_core::cluster::backup::restore::Note;
use tumen_core::entities::WORKER_KIND;
use tumen_core::entities::messages::Number;
use tumen_core::entities::messages::requests::MessageSnapshotPage;
use tumen_core::partitions::reject_reason::{CONSISTENT_SNAPSHOT_LOST, RejectReason};
use tumen_core::partitions::session::key_rows::CopiedKey;
use tumen_core::{GroupId, Kind, PartitionId};

use super::entity_export::entity_parts;
use super::restores::Restores;
use super::worker_state::{page_of_reply, parts_request};
use crate::error::{Error, Result};
use crate::message::backup::{Parts, read_id};
use crate::node::workers::partition_client::{PartitionClient, is_transient};

/// Number of partitions that are asked concurrently. Writes wait until all were asked twice.
const CONCURRENCY: usize = 4096;
/// In each attempt, writes may wait for the calls' deadline divided by this number. The first wait is short, because
/// only a node that has failed makes them wait that long. The last allows for slow links.
const HOLD_DIVISORS: [u32; 4] = [10, 5, 2, 2];

/// Takes, reads and frees consistent snapshots.
pub(crate) struct ConsistentSnapshots {
    partitions: PartitionClient,
    restores: Restores,
    /// False if the program has no replicated kind, so that only directories have a log.
    has_kinds: bool,
}

impl ConsistentSnapshots {
    pub(crate) fn new(partitions: PartitionClient, has_kinds: bool) -> Self {
        Self { restores: Restores::new(partitions.clone()), partitions, has_kinds }
    }

    /// The partitions and directories that have data and are not lost.
    pub(crate) fn places(&self) -> Vec<PartitionId> {
        let lost = self.partitions.runtime().lost_partitions();
        let mut places = self.partitions.of_users();
        places.retain(|id| self.has_kinds && !lost.contains_key(id));
        places.extend(self.partitions.directories());
        places
    }

    /// Takes a consistent snapshot of these partitions and directories, and returns its id.
    pub(crate) async fn take(&self, places: &[PartitionId]) -> Result<u64> {
        let mut attempts = HOLD_DIVISORS.into_iter().peekable();
        loop {
            // This waits for partitions without a primary, while no write is held up yet.
            let version = self.partitions.runtime().configuration().version();
            self.restores.confirm_in(places, version).await?;
            self.wait_for_directories(places).await?;

            // JavaScript reads a number of 53 bits exactly.
            let snapshot_id = random_u64() >> 11;
            let within = self.partitions.call_options().within / attempts.next().unwrap_or(2);
            let Err(err) = self.try_take(snapshot_id, places, within).await else { return Ok(snapshot_id) };
            self.end(snapshot_id).await;
            if attempts.peek().is_none() || !is_worth_repeating(&err) {
                return Err(err);
            }

            tracing::debug!(error = %err, "consistent snapshot for a backup failed, retrying");
            // The waiting writes end first. Chance keeps two backups from meeting again.
            sleep(within + within.mul_f64((random_u64() % 1000) as f64 / 1000.0)).await;
        }
    }

    /// Waits until the directories among these places serve. A primary serves no request before it has the arbiter's
    /// copy.
    pub(crate) async fn wait_for_directories(&self, places: &[PartitionId]) -> Result<()> {
        let names = self.partitions.runtime().names();
        let within = self.partitions.call_options().within;
        let directories: Vec<_> = places.iter().copied().filter(|it| it.group == GroupId::Names).collect();
        self.ask_all(&directories, |id| async move { Ok(names.catch_up(id, within).await?) }).await.map(drop)
    }

    async fn try_take(&self, snapshot_id: u64, places: &[PartitionId], within: Duration) -> Result<()> {
        let held = timeout(within, self.hold(snapshot_id, places, within)).await;
        let configuration =
            held.map_err(|_| RejectReason::ConsistentSnapshotLost.error(CONSISTENT_SNAPSHOT_LOST))??;
        self.ask_all(places, |place| self.step(snapshot_id, place, Step::Release)).await?;

        let marks = self
            .ask_all(places, |place| self.read::<BTreeMap<u32, Number>>(snapshot_id, place, Step::Collect))
            .await?;
        let mut accepted = BTreeMap::<PartitionId, BTreeMap<u32, Number>>::new();
        for (receiver, marks) in places.iter().zip(marks) {
            for (sender, mark) in marks {
                accepted.entry(PartitionId::user(sender)).or_default().insert(receiver.index, mark);
            }
        }

        let complete = |place| {
            let accepted = accepted.get(&place).cloned().unwrap_or_default();
            let configuration =
                if place.group == GroupId::Names { configuration.clone() } else { Vec::new() };
            self.step(snapshot_id, place, Step::Complete { accepted, configuration })
        };
        self.ask_all(places, complete).await.map(drop)
    }

    /// Holds all partitions, and returns the configuration of that moment.
    async fn hold(
        &self,
        snapshot_id: u64,
        places: &[PartitionId],
        within: Duration,
    ) -> Result<Vec<(String, String)>> {
        let runtime = self.partitions.runtime();
        self.ask_all(places, |place| self.tell(snapshot_id, place, &Step::Hold { within }, within)).await?;

        // The configuration is brought up to date only now, because a change that was acknowledged before the last
        // partition paused may have caused a write in the snapshot.
        runtime.write_note(Note::Nothing, None, within).await?;
        self.partitions.check_not_restoring()?;
        Ok(self.present_configuration())
    }

    fn present_configuration(&self) -> Vec<(String, String)> {
        let view = self.partitions.runtime().configuration().view();
        let entries = view.configuration().of_users("");
        entries.map(|(key, entry)| (key.as_str().to_owned(), entry.value.as_str().to_owned())).collect()
    }

    /// Keeps the copies of a consistent snapshot for five more minutes.
    pub(crate) async fn keep(&self, snapshot_id: u64) {
        self.tell_everywhere(snapshot_id, &Step::Keep).await;
    }

    /// Frees the copies of a consistent snapshot. The copies on primaries that don't respond expire.
    pub(crate) async fn end(&self, snapshot_id: u64) {
        self.tell_everywhere(snapshot_id, &Step::End).await;
    }

    /// As [`Backups::read_parts`](super::worker_state::Backups::read_parts).
    pub(crate) async fn read_parts(
        &self,
        snapshot_id: u64,
        kind: &Kind,
        partition: PartitionId,
        after: Bytes,
        len_max: u32,
    ) -> Result<Parts> {
        if kind.as_str() != WORKER_KIND {
            let section = Section::State(
                read_id(kind.as_str()),
                parts_request(&self.partitions, partition, after, len_max)?,
            );
            return page_of_reply(kind, &self.step(snapshot_id, partition, Step::Read(section)).await?);
        }

        let from = after[..].try_into().map_or(0, u64::from_le_bytes);
        let MessageSnapshotPage { parts, more } =
            self.read(snapshot_id, partition, Step::Read(Section::Entities(from))).await?;
        let next = more.then(|| Bytes::copy_from_slice(&(from + parts.len() as u64).to_le_bytes()));
        entity_parts(parts, next)
    }

    /// Reads a partition's next idempotency keys, after this many.
    pub(crate) async fn read_keys(
        &self,
        snapshot_id: u64,
        partition: PartitionId,
        from: u64,
    ) -> Result<Vec<CopiedKey>> {
        self.read(snapshot_id, partition, Step::Read(Section::Keys(from))).await
    }

    pub(crate) async fn read_directory(
        &self,
        snapshot_id: u64,
        directory: PartitionId,
        query: &DirectoryQuery,
    ) -> Result<DirectoryPage> {
        self.read(
            snapshot_id,
            directory,
            Step::Read(Section::State(read_id(DIRECTORY_KIND), codec::encode(query))),
        )
        .await
    }

    pub(crate) async fn read_configuration(&self, snapshot_id: u64) -> Result<Vec<(String, String)>> {
        match self.places().into_iter().find(|place| place.group == GroupId::Names) {
            Some(directory) => self.read(snapshot_id, directory, Step::Read(Section::Configuration)).await,
            // All directories are lost, so the backup is incomplete anyway.
            None => Ok(self.present_configuration()),
        }
    }

    /// Returns the responses in the order of the places.
    async fn ask_all<T, F>(&self, places: &[PartitionId], ask: impl Fn(PartitionId) -> F) -> Result<Vec<T>>
    where
        F: Future<Output = Result<T>>,
    {
        let asked: Vec<F> = places.iter().copied().map(ask).collect();
        stream::iter(asked).buffered(CONCURRENCY).try_collect().await
    }

    async fn read<T: DeserializeOwned>(&self, snapshot_id: u64, place: PartitionId, step: Step) -> Result<T> {
        let reply = self.step(snapshot_id, place, step).await?;
        codec::decode(&reply, reply.len()).map_err(Error::failed)
    }

    async fn step(&self, snapshot_id: u64, place: PartitionId, step: Step) -> Result<Bytes> {
        Ok(self
            .partitions
            .call_until_served("its data", place, CONSISTENT_SNAPSHOT, codec::encode(&(snapshot_id, step)))
            .await?
            .0)
    }

    /// Sends a step without waiting for a failover.
    fn tell(
        &self,
        snapshot_id: u64,
        place: PartitionId,
        step: &Step,
        within: Duration,
    ) -> impl Future<Output = Result<Bytes>> + use<'_> {
        let body = codec::encode(&(snapshot_id, step));
        let options = CallOptions { idempotent: true, within, ..CallOptions::default() };
        async move {
            Ok(self
                .partitions
                .runtime()
                .router()
                .call_partition(place, CONSISTENT_SNAPSHOT, body, options)
                .await?)
        }
    }

    async fn tell_everywhere(&self, snapshot_id: u64, step: &Step) {
        let within = self.partitions.call_options().within;
        let told: Vec<_> =
            self.places().into_iter().map(|place| self.tell(snapshot_id, place, step, within)).collect();
        stream::iter(told).buffer_unordered(CONCURRENCY).count().await;
    }
}

/// Returns whether an immediate retry of the consistent snapshot may succeed.
fn is_worth_repeating(error: &Error) -> bool {
    let Error::Call(failure) = error else { return false };
    let failure = failure.clone().into();
    is_transient(&failure) || RejectReason::of(&failure) == Some(RejectReason::ConsistentSnapshotLost)
}
