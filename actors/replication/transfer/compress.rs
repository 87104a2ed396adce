//! Compresses states before they are sent to another node, if that makes them sufficiently smaller.
//!
//! ```text
//!  state ─ pack ─▶ smaller by an eighth at least? ─┬─ yes ─▶ compressed, with the original length ─▶ unpack ─▶ state
//!                                                  └─ no ──▶ unchanged ──────────────────────────────────────▶ state
//! ```
//!
//! A compressed state is an LZ4 frame or a single LZ4 block. No block begins with a frame's magic number, because that
//! would mean a match before the first byte.

use std::io::{self, BufRead, Write};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use lz4_flex::block;
use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use crate::codec::STATE_LEN_MAX;
use crate::replication::state_parts::StateParts;
use crate::task;

/// Shorter states are sent uncompressed.
const COMPRESS_LEN_MIN: usize = 512;
/// A state of at least this many bytes is compressed on a blocking thread, so that it doesn't delay other tasks.
const BLOCKING_LEN_MIN: usize = 256 << 10;
/// Highest compression ratio of LZ4.
const RATIO_MAX: u64 = 255;
/// First bytes of an LZ4 frame.
const FRAME_MAGIC: [u8; 4] = 0x184D_2204_u32.to_le_bytes();

/// Sizes of the states that were sent, before and after compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompressionStats {
    /// Number of states that were sent.
    pub states: u64,
    /// Number of bytes before compression.
    pub uncompressed: u64,
    /// Number of bytes that were sent.
    pub sent: u64,
}

/// Counters behind [`CompressionStats`].
#[derive(Debug, Default)]
pub(crate) struct CompressionCounters {
    states: AtomicU64,
    uncompressed: AtomicU64,
    sent: AtomicU64,
}

impl CompressionCounters {
    fn record(&self, uncompressed: usize, sent: usize) {
        self.states.fetch_add(1, Ordering::Relaxed);
        self.record_bytes(uncompressed, sent);
    }

    /// Counts a part of a state.
    pub(super) fn record_bytes(&self, uncompressed: usize, sent: usize) {
        self.uncompressed.fetch_add(uncompressed as u64, Ordering::Relaxed);
        self.sent.fetch_add(sent as u64, Ordering::Relaxed);
    }

    pub(super) fn read(&self) -> CompressionStats {
        let [states, uncompressed, sent] =
            [&self.states, &self.uncompressed, &self.sent].map(|count| count.load(Ordering::Relaxed));
        CompressionStats { states, uncompressed, sent }
    }
}

/// A state as it is sent.
pub(super) struct PackedState {
    /// Number of bytes in all pieces.
    pub(super) len: usize,
    /// The original length, if the pieces are compressed.
    pub(super) uncompressed_len: Option<u64>,
    pub(super) pieces: Box<dyn Iterator<Item = Bytes> + Send>,
}

/// Compresses a state if that pays. A large state is compressed twice, so that the result is never in memory: once on a
/// blocking thread for its length, which is sent first, and then piece by piece.
pub(super) async fn pack_parts(state: StateParts, counters: &CompressionCounters) -> PackedState {
    let len = state.len();
    if len < BLOCKING_LEN_MIN {
        let (bytes, uncompressed_len) = pack(state.join(), counters).await;
        return PackedState { len: bytes.len(), uncompressed_len, pieces: Box::new(std::iter::once(bytes)) };
    }

    let measured = state.clone();
    // The task is cancelled only if the process is exiting. The state is then sent uncompressed.
    let packed_len =
        task::spawn_blocking(move || frame_pieces(measured).map(|piece| piece.len()).sum()).await;
    let packed = match packed_len {
        Ok(packed_len) if pays(packed_len, len) => PackedState {
            len: packed_len,
            uncompressed_len: Some(len as u64),
            pieces: Box::new(frame_pieces(state)),
        },
        _ => PackedState { len, uncompressed_len: None, pieces: Box::new(state.0.into_iter()) },
    };
    counters.record(len, packed.len);
    packed
}

/// Compresses a state into one block if that pays. Returns the bytes to send, and the original length if they are compressed.
pub(crate) async fn pack(state: Bytes, counters: &CompressionCounters) -> (Bytes, Option<u64>) {
    let len = state.len();
    let compressed = match len {
        ..COMPRESS_LEN_MIN => None,
        COMPRESS_LEN_MIN..BLOCKING_LEN_MIN => pack_block(&state),
        _ => {
            let uncompressed = state.clone();
            task::spawn_blocking(move || pack_block(&uncompressed)).await.ok().flatten()
        }
    };

    let packed = compressed.map_or((state, None), |bytes| (bytes.into(), Some(len as u64)));
    counters.record(len, packed.0.len());
    packed
}

/// Compresses a block of rows on this thread, if that pays.
pub(super) fn pack_block(rows: &[u8]) -> Option<Vec<u8>> {
    Some(block::compress(rows)).filter(|packed| pays(packed.len(), rows.len()))
}

const fn pays(packed_len: usize, len: usize) -> bool {
    packed_len <= len - len / 8
}

/// Compresses a state into one frame, a block at a time.
fn frame_pieces(state: StateParts) -> impl Iterator<Item = Bytes> + Send {
    const WRITES: &str = "a vector accepts all writes";
    let mut encoder =
        Some(FrameEncoder::with_frame_info(FrameInfo::new().block_size(BlockSize::Max256KB), Vec::new()));
    let mut chunks = state.into_chunks(256 << 10);
    std::iter::from_fn(move || {
        let Some(chunk) = chunks.next() else { return Some(encoder.take()?.finish().expect(WRITES).into()) };
        let encoder = encoder.as_mut()?;
        encoder.write_all(&chunk).expect(WRITES);
        Some(std::mem::take(encoder.get_mut()).into())
    })
}

