//! The sending end of a streamed reply.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use tumen_actors::codec;
use tumen_actors::streams::{End, ITEM_LEN_MAX, Sender};

use crate::error::{Error, Result};
use crate::message::{EncodeError, encode_named};

/// A handle for replying to one call with a stream of items. A method takes it as a parameter, and moves it into a task
/// or keeps it in its actor. See the [module](crate::streams) for an example.
///
/// Only [`Self::finish`] completes the stream. If the handle is dropped or the actor's instance exits, the reader
/// receives [`Error::StreamCut`].
#[must_use = "the stream is cut if this is dropped; complete it with `finish()`"]
pub struct StreamTo<T> {
    sender: Sender,
    item: PhantomData<fn(T)>,
}

impl<T> StreamTo<T> {
    pub(super) const fn new(sender: Sender) -> Self {
        Self { sender, item: PhantomData }
    }

    /// Sends an item, and waits if the reader has fallen behind. If you drop the future, the item is not
    /// sent. Inside the handler that opens the stream, this method behaves like [`Self::send_now`].
    ///
    /// # Errors
    /// [`Error::StreamClosed`]: the reader has gone, or the stream was aborted. If a task returns this error,
    /// tumen doesn't count that as a failure.
    ///
    /// An item that exceeds 1 MiB or can't be encoded closes the stream, and the reader receives the reason.
    pub fn send(&self, item: T) -> impl Future<Output = Result<()>> + Send + use<'_, T>
    where
        T: Serialize,
    {
        let encoded = encode_named(&item);
        drop(item);
        send_encoded(&self.sender, encoded)
    }

    /// Sends an item without waiting, so that a slow reader doesn't block a handler. If the reader is 4 MiB behind, the
    /// stream is aborted.
    ///
    /// ```no_run
    /// # use tumen::StreamTo;
    /// # use tumen::prelude::*;
    /// # fn f(out: StreamTo<u32>) -> Result<()> {
    /// out.send_now(7)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Self::send`].
    pub fn send_now(&self, item: T) -> Result<()>
    where
        T: Serialize,
    {
        let encoded = check_item(&self.sender, encode_named(&item))?;
        drop(item);
        check_open(self.sender.send_now(&encoded))
    }

    /// Sends an item to each stream as [`Self::send_now`] does, and removes those that are closed.
    ///
    /// ```no_run
    /// # use tumen::StreamTo;
    /// # use tumen::prelude::*;
    /// # fn f(mut members: Vec<StreamTo<String>>, text: String) -> Result<()> {
    /// StreamTo::broadcast(&mut members, &text)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The item exceeds 1 MiB or can't be encoded. No reader has received it, and all streams stay open. However, if an
    /// entity returns this error after it has changed its state, it is rolled back, which aborts the streams in its
    /// fields.
    pub fn broadcast(streams: &mut Vec<Self>, item: &T) -> Result<()>
    where
        T: Serialize,
    {
        let item = sendable(encode_named(item)).map_err(Error::invalid)?;
        streams.retain(|stream| stream.sender.send_now(&item));
        Ok(())
    }

    /// Completes the stream. The reader still receives the items that were sent.
    ///
    /// # Errors
    /// [`Error::StreamClosed`].
    pub fn finish(self) -> Result<()> {
        check_open(self.sender.end(End::Complete))
    }

    /// Ends the stream with an error. The reader receives it after the items, as if a handler had returned it. Its
    /// [`changed`](Error::changed) is `None`, because the handler that opened the stream has succeeded.
    ///
    /// # Errors
    /// [`Error::StreamClosed`].
    pub fn fail(self, error: impl Into<Error>) -> Result<()> {
        fail(&self.sender, error.into())
    }

    /// Returns whether the reader has dropped the stream, or the stream was aborted.
    pub fn is_closed(&self) -> bool {
        !self.sender.is_open()
    }

    /// Completes once the stream has ended for any reason. That happens immediately if the reader drops the stream, and
    /// within 5 s if the reader's node is lost. The future doesn't borrow `self`, so a task can wait for it while the
    /// actor keeps the stream.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<T> {
        self.sender.closed()
    }

    /// Returns a name that no other stream of this instance has. Use it as the name of the stream's task, because with
    /// a fixed name, the task for a second reader would replace the task for the first. If a task with this name fails
    /// or panics, only this stream is aborted, and the actor keeps running.
    pub fn name(&self) -> String {
        self.sender.task_name()
    }
}

impl<T> fmt::Debug for StreamTo<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamTo").field("is_closed", &self.is_closed()).finish_non_exhaustive()
    }
}

async fn send_encoded(sender: &Sender, encoded: Result<Bytes, EncodeError>) -> Result<()> {
    let item = check_item(sender, encoded)?;
    check_open(sender.send(&item).await)
}

/// Aborts a stream whose item can't be sent, so that it has no gap.
fn check_item(sender: &Sender, encoded: Result<Bytes, EncodeError>) -> Result<Bytes> {
    sendable(encoded).or_else(|err| {
        fail(sender, Error::failed(err))?;
        Err(Error::StreamClosed)
    })
}

fn sendable(encoded: Result<Bytes, EncodeError>) -> Result<Bytes, String> {
    match encoded {
        Ok(item) if item.len() <= ITEM_LEN_MAX => Ok(item),
        Ok(_) | Err(EncodeError::TooLong(_)) => {
            Err("an item of the stream exceeds 1 MiB; split it".to_owned())
        }
        Err(err) => Err(format!("an item of the stream {err}")),
    }
}

fn fail(sender: &Sender, error: Error) -> Result<()> {
    let end = match error {
        Error::StreamCut(reason) => End::Aborted(reason),
        other => End::Failed(other.into_call_error().after_change().for_peer()),
    };
    if codec::packed_len(&end) > ITEM_LEN_MAX {
        return fail(sender, Error::failed("the error that ended the stream exceeds 1 MiB"));
    }
    check_open(sender.end(end))
}

fn check_open(was_open: bool) -> Result<()> {
    if was_open { Ok(()) } else { Err(Error::StreamClosed) }
}
