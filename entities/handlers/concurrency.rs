//! Limits the number of handlers that are in progress concurrently. Each kind of entity has a separate limit, called a
//! *lane*, for each type of work (calls, sent messages, reminders, timers). Slow handlers therefore delay only their
//! own lane.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use tumen_actors::overload::threads::Threads;
use tumen_core::SortedMap;

/// Number of calls to one kind that can run in a partition. Calls to further entities return `Overloaded`.
const CALLS_MAX: usize = 2048;
/// The limit for each other type of work. Further handlers start later.
const OTHERS_MAX: usize = 1024;
/// Number of calls in a partition that can wait for a thread. This equals the capacity of the partition's mailbox.
pub(crate) const WAITING_MAX: usize = 16_384;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    Call,
    SentMessage,
    Reminder,
    /// Timers and lifecycle hooks.
    Timer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lane {
    pub(crate) kind: &'static str,
    pub(crate) work: Work,
}

#[derive(Default)]
pub(crate) struct Lanes {
    loads: SortedMap<Lane, Load>,
    /// Number of handlers in all lanes. It lets most checks skip the lookup.
    running: usize,
}

#[derive(Default)]
struct Load {
    running: usize,
    /// Entities that are waiting for capacity in the lane, in order. Each has a sent message or an activation, and the
    /// limits on those bound this queue.
    parked: VecDeque<Arc<str>>,
    parked_ids: BTreeSet<Arc<str>>,
}

impl Lanes {
    pub(crate) fn enter(&mut self, lane: Lane) {
        self.running += 1;
        self.loads.entry(lane).or_default().running += 1;
    }

    pub(super) fn leave(&mut self, lane: Lane) {
        self.running -= 1;
        self.loads.entry(lane).or_default().running -= 1;
    }

    #[inline]
    pub(crate) fn is_full(&self, kind: &'static str, work: Work) -> bool {
        let limit = if work == Work::Call { CALLS_MAX } else { OTHERS_MAX };
        self.running >= limit
            && self.loads.get(&Lane { kind, work }).is_some_and(|load| load.running >= limit)
    }

    /// Returns whether a call may start. While the threads are saturated, calls that would otherwise wait in the
    /// mailbox wait here, so the limit is higher.
    #[inline]
    pub(crate) fn admits_call(&self, kind: &'static str, threads: &Threads) -> bool {
        !self.is_full(kind, Work::Call) || (threads.are_full() && self.running < WAITING_MAX)
    }

    /// Returns whether this many further calls could fill a lane.
    #[inline]
    pub(crate) const fn may_fill_with(&self, calls: usize) -> bool {
        self.running + calls > CALLS_MAX
    }

    /// The kinds whose reminder lane is full.
    pub(crate) fn crowded_kinds(&self) -> Vec<&'static str> {
        let lanes = self
            .loads
            .keys()
            .filter(|lane| lane.work == Work::Reminder && self.is_full(lane.kind, lane.work));
        lanes.map(|lane| lane.kind).collect()
    }

    /// Parks the entity and returns true if the lane is full. [`Self::release`] resumes the entity later.
    #[inline]
    pub(crate) fn park_if_full(&mut self, kind: &'static str, work: Work, id: &Arc<str>) -> bool {
        let is_full = self.is_full(kind, work);
        if is_full {
            let load = self.loads.entry(Lane { kind, work }).or_default();
            if load.parked_ids.insert(Arc::clone(id)) {
                load.parked.push_back(Arc::clone(id));
            }
        }
        is_full
    }

    /// Resumes as many parked entities as their lanes have capacity for.
    pub(crate) fn release(&mut self, mut resume: impl FnMut(Work, &str)) {
        for (lane, load) in &mut self.loads {
            let count = OTHERS_MAX.saturating_sub(load.running).min(load.parked.len());
            for id in load.parked.drain(..count) {
                load.parked_ids.remove(&id);
                resume(lane.work, &id);
            }
        }
    }
}
