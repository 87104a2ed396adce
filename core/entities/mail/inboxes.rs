//! The accepted letters of a partition by their receivers, and the pauses after a handler has failed.
//!
//! An entity takes its letters in order, so one that fails delays the later ones of that entity, and no others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::effect::{is_effect, queue_of};
use super::{Fill, Letter, Number};
use crate::backoff::Backoff;
use crate::partitions::refusal::Refusal;
use crate::{Moment, UnixMillis};

/// Pause after a failure.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(60));

/// The inboxes of the entities that have letters, at the end of a primary's log.
#[derive(Debug, Default)]
pub struct Inboxes {
    by_id: BTreeMap<Arc<str>, Inbox>,
    /// Entities whose first letter may begin, and that no ending handler will look at.
    ready: VecDeque<Arc<str>>,
    /// Effects that may begin.
    ready_effects: VecDeque<Arc<str>>,
    /// Each effect has an inbox of its own, so the limits apply to these sums.
    effect_queues: BTreeMap<String, Size>,
    /// Ends of the pauses.
    pauses: BTreeSet<(Moment, Arc<str>)>,
    full: BTreeMap<String, Fill>,
    count: usize,
    len: usize,
}

#[derive(Debug, Default)]
struct Size {
    count: usize,
    len: usize,
}

#[derive(Debug, Default)]
struct Inbox {
    id: Arc<str>,
    letters: VecDeque<(Number, Bytes)>,
    len: usize,
    is_in_ready: bool,
    /// True while its effect runs.
    is_running: bool,
    paused_until: Option<Moment>,
    failure: Option<Failure>,
}

/// The failures of an entity's first letter under this primary.
#[derive(Clone, Debug)]
pub struct Failure {
    /// Time of the first.
    pub since: Moment,
    /// Their number.
    pub count: u32,
    /// Reason of the last.
    pub why: String,
}

impl Inboxes {
    /// Adds a letter that was logged. Numbers must rise.
    pub fn push(&mut self, number: Number, letter: &Bytes) {
        let Some(Letter { to, .. }) = Letter::decode(letter) else { return };
        if !self.by_id.contains_key(to) {
            let id: Arc<str> = to.into();
            self.by_id.insert(Arc::clone(&id), Inbox { id, ..Inbox::default() });
            self.defer(to);
        }
        let Some(inbox) = self.by_id.get_mut(to) else { return };
        inbox.letters.push_back((number, letter.clone()));
        inbox.len += letter.len();
        self.len += letter.len();
        self.count += 1;
        record_fill(&mut self.full, to, Fill::of(inbox.letters.len(), inbox.len));
        if let Some(queue) = queue_of(to) {
            let size = self.effect_queues.entry(queue.to_owned()).or_default();
            size.count += 1;
            size.len += letter.len();
            record_fill(&mut self.full, queue, Fill::of(size.count, size.len));
        }
    }

    /// Removes a letter whose deletion was logged. The caller must go on with the next one, or [defer](Self::defer) it.
    pub fn remove(&mut self, id: &str, number: Number) {
        let Some(inbox) = self.by_id.get_mut(id) else { return };
        let at = inbox.letters.binary_search_by_key(&number, |(number, _)| *number);
        let Some((_, letter)) = at.ok().and_then(|at| inbox.letters.remove(at)) else { return };
        inbox.len -= letter.len();
        self.len -= letter.len();
        self.count -= 1;
        inbox.failure = None;
        inbox.end_pause(&mut self.pauses);
        inbox.is_running = false;
        record_fill(&mut self.full, id, Fill::of(inbox.letters.len(), inbox.len));
        if let Some(queue) = queue_of(id)
            && let Some(size) = self.effect_queues.get_mut(queue)
        {
            size.count -= 1;
            size.len -= letter.len();
            record_fill(&mut self.full, queue, Fill::of(size.count, size.len));
        }
        if inbox.letters.is_empty() {
            self.by_id.remove(id);
        }
    }

    /// The first letter of an entity could begin, but has to wait. [`Self::take_ready`] returns the entity again.
    pub fn defer(&mut self, id: &str) {
        if let Some(inbox) = self.by_id.get_mut(id).filter(|inbox| !inbox.is_in_ready) {
            inbox.is_in_ready = true;
            let ready = if is_effect(id) { &mut self.ready_effects } else { &mut self.ready };
            ready.push_back(Arc::clone(&inbox.id));
        }
    }

    /// The entities that [`Self::take_ready`] returns next.
    pub fn ready(&self) -> impl Iterator<Item = &str> + Clone {
        self.ready.iter().map(|id| &**id)
    }

