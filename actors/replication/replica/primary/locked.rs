//! Begins and finishes requests under one lock of the primary.

use bytes::Bytes;
use parking_lot::MutexGuard;
use tumen_core::entities::EntityRecord;
use tumen_core::partitions::entry::{Changes, Entry, KindIndex};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::RequestIdentity;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::partitions::session::RequestVerdict;
use tumen_core::partitions::session::keys::KEYS_FULL;
use tumen_core::time::Moment;

use crate::calls::delivery::{AttemptOutcome, Delivery};
use crate::replication::replica::{Inner, Role, position_of};

use super::HeldReply;

/// A replica that is locked for the requests of one batch. No handler may run meanwhile.
pub(crate) struct LockedPrimary<'a>(pub(super) MutexGuard<'a, Inner>);

impl LockedPrimary<'_> {
    /// Decides whether to run the handler of a request. A request whose key has a note may get another identity.
    pub(crate) fn begin_request(
        &mut self,
        now: Moment,
        fence: &Fence,
        delivery: Option<&mut Delivery>,
    ) -> Result<(), AttemptOutcome> {
        let inner = &mut *self.0;
        // A note may need an entry of its own.
        let has_note = delivery.as_ref().is_some_and(|delivery| delivery.key_note.is_some());
        let room = inner.config.pending_entries_max.saturating_sub(u64::from(has_note));
        let primary = inner.serving_mut(fence).map_err(|why| AttemptOutcome::Reply(Err(why)))?;
        if primary.logic.own_replica().last().sequence - primary.logic.quorum_index() >= room {
            return Err(AttemptOutcome::Reply(Err(CallError::Overloaded)));
        }
        let (Some(Delivery { identity: Some(identity), key_note, .. }), Some(sessions), Some(rows)) =
            (delivery, &primary.sessions, &primary.rows)
        else {
            return Ok(());
        };
        let commit_index = position_of(primary.logic.own_replica(), primary.logic.commit_index());
        let verdict = match &mut *identity {
            RequestIdentity::Keyed(keyed) => {
                let keys = rows.keys(primary.room_in_sessions());
                let note = key_note.take().map(|note| *note);
                let checked =
                    primary.open_requests.check_keyed((sessions, &keys), commit_index, *keyed, note);
                let verdict;
                (*keyed, verdict) = checked.map_err(|conflict| AttemptOutcome::Final(conflict.into()))?;
                if verdict == RequestVerdict::Overloaded && has_note {
                    return Err(AttemptOutcome::Final(CallError::Rejected(KEYS_FULL.into())));
                }
                verdict
            }
            numbered => primary.open_requests.check(now, sessions, commit_index, numbered),
        };
        match (AttemptOutcome::from_verdict(verdict), identity) {
            (None, _) => Ok(()),
            (Some(AttemptOutcome::SessionExpired), RequestIdentity::Numbered(request))
                if primary.logic.has_replaced(request.session.0) =>
            {
                Err(AttemptOutcome::SessionLost)
            }
            (Some(outcome), _) => Err(outcome),
        }
    }

    /// The handler returned: logs its changes together with the reply, which leaves once they are committed. If nothing
    /// could be logged, this returns the delivery and the reason; the worker's state is then ahead of the log.
    ///
    /// The entries and replies leave only with [`LocalReplica::flush`] or the next other event of this replica.
    pub(crate) fn finish_request(
        &mut self,
        now: Moment,
        (fence, kind): (&Fence, KindIndex),
        delivery: Delivery,
        (has_logged_steps, changes, record): (bool, Changes, Option<&EntityRecord>),
        mut reply: Reply,
    ) -> Result<(), Box<(Delivery, CallError)>> {
        let inner = &mut *self.0;
        let changed = !changes.is_empty();
        inner.now = now;
        let replies_immediately = inner.replies_immediately(kind);
        let primary = match inner.serving_mut(fence) {
            Ok(primary) => primary,
            Err(why) => return Err(Box::new((delivery, why))),
        };
        let identity = delivery.identity;
        let is_logged = match (&identity, &primary.sessions) {
            _ if delivery.is_refused && !changed && !has_logged_steps => false,
            (Some(identity), Some(sessions)) => primary.open_requests.is_logged(sessions, identity, changed),
            _ => changed,
        };
        if is_logged {
            let entry = match identity {
                // The entry borrows the reply, because the first clone of `Bytes` allocates.
                Some(identity) => Entry::Completed {
                    identity,
                    changes,
                    reply: std::mem::replace(&mut reply, Ok(Bytes::new())),
                },
                None => Entry::Changes(changes),
            };
            match primary.append_sharing(now, fence, &entry, record) {
                Ok(position) => primary.track_phases(now, position),
                Err(why) => return Err(Box::new((delivery, why))),
            }
            if let Entry::Completed { identity, reply: logged, .. } = entry {
                primary.open_requests.handle_logged(&identity);
                reply = logged;
            }
        } else if let Some(identity) = &identity {
            primary.open_requests.handle_unchanged(primary.logic.own_replica().last(), identity, &reply);
        }
        let depends_on = primary.logic.own_replica().last();
        let held_reply = HeldReply { depends_on, delivery, reply, changed: is_logged || has_logged_steps };
        if replies_immediately {
            primary.immediate_replies.push(held_reply);
        } else {
            primary.held_replies.push(held_reply);
        }
        Ok(())
    }

    /// Logs changes that belong to no request. They leave with [`LocalReplica::flush`].
    pub(crate) fn append_changes(
        &mut self,
        now: Moment,
        fence: &Fence,
        (changes, record): (Changes, Option<&EntityRecord>),
    ) -> Result<(), CallError> {
        self.0.serving_mut(fence)?.append_sharing(now, fence, &Entry::Changes(changes), record).map(drop)
    }

    /// The sequence of the last entry, and the number of entries that no write quorum has.
    pub(crate) fn end_and_lag(&self, fence: &Fence) -> Option<(u64, u64)> {
        let logic = &self.0.serving(fence).ok()?.logic;
        let end = logic.own_replica().last().sequence;
        Some((end, end - logic.quorum_index()))
    }

    /// The handler of this request will never return.
    pub(crate) fn abandon_request(&mut self, fence: &Fence, identity: &RequestIdentity) {
        match &mut self.0.role {
            Role::Primary(primary) if primary.logic.fence() == fence => {
                primary.open_requests.handle_abandoned(identity);
            }
            Role::Primary(_) | Role::Secondary(_) | Role::Changing => {}
        }
    }
}
