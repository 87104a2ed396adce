//! A partition's sent messages, in the primary's memory. They reflect the end of the log, so no step has to search the
//! table.

use std::ops::Bound;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tumen_actors::calls::delivery::{Delivery, PendingReply};
use tumen_actors::migrations::message_ids::{id_rows, with_id};
use tumen_actors::replication::{LockedLog, NewKeys};
use tumen_actors::table::{Table, TableError};
use tumen_core::UnixMillis;
use tumen_core::entities::effects::is_effect;
use tumen_core::entities::handlers::origin::Origin;
use tumen_core::entities::messages::requests::Backlog;
use tumen_core::entities::messages::{DurableMessage, MARKS, Marks, MessageLocation, Moves, Number};
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::request::CallError;
use tumen_core::table::attempts::FailedAttempts;
use tumen_core::table::{CollectionId, Row};

use super::diverged::{DivergedReport, has_diverged};
use super::quorum_waits::QuorumWaits;
use crate::decisions::inbox::Inboxes;
use crate::decisions::ledger::Ledger;
use crate::decisions::outbox::Outbox;
use crate::kind::EntityKinds;
use crate::partition::Partition;
use crate::partition::reads::{Finished, Reads};
use crate::per_node::PerNode;
use crate::scope::outgoing::SharedMessages;

/// Maximum number of messages that one entry moves, not counting the entry's last batch.
pub(crate) const MOVED_AT_ONCE: usize = 1024;
/// Maximum total length of those messages in bytes, not counting the last message or batch.
pub(crate) const MOVED_LEN: usize = 1 << 20;
/// Minimum interval between two updates of the node's metrics.
const REPORT_EVERY: Duration = Duration::from_millis(250);
/// No message starts while this many entries are waiting for other replicas. This leaves capacity in the log for calls.
const LAG_MAX: u64 = 4096;

/// A log entry that adds, moves or removes sent messages.
#[derive(Default)]
pub(crate) struct MessageEntry<'a> {
    pub(crate) answer: Option<PendingReply>,
    /// The entry's other changes. They must leave space for the moves.
    pub(crate) changes: Changes,
    pub(crate) moves: Moves,
    /// The entity from whose inbox the messages are removed.
    pub(crate) receiver: &'a str,
    /// The idempotency keys that a restore writes with the changes. Such an entry has no reply.
    pub(crate) keys: Option<NewKeys<'a>>,
}

pub(crate) struct MessageStore {
    pub(crate) shared: SharedMessages,
    pub(crate) inboxes: Inboxes,
    marks: Marks,
    /// No delayed message is due before this time. `None` if there are no delayed messages.
    next_delayed: Option<UnixMillis>,
    pub(crate) quorum: QuorumWaits,
    pub(crate) diverged: DivergedReport,
    /// Number of entries that no write quorum had when the log was last locked.
    lag: u64,
    /// True if the program has effects, whose ids are derived from the ids of messages.
    derives_ids: bool,
    /// True if the outbox or the inbox had messages of 0.1.14, with their [`id_rows`], when they were loaded.
    has_id_rows: bool,
    /// False until the partition first uses sent messages or events. Until then, the host skips all work for them.
    is_active: bool,
    /// True if the node's metrics are out of date.
    has_changed: bool,
    /// True if a restore has written messages that are only in the table, and not in memory yet.
    is_stale: bool,
    /// True while a reader thread fetches the delayed messages that are due.
    is_reading_delayed: bool,
    per_node: Arc<PerNode>,
    /// Identifies this worker in the node's metrics.
    reporter: u64,
    /// The metrics are not updated before this time.
    report_at: Option<Instant>,
}

