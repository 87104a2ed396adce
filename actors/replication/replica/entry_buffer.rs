//! Memory for the entries of one log. Consecutive small entries share an allocation, because they are freed together.

use bytes::{Bytes, BytesMut};

/// Size of a shared allocation, in bytes.
const CHUNK_LEN: usize = 4096;
/// An entry of more bytes gets an allocation of its own, so at most an eighth of a chunk stays unused.
const SHARED_LEN_MAX: usize = CHUNK_LEN / 8;

#[derive(Default)]
pub(super) struct EntryBuffer(BytesMut);

impl EntryBuffer {
    /// Returns the bytes that `write` appends. `len` estimates their number.
    pub(super) fn write(&mut self, len: usize, write: impl FnOnce(&mut BytesMut)) -> Bytes {
        if len > SHARED_LEN_MAX {
            let mut own = BytesMut::with_capacity(len);
            write(&mut own);
            return own.freeze();
        }
        if self.0.capacity() < len {
            self.0 = BytesMut::with_capacity(CHUNK_LEN);
        }
        write(&mut self.0);
        self.0.split().freeze()
    }
}
