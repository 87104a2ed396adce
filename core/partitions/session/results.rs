//! Replies of one session, by the numbers of their requests. They are added almost in order and removed in order, and
//! their numbers never differ by more than the session's window.

use std::collections::VecDeque;

use super::RecordedResult;

/// Minimum capacity that is always kept.
const ROOM_LEN: usize = 64;

/// Replies, sorted by number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RecordedResults(VecDeque<(u64, RecordedResult)>);

impl RecordedResults {
    #[inline]
    fn find(&self, number: u64) -> Result<usize, usize> {
        // Usually the number is the newest.
        match self.0.back() {
            Some((newest, _)) if *newest < number => Err(self.0.len()),
            _ => self.0.binary_search_by_key(&number, |(number, _)| *number),
        }
    }

    #[inline]
    pub(super) fn get(&self, number: u64) -> Option<&RecordedResult> {
        self.find(number).ok().map(|at| &self.0[at].1)
    }

    #[inline]
    pub(super) fn insert(&mut self, number: u64, result: RecordedResult) {
        match self.find(number) {
            Ok(at) => self.0[at].1 = result,
            Err(at) if at == self.0.len() => self.0.push_back((number, result)),
            Err(at) => self.0.insert(at, (number, result)),
        }
    }

    /// Removes the replies whose numbers are below `number`, and returns their length in bytes.
    pub(super) fn remove_below(&mut self, number: u64) -> usize {
        let (count, bytes) =
            self.below(number).fold((0, 0), |(count, bytes), result| (count + 1, bytes + result.bytes_len()));
        self.0.drain(..count);
        // Frees the memory that a burst of concurrent requests has left behind.
        if self.0.capacity() > ROOM_LEN && self.0.len() < self.0.capacity() / 4 {
            self.0.shrink_to(self.0.len() * 2);
        }
        bytes
    }

    pub(super) fn below(&self, number: u64) -> impl Iterator<Item = &RecordedResult> {
        self.0.iter().take_while(move |(it, _)| *it < number).map(|(_, result)| result)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(u64, RecordedResult)> {
        self.0.iter()
    }

    pub(super) fn into_list(self) -> Vec<(u64, RecordedResult)> {
        self.0.into()
    }
}

impl FromIterator<(u64, RecordedResult)> for RecordedResults {
    /// Accepts any order and duplicates. A later reply replaces an earlier one with the same number.
    fn from_iter<I: IntoIterator<Item = (u64, RecordedResult)>>(results: I) -> Self {
        let mut all = Self::default();
        results.into_iter().for_each(|(number, result)| all.insert(number, result));
        all
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::partitions::identity::LogPosition;

    fn result(n: u64) -> RecordedResult {
        RecordedResult::Replied {
            at: LogPosition::new(crate::ids::Epoch(1), n),
            reply: Ok(bytes::Bytes::new()).into(),
        }
    }

    #[test]
    fn unused_capacity_is_released() {
        let mut results: RecordedResults = (0..4096).map(|number| (number, result(number))).collect();
        assert!(results.0.capacity() >= 4096);
        results.remove_below(4090);
        assert!((6..=2 * ROOM_LEN).contains(&results.0.capacity()), "{}", results.0.capacity());
        assert_eq!(results.iter().count(), 6);
    }

    proptest! {
        #[test]
        fn they_are_as_in_a_sorted_map(steps in prop::collection::vec((0_u64..40, any::<bool>()), 1..200)) {
            let mut responses = RecordedResults::default();
            let mut map = BTreeMap::new();
            for (n, (number, forget)) in (0_u64..).zip(steps) {
                if forget {
                    let number = number / 4;
                    let removed = map.extract_if(..number, |_, _| true).count();
                    prop_assert_eq!(responses.remove_below(number), removed * result(0).bytes_len());
                } else {
                    responses.insert(number, result(n));
                    map.insert(number, result(n));
                }
                prop_assert_eq!(responses.get(number), map.get(&number));
                prop_assert_eq!(responses.below(number).count(), map.range(..number).count());
                let list: Vec<_> = map.clone().into_iter().collect();
                prop_assert_eq!(responses.clone().into_list(), &list[..]);
                prop_assert_eq!(list.into_iter().rev().collect::<RecordedResults>(), responses.clone());
            }
        }
    }
}
