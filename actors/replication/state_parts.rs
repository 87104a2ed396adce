//! A serialised state whose parts stay where their workers wrote them. Joining them would double its memory.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::table::Rows;

/// A state snapshot as a replica reads it.
#[derive(Clone)]
pub(crate) struct StateImage {
    pub(crate) bytes: Bytes,
    /// The table's rows that are not in the bytes, because they came from files or from a stream.
    pub(crate) rows: Option<Rows>,
}

/// The bytes of a state snapshot, in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct StateParts(pub(crate) Vec<Bytes>);

impl StateParts {
    /// Length of all parts together, in bytes.
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    /// Returns the bytes in chunks of this length, and the rest. Only a chunk from several parts is a copy.
    pub(crate) fn into_chunks(self, len: usize) -> impl Iterator<Item = Bytes> {
        let mut parts = VecDeque::from(self.0);
        std::iter::from_fn(move || {
            let mut chunk = Self::default();
            while let Some(part) = parts.front_mut()
                && chunk.len() < len
            {
                chunk.0.push(part.split_to(part.len().min(len - chunk.len())));
                parts.pop_front_if(|part| part.is_empty());
            }
            Some(chunk.join()).filter(|chunk| !chunk.is_empty())
        })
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

impl From<Bytes> for StateImage {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, rows: None }
    }
}
