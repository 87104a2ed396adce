//! Repairs tables whose files are damaged. A damaged replica stays in place, still counts in its quorum, and serves
//! what it can read.
//!
//! ```text
//!  a read or the scrub fails ─▶ check ─▶ fetch the gaps from other replicas ─▶ write the table into new files
//!                                │        └ none has them: named in health, until the file is back or an operator gives them up
//!                                └ intact again: nothing changes
//! ```

mod abandoning;
mod fetching;
mod reading;
pub(super) mod reports;
mod scrub;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tumen_core::ids::PartitionId;
use tumen_core::partitions::damage::Stage;
use tumen_core::sorting::CollectOrdered;
use tumen_core::table::KeyRange;
use tumen_core::time::MonotonicTime;

use self::fetching::{Fetched, Laggards};
use self::reports::{ClusterDamage, DamageReport, DamageReports};
use self::scrub::Scrub;
use super::capacity_guard::CapacityGuard;
use super::local_node::LocalNode;
use super::peers::Peers;
use super::replica::LocalReplica;
use super::replica_table::ReplicaTable;
use super::store::Disk;
use super::store::states::StateWriter;
use super::store::storage::ReplicaStorage;
use crate::table::{Outlook, Rewrite, Table, TableError};
use crate::{maintenance_timer, task};

const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Bounds of the delay between two attempts. Within these bounds, attempts take a tenth of the time.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(500);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// After this time, blocks that the disk fails to read are fetched like damaged blocks.
const ERRORS_LAST_AFTER: Duration = Duration::from_secs(3);
/// Time after which requests no longer wait for rows that only an absent node may have.
const WAITING_MAX: Duration = Duration::from_secs(10);
/// Interval and number of polls for a moment when no checkpoint is running.
const POLL_EVERY: Duration = Duration::from_millis(20);
const POLLS_MAX: usize = 3000;
/// Number of ranges in one report.
const RANGES_NAMED_MAX: usize = 8;

/// The attempts to repair one replica.
struct Attempts {
    first_at: MonotonicTime,
    next_at: MonotonicTime,
    laggards: Laggards,
}

/// Statistics about the damage on one node.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RepairStats {
    /// Number of replicas that are not repaired yet.
    pub damaged: u64,
    /// Number of tables that were written again.
    pub repaired: u64,
    /// Number of complete passes of the scrub.
    pub scrubs: u64,
    /// Time since the last complete pass began, or else since the node started.
    pub scrub_age: Duration,
}

impl Attempts {
    fn new(now: MonotonicTime) -> Self {
        Self { first_at: now, next_at: now, laggards: Laggards::default() }
    }
}

/// The repairs of one node.
pub(crate) struct Repairs {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    capacity: Arc<CapacityGuard>,
    peers: Arc<Peers>,
    storage: Arc<ReplicaStorage>,
    state_writer: Arc<StateWriter>,
    /// Locked during an attempt, because a table must not be mended while it is written again.
    attempts: tokio::sync::Mutex<BTreeMap<PartitionId, Attempts>>,
    finished: AtomicU64,
    scrub: Scrub,
    damage: DamageReports,
}

