//! Counts the outcomes of this node's calls, by receiving node and kind. [`tumen_core::cluster::health::outcomes`]
//! evaluates the counts.
//!
//! A *receiver* is a kind of actor on one node. Each has a slot with counters in a fixed hash table. Health collects and
//! resets the counters at a fixed interval, which is a *round*. A call is *late* if it is still open after
//! [`LATE_ROUNDS`] rounds.
//!
//! Every call passes through here. So a successful one takes no lock, and makes only two atomic additions to a
//! per-thread counter. It uses the number of the round instead of reading the clock.

use std::fmt::Display;
use std::hash::BuildHasher;
use std::mem::ManuallyDrop;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use foldhash::fast::FixedState;
use parking_lot::Mutex;
use tumen_core::cluster::health::outcomes::{
    KEPT_ROUNDS, LATE_DEADLINE_MAX, LATE_ROUNDS, Outcomes, Receiver, Tally, Verdict, is_hopeless,
};
use tumen_core::ids::NodeName;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::CallError;
use tumen_core::supervision::{KEYS_MAX, Role, shortened};

use crate::striped::{STRIPES, Striped, own_stripe};
use crate::transport::Deadline;

/// Number of slots in the table, and so of receivers that are counted separately. Each slot takes 2 KiB after its first
/// call.
const SLOTS: usize = 2048;
/// Number of slots that are probed for one receiver. If all are taken, the receiver is counted under [`OTHERS`].
const PROBES: usize = 8;
/// The extra slot for receivers that have no slot of their own.
const OTHERS: usize = SLOTS;
/// The key of a free slot.
const FREE: u64 = 0;

/// Number of rounds for which a failed key is remembered. It is long because a caller that waits for each timeout tries
/// only a few keys.
const KEY_ROUNDS: u32 = 120;

/// Number of counters that a slot uses in turn, one for each round. A call that can become late uses the counter of the
/// round in which it began, so the counter tells its age. It completes before that counter is reused.
const RING_LEN: u32 = 15;
/// The counter of all other calls.
const NEVER_LATE: u32 = RING_LEN;
/// A counter has the number of open calls in its lower 32 bits, and the number of completed calls in its upper 32 bits.
const ONE_ANSWERED: u64 = 1 << 32;

/// The outcomes of the calls that the application makes on one node.
pub struct CallOutcomes {
    round: AtomicU32,
    slots: Box<[Slot]>,
    /// The slots in use. A slot's key changes only under this lock.
    used_slots: Mutex<Vec<UsedSlot>>,
    verdict: Mutex<Verdict>,
}

#[derive(Default)]
struct Slot {
    /// Hash of the slot's receiver.
    key: AtomicU64,
    counters: OnceLock<Box<Counters>>,
}

#[derive(Default)]
struct Counters {
    /// The open and the answered calls, by the round in which they began.
    calls: Striped<[AtomicU64; RING_LEN as usize + 1]>,
    failed: AtomicU32,
    /// The longest time that a failed call has waited.
    waited_rounds: AtomicU32,
    has_late_answer: AtomicBool,
    failed_keys: Mutex<FailedKeys>,
}

#[derive(Default)]
struct FailedKeys {
    /// Up to [`KEYS_MAX`] ids, each with the round of its last failure. The latest comes last.
    ids: Vec<(String, u32)>,
    /// A readable description of the last failure.
    example: String,
}

/// The keys of one receiver for which calls have failed in the last minute.
#[derive(Clone, Debug)]
pub struct FailingKeys {
    /// The number of such keys, up to [`KEYS_MAX`].
    pub count: usize,
    /// A readable description of one such key and its error.
    pub example: String,
}

struct UsedSlot {
    slot: usize,
    receiver: Receiver,
    idle_rounds: usize,
}

/// The hash of a receiving node, role and kind. A route keeps it, so that its calls don't compute it again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceiverKey(u64);

