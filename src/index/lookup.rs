//! A lookup and its results.

use std::fmt;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use tumen_core::entities::KEY_LEN_MAX;
use tumen_core::entities::indexes::requests::{Find, Findings, RowRange, Wanted};

use super::{Cursor, IndexInfo, PAGE_LEN_MAX, PartType, VALUE_LEN_MAX};
use crate::entity::EntityMethods;
use crate::error::{Error, Result};
use crate::node::Node;

/// Number of results in a page without a [limit](Lookup::limit).
pub const PAGE_LEN_DEFAULT: usize = 100;
/// Length of the part of a bound that can decide about a row, in bytes.
const BOUND_LEN_MAX: usize = VALUE_LEN_MAX + KEY_LEN_MAX + 1;

/// Takes a value with these parts from the beginning of a row.
type ReadValue<V> = fn(&[PartType], &mut &[u8]) -> Option<V>;

/// A search in an index. Await it to get a [`Page`], or call [`count`](Self::count), [`stream`](Self::stream)
/// or [`query`](Self::query).
///
/// Results are sorted by value, and then by key. An entity appears once for each of its matching values. If
/// an entity's value changes during a lookup or between two pages, the entity may appear with the old value,
/// the new value, both or neither. A count and a stream don't show [`Page::is_checked`], so read a page first if you need that.
///
/// ```no_run
/// # async fn print(lookup: tumen::index::Lookup<u64>) -> tumen::Result<()> {
/// let first = lookup.clone().limit(50).await?;
/// if let Some(cursor) = first.next {
///     let second = lookup.limit(50).after(cursor).await?;
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// A lookup never returns the results of only some partitions.
///
/// - If a partition doesn't respond, the lookup fails in the same way as [`Node::call`].
/// - [`Error::IndexNotReady`]: the index is being built, or the nodes have different versions of the index.
/// - [`Error::BadLookup`]: the limit or the cursor is invalid.
#[derive(Clone)]
#[must_use = "a lookup does nothing until it is awaited"]
pub struct Lookup<V> {
    pub(crate) request: Request,
    read_value: ReadValue<V>,
}

/// The part of a lookup that doesn't depend on its type.
#[derive(Clone)]
pub(crate) struct Request {
    pub(super) node: Node,
    pub(super) kind: &'static str,
    pub(super) index: IndexInfo,
    range: RowRange,
    pub(super) limit: Option<usize>,
    is_descending: bool,
    after: Option<Cursor>,
}

/// One page of the results of a [`Lookup`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page<V> {
    /// The results, in order.
    pub found: Vec<Found<V>>,
    /// The cursor to pass to [`Lookup::after`] for the next page, or `None` if this is the last page.
    pub next: Option<Cursor>,
    /// False while the indexes are compared with a new build of your program, which takes more than 2 s for a large kind. If
    /// that build has changed a helper of the index function, the page may omit entities.
    pub is_checked: bool,
}

/// A [`Page`] before its values are read.
pub(super) struct Rows {
    pub(super) rows: Vec<Bytes>,
    pub(super) next: Option<Cursor>,
    pub(super) is_checked: bool,
}

/// An entity that a [`Lookup`] has found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Found<V> {
    /// The entity's key.
    pub key: String,
    /// The entity's value that matched.
    pub value: V,
}

impl Node {
    /// Returns the lookups for an entity kind. There is one `by_…` method for each
    /// [`#[index]`](crate::index).
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)]
    /// # struct Invoice(u64);
    /// # #[tumen::entity("invoice")]
    /// # impl Invoice { #[index] fn due(&self) -> u64 { self.0 } }
    /// # async fn report(node: &Node, now: u64) -> Result<()> {
    /// let overdue = node.find::<Invoice>().by_due(..now).limit(50).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn find<E: EntityMethods>(&self) -> E::Methods<Self> {
        E::methods(self.clone())
    }
}