impl Repairs {
    pub(super) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        capacity: &Arc<CapacityGuard>,
        peers: &Arc<Peers>,
        storage: &Arc<ReplicaStorage>,
        state_writer: &Arc<StateWriter>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            capacity: Arc::clone(capacity),
            peers: Arc::clone(peers),
            storage: Arc::clone(storage),
            state_writer: Arc::clone(state_writer),
            attempts: tokio::sync::Mutex::default(),
            finished: AtomicU64::default(),
            scrub: Scrub::default(),
            damage: DamageReports::default(),
        }
    }

    /// Repairs and scrubs for as long as the node runs.
    pub(super) async fn run_repairs(&self) {
        let Some(disk) = self.storage.disk() else { return };
        let repairing = async {
            // A table may have the traces of damage from before the start.
            let mut is_unfinished = true;
            loop {
                maintenance_timer::pause(CHECK_EVERY).await;
                if is_unfinished || disk.files.has_damage() {
                    is_unfinished = self.repair_all(disk).await;
                }
            }
        };
        let scrubbing = self.scrub.run(self.local.clock, disk, &self.replicas);
        futures_util::future::join(Box::pin(repairing), scrubbing).await;
    }

    /// Replaces what this node knows from the reports of all nodes.
    pub(crate) fn handle_cluster_damage(&self, damage: ClusterDamage) {
        self.damage.set_in_cluster(damage);
    }

    /// The replicas here that are not repaired yet.
    pub(crate) fn damage_reports(&self) -> BTreeMap<PartitionId, DamageReport> {
        let mut reports = self.damage.local();
        if self.storage.disk().is_some_and(|disk| disk.files.has_damage()) {
            // These wait for their first attempt.
            for replica in self.replicas.all().iter() {
                if let Some(error) = replica.table().fault() {
                    reports.entry(replica.partition).or_insert_with(|| DamageReport::of(&error));
                }
            }
        }
        reports
    }

    /// The replicas that should not be primary if another one can, each with the reason.
    pub(crate) fn unfit_to_lead(&self) -> BTreeMap<PartitionId, String> {
        let damaged = self.damage_reports().into_keys().filter_map(|partition| {
            let table = self.replicas.get(partition)?.table();
            let error = table.fault().filter(|error| error.is_damage() || table.has_lasting_fault())?;
            Some((partition, error.to_string()))
        });
        damaged.chain(self.replicas.unreadable()).collect_map()
    }

    /// `None`: the node has no disk.
    pub(crate) fn repair_stats(&self) -> Option<RepairStats> {
        self.storage.disk()?;
        let scrub = self.scrub.progress();
        Some(RepairStats {
            damaged: self.damage_reports().len() as u64,
            repaired: self.finished.load(Ordering::Relaxed),
            scrubs: scrub.passes,
            scrub_age: scrub.checked_since.map_or(Duration::ZERO, |since| self.local.now().since(since)),
        })
    }

    /// Makes the attempts that are due. Returns whether any replica needed a repair.
    async fn repair_all(&self, disk: &Disk) -> bool {
        let mut damaged = self.replicas.all().to_vec();
        damaged.retain(|replica| replica.table().needs_repair());
        let is_whole =
            |partition: &PartitionId| damaged.binary_search_by_key(partition, |it| it.partition).is_err();

        for (partition, _) in self.attempts.lock().await.extract_if(.., |partition, _| is_whole(partition)) {
            tracing::info!(%partition, "replica has no damaged file any more");
            self.damage.withdraw(partition);
            self.replicas.get(partition).inspect(|replica| replica.table().restart_scans());
        }

        for replica in &damaged {
            // The lock is taken for each replica, so that an operator's command gets its turn between two repairs.
            let mut all = self.attempts.lock().await;
            let begun = self.local.now();
            let attempts = all.entry(replica.partition).or_insert_with(|| Attempts::new(begun));
            if begun < attempts.next_at && !replica.table().has_suspected_files() {
                continue;
            }

            if let Err(error) = self.repair(disk, replica, attempts).await {
                self.damage.report(replica.partition, DamageReport::of(&error));
            }
            attempts.next_at = self.local.now()
                + (9 * self.local.now().since(begun)).clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX);
        }
        !damaged.is_empty()
    }

    async fn repair(
        &self,
        disk: &Disk,
        replica: &Arc<LocalReplica>,
        attempts: &mut Attempts,
    ) -> Result<(), TableError> {
        let partition = replica.partition;
        let table = replica.table();
        if let Some(error) = table.fault()
            && attempts.next_at == attempts.first_at
        {
            self.damage.report(partition, DamageReport::of(&error));
        }

        on_thread(&table, Table::check_faults).await?;
        if !table.needs_repair() {
            return Ok(());
        }

        let age = self.local.now().since(attempts.first_at);
        if let Some(error) = table.fault().filter(|error| !error.is_damage() && age < ERRORS_LAST_AFTER) {
            return Err(error);
        }
        if !table.has_lasting_fault() {
            table.set_outlook(Outlook::Lasting);
        }

        let Fetched { gaps, obstacles } = self.fetch_gaps(disk, replica, &mut attempts.laggards).await?;
        if gaps.missing.is_empty() {
            table.set_outlook(Outlook::Lasting);
            return self.rewrite(disk, replica).await;
        }

        let ranges = listed(&gaps.missing);
        let cause = table.damage().unwrap_or_default();
        let report = match obstacles.is_empty() {
            _ if gaps.has_read_errors => DamageReport::new(Stage::ReadErrors, &cause),
            true => DamageReport::new(Stage::Lost, &format!("{ranges} ({cause})")),
            false => {
                DamageReport::new(Stage::Waiting, &format!("{}, and it lacks {ranges}", obstacles.join(", ")))
            }
        };

        // A read on a replica other than the primary may still succeed on the primary.
        let is_primary = replica.primary_status().borrow().phase.is_some();
        let is_final = report.stage == Stage::Lost || is_primary && age >= WAITING_MAX;
        table.set_outlook(if is_final { Outlook::Unrepairable } else { Outlook::Lasting });
        self.damage.report(partition, report);
        Ok(())
    }

    /// Replaces the files of a table without gaps.
    async fn rewrite(&self, disk: &Disk, replica: &Arc<LocalReplica>) -> Result<(), TableError> {
        let table = replica.table();
        if table.committed().stream_len(None) > self.capacity.capacity_for_files() {
            return Err(TableError::Postponed("the disk has no room to write the table again".into()));
        }
        let buffer_len = self.capacity.arriving_buffer_len();
        let mut rewrite = disk.files.write(move || Rewrite::begin(&table, buffer_len)).await?;
        for _ in 0..POLLS_MAX {
            let Some(unfinished) = disk.files.write(move || rewrite.finish()).await? else {
                self.save(disk, replica).await?;
                self.finished.fetch_add(1, Ordering::Relaxed);
                self.damage.withdraw(replica.partition);
                tracing::info!(partition = %replica.partition, "replica is repaired");
                return Ok(());
            };
            rewrite = unfinished;
            tokio::time::sleep(POLL_EVERY).await;
        }
        Err(no_checkpoint())
    }

    /// Writes a checkpoint if a repair has filled the write buffer, so that memory stays bounded.
    async fn save_if_large(&self, disk: &Disk, replica: &Arc<LocalReplica>) -> Result<(), TableError> {
        if replica.table().sizes().buffered < self.capacity.arriving_buffer_len() as u64 {
            return Ok(());
        }
        self.save(disk, replica).await
    }

    /// Writes a checkpoint and its state snapshot. Only the node's shutdown may cancel this.
    async fn save(&self, disk: &Disk, replica: &Arc<LocalReplica>) -> Result<(), TableError> {
        let table = replica.table();
        for _ in 0..POLLS_MAX {
            if replica.request_state_write() {
                let before = table.read().checkpoints();
                self.state_writer.write_state(disk, replica).await;
                return if table.read().checkpoints() > before { Ok(()) } else { Err(no_checkpoint()) };
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        Err(no_checkpoint())
    }

    /// Returns whether a counted replica is damaged. Its repair may need the rows of any other replica.
    pub(super) fn has_damaged_member(&self, partition: PartitionId) -> bool {
        self.damage.has_damaged_member(partition)
    }
}

/// Runs a read-heavy job on its own thread, which leaves the reader threads free for requests.
pub(super) async fn on_thread<T: Send + 'static>(
    table: &Table,
    job: impl FnOnce(&Table) -> Result<T, TableError> + Send + 'static,
) -> Result<T, TableError> {
    let table = table.clone();
    task::spawn_blocking(move || job(&table))
        .await
        .unwrap_or_else(|ended| Err(TableError::Postponed(ended.to_string())))
}

fn listed(ranges: &[KeyRange]) -> String {
    let named = ranges.iter().take(RANGES_NAMED_MAX).map(ToString::to_string);
    let more = ranges.len().saturating_sub(RANGES_NAMED_MAX);
    named.chain((more > 0).then(|| format!("{more} more ranges"))).collect::<Vec<_>>().join(", ")
}

fn no_checkpoint() -> TableError {
    TableError::Postponed("a checkpoint of the table was not written".into())
}
