//! The text format of the copy. The *head* either contains the whole copy, or refers to up to three *parts* and
//! contains the latest changes.
//!
//! ```text
//!  whole   tumen-copy=1 ID,TIME FRAME
//!  head    tumen-copy=2 ID,TIME,LEN,PLACE:ID,PLACE:ID FRAME      a patch on top of its parts
//!  part    tumen-part=1 ID FRAME                                 the first has a whole copy, and each further one a patch
//! ```
//!
//! A frame is LZ4 in Base64, and an id is random.
//!
//! A patch that outgrows its text moves into the next larger one, as in an LSM tree. So large texts are rarely written.

use std::io::{Read, Write};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use data_encoding::BASE64;
use lz4_flex::frame::{FrameDecoder, FrameEncoder, FrameInfo};
use tumen_core::names::arbiter::cluster_copy::ClusterCopy;
use tumen_core::time::UnixMillis;

use super::patch::Patch;
use crate::cluster::arbiter::PART_SLOTS;
use crate::codec;

const WHOLE: &str = "tumen-copy=1";
const HEAD: &str = "tumen-copy=2";
const PART: &str = "tumen-part=1";
/// The prefix of a previous copy that this version cannot read. The copy's texts follow, each after a `|`.
pub(super) const UNREADABLE: &str = "tumen-copy=?";
/// Ends the header of a whole copy that is [pruned](Header::is_pruned).
const PRUNED: &str = "pruned";
/// Where each text has its id.
const ID: Range<usize> = 13..29;

/// The largest copy before its compression, in bytes.
pub(super) const PLAIN_LEN_MAX: usize = 256 << 20;
/// The longest patch in the head, in bytes.
const HEAD_PATCH_LEN_MAX: usize = 1 << 10;
/// One place stays free, so that a new part overwrites none that is in use.
const PARTS_MAX: usize = PART_SLOTS - 1;

/// Refers to one text in one record of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) place: usize,
    pub(super) id: u64,
}

/// The metadata that a head has about its copy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Header {
    /// The time of the arbiter's record when the copy was written. Earlier releases wrote none.
    pub(crate) time: Option<UnixMillis>,
    /// Length of the copy as one text.
    pub(crate) len: usize,
    /// True if the copy has only the deletions up to its positions, because the other changes don't fit.
    pub(crate) is_pruned: bool,
    /// Its parts, from the oldest.
    pub(super) parts: Vec<Link>,
}

/// A copy that is about to be written.
pub(super) struct Draft {
    plain: Bytes,
    frame: String,
    id: u64,
    time: UnixMillis,
}

/// The writes that turn the stored copy into a draft.
pub(super) struct Writes {
    /// A new part with its place. It is written first.
    pub(super) part: Option<(usize, String)>,
    pub(super) head: String,
}

pub(super) fn id_of(text: &str) -> Option<u64> {
    u64::from_str_radix(text.get(ID)?, 16).ok()
}

/// Returns a text without its format and its header.
pub(super) fn content_of(text: &str) -> &str {
    text.splitn(3, ' ').last().unwrap_or(text)
}

/// Returns whether the text in a part's place is the copy of a previous cluster.
pub(super) fn is_former_copy(text: &str) -> bool {
    text.starts_with(WHOLE) || text.starts_with(UNREADABLE)
}

/// Replaces the id of a text that has one.
pub(super) fn with_id(text: &str, id: u64) -> String {
    format!("{}{id:016x}{}", &text[..ID.start], &text[ID.end..])
}

impl Header {
    /// Returns `None` for a damaged text, and for a later format.
    pub(super) fn parse(head: &str) -> Option<Self> {
        id_of(head)?;
        let mut words = head.split(' ');
        let format = words.next()?;
        let mut fields = words.next()?.split(',').skip(1);
        let time = fields.next().and_then(|time| time.parse().ok()).map(UnixMillis);
        if format == WHOLE {
            let is_pruned = fields.next() == Some(PRUNED);
            return Some(Self { time, len: head.len(), is_pruned, parts: Vec::new() });
        }

        let len = fields.next()?.parse().ok()?;
        let parts: Vec<Link> = fields.map(parse_link).collect::<Option<_>>()?;
        (format == HEAD && parts.len() <= PARTS_MAX).then_some(Self { time, len, is_pruned: false, parts })
    }
}

fn parse_link(field: &str) -> Option<Link> {
    let (place, id) = field.split_once(':')?;
    let place = place.parse().ok().filter(|place| (1..=PART_SLOTS).contains(place))?;
    Some(Link { place, id: u64::from_str_radix(id, 16).ok()? })
}

