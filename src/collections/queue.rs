//! A queue: items leave in the order in which they came.

use std::fmt;
use std::ops::RangeBounds;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::sequence::Sequence;
use crate::error::Result;

/// A queue inside an entity. It is stored like a [`List`](super::List), so a field can change from one to the other.
///
/// # Errors
/// A method fails, and changes nothing, if an item can't be encoded or decoded, or if it exceeds a [limit](super#constants).
#[derive(Serialize, Deserialize)]
#[serde(transparent, bound = "T: Serialize + DeserializeOwned")]
pub struct Queue<T>(Sequence<T>);

impl<T> Queue<T> {
    /// Creates an empty queue.
    pub fn new() -> Self {
        Self(Sequence::default())
    }

    /// Returns the number of items.
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the queue is empty.
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes up to `count` of the oldest items without reading them, even if they can't be read.
    pub fn discard(&mut self, count: usize) -> Result<()> {
        self.0.retain(count.min(self.len())..self.len())
    }

    /// Removes all items, in constant time.
    pub fn clear(&mut self) {
        *self = Self::new();
    }
}

impl<T: Serialize + DeserializeOwned> Queue<T> {
    /// Adds an item at the end.
    pub fn push(&mut self, item: &T) -> Result<()> {
        self.0.push(item)
    }

    /// Removes the oldest item and returns it.
    pub async fn pop(&mut self) -> Result<Option<T>> {
        let item = self.0.get(0).await?;
        self.discard(1).map(|()| item)
    }

    /// Returns the oldest item.
    pub async fn peek(&self) -> Result<Option<T>> {
        self.0.get(0).await
    }

    /// Returns the items in a range of positions, where 0 is the oldest item. The range may extend beyond the
    /// end of the queue.
    pub async fn range(&self, range: impl RangeBounds<usize>) -> Result<Vec<T>> {
        self.0.range(range).await
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> fmt::Debug for Queue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.items.describe("Queue", f)
    }
}