impl ReceiverKey {
    #[inline]
    pub(crate) fn new(node: Option<&NodeName>, role: Role, kind: &[u8]) -> Self {
        Self(FixedState::default().hash_one((node.map(NodeName::as_str), role as u8, kind)).max(FREE + 1))
    }
}

/// A call that has begun. If this is dropped before [`Self::end`], its caller has dropped the call.
pub(crate) struct CountedCall<'a> {
    outcomes: &'a CallOutcomes,
    deadline: Deadline,
    entry: CallEntry,
}

/// The compact part of a [`CountedCall`], for a future that already has the other fields and must stay small.
#[derive(Clone, Copy)]
pub(crate) struct CallEntry {
    round: u32,
    slot: u16,
    stripe: u8,
    may_be_late: bool,
}

/// Returns whether an error counts against health. An application's rejection and a caller's mistake don't.
#[cold]
pub(crate) fn is_fault(error: &CallError) -> bool {
    use RejectReason::{BacklogFull, KeysFull, NodeFull, NotRunning, Unavailable};
    match error {
        CallError::NoPartition(_) => false,
        CallError::Rejected(_) => {
            matches!(
                RejectReason::of(error),
                Some(NodeFull | BacklogFull | NotRunning | KeysFull | Unavailable)
            )
        }
        _ => true,
    }
}

impl CallOutcomes {
    pub(crate) fn new() -> Self {
        let others = Receiver { node: None, role: "actor", kind: "(other)".into() };
        Self {
            round: AtomicU32::new(0),
            slots: (0..=OTHERS).map(|_| Slot::default()).collect(),
            used_slots: Mutex::new(vec![UsedSlot { slot: OTHERS, receiver: others, idle_rounds: 0 }]),
            verdict: Mutex::default(),
        }
    }

    /// The state after the last round.
    pub fn verdict(&self) -> Verdict {
        self.verdict.lock().clone()
    }

    /// Returns the keys for which calls have failed, so that one bad record can be told from an outage.
    pub fn failing_keys(&self, receiver: &Receiver) -> Option<FailingKeys> {
        let slot = self.used_slots.lock().iter().find(|it| it.receiver == *receiver)?.slot;
        let failed = self.slots[slot].counters.get()?.failed_keys.lock();
        let round = self.round.load(Relaxed);
        let count = failed.ids.iter().filter(|(_, at)| round.saturating_sub(*at) < KEY_ROUNDS).count();
        (count > 0).then(|| FailingKeys { count, example: failed.example.clone() })
    }

