//! One partition's part in the [consistent snapshots](tumen_core::backup) for backups. The snapshots are dropped when
//! the partition's epoch is over.
//!
//! ```text
//!  Held ─ Release ─▶ Copying ─▶ Copied ─ End, or five minutes without a request ─▶ gone
//!    └─ its time ends ─▶ Lost ◀─┘ the epoch ends
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;
use tumen_core::backup::{PAGE_LEN, Section, Step};
use tumen_core::entities::messages::requests::MessageSnapshotPage;
use tumen_core::entities::messages::{MARKS, Marks};
use tumen_core::partitions::reject_reason::{CONSISTENT_SNAPSHOT_LOST, RejectReason};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::partitions::session::key_rows::CopiedKey;
use tumen_core::{PartitionId, SortedMap};

use crate::calls::delivery::Delivery;
use crate::calls::export_parts::{Pages, all_parts};
use crate::replication::{FrozenState, OpenConsistentSnapshot, WorkerLog};
use crate::{codec, task, watch};

/// Number of snapshots that a partition keeps. A further one replaces the snapshot that would expire first. Each keeps
/// a copy of the workers' states, and keeps the table's files from being freed.
const CONSISTENT_SNAPSHOTS_MAX: usize = 4;
/// How long a snapshot waits for its next request.
const KEPT_FOR: Duration = Duration::from_secs(300);
/// Longest pause of the log, whatever the request specifies.
const HELD_MAX: Duration = Duration::from_secs(10);
/// Maximum wait for a write quorum. The state applies nothing during this wait.
const COMMITTED_WITHIN: Duration = Duration::from_secs(10);

/// A partition's consistent snapshots, by id.
#[derive(Default)]
pub(super) struct ConsistentSnapshots(Mutex<SortedMap<u64, Arc<ConsistentSnapshot>>>);

struct ConsistentSnapshot {
    /// Set while the log is paused.
    held: Mutex<Option<OpenConsistentSnapshot>>,
    stage: watch::Sender<Stage>,
    expires_at: Mutex<Instant>,
    /// The snapshot's timer, and later also the task that copies.
    tasks: Mutex<Vec<AbortOnDropHandle<()>>>,
}

#[derive(Clone)]
enum Stage {
    Held,
    Copying,
    Copied(Arc<Mutex<Copied>>),
    Lost,
}

struct Copied {
    state: FrozenState,
    key_time: u64,
    /// Set once the snapshot is complete.
    entities: Option<Pages>,
    configuration: Vec<(String, String)>,
}

impl ConsistentSnapshots {
    /// Handles one step of a snapshot. If there are `turns`, the partition needs one of them to copy its workers.
    pub(super) fn handle(
        self: &Arc<Self>,
        log: &WorkerLog,
        partition: PartitionId,
        turns: Option<Arc<Semaphore>>,
        id: u64,
        step: Step,
        delivery: Delivery,
    ) {
        let known = self.0.lock().get(&id).cloned();
        let done = |()| Bytes::new();
        match (step, known) {
            (Step::Hold { within }, None) => {
                delivery.reply(self.hold(log, id, within.min(HELD_MAX)).map(done));
            }
            // A retry must not pause the log again, because other partitions may already have resumed.
            (Step::Hold { .. }, Some(_)) => delivery.reply(Ok(Bytes::new())),
            (Step::Release, Some(snapshot_id)) => delivery.reply(snapshot_id.release(turns).map(done)),
            (Step::End, _) => {
                self.remove(id);
                delivery.reply(Ok(Bytes::new()));
            }
            (step, Some(snapshot_id)) => {
                *snapshot_id.expires_at.lock() = Instant::now() + KEPT_FOR;
                let stage = snapshot_id.stage.subscribe();
                task::spawn(async move { delivery.reply(respond_from_copy(stage, partition, step).await) });
            }
            (_, None) => delivery.reply(Err(lost())),
        }
    }

    fn hold(self: &Arc<Self>, log: &WorkerLog, id: u64, within: Duration) -> Result<(), CallError> {
        let snapshot_id = Arc::new(ConsistentSnapshot {
            held: Mutex::new(Some(log.begin_consistent_snapshot()?)),
            stage: watch::Sender::new(Stage::Held),
            expires_at: Mutex::new(Instant::now() + KEPT_FOR),
            tasks: Mutex::default(),
        });
        let timer = task::spawn(expire(
            Arc::downgrade(self),
            Arc::downgrade(&snapshot_id),
            id,
            Instant::now() + within,
        ));
        snapshot_id.tasks.lock().push(AbortOnDropHandle::new(timer));

        let mut all = self.0.lock();
        let first =
            all.iter().min_by_key(|(_, snapshot_id)| *snapshot_id.expires_at.lock()).map(|(id, _)| *id);
        let is_full = all.len() >= CONSISTENT_SNAPSHOTS_MAX;
        all.insert(id, snapshot_id);
        drop(all);

        if let Some(first) = first
            && is_full
        {
            self.remove(first);
        }
        Ok(())
    }

