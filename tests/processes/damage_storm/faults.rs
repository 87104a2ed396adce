//! Damages the files of a stopped node, and derives from their bytes which rows that has cost.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::Path;

use tumen_core::random::SeededRng;

use super::{Row, VALUE_LEN};
use crate::damaged_start::files;

/// Each value has a block of its own, whose header and trailer are shorter than this.
const BLOCK_OVERHEAD: usize = 100;
/// Lengths of a segment's stamps, and of the header of a record.
const STAMP_LEN: usize = 20;
const RECORD_HEADER_LEN: usize = 12;
/// Number of bytes by which a value is found in a file.
const MARK_LEN: usize = 8;
/// Length of a segment's first stamp and first head.
const HEADER_LEN: usize = 37;

pub(super) const KINDS: [Kind; 6] =
    [Kind::Table, Kind::Table, Kind::Segment, Kind::Segment, Kind::States, Kind::Votes];
const FAULTS: [Fault; 5] = [Fault::Flip, Fault::Flip, Fault::FlipInHeader, Fault::Cut, Fault::Remove];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Table,
    Segment,
    States,
    Votes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Flip,
    FlipInHeader,
    Cut,
    Remove,
}

impl Kind {
    /// A part of the paths of such files.
    pub(super) const fn text(self) -> &'static str {
        match self {
            Self::Table => "/tables/",
            Self::Segment => ".segment",
            Self::States => "copies.redb",
            Self::Votes => "tumen.redb",
        }
    }
}

/// Damages one file. Returns the keys whose newest values are lost to truncation, or share a checksum with the flipped
/// bit.
pub(super) fn strike(dir: &Path, kind: Kind, rows: &[Row], chance: &mut SeededRng) -> BTreeSet<usize> {
    let fault = FAULTS[chance.index(FAULTS.len())];
    let all = files(dir, kind.text());
    let file = &all[chance.index(all.len())];
    let mut bytes = fs::read(file).unwrap();
    // Most of a segment or a database can be unused zeros.
    let used = Vec::from_iter((0..bytes.len()).step_by(7).filter(|at| bytes[*at] != 0));
    let at =
        if fault == Fault::FlipInHeader { chance.index(HEADER_LEN) } else { used[chance.index(used.len())] };
    eprintln!("  {fault:?} at {at} of {} in {}", bytes.len(), file.display());
    let unit = match kind {
        Kind::Segment => record_around(&bytes, at),
        _ => at.saturating_sub(BLOCK_OVERHEAD)..at + BLOCK_OVERHEAD,
    };
    let harmed = match (kind, fault) {
        // The rows are in the tables and the segments.
        (Kind::Votes | Kind::States, _) | (Kind::Segment, Fault::FlipInHeader) => 0..0,
        (_, Fault::Flip | Fault::FlipInHeader) => unit,
        (_, Fault::Cut) => unit.start..usize::MAX,
        (_, Fault::Remove) => 0..usize::MAX,
    };
    let (hit, mut spared): (Vec<_>, Vec<_>) = places(&bytes, rows)
        .into_iter()
        .partition(|it| it.at < harmed.end && harmed.start < it.at + VALUE_LEN);
    // A record whose rows have reached a table file is no part of a replica any more.
    for other in all.iter().chain(&files(dir, Kind::Table.text())).filter(|other| *other != file) {
        spared.extend(places(&fs::read(other).unwrap(), rows));
    }
    match fault {
        Fault::Flip | Fault::FlipInHeader => bytes[at] ^= 1 << chance.index(8),
        Fault::Cut | Fault::Remove => bytes.truncate(at),
    }
    let struck = if fault == Fault::Remove { fs::remove_file(file) } else { fs::write(file, bytes) };
    struck.unwrap();
    hit.iter().map(|place| place.key).filter(|key| spared.iter().all(|place| place.key != *key)).collect()
}

/// The record or stamp of a segment that has this byte.
fn record_around(bytes: &[u8], at: usize) -> Range<usize> {
    let mut record = 0..0;
    while record.end <= at {
        let len = match u32::from_le_bytes(*bytes[record.end..].first_chunk().unwrap()) {
            kind if kind >= u32::MAX - 1 => STAMP_LEN,
            len => RECORD_HEADER_LEN + len as usize,
        };
        record = record.end..record.end + len;
    }
    record
}

/// The beginning of a key's newest value in a file.
struct Place {
    key: usize,
    at: usize,
}

fn places(bytes: &[u8], rows: &[Row]) -> Vec<Place> {
    let marks =
        BTreeMap::from_iter(rows.iter().map(|row| (&row.values.last().unwrap()[..MARK_LEN], row.key)));
    // Without this filter the search takes seconds.
    let mut may_begin = vec![[false; 256]; 256];
    marks.keys().for_each(|mark| may_begin[mark[0] as usize][mark[1] as usize] = true);
    let likely =
        bytes.windows(MARK_LEN).enumerate().filter(|(_, here)| may_begin[here[0] as usize][here[1] as usize]);
    likely.filter_map(|(at, here)| Some(Place { key: *marks.get(here)?, at })).collect()
}
