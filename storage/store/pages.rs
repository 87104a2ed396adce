//! Salvages the intact records of a file that redb rejects, which it does for a single changed bit.
//!
//! ```text
//!  a leaf of redb, at a multiple of 4 KiB:   1 │ unused │ count (u16) │ ends of keys (u32) │ ends of values (u32) │ keys │ values
//! ```
//!
//! A record's own checksum proves its space, key and value. It does not prove that the record is the newest of its key, or
//! was not deleted, because free pages keep their bytes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;

use super::record::{self, CHECKSUM_LEN, Keyspace};

const PAGE_LEN: usize = 4096;
const LEAF: u8 = 1;
const LEAF_HEAD_LEN: usize = 4;
const KEY_LEN_MAX: usize = 64;
/// A longer value is taken for a changed length.
const VALUE_LEN_MAX: usize = 32 << 20;

/// The place of a value in the file.
struct Location {
    at: u64,
    len: usize,
}

/// The places of a key's values, by their checksums.
type Versions = BTreeMap<Vec<u8>, Location>;

/// The intact records of a file. Their values stay on the disk.
pub struct Pages {
    file: File,
    len: u64,
    records: BTreeMap<Keyspace, BTreeMap<Vec<u8>, Versions>>,
}

impl Pages {
    /// Reads the whole file for the records of these spaces, and changes nothing.
    pub fn scan(path: &Path, spaces: &[Keyspace]) -> io::Result<Self> {
        let file = File::open(path)?;
        let mut pages = Self { len: file.metadata()?.len(), file, records: BTreeMap::new() };
        let mut at = 0;
        while at < pages.len {
            // The bytes of an intact value are never read as a page.
            at += pages.read_leaf(at, spaces)?.max(1).next_multiple_of(PAGE_LEN) as u64;
        }
        Ok(pages)
    }

    /// Notes the intact records of the page, if it is a leaf. Returns the end of the last one in it.
    fn read_leaf(&mut self, at: u64, spaces: &[Keyspace]) -> io::Result<usize> {
        let page = self.read(at, PAGE_LEN)?;
        let [LEAF, _, low, high, ..] = page[..] else { return Ok(0) };
        let count = usize::from(u16::from_le_bytes([low, high]));
        let keys_start = LEAF_HEAD_LEN + 8 * count;
        let Some(ends) = page.get(LEAF_HEAD_LEN..keys_start) else { return Ok(0) };
        let ends = ends.as_chunks().0.iter().map(|end| u32::from_le_bytes(*end) as usize);
        let bounds: Vec<usize> = std::iter::once(keys_start).chain(ends).collect();
        let mut intact_len = 0;
        for nth in 0..count {
            let key = page.get(bounds[nth]..bounds[nth + 1]);
            let value = bounds[count + nth]..bounds[count + nth + 1];
            let Some(key) = key.filter(|key| key.len() <= KEY_LEN_MAX && value.len() <= VALUE_LEN_MAX) else {
                continue;
            };
            let sealed = self.read(at + value.start as u64, value.len())?;
            if let Some(space) = spaces.iter().find(|space| record::unseal(**space, key, &sealed).is_some()) {
                let place = Location { at: at + value.start as u64, len: sealed.len() };
                let versions = self.records.entry(*space).or_default().entry(key.to_vec()).or_default();
                versions.insert(sealed[..CHECKSUM_LEN].to_vec(), place);
                intact_len = value.end;
            }
        }
        Ok(intact_len)
    }

    /// The keys of a space, in order.
    pub fn keys(&self, space: Keyspace) -> impl Iterator<Item = &Vec<u8>> {
        self.records.get(&space).into_iter().flat_map(BTreeMap::keys)
    }

    /// All values that were found for a key.
    pub fn values(&self, space: Keyspace, key: &[u8]) -> io::Result<Vec<Bytes>> {
        let versions = self.records.get(&space).and_then(|records| records.get(key));
        let mut values = Vec::new();
        for place in versions.into_iter().flat_map(BTreeMap::values) {
            let sealed = self.read(place.at, place.len)?;
            values.extend(record::unseal(space, key, &sealed).map(Bytes::copy_from_slice));
        }
        Ok(values)
    }

    /// Returns fewer bytes at the end of the file.
    fn read(&self, at: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.len.saturating_sub(at).min(len as u64) as usize];
        self.file.read_exact_at(&mut bytes, at).map(|()| bytes)
    }
}
