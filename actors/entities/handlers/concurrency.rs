//! Limits the handlers that wait at the same time. Each kind of entity has a lane for each sort of work, so that slow handlers
//! delay only their own lane.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use tumen_core::SortedMap;

use crate::overload::threads::Threads;

/// Number of calls to one kind that can run in a partition. Calls to further entities return `Overloaded`.
const CALLS_MAX: usize = 2048;
/// The same for each other sort of work. Further ones begin later.
const OTHERS_MAX: usize = 1024;
/// Number of calls in a partition that can wait for a thread. Its mailbox would hold as many.
pub(crate) const WAITING_MAX: usize = 16_384;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    Call,
    Letter,
    Reminder,
    /// Also hooks.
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
    /// Number of handlers in all lanes. It spares most checks the lookup.
    running: usize,
}

#[derive(Default)]
struct Load {
    running: usize,
    /// Entities that wait for room, in order. Each has a letter or an activation, whose limits bound this queue.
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

    /// Returns whether a call may begin. While the threads are full, calls wait here that would otherwise wait in the mailbox.
    #[inline]
    pub(crate) fn admits_call(&self, kind: &'static str, threads: &Threads) -> bool {
        !self.is_full(kind, Work::Call) || (threads.are_full() && self.running < WAITING_MAX)
    }

    /// Returns whether this many further calls could fill a lane.
    #[inline]
    pub(crate) const fn may_fill_with(&self, calls: usize) -> bool {
        self.running + calls > CALLS_MAX
    }

    /// The kinds that can begin no reminder.
    pub(crate) fn crowded_kinds(&self) -> Vec<&'static str> {
        let lanes = self
            .loads
            .keys()
            .filter(|lane| lane.work == Work::Reminder && self.is_full(lane.kind, lane.work));
        lanes.map(|lane| lane.kind).collect()
    }

    /// Returns whether the lane is full. [`Self::release`] then names this entity later.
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

    /// Takes out as many parked entities as their lanes have room for.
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
