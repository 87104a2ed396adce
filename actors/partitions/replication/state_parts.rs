//! A serialised state whose parts stay where their workers wrote them. Joining them would double its memory.

use bytes::Bytes;

/// The bytes of a state snapshot, in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct StateParts(pub(crate) Vec<Bytes>);

impl StateParts {
    /// Length of all parts together, in bytes.
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    /// Returns the bytes in one piece. This copies them, unless there is only one part.
    pub(crate) fn join(&self) -> Bytes {
        match &self.0[..] {
            [only] => only.clone(),
            parts => parts.concat().into(),
        }
    }
}

impl From<Bytes> for StateParts {
    fn from(bytes: Bytes) -> Self {
        Self(vec![bytes])
    }
}
