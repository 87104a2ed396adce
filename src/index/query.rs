//! A lookup that also runs a query of each entity, and its results.

use std::fmt;
use std::marker::PhantomData;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use tumen_core::encoding::Encoding;

use super::asking::{EncodedQuery, Replies};
use super::{Cursor, Found, Lookup, PAGE_LEN_MAX};
use crate::entity::{Entity, EntityAsyncQuery, EntityMethods};
use crate::error::{Error, Result};
use crate::message::{Message, NamedMessage, named_body};
use crate::node::{ReplyBody, read_named_reply};

/// A [`Lookup`] combined with a query that returns `R` or fails with `E`. Await it to get a [`QueryPage`], or
/// call [`stream`](Self::stream).
///
/// Each query runs on its entity's primary, without activating the entity. A query runs only if the entity still has
/// the value by which it was found, so each reply comes from a state that matches the lookup. Entities that no longer
/// match are omitted.
///
/// # Errors
/// It fails in the same cases as a [`Lookup`]. It also fails if a query can't run, or if the queries of one
/// page take longer than the deadline of a single call. If a query returns an error or panics, only that
/// query's [result](Queried::reply) is affected.
#[must_use = "a lookup does nothing until it is awaited"]
pub struct QueryLookup<V, R, E = Error> {
    lookup: Lookup<V>,
    /// The error says why it can't be sent.
    query: Result<EncodedQuery, String>,
    reply: PhantomData<fn() -> (R, E)>,
}

/// One page of the results of a [`QueryLookup`].
///
/// A page can have fewer results than the limit, or none, if entities have changed in the meantime or the replies reach
/// [`REPLIES_LEN_MAX`](super::REPLIES_LEN_MAX). Only `next` tells you whether this is the last page.
#[derive(Debug)]
#[non_exhaustive]
pub struct QueryPage<V, R, E = Error> {
    /// The results, in order.
    pub found: Vec<Queried<V, R, E>>,
    /// The cursor to pass to [`Lookup::after`] for the next page, or `None` if this is the last page.
    pub next: Option<Cursor>,
    /// See [`Page::is_checked`](super::Page::is_checked).
    pub is_checked: bool,
}

/// An entity that a [`QueryLookup`] has found.
#[derive(Debug)]
#[non_exhaustive]
pub struct Queried<V, R, E = Error> {
    /// The entity's key.
    pub key: String,
    /// The entity's value that matched.
    pub value: V,
    /// The result of the query on this entity.
    pub reply: Result<R, E>,
}

/// The way of [`Lookup::query`] to the entities. Only for the macro.
pub struct EachFound<V, K>(Lookup<V>, PhantomData<fn() -> K>);

impl<V: Send + 'static> Lookup<V> {
    /// Runs a query on each entity that the lookup finds. This method returns the queries of the entity kind,
    /// and the query that you call runs for each result. See [`QueryLookup`].
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)]
    /// # struct Invoice(u64);
    /// # #[tumen::entity("invoice")]
    /// # impl Invoice { #[index] fn due(&self) -> u64 { self.0 } fn total(&self) -> u64 { 0 } }
    /// # async fn report(node: &Node, now: u64) -> Result<()> {
    /// for invoice in node.find::<Invoice>().by_due(..now).limit(50).query::<Invoice>().total().await? {
    ///     println!("{} is overdue with {}", invoice.key, invoice.reply?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn query<K: EntityMethods>(self) -> K::Methods<EachFound<V, K>> {
        K::methods(EachFound(self, PhantomData))
    }

    /// Like [`Self::query`], but for a query that is a hand-written message type:
    /// `lookup.query_with::<Invoice, _>(Total)`.
    pub fn query_with<K: EntityAsyncQuery<M>, M: Message>(self, message: M) -> QueryLookup<V, M::Reply> {
        EachFound::<V, K>(self, PhantomData).query(message)
    }
}

impl<V, K: Entity> EachFound<V, K> {
    /// Adds the query to the lookup.
    #[allow(clippy::needless_pass_by_value, reason = "all calls take their message")]
    pub fn query<M: Message, E>(self, message: M) -> QueryLookup<V, M::Reply, E>
    where
        K: EntityAsyncQuery<M>,
    {
        let query = encode(self.0.request.kind, K::KIND, &message);
        QueryLookup { lookup: self.0, query, reply: PhantomData }
    }
}

impl<V, R, E> QueryLookup<V, R, E>
where
    V: Send + 'static,
    R: serde::de::DeserializeOwned + Send + 'static,
    E: From<Error> + Send + 'static,
{
    /// Returns all results, or as many as the limit allows. The stream reads a page at a time, and ends after a page has failed.
    pub fn stream(self) -> BoxStream<'static, Result<Queried<V, R, E>>> {
        let limit = self.lookup.request.limit.unwrap_or(usize::MAX);
        let page_len_max = limit.min(PAGE_LEN_MAX);
        let first = Self { lookup: self.lookup.limit(page_len_max), ..self };
        let pages = stream::try_unfold(Some(first), move |this| async move {
            let Some(this) = this else { return Ok::<_, Error>(None) };
            let QueryPage { found, next, .. } = this.page().await?;
            // The queries behind the end of a full page run in vain, so long replies make the next page shorter.
            let page_len = page_len_max.min(2 * found.len() + 1);
            let rest = next.map(|cursor| Self { lookup: this.lookup.limit(page_len).after(cursor), ..this });
            Ok(Some((stream::iter(found).map(Ok), rest)))
        });
        pages.try_flatten().take(limit).boxed()
    }

    async fn page(&self) -> Result<QueryPage<V, R, E>> {
        let query = self.query.as_ref().map_err(|err| Error::BadLookup(err.clone()))?;
        let Replies { rows, next, is_checked } = self.lookup.request.query(query).await?;

        let mut found = Vec::with_capacity(rows.len());
        for (row, reply) in rows {
            let Found { key, value } = self.lookup.read(&row)?;
            let reply = read_named_reply(ReplyBody::new(reply, Encoding::Named, query.name)).map_err(E::from);
            found.push(Queried { key, value, reply });
        }
        Ok(QueryPage { found, next, is_checked })
    }
}

impl<V, R, E> IntoFuture for QueryLookup<V, R, E>
where
    V: Send + 'static,
    R: serde::de::DeserializeOwned + Send + 'static,
    E: From<Error> + Send + 'static,
{
    type Output = Result<QueryPage<V, R, E>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.page().await })
    }
}

impl<V, R, E> IntoIterator for QueryPage<V, R, E> {
    type Item = Queried<V, R, E>;
    type IntoIter = std::vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.found.into_iter()
    }
}

impl<V, R, E> fmt::Debug for QueryLookup<V, R, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("QueryLookup").field(&self.lookup).finish()
    }
}

fn encode(found_kind: &str, kind: &str, message: &dyn NamedMessage) -> Result<EncodedQuery, String> {
    let name = message.message_type().name;
    if found_kind != kind {
        return Err(format!(
            "the lookup finds the kind {found_kind}, but the query {name:?} belongs to {kind}"
        ));
    }
    let body = named_body(&|buffer| message.write_named(buffer));
    Ok(EncodedQuery {
        name,
        body: body.map_err(|err| format!("the query {name:?} cannot be encoded: {err}"))?,
    })
}
