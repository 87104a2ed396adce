//! Reads and swaps the copy. Its text is a short header and one LZ4 frame in Base64.

use std::io::{Read, Write};
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use data_encoding::BASE64;
use futures_util::FutureExt;
use lz4_flex::frame::{FrameDecoder, FrameEncoder, FrameInfo};
use tumen_core::names::cluster_copy::ClusterCopy;

use crate::cluster::arbiter::{Answer, CopyStore};
use crate::{clock, codec, task, upkeep};

/// The first word of the text. A random number follows, so that the beginning of each text is unique.
const FORMAT: &str = "tumen-copy=1";
/// The largest copy before its compression, in bytes.
const PLAIN_LEN_MAX: usize = 256 << 20;

/// Why the copy was not read, or may not have been stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::node) enum CopyFailure {
    #[error("the arbiter has failed: {0}")]
    Store(String),
    #[error("the arbiter did not answer within {0:?}")]
    Timeout(Duration),
    #[error("the arbiter's code has panicked")]
    Panicked,
    #[error("it has {len} bytes, and the arbiter's limit is {len_max}")]
    TooLarge { len: usize, len_max: usize },
    #[error("it is damaged, or a later version of tumen wrote it; `tumen cluster found` begins without it")]
    Unreadable,
    #[error("another node has written it")]
    Outrun,
    #[error("this node does not have all children of a serving cluster")]
    Incomplete,
}

/// The result of a read.
pub(in crate::node) struct Found {
    version: Option<String>,
    /// Length of the text. Zero: there is none.
    pub(super) len: usize,
    /// `None` with a length above zero: it is unreadable.
    pub(super) copy: Option<ClusterCopy>,
}

/// The user's store of the copy.
pub(super) struct Store {
    pub(super) user: CopyStore,
    pub(super) within: Duration,
}

impl Store {
    pub(super) async fn read(&self) -> Result<Found, CopyFailure> {
        let Some(record) = self.ask(Box::pin(async { self.user.store.read().await })).await? else {
            return Ok(Found { version: None, len: 0, copy: None });
        };

        let text = record.text;
        let len = text.len();
        let copy = task::spawn_blocking(move || decode(&text)).await.map_err(|_| CopyFailure::Panicked)?;
        Ok(Found { version: Some(record.version), len, copy })
    }

    /// Replaces the text that was `found`, and returns the new length.
    pub(super) async fn swap(&self, found: &Found, copy: ClusterCopy) -> Result<usize, CopyFailure> {
        let nonce = clock::random_u64();
        let len_max = self.user.len_max;
        let encoding = task::spawn_blocking(move || encode(&copy, nonce, len_max));
        let text = encoding.await.map_err(|_| CopyFailure::Panicked)??;

        let swap = async { self.user.store.compare_and_swap(found.version.as_deref(), &text).await };
        if self.ask(Box::pin(swap)).await? { Ok(text.len()) } else { Err(CopyFailure::Outrun) }
    }

    async fn ask<T>(&self, answer: Answer<'_, T>) -> Result<T, CopyFailure> {
        match upkeep::timeout(self.within, AssertUnwindSafe(answer).catch_unwind()).await {
            Some(Ok(outcome)) => outcome.map_err(|why| CopyFailure::Store(why.to_string())),
            Some(Err(_)) => Err(CopyFailure::Panicked),
            None => Err(CopyFailure::Timeout(self.within)),
        }
    }
}

fn encode(copy: &ClusterCopy, nonce: u64, len_max: usize) -> Result<String, CopyFailure> {
    let plain = codec::try_pack(copy, PLAIN_LEN_MAX - codec::HEADER_LEN)
        .map_err(|_| CopyFailure::TooLarge { len: codec::packed_len(copy), len_max: PLAIN_LEN_MAX })?;

    let mut encoder = FrameEncoder::with_frame_info(FrameInfo::new().content_checksum(true), Vec::new());
    encoder.write_all(&plain).expect("a vector takes all bytes");
    let frame = encoder.finish().expect("a vector takes all bytes");

    let text = format!("{FORMAT} {nonce:016x} {}", BASE64.encode(&frame));
    if text.len() > len_max {
        return Err(CopyFailure::TooLarge { len: text.len(), len_max });
    }
    Ok(text)
}

fn decode(text: &str) -> Option<ClusterCopy> {
    let (_nonce, frame) = text.strip_prefix(FORMAT)?.strip_prefix(' ')?.split_once(' ')?;
    let frame = BASE64.decode(frame.as_bytes()).ok()?;

    let mut plain = Vec::new();
    FrameDecoder::new(&frame[..]).take(PLAIN_LEN_MAX as u64).read_to_end(&mut plain).ok()?;
    codec::decode(&plain, PLAIN_LEN_MAX).ok()
}