impl MessageStore {
    pub(crate) fn new(table: &Table, kinds: &EntityKinds) -> Self {
        let per_node = &kinds.per_node;
        let mut messages = Self {
            shared: SharedMessages::new(&per_node.message_budget),
            inboxes: Inboxes::default(),
            marks: Marks::default(),
            next_delayed: None,
            quorum: QuorumWaits::default(),
            diverged: DivergedReport::default(),
            lag: 0,
            derives_ids: kinds.all.iter().any(|kind| kind.effects.len() > kind.projections.len()),
            has_id_rows: false,
            is_active: false,
            has_changed: false,
            is_stale: false,
            is_reading_delayed: false,
            per_node: Arc::clone(per_node),
            reporter: per_node.backlogs.register(),
            report_at: None,
        };
        messages.load(table);
        messages
    }

    pub(crate) const fn marks(&self) -> &Marks {
        &self.marks
    }

    pub(crate) const fn derives_ids(&self) -> bool {
        self.derives_ids
    }

    /// Returns the origin of a running request with an idempotency key, and records the time of the key's first use.
    #[inline]
    pub(crate) fn origin_of_key(&self, partition: &Partition, delivery: &mut Delivery) -> Option<Origin> {
        let key_use = delivery.key_use.as_mut()?;
        // A key with a lifetime of its own doesn't belong to a request that a client may retry.
        let is_of_client = delivery.callers.key_lifetime().is_none();
        if !self.derives_ids || !is_of_client || !partition.router.routing_table().stores_attempts() {
            return None;
        }
        Some(Origin::of_key(key_use.own_key, *key_use.first_use.get_or_insert_with(|| partition.unix())))
    }

    pub(crate) const fn is_active(&self) -> bool {
        self.is_active
    }

    pub(crate) const fn activate(&mut self) {
        self.is_active = true;
    }

    pub(crate) const fn is_stale(&self) -> bool {
        self.is_stale
    }

    pub(crate) const fn mark_stale(&mut self) {
        self.is_stale = true;
        self.is_active = true;
    }

    pub(super) const fn mark_changed(&mut self) {
        self.has_changed = true;
    }

    /// True if the in-memory messages are up to date, and the log has capacity for their handlers.
    pub(crate) const fn is_ready(&self) -> bool {
        self.lag < LAG_MAX && !self.is_stale
    }

    pub(crate) fn measure_lag(&mut self, partition: &Partition) {
        self.lag = partition.lock_log().lag();
    }

    /// Returns the message that an entity handles next, unless it is waiting for a retry.
    pub(crate) fn next_of(&self, id: &str) -> Option<InboxMessage> {
        self.inboxes.next_of(id).map(|(number, bytes)| InboxMessage { number: *number, bytes: bytes.clone() })
    }

    /// When the next message may start, or a delayed message is due.
    pub(crate) fn next_at(&self, partition: &Partition) -> Option<Instant> {
        let times = [
            self.inboxes.has_ready().then_some(partition.now.instant),
            self.inboxes.next_at().map(|at| partition.now.instant_of(at)),
            self.shared.effects().next_at().map(|due| partition.wake_time(due)),
            if self.is_reading_delayed {
                None
            } else {
                self.next_delayed.map(|due| partition.wake_time(due))
            },
        ];
        times.into_iter().flatten().min()
    }

    /// Reloads everything from the table. No batch may be in flight.
    pub(crate) fn reload(&mut self, table: &Table) {
        self.is_stale = false;
        self.is_reading_delayed = false;
        self.report_at = None;
        self.has_changed = true;
        self.load(table);
    }

