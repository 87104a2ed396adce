//! A list that grows at its end.

use std::fmt;
use std::ops::RangeBounds;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::sequence::Sequence;
use crate::error::Result;

/// A list inside an entity. See the [module](super) for an example.
///
/// # Errors
/// A method fails, and changes nothing, if an item can't be encoded or decoded, or if it exceeds a [limit](super#constants).
#[derive(Serialize, Deserialize)]
#[serde(transparent, bound = "T: Serialize + DeserializeOwned")]
pub struct List<T>(Sequence<T>);

impl<T> List<T> {
    /// Creates an empty list.
    pub fn new() -> Self {
        Self(Sequence::default())
    }

    /// Returns the number of items.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(lines: &tumen::collections::List<String>) -> Result<()> {
    /// let pages = lines.len().div_ceil(50);
    /// # Ok(()) }
    /// ```
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the list is empty.
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Keeps the first `len` items.
    pub fn truncate(&mut self, len: usize) -> Result<()> {
        self.0.retain(0..len.min(self.len()))
    }

    /// Removes all items, in constant time.
    pub fn clear(&mut self) {
        *self = Self::new();
    }
}

impl<T: Serialize + DeserializeOwned> List<T> {
    /// Adds an item at the end.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(lines: &mut tumen::collections::List<String>) -> Result<()> {
    /// lines.push(&"hello".to_owned())?; // stored when the handler succeeds
    /// # Ok(()) }
    /// ```
    pub fn push(&mut self, item: &T) -> Result<()> {
        self.0.push(item)
    }

    /// Removes the last item and returns it.
    pub async fn pop(&mut self) -> Result<Option<T>> {
        let last = self.len().saturating_sub(1);
        let item = self.0.get(last).await?;
        self.truncate(last).map(|()| item)
    }

    /// Returns the item with this index, or `None` if the list is shorter.
    pub async fn get(&self, index: usize) -> Result<Option<T>> {
        self.0.get(index).await
    }

    /// Replaces the item with this index, which must exist.
    pub async fn set(&mut self, index: usize, item: &T) -> Result<()> {
        self.0.set(index, item).await
    }

    /// Returns the items in a range of indexes. The range may reach beyond the end.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(lines: &tumen::collections::List<String>) -> Result<()> {
    /// let latest = lines.range(lines.len().saturating_sub(50)..).await?;
    /// # Ok(()) }
    /// ```
    pub async fn range(&self, range: impl RangeBounds<usize>) -> Result<Vec<T>> {
        self.0.range(range).await
    }
}

impl<T> Default for List<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> fmt::Debug for List<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.items.describe("List", f)
    }
}