    fn remove(&self, id: u64) {
        // The map's lock must be released at the end of this statement, because resuming the log sends replies.
        let removed = self.0.lock().remove(&id);
        drop(removed);
    }
}

impl fmt::Debug for ConsistentSnapshots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cuts").finish_non_exhaustive()
    }
}

impl ConsistentSnapshot {
    /// Resumes the log. If the pause has lasted until now, begins the copy.
    fn release(&self, turns: Option<Arc<Semaphore>>) -> Result<(), CallError> {
        let mut held = self.held.lock();
        match held.take() {
            Some(open) if open.end_hold() => {
                self.stage.send_replace(Stage::Copying);
                let stage = self.stage.clone();
                let copying = task::spawn(async move {
                    let copied = copy(open, turns).await;
                    stage.send_replace(
                        copied.map_or(Stage::Lost, |copy| Stage::Copied(Arc::new(Mutex::new(copy)))),
                    );
                });
                self.tasks.lock().push(AbortOnDropHandle::new(copying));
            }
            Some(_) => drop(self.stage.send_replace(Stage::Lost)),
            None => {}
        }
        drop(held);
        if matches!(*self.stage.borrow(), Stage::Lost) { Err(lost()) } else { Ok(()) }
    }

    /// Resumes a log that nobody has resumed. Otherwise a backup that dies would block all writes.
    fn end_stale_hold(&self) {
        let mut held = self.held.lock();
        if held.take().is_some() {
            self.stage.send_replace(Stage::Lost);
        }
    }
}

async fn expire(
    all: Weak<ConsistentSnapshots>,
    snapshot_id: Weak<ConsistentSnapshot>,
    id: u64,
    held_until: Instant,
) {
    sleep_until(held_until).await;
    snapshot_id.upgrade().iter().for_each(|snapshot_id| snapshot_id.end_stale_hold());

    while let Some(expires_at) = snapshot_id.upgrade().map(|snapshot_id| *snapshot_id.expires_at.lock())
        && Instant::now() < expires_at
    {
        sleep_until(expires_at).await;
    }
    all.upgrade().iter().for_each(|all| all.remove(id));
}

async fn copy(open: OpenConsistentSnapshot, turns: Option<Arc<Semaphore>>) -> Option<Copied> {
    if timeout(COMMITTED_WITHIN, open.wait_for_quorum()).await != Ok(true) {
        return None;
    }
    let _turn = match turns {
        Some(turns) => turns.acquire_owned().await.ok(),
        None => None,
    };

    let key_time = open.key_time;
    let state = task::spawn_blocking(move || open.copy()).await.ok()??;
    Some(Copied { state, key_time, entities: None, configuration: Vec::new() })
}

async fn respond_from_copy(mut stage: watch::Receiver<Stage>, partition: PartitionId, step: Step) -> Reply {
    let reached = stage.wait_for(|stage| !matches!(stage, Stage::Copying)).await.map(|stage| stage.clone());
    let Ok(Stage::Copied(copy)) = reached else { return Err(lost()) };
    // It may wait for the disk, or run the application's code.
    task::spawn_blocking(move || copy.lock().answer(partition, step)).await.map_err(|_| lost())?
}

impl Copied {
    fn answer(&mut self, partition: PartitionId, step: Step) -> Reply {
        match step {
            Step::Collect => {
                let rows: Vec<_> = self.state.table.all_items(MARKS).collect::<Result<_, _>>()?;
                let accepted: BTreeMap<_, _> = Marks::of(rows.iter()).accepted;
                Ok(codec::encode(&accepted))
            }
            Step::Complete { accepted, configuration } => {
                let table = self.state.table.clone();
                self.entities.get_or_insert_with(|| Pages::new(all_parts(table, partition.index, accepted)));
                self.configuration = configuration;
                Ok(Bytes::new())
            }
            Step::Read(section) => self.read(section),
            Step::Hold { .. } | Step::Release | Step::Keep | Step::End => Ok(Bytes::new()),
        }
    }

    fn read(&mut self, section: Section) -> Reply {
        // A snapshot is completed only if the pauses of all partitions have lasted.
        let entities = self.entities.as_mut().ok_or_else(lost)?;
        match section {
            Section::Entities(from) => {
                let (parts, more) = entities.read(from, PAGE_LEN)?.ok_or_else(lost)?;
                Ok(codec::encode(&MessageSnapshotPage { parts, more }))
            }
            Section::State(message, body) => self.state.query(message, body),
            Section::Keys(from) => {
                let mut len = 0;
                let rows = self.state.keys.iter().skip(from as usize).take_while(|row| {
                    let fits = len < PAGE_LEN;
                    len += row.as_bytes().len();
                    fits
                });
                Ok(codec::encode(
                    &rows.filter_map(|row| CopiedKey::of(row, self.key_time)).collect::<Vec<_>>(),
                ))
            }
            Section::Configuration => Ok(codec::encode(&self.configuration)),
        }
    }
}

fn lost() -> CallError {
    RejectReason::ConsistentSnapshotLost.error(CONSISTENT_SNAPSHOT_LOST)
}
