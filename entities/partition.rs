//! The context that all entity features share: the partition's log and records, the node's services, and the current
//! time.
//!
//! | File | Job |
//! |---|---|
//! | `store` | the committed records on every replica, and queries |
//! | `records` | the primary's records at the end of the log |
//! | `reads` | reader threads, for all that may wait for the disk |
//! | `exports`, `reminder_windows`, `index_queries`, `unreadable` | what those threads read besides single records |
//! | `place` | the slot of an active entity |
//! | `oversight` | the time limits of the application's code |
//! | `suspects` | defers work that may crash the process |
//! | `background` | the turns in which a node's partitions rebuild indexes and projections |

pub(crate) mod background;
pub(crate) mod exports;
pub(crate) mod index_queries;
pub(crate) mod oversight;
pub(crate) mod reads;
pub(crate) mod records;
pub(crate) mod reminder_windows;
pub(crate) mod slot;
pub(crate) mod store;
pub(crate) mod suspects;
pub(crate) mod unreadable;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::calls::state_machine::DurableLog;
use tumen_actors::cluster::LeaseGuard;
use tumen_actors::partitions::Router;
use tumen_actors::partitions::router::DerivedKeys;
use tumen_actors::partitions::worker_table::WorkerSlot;
use tumen_actors::replication::{LockedLog, WorkerLog};
use tumen_actors::supervision::SupervisedInstance;
use tumen_actors::{maintenance_timer, task};
use tumen_core::entities::Calendar;
use tumen_core::entities::messages::{DurableMessage, MessageLocation};
use tumen_core::partitions::request::CallError;
use tumen_core::partitions::routing::RouteError;
use tumen_core::partitions::transaction::Transaction;
use tumen_core::{GroupId, MonotonicTime, UnixMillis};

use self::records::Records;

/// Longest sleep before a reminder or a deactivation. It is limited because the wall clock may be adjusted during the
/// sleep.
pub(super) const SLEEP_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Partition {
    pub(crate) log: Arc<WorkerLog>,
    pub(crate) records: Records,
    pub(crate) slot: Arc<WorkerSlot>,
    pub(super) lease_guard: LeaseGuard,
    pub(super) router: Router,
    pub(super) supervised: SupervisedInstance,
    /// Once the node's active entities use more bytes than this, an entity without timers is deactivated after each
    /// message.
    pub(super) active_len_max: u64,
    pub(crate) now: Now,
}

/// The time of the present event. Reading the clocks for each message would cost more than most handlers.
#[derive(Clone, Copy)]
pub(crate) struct Now {
    /// For deadlines and timers.
    pub(crate) instant: Instant,
    /// For leases and client sessions.
    pub(super) lease: MonotonicTime,
    /// For the retry delays of sent messages. This clock keeps running while the [`maintenance_timer`] clock is frozen.
    pub(super) messages: MonotonicTime,
}

impl Now {
    pub(super) fn read(lease_guard: &LeaseGuard) -> Self {
        let instant = Instant::now();
        let lease = lease_guard.now();
        Self { instant, lease, messages: lease + maintenance_timer::skipped() }
    }

    /// Converts a time on the clock of [`Self::messages`].
    pub(super) fn instant_of(self, at: MonotonicTime) -> Instant {
        self.instant + at.since(self.messages)
    }
}

impl Partition {
    /// Locks the replica. No handler may run while the lock is held, because handlers take it too.
    pub(super) fn lock_log(&self) -> LockedLog<'_> {
        self.log.lock(self.now.lease)
    }

    /// Rejects writes that need more space while one of the partition's replicas is on a node that is out of capacity.
    #[inline]
    pub(super) fn check_capacity(&self, writes: &Transaction<'_>) -> Result<(), CallError> {
        if writes.needs_room() { self.log.check_capacity() } else { Ok(()) }
    }

    /// Returns when to check again on work that is due at the wall-clock time `due`.
    pub(super) fn wake_time(&self, due: UnixMillis) -> Instant {
        self.now.instant + Duration::from_millis(due.0.saturating_sub(self.unix().0)).min(SLEEP_MAX)
    }

    pub(super) fn unix(&self) -> UnixMillis {
        self.lease_guard.clock().unix()
    }

    pub(super) fn calendar(&self) -> Calendar {
        Calendar { now: self.unix(), read_cron: self.records.kinds().per_node.read_cron.unwrap_or(|_| None) }
    }

    /// Rejects a call, unless it is a retry of a call that was already carried out.
    pub(super) fn reject(&self, mut delivery: Delivery, err: CallError) {
        let mut log = self.lock_log();
        let begun = log.begin(&mut delivery).inspect(|()| log.abandon(&delivery));
        drop(log);
        match begun {
            Ok(()) => delivery.reply(Err(err)),
            Err(outcome) => delivery.send_outcome(outcome),
        }
    }

    /// Releases keys that are no longer needed, once no failover can undo the entries that were logged so far.
    pub(super) fn release_keys(&self, keys: Vec<DerivedKeys>) {
        if !keys.is_empty()
            && let Ok(Some((_, reached))) = self.log.wait_for_quorum(None)
        {
            let router = self.router.clone();
            task::spawn(async move {
                if reached.await.is_ok() {
                    router.release_keys(keys).await;
                }
            });
        }
    }

    /// Returns the outbox for the partition of a message's receiver.
    pub(super) fn outbox_for(&self, message: &DurableMessage<'_>) -> Result<MessageLocation, RouteError> {
        let partition =
            self.router.routing_table().partition_of(GroupId::Users, message.receiver().1.as_bytes());
        partition.map(|partition| MessageLocation::Outbox(partition.index))
    }
}
