//! Merges a state from another cluster into the worker's own.
//!
//! ```text
//!  state ─▶ read and compared with the present one ─▶ changes ─▶ entry, entry, ·· ─▶ every replica
//!             └ unreadable, panics: dropped                        └ the answer waits for the last one
//! ```
//!
//! A merge is one message in the worker's mailbox, so no handler runs during it. Its changes are logged like any
//! others. If the primary dies during a merge, the log has only some of the changes. The sender then retries the merge,
//! which makes only the remaining changes.

use std::iter::Peekable;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;
use std::vec;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;
use tumen_core::partitions::entry::{CHANGES_LEN_MAX, Changes};
use tumen_core::partitions::failure::Failure;
use tumen_core::partitions::request::{CallError, Reply};

use super::inspection::on_thread;
use super::{PartitionWorker, panic_text};
use crate::calls::delivery::{AttemptOutcome, Delivery};
use crate::calls::state_machine::{ChangeBuffer, DurableLog};
use crate::calls::worker::RunningWorker;
use crate::codec;
use crate::partitions::worker_table::WorkerSlot;
use crate::replication::{RunningRequest, WorkerLog};
use crate::supervision::Interrupted;

/// Limits of one log entry: its number of changes, and their bytes unless a single change has more. They are below what
/// an entry can hold, because the entries of other partitions use the same connections.
const ENTRY_CHANGES_MAX: usize = 4096;
const ENTRY_LEN_MAX: usize = 1 << 20;
/// A state of at least this many bytes is read on a blocking thread, so that it doesn't delay other tasks.
const BLOCKING_LEN_MIN: usize = 256 << 10;
/// Maximum wait for capacity in the log. After that, the sender has to retry the merge.
const CAPACITY_WITHIN: Duration = Duration::from_secs(5);
/// Interval at which the log is checked for capacity.
const POLL_EVERY: Duration = Duration::from_millis(5);

impl PartitionWorker {
    /// Merges a state, and responds with the number of changes. An error terminates the instance, which then restarts
    /// from the state in the log.
    pub(super) async fn merge(
        &self,
        worker: &mut Box<dyn RunningWorker>,
        slot: &WorkerSlot,
        log: &WorkerLog,
        mut delivery: Delivery,
    ) -> Result<(), Interrupted> {
        if let Err(outcome) = self.wait_for_room(log).await {
            delivery.send_outcome(outcome);
            return Ok(());
        }

        let changes = match compute_changes(worker, delivery.take_body()).await? {
            Ok(changes) => changes,
            Err(err) => {
                self.drop_state(slot, delivery, CallError::Rejected, &err);
                return Ok(());
            }
        };

        let count = changes.len() as u64;
        let mut changes = changes.into_iter().peekable();
        loop {
            let request = match self.wait_for_room(log).await {
                Ok(request) => request,
                Err(outcome) => {
                    delivery.send_outcome(outcome);
                    return Ok(());
                }
            };

            if let Err(err) = apply_changes(worker, &mut changes) {
                // The changes that were made for the last entry are not in the log.
                self.drop_state(slot, delivery, CallError::WorkerFailed, &err);
                return Err(Interrupted::Failed(err));
            }

            let entry_changes = worker.change_buffer().map(ChangeBuffer::take).unwrap_or_default();
            if changes.peek().is_none() {
                let changed = !entry_changes.is_empty();
                return match request.finish(delivery, entry_changes, encode_count(count)) {
                    Err(err) if changed => Err(Interrupted::Failed(err.to_string())),
                    Err(_) => Ok(()),
                    Ok(()) => {
                        self.merge_counters.record_merged(count);
                        Ok(())
                    }
                };
            }

            drop(request);
            if let Err(err) = log.append_changes(entry_changes) {
                let reason = err.to_string();
                delivery.reply(Err(err));
                return Err(Interrupted::Failed(reason));
            }
            if let Err(err) = log.make_durable(Changes::default()).await {
                delivery.reply(Err(err));
                return Ok(());
            }

            if self.stop_signal.is_stopping() {
                // The partition is moving. The sender retries the merge on the next primary, which makes the remaining
                // changes.
                delivery.reply(Err(CallError::Fenced { changed: true }));
                return Ok(());
            }
            // If `make_durable` doesn't have to wait, this gives other tasks a chance to run.
            tokio::task::yield_now().await;
        }
    }

