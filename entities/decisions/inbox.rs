//! The accepted messages of a partition by their receivers, and the pauses after a handler has failed.
//!
//! An entity handles its messages in order. A message that fails is moved aside together with the later messages of its
//! sender, so it delays no other sender.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tumen_core::backoff::Backoff;
use tumen_core::entities::messages::{DurableMessage, Fill, Number};
use tumen_core::{MonotonicTime, UnixMillis};

use crate::decisions::fill::fill_of;

/// Pause after a failure.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(60));

/// The inboxes of the entities that have messages, at the end of a primary's log.
#[derive(Debug, Default)]
pub(crate) struct Inboxes {
    by_id: BTreeMap<Arc<str>, Inbox>,
    /// Entities whose first message may begin, and that won't be checked anyway when a handler finishes.
    ready: VecDeque<Arc<str>>,
    /// When the pauses expire, of one sender's messages or of a whole inbox.
    pauses: BTreeSet<(MonotonicTime, Arc<str>, Option<Sender>)>,
    full: BTreeMap<String, Fill>,
    count: usize,
    len: usize,
}

#[derive(Debug, Default)]
struct Inbox {
    id: Arc<str>,
    /// The first of these messages waits behind no failing message.
    sent_messages: VecDeque<(Number, Bytes)>,
    failing: BTreeMap<Sender, Failing>,
    count: usize,
    len: usize,
    is_in_ready: bool,
    is_paused: bool,
}

/// A group of messages that keep their order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sender {
    /// Those of one entity. All that come from outside a handler have the empty id.
    Entity(String),
    /// The result of one effect.
    Effect(Number),
}

#[derive(Debug)]
struct Failing {
    sent_message: (Number, Bytes),
    failure: Failure,
    /// `None` if the message is back in its inbox's queue.
    paused_until: Option<MonotonicTime>,
    behind: Vec<(Number, Bytes)>,
}

/// The failures of a message under this primary.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    /// Time of the first.
    pub(crate) since: MonotonicTime,
    /// Their number.
    pub(crate) count: u32,
    /// Reason of the last.
    pub(crate) why: String,
    /// True if that reason is a full node.
    lacks_capacity: bool,
}

impl Inboxes {
    /// Adds a message that was logged. Numbers must rise.
    pub(crate) fn push(&mut self, number: Number, message: &Bytes) {
        let Some(DurableMessage { to, .. }) = DurableMessage::decode(message) else { return };
        if !self.by_id.contains_key(to) {
            let id: Arc<str> = to.into();
            self.by_id.insert(Arc::clone(&id), Inbox { id, ..Inbox::default() });
        }

        let Some(inbox) = self.by_id.get_mut(to) else { return };
        inbox.sent_messages.push_back((number, message.clone()));
        inbox.count += 1;
        inbox.len += message.len();
        self.len += message.len();
        self.count += 1;
        record_fill(&mut self.full, to, fill_of(inbox.count, inbox.len));

        if inbox.sent_messages.len() == 1 {
            inbox.step_aside();
            self.defer(to);
        }
    }

    /// Removes a message whose deletion was logged. The caller must go on with the next one, or [defer](Self::defer)
    /// it.
    pub(crate) fn remove(&mut self, id: &str, number: Number) {
        let Some(inbox) = self.by_id.get_mut(id) else { return };
        let Some(message) = inbox.take(number) else { return };
        if !inbox.failing.is_empty()
            && inbox
                .failing
                .get(&Sender::of(&message))
                .is_some_and(|failing| failing.sent_message.0 == number)
            && let Some((sender, failing)) = inbox.failing.remove_entry(&Sender::of(&message))
        {
            if let Some(until) = failing.paused_until {
                self.pauses.remove(&(until, Arc::clone(&inbox.id), Some(sender)));
            }
            failing.behind.into_iter().rev().for_each(|later| inbox.sent_messages.push_front(later));
        }
        inbox.step_aside();

        inbox.count -= 1;
        inbox.len -= message.1.len();
        self.len -= message.1.len();
        self.count -= 1;
        record_fill(&mut self.full, id, fill_of(inbox.count, inbox.len));
        if inbox.count == 0 {
            self.by_id.remove(id);
        }
    }