    fn load(&mut self, table: &Table) {
        let mut outbox = Outbox::default();
        self.has_id_rows = id_rows(table).next().is_some();
        for (location, number, message) in sent_messages(table, MessageLocation::OUTBOX, Unbounded).flatten()
        {
            if let MessageLocation::Outbox(target) = location {
                outbox.push(target, number, self.shared.charge(message));
            }
        }
        *self.shared.outbox() = outbox;
        self.inboxes = Inboxes::default();
        *self.shared.effects() = Ledger::default();
        for (_, number, message) in sent_messages(table, MessageLocation::INBOX, Unbounded).flatten() {
            let message = self.shared.charge(message);
            if DurableMessage::is_effect(&message) {
                self.shared.effects().push(number, &message, true);
            } else {
                self.inboxes.push(number, &message);
            }
        }
        self.marks = Marks::of(table.all_items(MARKS).flatten().collect::<Vec<_>>().iter());
        // If delayed messages are on disk, the first release determines when the next one is due.
        self.next_delayed = Some(UnixMillis(0));
        if !table.read().has_items_in_files(MessageLocation::DELAYED) {
            self.find_next_delayed(table);
        }
        self.diverged.withdraw();
        if table.read().message_count(MessageLocation::DEAD) > 0 {
            self.diverged.mark_stale();
        }
        if self.backlog(table).is_used {
            // The previous primary may have left messages in the outbox. They are sent only after a wait for the quorum
            // (O2).
            self.quorum.want();
            self.is_active = true;
            self.has_changed = true;
        }
    }

    /// Returns the current time if delayed messages are due and in memory. Messages on disk are fetched first, and
    /// reported as [`Finished::Delayed`].
    pub(crate) fn fetch_delayed(&mut self, partition: &Partition, reads: &Reads) -> Option<UnixMillis> {
        let due = self.next_delayed?;
        let now = partition.unix();
        if due > now || self.is_reading_delayed {
            return None;
        }
        if !partition.records.read().has_items_in_files(MessageLocation::DELAYED) {
            return Some(now);
        }
        // This reads as far as the release will, which then finds the blocks in memory.
        let sent_messages = self.delayed(partition.records.table());
        let mut len = 0;
        let is_released = move |(location, _, bytes): &(MessageLocation, Number, Bytes)| {
            let fits = len < MOVED_LEN;
            len += bytes.len();
            fits && !matches!(location, MessageLocation::Delayed(due) if *due > now)
        };
        self.is_reading_delayed = true;
        reads.start(move |_| {
            // Read one more message for `find_next_delayed`, which would otherwise read a file on the worker's thread.
            sent_messages
                .map_while(Result::ok)
                .take(MOVED_AT_ONCE + 1)
                .take_while(is_released)
                .for_each(drop);
            Finished::Delayed(now)
        });
        None
    }

    /// Called when the reader thread has finished. Returns `false` if the messages were reloaded in the meantime.
    pub(crate) fn handle_fetched(&mut self) -> bool {
        std::mem::take(&mut self.is_reading_delayed)
    }

    /// Moves the delayed messages that are due into the outbox. Returns `false` if the read or the log write failed.
    pub(crate) fn release_until(&mut self, partition: &Partition, now: UnixMillis) -> bool {
        let mut has_failed = false;
        let mut moves = Moves::default();
        let mut released = Vec::new();
        let mut len = 0;
        for message in self.delayed(partition.records.table()).take(MOVED_AT_ONCE) {
            let Ok((location, number, bytes)) = message else {
                has_failed = true;
                break;
            };
            if len >= MOVED_LEN || matches!(location, MessageLocation::Delayed(due) if due > now) {
                break;
            }
            len += bytes.len();
            moves.removed.push((location, number));
            moves.added.extend(DurableMessage::decode(&bytes).map(|message| {
                match partition.outbox_for(&message) {
                    Ok(outbox) => (outbox, bytes.clone()),
                    // A backup was restored into a cluster whose partitioner doesn't accept the key.
                    Err(cause) => (
                        MessageLocation::Dead,
                        DurableMessage { cause: &cause.to_string(), ..message }.encode(),
                    ),
                }
            }));
            released.push(bytes);
        }

        if !moves.removed.is_empty() && self.log_moves(partition, moves, "").is_err() {
            has_failed = true;
        } else {
            released.iter().for_each(|message| self.shared.delayed().remove(message));
        }
        self.find_next_delayed(partition.records.table());
        !has_failed
    }

