//! A subscriber's queue. It is bounded, and has a policy for overflow.

use std::collections::VecDeque;

/// What happens when a subscriber is too slow and its queue overflows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Overflow {
    /// The oldest item is dropped and counted. The subscriber receives the number of missed items.
    #[default]
    DropOldest,
    /// The queue closes. The subscriber receives the remaining items, followed by the end of the stream.
    Close,
}

/// Result of adding an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PushOutcome {
    /// The item is in the queue.
    Stored,
    /// The item is in the queue, and the oldest one was dropped.
    DroppedOldest,
    /// The item was dropped, because the queue is closed.
    Closed,
}

/// A bounded queue.
#[derive(Clone, Debug)]
pub struct Queue<T> {
    items: VecDeque<T>,
    len_max: usize,
    overflow: Overflow,
    missed: u64,
    closed: bool,
}

impl<T> Queue<T> {
    /// Creates an empty queue of at most `len_max` items. A maximum of 0 counts as 1.
    pub fn new(len_max: usize, overflow: Overflow) -> Self {
        Self { items: VecDeque::new(), len_max: len_max.max(1), overflow, missed: 0, closed: false }
    }

    /// Adds an item at the end.
    pub fn push(&mut self, item: T) -> PushOutcome {
        if self.closed {
            return PushOutcome::Closed;
        }
        let full = self.items.len() == self.len_max;
        if full && self.overflow == Overflow::Close {
            self.closed = true;
            return PushOutcome::Closed;
        }
        if full {
            self.items.pop_front();
            self.missed += 1;
        }
        self.items.push_back(item);
        if full { PushOutcome::DroppedOldest } else { PushOutcome::Stored }
    }

    /// Returns the number of items that were dropped since the last call. They came before all items that wait now.
    pub fn take_missed(&mut self) -> u64 {
        std::mem::take(&mut self.missed)
    }

    /// Removes and returns the oldest item.
    pub fn pop(&mut self) -> Option<T> {
        self.items.pop_front()
    }

    /// Closes the queue, so that it accepts no further items.
    pub fn close(&mut self) {
        self.closed = true;
    }

    /// Returns whether the queue is closed.
    pub const fn is_closed(&self) -> bool {
        self.closed
    }

    /// Number of waiting items.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Returns whether no item waits.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_makes_room_and_is_counted() {
        let mut queue = Queue::new(2, Overflow::DropOldest);
        assert_eq!(
            [1, 2, 3, 4].map(|item| queue.push(item)),
            [
                PushOutcome::Stored,
                PushOutcome::Stored,
                PushOutcome::DroppedOldest,
                PushOutcome::DroppedOldest
            ]
        );
        assert_eq!((queue.take_missed(), queue.take_missed()), (2, 0));
        assert_eq!((queue.pop(), queue.pop(), queue.pop()), (Some(3), Some(4), None));
    }

    #[test]
    fn a_queue_that_closes_keeps_what_it_has() {
        let mut queue = Queue::new(1, Overflow::Close);
        assert_eq!([1, 2].map(|item| queue.push(item)), [PushOutcome::Stored, PushOutcome::Closed]);
        assert_eq!(queue.pop(), Some(1));
        assert_eq!(queue.push(3), PushOutcome::Closed);
        assert!(queue.is_empty() && queue.is_closed());
    }
}