    /// Replaces the bytes of a failing message that is pausing.
    pub(crate) fn rewrite(&mut self, id: &str, number: Number, message: Bytes) {
        let Some(inbox) = self.by_id.get_mut(id) else { return };
        let Some(failing) = inbox.failing.values_mut().find(|it| it.sent_message.0 == number) else { return };
        let previous_len = failing.sent_message.1.len();
        inbox.len = inbox.len + message.len() - previous_len;
        self.len = self.len + message.len() - previous_len;
        failing.sent_message.1 = message;
    }

    /// The first message of an entity could begin, but has to wait. [`Self::take_ready`] returns the entity again.
    pub(crate) fn defer(&mut self, id: &str) {
        if let Some(inbox) = self.by_id.get_mut(id).filter(|inbox| !inbox.is_in_ready) {
            inbox.is_in_ready = true;
            self.ready.push_back(Arc::clone(&inbox.id));
        }
    }

    /// The entities that [`Self::take_ready`] returns next.
    pub(crate) fn ready(&self) -> impl Iterator<Item = &str> + Clone {
        self.ready.iter().map(|id| &**id)
    }

    /// Takes out the next entity whose first message may begin.
    pub(crate) fn take_ready(&mut self) -> Option<Arc<str>> {
        let id = self.ready.pop_front()?;
        self.by_id.get_mut(&id).into_iter().for_each(|inbox| inbox.is_in_ready = false);
        Some(id)
    }

    /// A message has failed, and pauses. `own_pause` may return the pause for a number of failures.
    pub(crate) fn handle_failed(
        &mut self,
        now: MonotonicTime,
        id: &str,
        number: Number,
        reason: String,
        lacks_capacity: bool,
        own_pause: impl FnOnce(u32) -> Option<Duration>,
    ) -> Option<&Failure> {
        // The messages of other senders continue.
        self.defer(id);
        let inbox = self.by_id.get_mut(id)?;
        let message = inbox.take(number)?;
        let sender = Sender::of(&message);
        let failure = Failure { since: now, count: 0, why: String::new(), lacks_capacity };
        let first = Failing { sent_message: message, failure, paused_until: None, behind: Vec::new() };
        let Failing { failure, paused_until, .. } = inbox.failing.entry(sender.clone()).or_insert(first);

        // Time in which the message waited for free capacity doesn't count against it.
        if failure.lacks_capacity && !lacks_capacity {
            failure.since = now;
        }
        failure.count = failure.count.saturating_add(1);
        failure.why = reason;
        failure.lacks_capacity = lacks_capacity;

        let until = now + own_pause(failure.count).unwrap_or_else(|| PAUSE.after(failure.count));
        if let Some(previous) = paused_until.replace(until) {
            self.pauses.remove(&(previous, Arc::clone(&inbox.id), Some(sender.clone())));
        }
        self.pauses.insert((until, Arc::clone(&inbox.id), Some(sender.clone())));
        inbox.step_aside();
        inbox.failing.get(&sender).map(|failing| &failing.failure)
    }

    /// Lets all messages of an entity wait until this time.
    pub(crate) fn pause(&mut self, id: &str, until: MonotonicTime) {
        let Some(inbox) = self.by_id.get_mut(id) else { return };
        inbox.is_paused = true;
        self.pauses.insert((until, Arc::clone(&inbox.id), None));
    }

    /// Resumes the messages whose pauses are over.
    pub(crate) fn handle_time(&mut self, now: MonotonicTime) {
        while self.next_at().is_some_and(|until| until <= now)
            && let Some((_, id, sender)) = self.pauses.pop_first()
        {
            let Some(inbox) = self.by_id.get_mut(&id) else { continue };
            if let Some(failing) = sender.and_then(|sender| inbox.failing.get_mut(&sender)) {
                failing.paused_until = None;
                inbox.sent_messages.push_back(failing.sent_message.clone());
            } else {
                inbox.is_paused = false;
            }
            self.defer(&id);
        }
    }