    fn find_next_delayed(&mut self, table: &Table) {
        let first = self.delayed(table).next();
        self.next_delayed = match first {
            Some(Ok((MessageLocation::Delayed(due), ..))) => Some(due),
            // The next release reads again.
            Some(Err(_)) => Some(self.next_delayed.unwrap_or(UnixMillis(0))),
            _ => None,
        };
    }

    /// Iterates over the delayed messages. The scan starts at the first pending one, to skip the tombstones of those
    /// already released.
    fn delayed(
        &self,
        table: &Table,
    ) -> impl Iterator<Item = Result<(MessageLocation, Number, Bytes), TableError>> + use<> {
        sent_messages(
            table,
            MessageLocation::DELAYED,
            Included(&self.next_delayed.map_or(0, |due| due.0).to_be_bytes()),
        )
    }

    /// Logs an entry that only moves messages. Any message that leaves an inbox belongs to `receiver`.
    pub(crate) fn log_moves(
        &mut self,
        partition: &Partition,
        moves: Moves,
        receiver: &str,
    ) -> Result<(), CallError> {
        self.log(&mut partition.lock_log(), MessageEntry { moves, receiver, ..MessageEntry::default() })
    }

    /// Logs an entry for a request, unless the request is a duplicate, and responds to it. Returns whether the entry
    /// was logged.
    pub(crate) fn log_request(
        &mut self,
        partition: &Partition,
        mut delivery: Delivery,
        entry: MessageEntry<'_>,
    ) -> bool {
        let mut log = partition.lock_log();
        if let Err(outcome) = log.begin(&mut delivery) {
            delivery.send_outcome(outcome);
            return false;
        }
        let response = Some(PendingReply { delivery, reply: Ok(Bytes::new()) });
        self.log(&mut log, MessageEntry { answer: response, ..entry }).is_ok()
    }

    /// Like [`LockedLog::finish`], for an entry that also moves messages.
    pub(crate) fn log(&mut self, log: &mut LockedLog<'_>, entry: MessageEntry<'_>) -> Result<(), CallError> {
        let MessageEntry { answer: response, mut changes, moves, receiver, keys } = entry;
        // Messages are numbered by their entry's position, which is known only under the lock (O3).
        let first = Number::first_at(log.next_position());
        for change in moves.changes(first, self.has_id_rows) {
            changes.push_payload(log.kind(), change).expect("the entry has room for its letters");
        }
        // Log first and update memory afterwards, so that a rejected entry changes nothing here.
        match keys {
            None => log.finish(response, changes)?,
            Some(keys) => log.append_with_keys(changes, keys)?,
        }

        self.lag = log.lag();
        self.is_active = true;
        self.has_changed = true;
        self.marks.extend(&moves.marks);

        for (_, number) in moves.removed.iter().filter(|(location, _)| *location == MessageLocation::Inbox) {
            if is_effect(receiver) {
                self.shared.effects().remove(*number);
            } else {
                self.inboxes.remove(receiver, *number);
            }
        }
        for (_, number, message) in
            moves.rewritten.iter().filter(|(location, ..)| *location == MessageLocation::Inbox)
        {
            let message = self.shared.charge(message.clone());
            if DurableMessage::is_effect(&message) {
                self.shared.effects().rewrite(*number, &message);
            } else {
                self.inboxes.rewrite(receiver, *number, message);
            }
        }
        for (nth, (location, message)) in moves.added.into_iter().enumerate() {
            let message = self.shared.charge(message);
            match location {
                MessageLocation::Outbox(target) => {
                    self.shared.outbox().push(target, first.plus(nth), message);
                    self.quorum.want();
                }
                MessageLocation::Inbox if DurableMessage::is_effect(&message) => {
                    self.shared.effects().push(first.plus(nth), &message, false);
                }
                MessageLocation::Inbox => self.inboxes.push(first.plus(nth), &message),
                MessageLocation::Delayed(due) => {
                    self.shared.delayed().add(&message);
                    self.next_delayed = Some(self.next_delayed.map_or(due, |next| next.min(due)));
                }
                MessageLocation::Dead if has_diverged(&message) => self.diverged.mark_stale(),
                MessageLocation::Dead => {}
            }
        }
        Ok(())
    }

