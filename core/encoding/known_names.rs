//! The names that occurred in a value so far, in order.

use smallvec::SmallVec;

/// Names by position. Those of most messages need no allocation.
#[derive(Debug)]
pub(super) struct KnownNames<'a>(SmallVec<&'a str, 8>);

impl<'a> KnownNames<'a> {
    #[inline]
    pub(super) const fn new() -> Self {
        Self(SmallVec::new())
    }

    #[inline]
    pub(super) fn get(&self, at: usize) -> Option<&'a str> {
        self.0.get(at).copied()
    }

    #[inline]
    pub(super) fn push(&mut self, name: &'a str) {
        self.0.push(name);
    }

    /// Position of a name. The search starts at `expected`, because the fields of a struct always come in the same order.
    #[inline]
    pub(super) fn find(&self, name: &'a str, expected: usize) -> Option<usize> {
        // Equal literals have the same address, unless the compiler duplicated them.
        let same = |known: &&str| std::ptr::eq(*known, name);
        if self.0.get(expected).is_some_and(same) {
            return Some(expected);
        }
        self.0.iter().position(|known| std::ptr::eq(*known, name) || *known == name)
    }
}
