//! Gives accepted letters to their entities, and decides what becomes of each.
//!
//! ```text
//!  handler ─┬─ Ok ─────────▶ removed, in the handler's entry
//!           ├─ rejects it ─▶ back to its sender; dead if it has none, or is on its way back
//!           ├─ crashes ────▶ dead, once it is found out
//!           └─ fails ──────▶ pause, again; dead after `RETRY_MESSAGES_FOR`
//! ```

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tumen_core::GroupId;
use tumen_core::entities::mail::{DEAD_LEN_MAX, Letter, Moves, Number, Tray};
use tumen_core::entities::split_id;
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::refusal::Refusal;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::supervision::Supervision;

use super::activations::{Cause, Place};
use super::suspects::HELD_CHECK_EVERY;
use super::{BATCH_LEN, EntityHost};
use crate::calls::delivery::Delivery;
use crate::clock;
use crate::entities::kind::Trigger;
use crate::entities::oversight::Ending;

/// Number of letters that begin before the worker handles messages again, besides those that it has just accepted.
pub(super) const LETTERS_AT_ONCE: usize = 256;
/// Number of letters that an entity takes before the next waiting call. Senders don't slow down as callers do.
pub(super) const LETTERS_IN_ROW: u8 = 8;
/// No letter begins while this many entries wait for other replicas, so that letters leave room in the log for calls.
const LAG_MAX: u64 = 4096;
/// Minimum time for which a letter is tried again that the runtime refuses, for example until a deploy brings its handler.
const RETRY_REFUSED_FOR: Duration = Duration::from_secs(24 * 3600);

/// The end of one try to handle a letter.
pub(super) enum Verdict {
    Rejected(String),
    Failed { why: String, retry_for: Duration },
}

impl Verdict {
    pub(super) fn of(error: &CallError, ending: Ending, retry_for: Duration) -> Self {
        let why = match error {
            CallError::Rejected(why) | CallError::WorkerFailed(why) => why.clone(),
            other => other.to_string(),
        };
        match ending {
            // An operator can make room, so the letter never expires.
            _ if Refusal::parse(&why) == Some(Refusal::NodeFull) => {
                Self::Failed { why, retry_for: Duration::MAX }
            }
            Ending::Refused | Ending::Abandoned => {
                Self::Failed { why, retry_for: retry_for.max(RETRY_REFUSED_FOR) }
            }
            Ending::Blocked => Self::Failed { why, retry_for: Duration::ZERO },
            Ending::Rejected => Self::Rejected(why),
            Ending::Handled => Self::Failed { why, retry_for },
        }
    }
}

impl EntityHost {
    pub(super) fn may_begin_letters(&self) -> bool {
        self.mail.lag < LAG_MAX && !self.is_mail_stale && self.may_begin_timers()
    }

    /// Begins the handler of a free entity's next letter, if it has one that may begin.
    pub(super) fn begin_letter(&mut self, place: Place) -> bool {
        let activation = &self.active[place];
        let Some((number, bytes)) = self.mail.inboxes.next_of(&activation.id).cloned() else { return false };
        if self.letters_left == 0 || activation.stop.is_some() || !self.may_begin_letters() {
            self.mail.inboxes.defer(&activation.id);
            return false;
        }
        let Some(letter) = Letter::decode(&bytes) else { return false };
        if self.holds_letter(&letter) {
            self.mail.inboxes.pause(letter.to, self.mail_now + HELD_CHECK_EVERY);
            return false;
        }
        let trigger = match letter.is_returned() {
            true => Trigger::Returned(bytes.clone()),
            false => Trigger::Message(letter.message, bytes.slice_ref(letter.body)),
        };
        self.letters_left -= 1;
        self.begin(place, Cause::Letter(Box::new((number, bytes))), trigger);
        true
    }

    /// Begins the letters of entities that no ending handler will look at.
    pub(super) fn begin_ready_letters(&mut self) {
        self.mail.inboxes.handle_time(self.mail_now);
        for nth in 1..=self.letters_left {
            let may_begin = self.letters_left > 0 && self.may_begin_letters();
            let Some(id) = may_begin.then(|| self.mail.inboxes.take_ready()).flatten() else { break };
            let Some(letter) = self.mail.inboxes.next_of(&id).cloned() else { continue };
            match self.activate(&id, split_id(&id).unwrap_or_default().0) {
                Ok(place) => self.advance(place, true),
                Err(why) => {
                    let moves = self.judge(&letter, Verdict::of(&why, Ending::Refused, Duration::ZERO));
                    if moves.is_some_and(|moves| self.log_moves(None, moves, &id).is_ok()) {
                        self.mail.inboxes.defer(&id);
                    }
                }
            }
            if nth % BATCH_LEN == 0 {
                self.run_batch();
            }
        }
        self.run_batch();
    }