    /// Takes out the next entity whose first letter may begin.
    pub fn take_ready(&mut self) -> Option<Arc<str>> {
        let id = self.ready.pop_front()?;
        self.by_id.get_mut(&id).into_iter().for_each(|inbox| inbox.is_in_ready = false);
        Some(id)
    }

    /// Takes out the next effect that may begin.
    pub fn take_ready_effect(&mut self) -> Option<Arc<str>> {
        let id = self.ready_effects.pop_front()?;
        self.by_id.get_mut(&id).into_iter().for_each(|inbox| inbox.is_in_ready = false);
        Some(id)
    }

    /// Records whether an effect runs.
    pub fn set_running(&mut self, id: &str, is_running: bool) {
        self.by_id.get_mut(id).into_iter().for_each(|inbox| inbox.is_running = is_running);
    }

    /// True if this is an effect that runs.
    pub fn is_running(&self, id: &str) -> bool {
        self.by_id.get(id).is_some_and(|inbox| inbox.is_running)
    }

    /// The first letter of an entity has failed, and pauses.
    pub fn handle_failed(&mut self, now: Moment, id: &str, why: String) -> Option<&Failure> {
        let inbox = self.by_id.get_mut(id)?;
        let (since, count) =
            inbox.failure.as_ref().map_or((now, 0), |failure| (failure.since, failure.count));
        // Time in which the message waited for room doesn't count against it.
        let lacks_room = |why: &str| Refusal::parse(why) == Some(Refusal::NodeFull);
        let has_waited = inbox.failure.as_ref().is_some_and(|failure| lacks_room(&failure.why));
        let since = if has_waited && !lacks_room(&why) { now } else { since };
        let count = count.saturating_add(1);
        let until = now + PAUSE.after(count);
        inbox.failure = Some(Failure { since, count, why });
        self.pause(id, until);
        self.by_id.get(id)?.failure.as_ref()
    }

    /// Lets the letters of an entity wait until this time. It replaces a former pause.
    pub fn pause(&mut self, id: &str, until: Moment) {
        let Some(inbox) = self.by_id.get_mut(id) else { return };
        inbox.end_pause(&mut self.pauses);
        inbox.paused_until = Some(until);
        self.pauses.insert((until, Arc::clone(&inbox.id)));
    }

    /// Ends the pauses that are over.
    pub fn handle_time(&mut self, now: Moment) {
        while let Some((_, id)) = self.pauses.first().filter(|(until, _)| *until <= now).cloned() {
            self.resume(&id);
        }
    }

    /// Ends the pause of an entity.
    pub fn resume(&mut self, id: &str) {
        self.by_id.get_mut(id).into_iter().for_each(|inbox| inbox.end_pause(&mut self.pauses));
        self.defer(id);
    }

    /// The letter that an entity takes next, unless it pauses or is an effect that runs.
    #[inline]
    pub fn next_of(&self, id: &str) -> Option<&(Number, Bytes)> {
        self.by_id.get(id).filter(|inbox| inbox.paused_until.is_none() && !inbox.is_running)?.letters.front()
    }

    /// Number of an entity's letters.
    pub fn count_of(&self, id: &str) -> usize {
        self.by_id.get(id).map_or(0, |inbox| inbox.letters.len())
    }

    /// The first letters that have failed.
    pub fn failing(&self) -> impl Iterator<Item = (&(Number, Bytes), &Failure)> {
        self.by_id.values().filter_map(|inbox| Some((inbox.letters.front()?, inbox.failure.as_ref()?)))
    }

    /// True if [`Self::take_ready`] returns an entity.
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// End of the first pause.
    pub fn next_at(&self) -> Option<Moment> {
        self.pauses.first().map(|(until, _)| *until)
    }

    /// The entities whose inboxes are not [`Fill::Open`].
    pub const fn full(&self) -> &BTreeMap<String, Fill> {
        &self.full
    }

    /// Number of letters, and their length in bytes.
    pub const fn size(&self) -> (usize, usize) {
        (self.count, self.len)
    }

    /// Time since which the first letter of an entity has waited longest. The first attempt of an effect is no wait.
    pub fn oldest(&self) -> Option<UnixMillis> {
        let waiting = self.by_id.values().filter(|inbox| !inbox.is_running || inbox.failure.is_some());
        waiting.filter_map(|inbox| Some(Letter::decode(&inbox.letters.front()?.1)?.since)).min()
    }
}

impl Inbox {
    fn end_pause(&mut self, pauses: &mut BTreeSet<(Moment, Arc<str>)>) {
        if let Some(until) = self.paused_until.take() {
            pauses.remove(&(until, Arc::clone(&self.id)));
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
