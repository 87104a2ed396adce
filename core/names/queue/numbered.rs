//! A map for items whose numbers rise by one, and that mostly leave in their order. That case needs no search.

use std::collections::VecDeque;

/// Number of slots that are kept without a use.
const SPARE: usize = 1024;

/// Items by their numbers, which begin with 1.
#[derive(Debug)]
pub(super) struct Numbered<T> {
    /// Sorted. The first one has an item.
    slots: VecDeque<(u64, Option<T>)>,
    len: usize,
    last_number: u64,
}

impl<T> Numbered<T> {
    pub(super) const fn new() -> Self {
        Self { slots: VecDeque::new(), len: 0, last_number: 0 }
    }

    /// Adds an item, and returns its number.
    #[inline]
    pub(super) fn push(&mut self, item: T) -> u64 {
        self.len += 1;
        self.last_number += 1;
        self.slots.push_back((self.last_number, Some(item)));
        self.last_number
    }

    #[inline]
    pub(super) fn remove(&mut self, number: u64) -> Option<T> {
        let at = self.find(number)?;
        let item = self.slots[at].1.take()?;
        self.len -= 1;

        while self.slots.front().is_some_and(|(_, item)| item.is_none()) {
            self.slots.pop_front();
        }
        // One item that stays would otherwise keep the slots of all later ones.
        if self.slots.len() > 2 * self.len + SPARE {
            self.slots.retain(|(_, item)| item.is_some());
        }
        if self.len == 0 {
            self.slots.shrink_to(SPARE);
        }
        Some(item)
    }

    #[inline]
    pub(super) fn get(&self, number: u64) -> Option<&T> {
        self.slots[self.find(number)?].1.as_ref()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns all items in their order.
    pub(super) fn into_items(self) -> impl Iterator<Item = (u64, T)> {
        self.slots.into_iter().filter_map(|(number, item)| Some((number, item?)))
    }

    #[inline]
    fn find(&self, number: u64) -> Option<usize> {
        let later = self.last_number.checked_sub(number)? as usize;
        match self.slots.len().checked_sub(later + 1) {
            Some(at) if self.slots[at].0 == number => Some(at),
            _ => self.slots.binary_search_by_key(&number, |(number, _)| *number).ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_that_stay_keep_few_slots() {
        let mut items = Numbered::new();
        for number in 1..=10_000 {
            assert_eq!(items.push(number), number);
            if number % 1000 != 1 {
                assert_eq!(items.remove(number), Some(number));
            }
        }

        assert!(items.slots.len() <= SPARE + 20);
        for number in 0..=10_001 {
            assert_eq!(items.remove(number).is_some(), number % 1000 == 1 && number < 10_000);
        }
        assert!(items.is_empty());
    }
}