/// Reason why a state was not decompressed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnpackError {
    #[error("{packed_len} bytes cannot be the compressed form of {len} bytes")]
    Implausible { packed_len: usize, len: u64 },
    #[error("it cannot be decompressed: {0}")]
    Malformed(#[from] io::Error),
    #[error("it decompresses to {found} bytes, expected {expected}")]
    WrongLen { found: usize, expected: usize },
    #[error(transparent)]
    TooLong(#[from] std::num::TryFromIntError),
    #[error("this node is stopping")]
    Stopping,
}

/// Decompresses a state. It never allocates more than the maximum length of a state.
pub(crate) async fn unpack(bytes: Bytes, len: Option<u64>) -> Result<Bytes, UnpackError> {
    let Some(len) = len else { return Ok(bytes) };
    if len > STATE_LEN_MAX as u64 || len > RATIO_MAX.saturating_mul(bytes.len() as u64) {
        return Err(UnpackError::Implausible { packed_len: bytes.len(), len });
    }
    let len = usize::try_from(len)?;
    if len < BLOCKING_LEN_MIN {
        return unpack_now(&bytes, len);
    }
    let unpacking = task::spawn_blocking(move || unpack_now(&bytes, len));
    unpacking.await.unwrap_or(Err(UnpackError::Stopping))
}

fn unpack_now(bytes: &[u8], len: usize) -> Result<Bytes, UnpackError> {
    let state = if bytes.starts_with(&FRAME_MAGIC) {
        decompress_frame(bytes, len)?
    } else {
        block::decompress(bytes, len).map_err(|err| io::Error::other(err.to_string()))?
    };
    if state.len() != len {
        return Err(UnpackError::WrongLen { found: state.len(), expected: len });
    }
    Ok(state.into())
}

fn decompress_frame(bytes: &[u8], len_max: usize) -> io::Result<Vec<u8>> {
    let mut decoder = FrameDecoder::new(bytes);
    let mut state = Vec::with_capacity(len_max);
    while let block @ [_, ..] = decoder.fill_buf()? {
        let block_len = block.len();
        if block_len > len_max - state.len() {
            return Err(io::Error::other(format!("it has more than the announced {len_max} bytes")));
        }
        state.extend_from_slice(block);
        decoder.consume(block_len);
    }
    Ok(state)
}

#[cfg(test)]
mod tests {
    use tumen_core::wire::stable_hash;

    use super::*;

    #[tokio::test]
    async fn states_are_compressed_if_that_pays_and_restored_unchanged() {
        let counters = CompressionCounters::default();
        let noise: Vec<u8> = (0_u64..4096).map(|n| stable_hash(&n.to_le_bytes()) as u8).collect();
        for (state, pays) in [
            (vec![], false),
            (vec![0; COMPRESS_LEN_MIN - 1], false),
            (b"key-1 value ".repeat(10_000), true),
            (noise, false),
        ] {
            let state = Bytes::from(state);
            let (bytes, len) = pack(state.clone(), &counters).await;
            assert_eq!((len.is_some(), bytes.len() <= state.len()), (pays, true));
            assert_eq!(unpack(bytes, len).await.unwrap(), state);
        }
        let counted = counters.read();
        assert!(counted.states == 4 && counted.sent < counted.uncompressed / 8, "{counted:?}");
    }

    fn frame_of(state: Vec<u8>) -> Bytes {
        StateParts(frame_pieces(Bytes::from(state).into()).collect()).join()
    }

    #[tokio::test]
    async fn a_large_state_in_parts_is_sent_in_pieces_of_the_announced_length() {
        let noise: Bytes = (0_u64..300_000).map(|n| stable_hash(&n.to_le_bytes()) as u8).collect();
        let text = Bytes::from(b"key-1 value ".repeat(100_000));
        for (middle, pays) in [(&text, true), (&noise, false)] {
            let state =
                StateParts(vec![Bytes::from_static(b"head"), Bytes::new(), middle.clone(), noise.clone()]);
            let packed = pack_parts(state.clone(), &CompressionCounters::default()).await;
            let sent = StateParts(packed.pieces.collect()).join();
            assert_eq!(sent.len(), packed.len);
            assert_eq!(sent.starts_with(&FRAME_MAGIC), pays);
            assert_eq!(unpack(sent, packed.uncompressed_len).await.unwrap(), state.join());
        }
    }

    #[tokio::test]
    async fn invalid_lengths_are_rejected() {
        let len = 600_000;
        let state = vec![7; len as usize];
        for (layout, bytes) in [("block", block::compress(&state).into()), ("frame", frame_of(state))] {
            for (bytes, len) in [
                (bytes.clone(), u64::MAX),
                (bytes.clone(), STATE_LEN_MAX as u64 + 1),
                (bytes.clone(), len - 1),
                (bytes.clone(), len + 1),
                // A frame ends with four bytes without data.
                (bytes.slice(..bytes.len() - 5), len),
                (bytes.slice(..4), 1),
                (Bytes::from_static(b""), 1),
                (Bytes::from_static(&[0xff; 64]), 10_000),
            ] {
                assert!(unpack(bytes, Some(len)).await.is_err(), "{layout:?} {len}");
            }
        }
    }

    #[test]
    fn a_damaged_frame_never_panics() {
        let frame = frame_of(b"key-1 value ".repeat(500));
        for (at, byte) in (0..frame.len()).flat_map(|at| [0, 1, 0x80, 0xff].map(|byte| (at, byte))) {
            let mut damaged = frame.to_vec();
            damaged[at] = byte;
            assert!(unpack_now(&damaged, 6000).ok().is_none_or(|state| state.len() == 6000));
        }
    }
}