    pub(crate) fn backlog(&self, table: &Table) -> Backlog {
        let messages = self.backlog_without_effects(table);
        [messages, self.shared.effects().backlog()].into_iter().sum()
    }

    fn backlog_without_effects(&self, table: &Table) -> Backlog {
        let outbox = self.shared.outbox();
        let inboxes = &self.inboxes;
        let (sent, sent_len) = outbox.size();
        let (accepted, accepted_len) = inboxes.size();
        let reader = table.read();
        let [delayed, dead] = [MessageLocation::DELAYED, MessageLocation::DEAD]
            .map(|location| reader.message_count(location) as u64);
        let full_delays = self.shared.delayed().full_count(reader.messages_len(MessageLocation::DELAYED));
        // The reader holds the table's lock, which `all_items` takes again.
        drop(reader);
        let has_any = |location| table.all_items(location).next().is_some();
        let has_sent_messages = self.next_delayed.is_some()
            || dead > 0
            || [MessageLocation::OUTBOX, MessageLocation::INBOX].into_iter().any(has_any);
        Backlog {
            waiting: (sent + accepted) as u64,
            waiting_len: (sent_len + accepted_len) as u64,
            oldest: outbox.oldest().into_iter().chain(inboxes.oldest()).min(),
            failing: inboxes.failing().count() as u64,
            full: (outbox.full_count() + inboxes.full().len() + full_delays) as u64,
            delayed,
            dead,
            is_used: has_sent_messages || self.marks.has_sent || !self.marks.accepted.is_empty(),
        }
    }

    /// Updates the node's metrics if an update is due. Returns when to call this again.
    pub(crate) fn report(&mut self, table: &Table, now: Instant) -> Option<Instant> {
        if self.has_changed && self.report_at.is_none_or(|at| at <= now) {
            self.has_changed = false;
            self.shared.full_inboxes().clone_from(self.inboxes.full());
            let effects_ratio = self.shared.effects().used_ratio();
            let lags = self.shared.effects().lags();
            let effects = self.shared.effects().backlog();
            let messages = self.backlog_without_effects(table);
            self.per_node.backlogs.report(self.reporter, messages, effects, effects_ratio, lags);
            self.report_at = Some(now + REPORT_EVERY);
        }
        if self.has_changed { self.report_at } else { None }
    }
}

impl Drop for MessageStore {
    fn drop(&mut self) {
        self.per_node.backlogs.remove(self.reporter);
    }
}

/// Iterates over the messages in one collection from `start` on. Only delayed messages and dead letters can be on disk,
/// so only reading those can fail.
pub(crate) fn sent_messages(
    table: &Table,
    collection: CollectionId,
    start: Bound<&[u8]>,
) -> impl Iterator<Item = Result<(MessageLocation, Number, Bytes), TableError>> + Send + use<> {
    let ids = table.clone();
    let message = move |row: Row| {
        let (location, number) = MessageLocation::of_key(collection, row.key())?;
        let value_at = row.as_bytes().len() - row.value().len();
        Some((location, number, with_id(&ids, location, number, Bytes::from_owner(row).slice(value_at..))))
    };
    table.items(collection, (start, Unbounded), false).filter_map(move |row| row.map(&message).transpose())
}

/// An encoded message, and its number in the inbox.
#[derive(Clone)]
pub(crate) struct InboxMessage {
    pub(crate) number: Number,
    pub(crate) bytes: Bytes,
}

impl InboxMessage {
    /// Returns the message with these failed attempts, unless it has them already.
    pub(crate) fn with_attempts(&self, attempts: &FailedAttempts) -> Option<Self> {
        let attempts = &attempts.encode()[..];
        let message = DurableMessage::decode(&self.bytes).filter(|message| message.attempts != attempts)?;
        Some(Self { number: self.number, bytes: DurableMessage { attempts, ..message }.encode() })
    }
}