    /// Resumes an entity's failing messages, or `only` the given one.
    pub(crate) fn resume(&mut self, id: &str, only: Option<Number>) {
        let Some(inbox) = self.by_id.get_mut(id) else { return };
        for (sender, failing) in &mut inbox.failing {
            if only.is_none_or(|number| number == failing.sent_message.0)
                && let Some(until) = failing.paused_until.take()
            {
                self.pauses.remove(&(until, Arc::clone(&inbox.id), Some(sender.clone())));
                inbox.sent_messages.push_back(failing.sent_message.clone());
            }
        }
        self.defer(id);
    }

    /// The message that an entity takes next, unless it pauses.
    #[inline]
    pub(crate) fn next_of(&self, id: &str) -> Option<&(Number, Bytes)> {
        self.by_id.get(id).filter(|inbox| !inbox.is_paused)?.sent_messages.front()
    }

    /// Number of an entity's messages.
    pub(crate) fn count_of(&self, id: &str) -> usize {
        self.by_id.get(id).map_or(0, |inbox| inbox.count)
    }

    /// The messages that have failed.
    pub(crate) fn failing(&self) -> impl Iterator<Item = (&(Number, Bytes), &Failure)> {
        self.by_id.values().flat_map(|inbox| inbox.failing.values()).map(|it| (&it.sent_message, &it.failure))
    }

    /// True if [`Self::take_ready`] returns an entity.
    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// End of the first pause.
    pub(crate) fn next_at(&self) -> Option<MonotonicTime> {
        self.pauses.first().map(|(until, ..)| *until)
    }

    /// The entities whose inboxes are not [`Fill::Open`].
    pub(crate) const fn full(&self) -> &BTreeMap<String, Fill> {
        &self.full
    }

    /// Number of messages, and their length in bytes.
    pub(crate) const fn size(&self) -> (usize, usize) {
        (self.count, self.len)
    }

    /// Time since which a first or failing message has waited longest.
    pub(crate) fn oldest(&self) -> Option<UnixMillis> {
        let first = self.by_id.values().filter_map(|inbox| inbox.sent_messages.front());
        let failing = self.failing().map(|(message, _)| message);
        first.chain(failing).filter_map(|(_, bytes)| Some(DurableMessage::decode(bytes)?.since)).min()
    }
}

impl Inbox {
    /// Takes a message out of the queue, where it is usually the first, or finds it among the paused messages.
    fn take(&mut self, number: Number) -> Option<(Number, Bytes)> {
        match self.sent_messages.iter().position(|(other, _)| *other == number) {
            Some(at) => self.sent_messages.remove(at),
            None => self.failing.values_mut().find_map(|failing| failing.take(number)),
        }
    }

    /// Moves the messages at the front of the queue behind the failing message of their sender, if it has one.
    fn step_aside(&mut self) {
        while !self.failing.is_empty()
            && let Some(first) = self.sent_messages.front()
            && let Some(failing) = self.failing.get_mut(&Sender::of(first))
            && failing.sent_message.0 != first.0
        {
            failing.behind.extend(self.sent_messages.pop_front());
        }
    }
}

impl Failing {
    /// Returns the failing message if it has this number, or takes out one that waits behind it.
    fn take(&mut self, number: Number) -> Option<(Number, Bytes)> {
        if self.sent_message.0 == number {
            return Some(self.sent_message.clone());
        }
        let at = self.behind.iter().position(|(other, _)| *other == number)?;
        Some(self.behind.remove(at))
    }
}

impl Sender {
    fn of((number, bytes): &(Number, Bytes)) -> Self {
        match DurableMessage::decode(bytes) {
            Some(message) if !message.is_result() => Self::Entity(message.from.to_owned()),
            Some(_) | None => Self::Effect(*number),
        }
    }
}

fn record_fill(full: &mut BTreeMap<String, Fill>, id: &str, fill: Fill) {
    match (fill, full.get_mut(id)) {
        (Fill::Open, None) => {}
        (Fill::Open, Some(_)) => drop(full.remove(id)),
        (fill, Some(known)) => *known = fill,
        (fill, None) => drop(full.insert(id.to_owned(), fill)),
    }
}
