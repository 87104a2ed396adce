//! Requests that wait for a response, each with a deadline.

use crate::time::MonotonicTime;

/// Resolution of [`PendingRequests`]'s deadlines, as a power of two in nanoseconds (8.4 ms).
const TICK_BITS: u32 = 23;
/// Number of ticks of the wheel. One turn takes 4.3 s, and later deadlines are skipped once a turn.
const WHEEL_TICKS: usize = 512;
const NO_SLOT: u32 = u32::MAX;

/// Requests that wait for a response, each with a deadline. They are stored in a slab, and linked into the lists of a
/// timer wheel.
///
/// Adding, taking or expiring a request takes constant time. Memory is bounded by the largest number that ever waited
/// together. Until [`Self::drain`] numbers are never reused, so a late response finds no request.
#[derive(Debug)]
pub struct PendingRequests<T> {
    slots: Vec<Slot<T>>,
    free: u32,
    len: usize,
    wheel: Vec<u32>,
    current_tick: u64,
}

#[derive(Debug)]
struct Slot<T> {
    value: Option<T>,
    generation: u32,
    due: u64,
    previous: u32,
    next: u32,
}

impl<T> Default for PendingRequests<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> PendingRequests<T> {
    /// Creates an empty set of requests.
    pub fn new() -> Self {
        Self { slots: Vec::new(), free: NO_SLOT, len: 0, wheel: vec![NO_SLOT; WHEEL_TICKS], current_tick: 0 }
    }

    /// Number of waiting requests.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns whether no request waits.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds a request that waits until `due`, and returns its number. It never waits less, and at most two ticks (17 ms)
    /// longer.
    ///
    /// # Panics
    /// If more than four billion requests wait together.
    pub fn insert(&mut self, value: T, due: MonotonicTime) -> u64 {
        // A tick is over when the next one begins. No deadline lies in a tick that the wheel has already passed.
        let due = ((due.as_nanos() >> TICK_BITS) + 1).max(self.current_tick + 1);
        let index = if self.free == NO_SLOT {
            let index = u32::try_from(self.slots.len()).expect("fewer than four billion wait");
            self.slots.push(Slot { value: None, generation: 0, due: 0, previous: NO_SLOT, next: NO_SLOT });
            index
        } else {
            let index = self.free;
            self.free = self.slots[index as usize].next;
            index
        };
        let head = std::mem::replace(&mut self.wheel[Self::bucket(due)], index);
        if head != NO_SLOT {
            self.slots[head as usize].previous = index;
        }
        let slot = &mut self.slots[index as usize];
        slot.value = Some(value);
        slot.due = due;
        slot.previous = NO_SLOT;
        slot.next = head;
        self.len += 1;
        u64::from(slot.generation) << 32 | u64::from(index)
    }

    /// Removes the request with this number and returns it, if it still waits.
    pub fn take(&mut self, id: u64) -> Option<T> {
        let index = id as u32;
        let slot = self.slots.get(index as usize)?;
        if u64::from(slot.generation) != id >> 32 || slot.value.is_none() {
            return None;
        }
        self.remove(index)
    }

    /// Removes and returns the requests that `is_selected` accepts. Their late replies find no request.
    pub fn take_if(&mut self, is_selected: impl Fn(&T) -> bool) -> Vec<T> {
        let mut taken = Vec::new();
        for index in 0..self.slots.len() {
            if self.slots[index].value.as_ref().is_some_and(&is_selected) {
                taken.extend(self.remove(index as u32));
            }
        }
        taken
    }

    /// Removes all requests whose deadline has passed, and appends them to `expired`.
    pub fn expire(&mut self, now: MonotonicTime, expired: &mut Vec<T>) {
        let now = now.as_nanos() >> TICK_BITS;
        if now <= self.current_tick {
            return;
        }
        // After a long pause, one turn of the wheel visits all requests.
        let first = (self.current_tick + 1).max(now.saturating_sub(WHEEL_TICKS as u64 - 1));
        self.current_tick = now;
        for tick in first..=now {
            let mut at = self.wheel[Self::bucket(tick)];
            while at != NO_SLOT {
                let slot = &self.slots[at as usize];
                let next = slot.next;
                if slot.due <= now {
                    expired.extend(self.remove(at));
                }
                at = next;
            }
        }
    }

    /// Removes and returns all requests. Their numbers are used again afterwards.
    pub fn drain(&mut self) -> Vec<T> {
        let all = self.slots.iter_mut().filter_map(|slot| slot.value.take()).collect();
        *self = Self { current_tick: self.current_tick, ..Self::new() };
        all
    }