impl<V: Send + 'static> Lookup<V> {
    pub(super) fn new(
        node: &Node,
        kind: &'static str,
        index: IndexInfo,
        range: RowRange,
        read_value: ReadValue<V>,
    ) -> Self {
        let request = Request {
            node: node.clone(),
            kind,
            index,
            range,
            limit: None,
            is_descending: false,
            after: None,
        };
        Self { request, read_value }
    }

    /// Sets the maximum number of results. For a page, the limit must be between 1 and [`PAGE_LEN_MAX`], and
    /// defaults to [`PAGE_LEN_DEFAULT`].
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(overdue: tumen::index::Lookup<u64>) -> Result<()> {
    /// let oldest = overdue.limit(50).await?;
    /// # Ok(()) }
    /// ```
    pub const fn limit(mut self, limit: usize) -> Self {
        self.request.limit = Some(limit);
        self
    }

    /// Returns the results in descending order, starting with the greatest value.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(overdue: tumen::index::Lookup<u64>) -> Result<()> {
    /// let newest = overdue.descending().limit(50).await?;
    /// # Ok(()) }
    /// ```
    pub const fn descending(mut self) -> Self {
        self.request.is_descending = true;
        self
    }

    /// Continues after the page that returned this cursor. With `None`, the lookup starts at the first
    /// result.
    pub fn after(mut self, cursor: impl Into<Option<Cursor>>) -> Self {
        self.request.after = cursor.into();
        self
    }

    /// Counts all results, ignoring the limit. The primaries read every matching row, and must finish within
    /// the deadline of a single call.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(overdue: tumen::index::Lookup<u64>) -> Result<()> {
    /// println!("{} invoices are overdue", overdue.count().await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`Lookup`].
    pub async fn count(self) -> Result<u64> {
        Ok(self.request.send(Wanted::Count).await?.count)
    }

    /// Returns all results, or as many as the limit allows. The stream reads a page at a time, and ends after an error.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(overdue: tumen::index::Lookup<u64>) -> Result<()> {
    /// use futures_util::TryStreamExt;
    ///
    /// let mut all = overdue.stream();
    /// while let Some(found) = all.try_next().await? {
    ///     println!("{} was due at {}", found.key, found.value);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn stream(self) -> BoxStream<'static, Result<Found<V>>> {
        let limit = self.request.limit.unwrap_or(usize::MAX);
        let pages = stream::try_unfold(Some(self.limit(limit.min(PAGE_LEN_MAX))), |lookup| async move {
            let Some(lookup) = lookup else { return Ok::<_, Error>(None) };
            let Page { found, next, .. } = lookup.page().await?;
            Ok(Some((stream::iter(found).map(Ok), next.map(|cursor| lookup.after(cursor)))))
        });
        pages.try_flatten().take(limit).boxed()
    }

    async fn page(&self) -> Result<Page<V>> {
        let Rows { rows, next, is_checked } = self.request.rows().await?;
        let mut found = Vec::with_capacity(rows.len());
        for row in &rows {
            found.push(self.read(row)?);
        }
        Ok(Page { found, next, is_checked })
    }

    pub(crate) fn read(&self, mut row: &[u8]) -> Result<Found<V>> {
        let value = (self.read_value)(self.request.index.parts, &mut row);
        match (value, std::str::from_utf8(row)) {
            (Some(value), Ok(key)) => Ok(Found { key: key.to_owned(), value }),
            _ => Err(self.request.unreadable_row()),
        }
    }
}

impl<V: Send + 'static> IntoFuture for Lookup<V> {
    type Output = Result<Page<V>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.page().await })
    }
}

impl Request {
    pub(super) async fn rows(&self) -> Result<Rows> {
        let limit = self.limit.unwrap_or(PAGE_LEN_DEFAULT);
        if !(1..=PAGE_LEN_MAX).contains(&limit) {
            return Err(Error::BadLookup(format!(
                "the limit is {limit}, but a page has 1 to {PAGE_LEN_MAX} results"
            )));
        }

        // One more row shows whether another page follows.
        let wanted = Wanted::Rows { limit: limit as u32 + 1, is_descending: self.is_descending };
        let Findings { mut rows, unchecked, .. } = self.send(wanted).await?;
        let next = (rows.len() > limit).then(|| self.cursor_at(&rows[limit - 1]));
        rows.truncate(limit);
        Ok(Rows { rows, next, is_checked: unchecked == 0 })
    }

    pub(crate) async fn send(&self, wanted: Wanted) -> Result<Findings> {
        let index = self.index.fingerprint;
        let mut range = self.range.clone();
        if let Some(cursor) = &self.after {
            if cursor.index != index {
                let reason = "the cursor belongs to another index, or to another version of it; begin at the first page";
                return Err(Error::BadLookup(reason.into()));
            }
            range.continue_after(&cursor.row, self.is_descending);
        }
        range.start.truncate(BOUND_LEN_MAX);
        range.end.truncate(BOUND_LEN_MAX);

        let client = self.node.index_client();
        let findings = client.find(&Find { index, range, wanted }, client.call_deadline()).await?;
        match findings.rejection() {
            Some(reason) => Err(self.not_ready(&reason)),
            None => Ok(findings),
        }
    }

    pub(super) fn cursor_at(&self, row: &[u8]) -> Cursor {
        Cursor { index: self.index.fingerprint, row: row.to_vec() }
    }

    pub(super) fn unreadable_row(&self) -> Error {
        self.not_ready(
            "it has a value that this program's type lacks, such as a new variant; finish the deploy, or give it a new version",
        )
    }

    pub(super) fn not_ready(&self, err: &str) -> Error {
        Error::IndexNotReady(format!("the index {:?} of {} is not ready: {err}", self.index.name, self.kind))
    }
}

impl<V> Page<V> {
    /// The keys of the entities, in order.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.found.iter().map(|found| found.key.as_str())
    }
}

impl<V> IntoIterator for Page<V> {
    type Item = Found<V>;
    type IntoIter = std::vec::IntoIter<Found<V>>;

    fn into_iter(self) -> Self::IntoIter {
        self.found.into_iter()
    }
}

impl<V> fmt::Debug for Lookup<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Lookup({} by {})", self.request.kind, self.request.index.name)
    }
}
