//! The reading end of a streamed reply.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::stream::{FusedStream, Stream};
use tumen_actors::streams::{End, Reader, Ticket};
use tumen_core::encoding::Encoding;

use crate::error::{Error, Result};
use crate::json::JsonError;
use crate::node::Node;

type ReadItem<T> = fn(&[u8], Encoding) -> Result<T, JsonError>;

/// The items that a method sends to its [`StreamTo`](super::StreamTo), in order and without gaps. Dropping
/// this value closes the stream.
///
/// If an error occurs, it is the last item. A stream that ends without an error is therefore complete.
#[must_use = "dropping a stream closes it"]
pub struct ReplyStream<T> {
    /// `None` after the end.
    reader: Option<Reader>,
    read_item: ReadItem<T>,
}

impl<T> ReplyStream<T> {
    pub(crate) fn claim(node: &Node, ticket: Ticket, read_item: ReadItem<T>) -> Self {
        Self { reader: Some(Reader::claim(node.reply_streams(), ticket)), read_item }
    }

    /// Waits for the next item, without a deadline. Dropping the future loses no item.
    ///
    /// # Errors
    /// [`Error::StreamCut`], the error of [`StreamTo::fail`](super::StreamTo::fail), or an item can't be decoded.
    pub async fn next(&mut self) -> Option<Result<T>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl<T> Stream for ReplyStream<T> {
    type Item = Result<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<T>>> {
        let Some(reader) = &self.reader else { return Poll::Ready(None) };
        let error = match ready!(reader.poll_item(cx)) {
            Ok(item) => match (self.read_item)(&item, Encoding::Named) {
                Ok(item) => return Poll::Ready(Some(Ok(item))),
                Err(err) => Some(Error::failed(format!("an item of the stream cannot be read: {err}"))),
            },
            Err(End::Complete) => None,
            // The handler that opened the stream has succeeded.
            Err(End::Failed(err)) => Some(err.after_change().into()),
            Err(End::Aborted(err)) => Some(Error::StreamCut(err)),
        };
        self.reader = None;
        Poll::Ready(error.map(Err))
    }
}

impl<T> FusedStream for ReplyStream<T> {
    fn is_terminated(&self) -> bool {
        self.reader.is_none()
    }
}

impl<T> fmt::Debug for ReplyStream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplyStream").field("is_terminated", &self.is_terminated()).finish_non_exhaustive()
    }
}
