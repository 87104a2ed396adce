//! Outgoing messages of one session's control lane: many small messages share a frame, within a credit window.
//!
//! ```text
//! batch: connection's number (u64) · bytes taken so far (u64) · messages: channel (u8) · length (u32) · body
//! ```

use std::collections::VecDeque;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tumen_core::cluster::transport::{ReceiveWindow, SendWindow};

use super::SendError;

/// A batch is closed at this length, in bytes, so that no frame takes long. A single message may be longer.
const BATCH_LEN: usize = 128 << 10;
/// Connection number and received bytes.
const BATCH_HEADER_LEN: usize = 16;
/// Channel and length.
const MESSAGE_HEADER_LEN: usize = 5;
/// The longest frame from a peer, in bytes: a message of the greatest length after an almost full batch.
pub(super) const FRAME_LEN_MAX: u64 = (super::CONTROL_LEN_MAX + 2 * BATCH_LEN) as u64;
/// Channel of the transport itself. It needs no credit, because the messages that return credit use it.
pub(super) const SYSTEM: u8 = 0;

/// Messages that wait to be sent, and the credit that the peer has returned.
pub(super) struct OutgoingBatches {
    connection: u64,
    state: Mutex<State>,
    pub(super) wake: Notify,
}

struct State {
    sealed: VecDeque<Vec<u8>>,
    open: Vec<u8>,
    /// True if a batch must be sent even without messages, at least to return credit.
    must_send: bool,
    send_window: SendWindow,
    receive_window: ReceiveWindow,
}

impl OutgoingBatches {
    pub(super) fn new(connection: u64, window: usize) -> Self {
        let state = State {
            sealed: VecDeque::new(),
            open: Vec::new(),
            must_send: false,
            send_window: SendWindow::new(window as u64),
            receive_window: ReceiveWindow::new(window as u64),
        };
        Self { connection, state: Mutex::new(state), wake: Notify::new() }
    }

    /// Queues a message.
    pub(super) fn push(&self, channel: u8, body: &[u8]) -> Result<(), SendError> {
        let mut state = self.state.lock();
        let cost = (MESSAGE_HEADER_LEN + body.len()) as u64;
        if channel != SYSTEM && !state.send_window.reserve(cost) {
            return Err(SendError::Overloaded);
        }
        if state.open.len() + body.len() > BATCH_LEN && !state.open.is_empty() {
            let full = std::mem::take(&mut state.open);
            state.sealed.push_back(full);
        }
        let idle = state.open.is_empty() && !state.must_send;
        if state.open.is_empty() {
            state.open.reserve(BATCH_HEADER_LEN + MESSAGE_HEADER_LEN + body.len());
            state.open.resize(BATCH_HEADER_LEN, 0);
        }
        state.open.push(channel);
        state.open.extend_from_slice(&u32::try_from(body.len()).unwrap_or(u32::MAX).to_le_bytes());
        state.open.extend_from_slice(body);
        drop(state);
        if idle {
            self.wake.notify_one();
        }
        Ok(())
    }

    /// Sends a heartbeat: a batch, even without messages.
    pub(super) fn heartbeat(&self) {
        self.state.lock().must_send = true;
        self.wake.notify_one();
    }

    /// Returns the next batch, if one must be sent.
    pub(super) fn next(&self) -> Option<Vec<u8>> {
        let mut state = self.state.lock();
        let mut batch = match state.sealed.pop_front() {
            Some(sealed) => sealed,
            None if !state.open.is_empty() => std::mem::take(&mut state.open),
            None if state.must_send => vec![0; BATCH_HEADER_LEN],
            None => return None,
        };
        state.must_send = false;
        batch[..8].copy_from_slice(&self.connection.to_le_bytes());
        let received = state.receive_window.confirm();
        batch[8..BATCH_HEADER_LEN].copy_from_slice(&received.to_le_bytes());
        Some(batch)
    }

