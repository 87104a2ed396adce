//! The interface of bulk transfers: many chunks on a separate connection, so that no other message waits behind them.

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tumen_core::ids::NodeBoot;

use super::{CHUNK_LEN_MAX, LaneError, SendError, Session};

/// Serves bulk transfers.
pub trait ServeBulk: Send + Sync + 'static {
    /// Handles a transfer that begins. It must not block; a spawned task should read the stream.
    fn serve_bulk(&self, stream: BulkStream);
}

impl<F: Fn(BulkStream) + Send + Sync + 'static> ServeBulk for F {
    fn serve_bulk(&self, stream: BulkStream) {
        self(stream);
    }
}

/// Element of a transfer's queues.
#[derive(Debug)]
pub enum Chunk {
    /// The next bytes.
    Data(Bytes),
    /// The sender has sent everything.
    End,
}

/// The sending end of a bulk transfer. If it is dropped before [`BulkSink::finish`], the receiver learns that data is
/// missing.
#[derive(Debug)]
pub struct BulkSink {
    chunks: mpsc::Sender<Chunk>,
    outcome: oneshot::Receiver<Result<Bytes, LaneError>>,
}

impl BulkSink {
    /// Creates this end of a transfer, for a [`Backend`](super::Backend).
    pub const fn new(
        chunks: mpsc::Sender<Chunk>,
        outcome: oneshot::Receiver<Result<Bytes, LaneError>>,
    ) -> Self {
        Self { chunks, outcome }
    }

    /// Sends one chunk of at most [`CHUNK_LEN_MAX`] bytes. Waits while the receiver is behind. An error aborts the
    /// transfer.
    pub async fn send(&mut self, chunk: Bytes) -> Result<(), LaneError> {
        if chunk.len() > CHUNK_LEN_MAX {
            return Err(SendError::TooLong { len: chunk.len(), max: CHUNK_LEN_MAX }.into());
        }
        match self.chunks.send(Chunk::Data(chunk)).await {
            Ok(()) => Ok(()),
            Err(_) => Err(self.failure().await),
        }
    }

    /// Marks the end of the data, and waits for the receiver's response.
    pub async fn finish(mut self) -> Result<Bytes, LaneError> {
        match self.chunks.send(Chunk::End).await {
            Ok(()) => self.outcome.await.unwrap_or(Err(LaneError::Lost { maybe_delivered: true })),
            Err(_) => Err(self.failure().await),
        }
    }

    async fn failure(&mut self) -> LaneError {
        match (&mut self.outcome).await {
            Ok(Err(error)) => error,
            Ok(Ok(_)) => LaneError::Unanswered,
            Err(_) => LaneError::Lost { maybe_delivered: true },
        }
    }
}

/// The receiving end of a bulk transfer. If it is dropped before [`BulkStream::reply`], the sender gets an error.
#[derive(Debug)]
pub struct BulkStream {
    from: Session,
    header: Bytes,
    chunks: mpsc::Receiver<Chunk>,
    reply_to: oneshot::Sender<Bytes>,
    ended: bool,
}

impl BulkStream {
    /// Creates this end of a transfer, for a [`Backend`](super::Backend).
    pub const fn new(
        from: Session,
        header: Bytes,
        chunks: mpsc::Receiver<Chunk>,
        reply_to: oneshot::Sender<Bytes>,
    ) -> Self {
        Self { from, header, chunks, reply_to, ended: false }
    }

    /// Returns the transfer as its first sender began it, before a relay passed it on.
    pub(super) fn relayed(self, from: Session, header: Bytes) -> Self {
        Self { from, header, ..self }
    }

    /// Returns the sending node.
    pub const fn from(&self) -> &NodeBoot {
        &self.from.peer
    }

    /// Returns the sender's description of the transfer.
    pub const fn header(&self) -> &Bytes {
        &self.header
    }

    /// Returns the next chunk, or `None` after the last one. An error aborts the transfer, and means that the data so
    /// far is incomplete.
    pub async fn next(&mut self) -> Option<Result<Bytes, LaneError>> {
        if self.ended {
            return None;
        }
        match self.chunks.recv().await {
            Some(Chunk::Data(bytes)) => Some(Ok(bytes)),
            Some(Chunk::End) => {
                self.ended = true;
                None
            }
            None => {
                self.ended = true;
                Some(Err(LaneError::Lost { maybe_delivered: true }))
            }
        }
    }

    /// Responds to the sender. Call this after the last chunk.
    pub fn reply(self, body: Bytes) {
        // A sender that is gone needs no response.
        drop(self.reply_to.send(body));
    }
}