    /// Waits until the log has capacity. The entries that are waiting for other replicas drain without this worker's
    /// help.
    async fn wait_for_room<'a>(&self, log: &'a WorkerLog) -> Result<RunningRequest<'a>, AttemptOutcome> {
        let until = Instant::now() + CAPACITY_WITHIN;
        loop {
            match log.begin_request(self.lease_guard.now(), None) {
                Err(AttemptOutcome::Reply(Err(CallError::Overloaded))) if Instant::now() < until => {
                    tokio::time::sleep(POLL_EVERY).await;
                }
                result => return result,
            }
        }
    }

    /// Drops a state that can never be merged.
    fn drop_state(
        &self,
        slot: &WorkerSlot,
        delivery: Delivery,
        failure: fn(Box<Failure>) -> CallError,
        reason: &str,
    ) {
        let partition = slot.fence().partition;
        let kind = &self.kind.name;
        tracing::error!(%partition, %kind, error = reason, "state of another cluster cannot be merged, dropped");
        self.merge_counters.record_dropped();
        delivery.reply(Err(failure(format!("the state cannot be merged: {reason}").into())));
    }
}

fn encode_count(count: u64) -> Reply {
    let mut bytes = BytesMut::new();
    codec::encode_body_into(&count, &mut bytes).expect("a number is small and encodable");
    Ok(bytes.freeze())
}

/// Computes the changes of a merge. The inner error explains why the state can't be merged. A large state takes long,
/// so the worker is moved to a blocking thread for the computation. The outer error means that the worker didn't come
/// back, because the process is exiting.
async fn compute_changes(
    worker: &mut Box<dyn RunningWorker>,
    state: Bytes,
) -> Result<Result<Vec<Bytes>, String>, Interrupted> {
    if state.len() < BLOCKING_LEN_MIN {
        return Ok(compute_changes_now(&**worker, &state));
    }
    on_thread(worker, move |worker| compute_changes_now(worker, &state)).await
}

fn compute_changes_now(worker: &dyn RunningWorker, state: &[u8]) -> Result<Vec<Bytes>, String> {
    let computed = catch_unwind(AssertUnwindSafe(|| worker.changes_to_merge(state)));
    let computed = computed.map_err(|panic| format!("the merge panicked: {}", panic_text(&*panic)))?;
    let changes = computed.map_err(|err| err.to_string())?;
    match changes.iter().find(|change| change.len() > CHANGES_LEN_MAX) {
        Some(long) => {
            Err(format!("a change has {} bytes, at most {CHANGES_LEN_MAX} are accepted", long.len()))
        }
        None => Ok(changes),
    }
}

/// Makes as many changes as fit into one entry.
fn apply_changes(
    worker: &mut Box<dyn RunningWorker>,
    changes: &mut Peekable<vec::IntoIter<Bytes>>,
) -> Result<(), String> {
    let mut count = 0;
    let mut len = 0;
    while let Some(change) =
        changes.next_if(|next| count == 0 || (count < ENTRY_CHANGES_MAX && len + next.len() <= ENTRY_LEN_MAX))
    {
        count += 1;
        len += change.len();
        let applied = catch_unwind(AssertUnwindSafe(|| worker.apply_change(change)));
        applied
            .map_err(|panic| format!("a change panicked: {}", panic_text(&*panic)))?
            .map_err(|err| err.to_string())?;
    }
    Ok(())
}