    #[inline]
    pub(crate) fn begin(
        &self,
        node: Option<&NodeName>,
        role: Role,
        kind: &[u8],
        deadline: Deadline,
    ) -> CountedCall<'_> {
        let ReceiverKey(key) = ReceiverKey::new(node, role, kind);
        let slot = self.find(key, key).unwrap_or_else(|| self.take_slot(key, node, role, kind));
        self.begin_at(slot, deadline)
    }

    /// The same by the receiver's key. `None`: the receiver has no counters at present, so [`Self::begin`] has to create them.
    #[inline]
    pub(crate) fn begin_known(
        &self,
        ReceiverKey(key): ReceiverKey,
        deadline: Deadline,
    ) -> Option<CountedCall<'_>> {
        Some(self.begin_at(self.find(key, key)?, deadline))
    }

    #[inline(always)]
    fn begin_at(&self, slot: usize, deadline: Deadline) -> CountedCall<'_> {
        let entry = CallEntry {
            round: self.round.load(Relaxed),
            slot: slot as u16,
            stripe: own_stripe() as u8,
            may_be_late: deadline.within() <= LATE_DEADLINE_MAX,
        };
        let call = self.resume(entry, deadline);
        call.counter().fetch_add(1, Relaxed);
        call
    }

    /// Reverses [`CountedCall::into_entry`].
    #[inline]
    pub(crate) const fn resume(&self, entry: CallEntry, deadline: Deadline) -> CountedCall<'_> {
        CountedCall { outcomes: self, deadline, entry }
    }

    /// Passes the counts since the last round to `outcomes`, and frees the slots of receivers that nobody calls any
    /// more.
    pub(crate) fn end_round(&self, outcomes: &mut Outcomes) -> Verdict {
        let round = self.round.fetch_add(1, Relaxed) + 1;
        let mut tallies = Vec::new();
        self.used_slots.lock().retain_mut(|used| {
            let slot = &self.slots[used.slot];
            let tally = slot.counters.get().and_then(|counters| counters.take(round));
            used.idle_rounds = if tally.is_some() { 0 } else { used.idle_rounds + 1 };
            if used.idle_rounds < KEPT_ROUNDS {
                tallies.push((used.receiver.clone(), tally.unwrap_or_default()));
                return true;
            }

            // A call that has just found this slot may be counted for the slot's next receiver. That is harmless,
            // because one call can't change a verdict.
            slot.key.store(FREE, Relaxed);
            if let Some(counters) = slot.counters.get() {
                counters.failed_keys.lock().ids.clear();
            }
            used.slot == OTHERS
        });

        let verdict = outcomes.handle_round(tallies);
        self.verdict.lock().clone_from(&verdict);
        verdict
    }

    /// Probes the slots for `key`, and returns the first one that contains `wanted`.
    #[inline]
    fn find(&self, key: u64, wanted: u64) -> Option<usize> {
        let first = key as usize % (SLOTS - PROBES);
        (first..first + PROBES).find(|at| self.slots[*at].key.load(Relaxed) == wanted)
    }

    #[cold]
    fn take_slot(&self, key: u64, node: Option<&NodeName>, role: Role, kind: &[u8]) -> usize {
        // Every call to a receiver without a slot gets here, so this check must not take the lock.
        if self.find(key, FREE).is_none() {
            return OTHERS;
        }

        let mut used_slots = self.used_slots.lock();
        if let Some(slot) = self.find(key, key) {
            return slot;
        }
        let Some(slot) = self.find(key, FREE) else { return OTHERS };

        let kind = String::from_utf8_lossy(kind).into_owned();
        let receiver = Receiver { node: node.cloned(), role: role.as_str(), kind };
        used_slots.push(UsedSlot { slot, receiver, idle_rounds: 0 });
        self.slots[slot].key.store(key, Relaxed);
        slot
    }
}

impl Counters {
    /// Returns the counts before `round`, and resets them. Returns `None` if no call has completed and none is open.
    fn take(&self, round: u32) -> Option<Tally> {
        let mut tally = Tally {
            failed: self.failed.swap(0, Relaxed),
            waited_rounds: self.waited_rounds.swap(0, Relaxed),
            has_late_answer: self.has_late_answer.swap(false, Relaxed),
            ..Tally::default()
        };

        let mut is_used = tally.failed > 0;
        for stripe in 0..STRIPES {
            for (at, counter) in (0..).zip(self.calls.get(stripe)) {
                if counter.load(Relaxed) == 0 {
                    continue;
                }
                is_used = true;

                // Reset the answered calls, and keep the open ones.
                let counts = counter.fetch_and(ONE_ANSWERED - 1, Relaxed);
                tally.answered = tally.answered.saturating_add((counts / ONE_ANSWERED) as u32);
                if at != NEVER_LATE && (round + RING_LEN - at) % RING_LEN >= LATE_ROUNDS {
                    tally.late += counts as u32;
                }
            }
        }
        is_used.then_some(tally)
    }
}