    /// Returns what becomes of a letter that its receiver didn't take. `None`: it stays, and pauses.
    pub(super) fn judge(&mut self, (number, bytes): &(Number, Bytes), verdict: Verdict) -> Option<Moves> {
        let letter = Letter::decode(bytes)?;
        let (why, retry_for) = match verdict {
            Verdict::Rejected(why) => {
                let moves =
                    self.returning(*number, &letter, &why).or_else(|| self.burying(*number, &letter, &why));
                if moves.is_some() {
                    return moves;
                }
                (format!("{why}; it would be a dead letter, but this partition has too many"), Duration::MAX)
            }
            Verdict::Failed { why, retry_for } => (why, retry_for),
        };
        self.mail.has_changed = true;
        let failure = self.mail.inboxes.handle_failed(self.mail_now, letter.to, why.clone())?;
        if self.mail_now.since(failure.since) >= retry_for {
            return self.burying(*number, &letter, &why);
        }
        let entity = letter.to;
        let name = letter.name;
        let failures = failure.count;
        if let Some(policy) = self.own_pauses(letter.receiver().0) {
            self.mail.inboxes.pause(entity, self.mail_now + policy.pause(failures, clock::random_u64()));
        }
        tracing::warn!(
            ?entity,
            name,
            failures,
            error = why,
            "sent message failed, it is delivered again later"
        );
        None
    }

    /// The policy of a kind that has set its pauses. The default ones are too short for letters, which can fail by the thousand.
    fn own_pauses(&self, kind: &str) -> Option<Supervision> {
        let policy = self.records.kinds().get(kind).ok()?.supervision;
        let default = Supervision::new();
        (policy.first_pause() != default.first_pause() || policy.longest_pause() != default.longest_pause())
            .then_some(policy)
    }

    fn returning(&self, number: Number, letter: &Letter<'_>, why: &str) -> Option<Moves> {
        let returned = letter.returned(self.unix(), why)?;
        let added = vec![(self.outbox_for(&returned).ok()?, returned.encode())];
        Some(Moves { removed: [(Tray::Inbox, number)].into(), added, ..Moves::default() })
    }

    /// Makes a letter of an inbox a dead letter. `None`: there is no room for it.
    pub(super) fn burying(&self, number: Number, letter: &Letter<'_>, cause: &str) -> Option<Moves> {
        (self.records.read().letters_len(Tray::DEAD) < DEAD_LEN_MAX).then(|| {
            let entity = letter.to;
            let name = letter.name;
            tracing::error!(
                ?entity,
                name,
                error = cause,
                "sent message is a dead letter, see `tumen messages dead`"
            );
            let added = vec![(Tray::Dead, Letter { cause, since: self.unix(), ..*letter }.encode())];
            Moves { removed: [(Tray::Inbox, number)].into(), added, ..Moves::default() }
        })
    }

    /// The lane to the partition of a letter's receiver.
    pub(super) fn outbox_for(&self, letter: &Letter<'_>) -> Result<Tray, String> {
        let partition =
            self.services.router.routing_table().partition_of(GroupId::Users, letter.receiver().1.as_bytes());
        partition.map(|partition| Tray::Outbox(partition.index)).map_err(|why| why.to_string())
    }

    /// Logs an entry that only moves letters. Those that leave an inbox belong to `receiver`.
    pub(super) fn log_moves(
        &mut self,
        request: Option<(Delivery, Reply)>,
        moves: Moves,
        receiver: &str,
    ) -> Result<(), CallError> {
        self.mail.log(
            &mut self.services.log.lock(self.now.1),
            request,
            (Changes::default(), None),
            (moves, receiver),
        )
    }

    /// Counts a letter that its handler has taken or rejected.
    pub(super) fn count_delivered(&self, place: Place, is_rejected: bool) {
        let counters = &self.active[place].kind.counters;
        counters.delivered.fetch_add(1, Ordering::Relaxed);
        if is_rejected {
            counters.rejected.fetch_add(1, Ordering::Relaxed);
        }
    }
}