    /// Returns a batch with only this message of the transport. It must be sent before the next one is taken.
    pub(super) fn system_batch(&self, body: &[u8]) -> Vec<u8> {
        let received = self.state.lock().receive_window.confirm();
        let len = (body.len() as u32).to_le_bytes();
        [&self.connection.to_le_bytes()[..], &received.to_le_bytes(), &[SYSTEM], &len, body].concat()
    }

    /// Applies the number of bytes that the peer has received. Returns false if it is impossible.
    pub(super) fn handle_confirmed(&self, total: u64) -> bool {
        self.state.lock().send_window.handle_confirmed(total)
    }

    /// Records that this node has handled `len` bytes of the peer's messages.
    pub(super) fn record_received(&self, len: u64) {
        let must_send = {
            let mut state = self.state.lock();
            let due = state.receive_window.receive(len);
            state.must_send |= due;
            due
        };
        if must_send {
            self.wake.notify_one();
        }
    }
}

/// A received batch.
pub(super) struct Batch {
    /// Number of the connection that it belongs to.
    pub(super) connection: u64,
    /// Number of bytes that the peer has received from this node.
    pub(super) confirmed: u64,
    rest: Bytes,
}

impl Batch {
    /// Decodes the header of a batch. `None`: it is too short.
    pub(super) fn open(bytes: Vec<u8>) -> Option<Self> {
        let mut rest = Bytes::from(bytes);
        if rest.len() < BATCH_HEADER_LEN {
            return None;
        }
        Some(Self { connection: rest.get_u64_le(), confirmed: rest.get_u64_le(), rest })
    }
}

impl Iterator for Batch {
    /// Channel, body, and cost in the sender's window. An error if the rest is no valid message.
    type Item = Result<(u8, Bytes, u64), &'static str>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        if self.rest.len() < MESSAGE_HEADER_LEN {
            self.rest.clear();
            return Some(Err("a truncated message"));
        }
        let channel = self.rest.get_u8();
        let len = self.rest.get_u32_le() as usize;
        if len > self.rest.len() {
            self.rest.clear();
            return Some(Err("a message longer than its batch"));
        }
        let cost = if channel == SYSTEM { 0 } else { (MESSAGE_HEADER_LEN + len) as u64 };
        Some(Ok((channel, self.rest.split_to(len), cost)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn messages_travel_together_in_order_and_credit_comes_back() {
        let ours = OutgoingBatches::new(7, 100);
        let theirs = OutgoingBatches::new(7, 100);
        for body in ["one", "two", "three"] {
            ours.push(3, body.as_bytes()).unwrap();
        }
        assert_eq!(ours.push(3, &[0; 90]), Err(SendError::Overloaded));
        ours.push(SYSTEM, b"free").unwrap();
        let batch = Batch::open(ours.next().unwrap()).unwrap();
        assert_eq!((batch.connection, batch.confirmed), (7, 0));
        let mut bodies = Vec::new();
        for message in batch {
            let (channel, body, cost) = message.unwrap();
            theirs.record_received(cost);
            bodies.push((channel, body));
        }
        assert_eq!(bodies.len(), 4);
        assert_eq!(bodies[2], (3, Bytes::from_static(b"three")));
        assert!(ours.next().is_none());
        let response = Batch::open(theirs.next().expect("a quarter of the window was taken")).unwrap();
        assert!(ours.handle_confirmed(response.confirmed));
        assert_eq!(ours.push(3, &[0; 90]), Ok(()));
    }

    #[test]
    fn long_batches_are_sealed() {
        let outbox = OutgoingBatches::new(1, 1 << 30);
        for _ in 0..10 {
            outbox.push(1, &[0; 50_000]).unwrap();
        }
        outbox.push(1, &vec![0; super::super::CONTROL_LEN_MAX]).unwrap();
        let mut batches = Vec::new();
        while let Some(batch) = outbox.next() {
            batches.push(batch.len());
        }
        assert!(batches.len() > 4 && batches.iter().all(|len| *len as u64 <= FRAME_LEN_MAX), "{batches:?}");
    }

    proptest! {
        #[test]
        fn hostile_batches_end(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let len = bytes.len();
            if let Some(batch) = Batch::open(bytes) {
                prop_assert!(batch.count() <= len);
            }
        }
    }
}