/// Decodes the texts of the parts, followed by the head. Also returns the copy's bytes after each part.
pub(super) fn decode(texts: &[Arc<str>]) -> Option<(ClusterCopy, Vec<Vec<u8>>)> {
    let (first, patches) = texts.split_first()?;
    let mut plain = decompress(first)?;
    let mut stages = Vec::new();
    for text in patches {
        let patch: Patch = codec::decode(&decompress(text)?, PLAIN_LEN_MAX).ok()?;
        let next = patch.apply(&plain, PLAIN_LEN_MAX)?;
        stages.push(std::mem::replace(&mut plain, next));
    }
    Some((codec::decode(&plain, PLAIN_LEN_MAX).ok()?, stages))
}

impl Draft {
    /// Returns `None` if the copy exceeds [`PLAIN_LEN_MAX`].
    pub(super) fn new(copy: &ClusterCopy, id: u64, time: UnixMillis) -> Option<Self> {
        let plain = codec::try_pack(copy, PLAIN_LEN_MAX - codec::HEADER_LEN).ok()?;
        Some(Self { frame: compress(&plain), plain, id, time })
    }

    pub(super) fn whole(&self) -> String {
        format!("{WHOLE} {:016x},{} {}", self.id, self.time, self.frame)
    }

    pub(super) fn pruned(&self) -> String {
        format!("{WHOLE} {:016x},{},{PRUNED} {}", self.id, self.time, self.frame)
    }

    /// Plans a write that keeps as many of the `stored` parts as possible. `len` is the length of the whole text.
    /// Returns `None` if the copy has to be written whole. A new part avoids the places that are `taken`.
    pub(super) fn in_parts(
        &self,
        len: usize,
        stored: &[Link],
        stages: &[Vec<u8>],
        taken: &[usize],
    ) -> Option<Writes> {
        if let Some(newest) = stages.last()
            && let Some(patch) = self.patch(newest, HEAD_PATCH_LEN_MAX)
        {
            return Some(Writes { part: None, head: self.head(len, stored, &patch) });
        }

        let (kept, frame) = self.next_part(stages);
        let place = (1..=PART_SLOTS)
            .find(|place| !taken.contains(place) && stored.iter().all(|it| it.place != *place))?;
        let mut parts = stored[..kept].to_vec();
        parts.push(Link { place, id: self.id });

        let head = self.head(len, &parts, &self.patch(&self.plain, HEAD_PATCH_LEN_MAX)?);
        Some(Writes { part: Some((place, format!("{PART} {:016x} {frame}", self.id))), head })
    }

    /// Returns the number of parts that stay, and the frame of the one on top of them.
    fn next_part(&self, stages: &[Vec<u8>]) -> (usize, String) {
        // The limits fall by the same factor from the first part to the head, which costs the fewest bytes.
        let steps = self.frame.len() / HEAD_PATCH_LEN_MAX;
        let factor = (2_usize..steps).find(|it| it.pow(PARTS_MAX as u32) >= steps).unwrap_or(2);
        for kept in (1..=stages.len().min(PARTS_MAX - 1)).rev() {
            if let Some(patch) = self.patch(&stages[kept - 1], self.frame.len() / factor.pow(kept as u32)) {
                return (kept, patch);
            }
        }
        (0, self.frame.clone())
    }

    fn patch(&self, old: &[u8], len_max: usize) -> Option<String> {
        let patch =
            codec::try_pack(&Patch::between(old, &self.plain), PLAIN_LEN_MAX - codec::HEADER_LEN).ok()?;
        Some(compress(&patch)).filter(|frame| frame.len() <= len_max)
    }

    fn head(&self, len: usize, parts: &[Link], patch: &str) -> String {
        let links: Vec<_> = parts.iter().map(|it| format!("{}:{:x}", it.place, it.id)).collect();
        format!("{HEAD} {:016x},{},{len},{} {patch}", self.id, self.time, links.join(","))
    }
}

fn compress(plain: &[u8]) -> String {
    let mut encoder = FrameEncoder::with_frame_info(FrameInfo::new().content_checksum(true), Vec::new());
    encoder.write_all(plain).expect("a vector takes all bytes");
    BASE64.encode(&encoder.finish().expect("a vector takes all bytes"))
}

fn decompress(text: &str) -> Option<Vec<u8>> {
    let frame = BASE64.decode(text.splitn(3, ' ').nth(2)?.as_bytes()).ok()?;
    let mut plain = Vec::new();
    FrameDecoder::new(&frame[..]).take(PLAIN_LEN_MAX as u64).read_to_end(&mut plain).ok()?;
    Some(plain)
}