impl CountedCall<'_> {
    /// Records that the call has completed. [`is_fault`] decides whether an error counts as a failure.
    #[inline(always)]
    pub(crate) fn end(self, has_failed: bool) {
        if has_failed {
            self.counter().fetch_sub(1, Relaxed);
            self.count_failure();
        } else {
            // One more answered call, and one fewer open call.
            self.counter().fetch_add(ONE_ANSWERED - 1, Relaxed);
            if self.waited_rounds() >= LATE_ROUNDS && self.entry.may_be_late {
                self.counters().has_late_answer.store(true, Relaxed);
            }
        }
        std::mem::forget(self);
    }

    /// Notes the key for which the call has failed: that of an entity, a worker or a shard, or the name of a child.
    #[cold]
    pub(crate) fn note_key(&self, id: &str, error: &dyn Display) {
        // Under overload, many threads fail concurrently, and a sample of their keys is enough.
        let Some(mut failed) = self.counters().failed_keys.try_lock() else { return };
        let round = self.outcomes.round.load(Relaxed);
        let is_known = failed.ids.iter().any(|(other, at)| other == id && *at == round);
        let is_complete = failed.ids.len() == KEYS_MAX && failed.ids[0].1 == round;
        if is_known || is_complete {
            return;
        }

        failed.ids.retain(|(other, _)| other != id);
        if failed.ids.len() == KEYS_MAX {
            failed.ids.remove(0);
        }
        failed.ids.push((id.to_owned(), round));
        failed.example = format!("{:?}: {}", shortened(id), shortened(&error.to_string()));
    }

    /// Converts this into its compact form. The call stays open, so the result must be passed to
    /// [`CallOutcomes::resume`] exactly once.
    #[inline]
    pub(crate) fn into_entry(self) -> CallEntry {
        ManuallyDrop::new(self).entry
    }

    /// Stops counting the call, because its next step counts it again.
    pub(crate) fn pass_on(self) {
        self.counter().fetch_sub(1, Relaxed);
        std::mem::forget(self);
    }

    #[cold]
    fn count_failure(&self) {
        if !is_hopeless(self.deadline.within()) {
            self.counters().waited_rounds.fetch_max(self.waited_rounds(), Relaxed);
            self.counters().failed.fetch_add(1, Relaxed);
        }
    }

    #[inline]
    fn waited_rounds(&self) -> u32 {
        self.outcomes.round.load(Relaxed).saturating_sub(self.entry.round)
    }

    #[inline]
    fn counters(&self) -> &Counters {
        self.outcomes.slots[usize::from(self.entry.slot)].counters.get_or_init(Box::default)
    }

    #[inline]
    fn counter(&self) -> &AtomicU64 {
        let at = if self.entry.may_be_late { self.entry.round % RING_LEN } else { NEVER_LATE };
        &self.counters().calls.get(self.entry.stripe.into())[at as usize]
    }
}

impl Drop for CountedCall<'_> {
    fn drop(&mut self) {
        self.counter().fetch_sub(1, Relaxed);
        // A caller may leave at any time. Only a call that has used up its deadline has timed out.
        if self.deadline.elapsed() >= self.deadline.within() {
            self.count_failure();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receivers_beyond_the_limit_still_count_and_idle_ones_free_their_slots() {
        let counts = CallOutcomes::new();
        let mut outcomes = Outcomes::default();
        let deadline = Deadline::after(LATE_DEADLINE_MAX);
        for kind in 0..3 * SLOTS {
            counts.begin(None, Role::Child, kind.to_string().as_bytes(), deadline).end(true);
        }

        let receivers = counts.end_round(&mut outcomes).receivers;
        assert!(receivers.len() <= SLOTS);
        assert_eq!(receivers.iter().map(|it| it.failed).sum::<u64>(), 3 * SLOTS as u64);

        for _ in 0..KEPT_ROUNDS {
            counts.end_round(&mut outcomes);
        }
        counts.begin(None, Role::Child, b"new", deadline).end(false);
        let receivers = counts.end_round(&mut outcomes).receivers;
        assert_eq!(receivers.len(), 1);
        assert_eq!(receivers[0].receiver.kind, "new");
    }
}