    /// Time at which to call [`PendingRequests::expire`] again, at most a tick after the first deadline. `None` if no
    /// request waits.
    pub fn next_due(&self) -> Option<MonotonicTime> {
        if self.is_empty() {
            return None;
        }
        let ticks = self.current_tick + 1..=self.current_tick + WHEEL_TICKS as u64;
        let tick = ticks.into_iter().find(|tick| self.wheel[Self::bucket(*tick)] != NO_SLOT)?;
        Some(MonotonicTime::from_nanos(tick << TICK_BITS))
    }

    fn remove(&mut self, index: u32) -> Option<T> {
        let slot = &mut self.slots[index as usize];
        let value = slot.value.take();
        let previous = slot.previous;
        let next = slot.next;
        let due = slot.due;
        slot.generation = slot.generation.wrapping_add(1);
        slot.next = self.free;
        self.free = index;
        self.len -= 1;
        if previous == NO_SLOT {
            self.wheel[Self::bucket(due)] = next;
        } else {
            self.slots[previous as usize].next = next;
        }
        if next != NO_SLOT {
            self.slots[next as usize].previous = previous;
        }
        value
    }

    const fn bucket(tick: u64) -> usize {
        tick as usize % WHEEL_TICKS
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    const TICK: Duration = Duration::from_nanos(1 << TICK_BITS);

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    #[test]
    fn a_late_reply_finds_no_request() {
        let mut pending = PendingRequests::new();
        let first = pending.insert("first", at(10));
        let mut expired = Vec::new();
        pending.expire(at(100), &mut expired);
        assert_eq!(expired, ["first"]);
        let second = pending.insert("second", at(200));
        assert_ne!(first, second);
        assert_eq!(pending.take(first), None);
        assert_eq!(pending.take(second), Some("second"));
        assert_eq!(pending.take(second), None);
        assert_eq!(pending.next_due(), None);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Insert(u64),
        Take(usize),
        TakeMultiplesOf(u32),
        Pass(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (0_u64..20_000).prop_map(Step::Insert),
            any::<usize>().prop_map(Step::Take),
            (1_u32..30).prop_map(Step::TakeMultiplesOf),
            prop_oneof![0_u64..50, 0_u64..10_000].prop_map(Step::Pass),
        ]
    }

    proptest! {
        #[test]
        fn every_request_leaves_once_by_reply_or_by_deadline(steps in proptest::collection::vec(step(), 1..300)) {
            let mut pending = PendingRequests::new();
            let mut model: BTreeMap<u64, (u32, MonotonicTime)> = BTreeMap::new();
            let mut now = at(3_600_000);
            let mut next = 0_u32;
            for step in steps {
                match step {
                    Step::Insert(wait) => {
                        let due = now + Duration::from_millis(wait);
                        let id = pending.insert(next, due);
                        prop_assert!(model.insert(id, (next, due)).is_none());
                        next += 1;
                    }
                    Step::Take(which) => {
                        let Some(id) = model.keys().nth(which % model.len().max(1)).copied() else { continue };
                        let (value, _) = model.remove(&id).unwrap();
                        prop_assert_eq!(pending.take(id), Some(value));
                    }
                    Step::TakeMultiplesOf(divisor) => {
                        let taken = pending.take_if(|value| value % divisor == 0);
                        let wanted: Vec<_> = model.extract_if(.., |_, (value, _)| *value % divisor == 0).collect();
                        prop_assert_eq!(taken.len(), wanted.len());
                        for (id, (value, _)) in wanted {
                            prop_assert!(taken.contains(&value));
                            prop_assert_eq!(pending.take(id), None);
                        }
                    }
                    Step::Pass(millis) => {
                        now += Duration::from_millis(millis);
                        if pending.next_due().is_some_and(|due| due > now) {
                            prop_assert!(model.values().all(|(_, due)| *due + TICK * 2 > now), "woken too late");
                        }
                        let mut expired = Vec::new();
                        pending.expire(now, &mut expired);
                        for value in expired {
                            let id = *model.iter().find(|(_, (v, _))| *v == value).unwrap().0;
                            let (_, due) = model.remove(&id).unwrap();
                            prop_assert!(due <= now, "expired too early");
                        }
                        prop_assert!(model.values().all(|(_, due)| *due + TICK * 2 > now), "expired too late");
                    }
                }
                prop_assert_eq!(pending.len(), model.len());
                prop_assert_eq!(pending.next_due().is_none(), model.is_empty());
            }
            let mut left = pending.drain();
            left.sort_unstable();
            let mut wanted: Vec<_> = model.values().map(|(value, _)| *value).collect();
            wanted.sort_unstable();
            prop_assert_eq!(left, wanted);
        }
    }
}
