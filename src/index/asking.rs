//! Runs a query of each entity on a page. Nothing here knows the types of values and replies, so users compile it once.
//!
//! ```text
//!  the rows of a page ─▶ their queries, concurrently ─▶ each primary checks the row's value ─▶ replies, in the order of the rows
//!                             └─ a reply exceeds its share of the page ─▶ that query again, alone
//! ```

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use tokio::time::Instant;
use tumen_actors::call_chain;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::encoding::Encoding;
use tumen_core::entities::indexes::found::{FoundBy, Withheld};
use tumen_core::entities::indexes::requests::OTHER_PROGRAM;
use tumen_core::entities::requests::{Envelope, QUERY};
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, Reply};

use super::Cursor;
use super::lookup::{Request, Rows};
use crate::error::{Error, Result};
use crate::index_values::rows::split_value;
use crate::node::{is_unknown_type, with_message_name};

/// Maximum length of the encoded replies on one page, in bytes. A longer reply gets a page of its own.
pub const REPLIES_LEN_MAX: usize = 4 << 20;
/// Number of queries of one page that run concurrently.
const CONCURRENCY: usize = 256;

/// A query with field names.
#[derive(Clone)]
pub(crate) struct EncodedQuery {
    pub(crate) name: &'static str,
    pub(crate) body: Bytes,
}

/// A row whose entity is to be asked.
pub(crate) struct FoundRow {
    pub(crate) row: Bytes,
    pub(crate) key: String,
    /// The client for which the query runs, in place of the lookup's.
    pub(crate) identity: Option<Arc<str>>,
}

/// A page before its queries.
pub(crate) struct FoundRows {
    pub(crate) rows: Vec<FoundRow>,
    next: Option<Cursor>,
    is_checked: bool,
}

/// A page after them.
pub(crate) struct Replies {
    /// The rows that still match, each with the reply or the error of its query.
    pub(crate) rows: Vec<(Bytes, Reply)>,
    pub(crate) next: Option<Cursor>,
    pub(crate) is_checked: bool,
}

enum Outcome {
    Replied(Reply),
    Changed,
    TooLong,
}

impl Request {
    pub(super) fn query<'a>(&'a self, query: &'a EncodedQuery) -> BoxFuture<'a, Result<Replies>> {
        Box::pin(async move { self.ask_all(self.found_rows().await?, query).await })
    }

    pub(crate) async fn found_rows(&self) -> Result<FoundRows> {
        let Rows { rows, next, is_checked } = self.rows().await?;
        let with_key = |row: Bytes| {
            let key = split_value(self.index.parts, &row)?.1.to_owned();
            Some(FoundRow { row, key, identity: None })
        };
        let rows: Option<_> = rows.into_iter().map(with_key).collect();
        Ok(FoundRows { rows: rows.ok_or_else(|| self.unreadable_row())?, next, is_checked })
    }

    pub(crate) async fn ask_all(&self, found: FoundRows, query: &EncodedQuery) -> Result<Replies> {
        let deadline = Instant::now() + self.node.call_options().within;
        // The replies in flight must fit into a page too.
        let share = REPLIES_LEN_MAX / found.rows.len().clamp(1, CONCURRENCY);
        let asked: Vec<_> = found.rows.iter().map(|row| self.ask(row, query, share, deadline)).collect();
        let mut outcomes = stream::iter(asked).buffered(CONCURRENCY);

        let mut rows: Vec<(Bytes, Reply)> = Vec::new();
        let mut len = 0;
        for row in &found.rows {
            let Some(outcome) = outcomes.next().await else { break };
            let room = if rows.is_empty() { u32::MAX as usize } else { REPLIES_LEN_MAX.saturating_sub(len) };
            let outcome = match outcome? {
                Outcome::TooLong if room > share => self.ask(row, query, room, deadline).await?,
                outcome => outcome,
            };

            match outcome {
                Outcome::Changed => {}
                Outcome::Replied(reply) if len_of(&reply) <= room => {
                    len += len_of(&reply);
                    rows.push((row.row.clone(), reply));
                }
                Outcome::Replied(_) | Outcome::TooLong => {
                    let next = rows.last().map(|(last, _)| self.cursor_at(last));
                    return Ok(Replies { rows, next, is_checked: found.is_checked });
                }
            }
        }
        Ok(Replies { rows, next: found.next, is_checked: found.is_checked })
    }

    /// Returns an error if the query could not run. That fails the page.
    async fn ask(
        &self,
        found: &FoundRow,
        query: &EncodedQuery,
        reply_len_max: usize,
        deadline: Instant,
    ) -> Result<Outcome> {
        let key = found.key.as_bytes();
        let partitions = self.node.partition_client();
        partitions.check_served(|| partitions.partition_of(key))?;

        let body = self.envelope(found, query, reply_len_max);
        let options = CallOptions { within: deadline - Instant::now(), ..partitions.call_options() };
        let call = self.node.runtime().router().call(key, QUERY, body, options);
        let reply = match &found.identity {
            Some(identity) => Box::pin(call_chain::for_client(Arc::clone(identity), call)).await,
            None => call.await,
        };
        partitions.check_cause(&reply, || partitions.partition_of(key))?;

        match reply {
            Ok(body) => match Withheld::of(&body) {
                None => Ok(Outcome::Replied(Ok(body))),
                Some(Withheld::Changed) => Ok(Outcome::Changed),
                Some(Withheld::TooLong) => Ok(Outcome::TooLong),
                Some(Withheld::OtherProgram) => Err(self.not_ready(OTHER_PROGRAM)),
            },
            Err(err) if is_unknown_type(&err) => Err(with_message_name(err, query.name).into()),
            Err(err) if RejectReason::of(&err) == Some(RejectReason::UnreadableMessage) => Err(self.not_ready(&format!(
                "a lookup with a query needs primaries with tumen 0.1.8 or later that can read the query; finish the deploy ({err})"
            ))),
            Err(err @ (CallError::Rejected(_) | CallError::WorkerFailed(_))) => Ok(Outcome::Replied(Err(err))),
            Err(err) => Err(Error::from(err)),
        }
    }

    fn envelope(&self, found: &FoundRow, query: &EncodedQuery, reply_len_max: usize) -> Bytes {
        let message = self.node.message_sender().message_id(query.name, Encoding::Named);
        let value = &found.row[..found.row.len() - found.key.len()];
        let found_by = FoundBy { index: self.index.fingerprint, value, reply_len_max: reply_len_max as u32 };

        let mut envelope = Vec::with_capacity(found.row.len() + query.body.len() + 64);
        Envelope::begin(self.kind, &found.key, message, &mut envelope);
        found_by.write(&mut envelope);
        envelope.extend_from_slice(&query.body);
        envelope.into()
    }
}

fn len_of(reply: &Reply) -> usize {
    match reply {
        Ok(body) => body.len(),
        Err(CallError::Rejected(reason) | CallError::WorkerFailed(reason)) => reason.text.len(),
        Err(_) => 0,
    }
}
