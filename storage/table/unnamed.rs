//! Rebuilds tables from their files alone, if the states that named them are lost.
//!
//! A file has neither its partition nor its age. Its keys show the partition. The order of files is a guess, so a row may be
//! outdated.

use std::cmp::Reverse;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use tumen_core::entities::split_id;
use tumen_core::sorting::SharedSort;
use tumen_core::table::KeyRanges;
use tumen_core::table::merging::RunSize;

use super::cell::{self, Cell};
use super::engine::{DIR_NAME, id_of};
use super::readable::Readable;
use super::run::Run;
use super::{Rows, Stored, TableFiles, is_message_location};

/// All files in a data directory.
pub struct UnnamedFiles {
    files: Arc<TableFiles>,
    found: Vec<Found>,
}

struct Found {
    run: Arc<Run>,
    /// The key of one of its entities or values.
    key: Option<Vec<u8>>,
    has_sent_messages: bool,
    /// Newest version of its values.
    version: Option<u64>,
    modified: Option<SystemTime>,
}

impl UnnamedFiles {
    /// Reads every file. One without a readable row is left out.
    pub fn read(files: &Arc<TableFiles>, data_dir: &Path) -> Self {
        let entries = std::fs::read_dir(data_dir.join(DIR_NAME)).into_iter().flatten().flatten();
        Self {
            files: Arc::clone(files),
            found: entries.filter_map(|entry| Found::read(files, &entry)).collect(),
        }
    }

    /// The rows in the files of one partition. `None`: no file has one of its keys.
    pub fn rows(&self, is_own_key: impl Fn(&[u8]) -> bool) -> Option<Rows> {
        // Items are reached only through their entity, so those of other partitions do no harm. Messages would be
        // doubled.
        let is_own = |file: &&Found| file.key.as_deref().map_or(!file.has_sent_messages, &is_own_key);
        let mut own: Vec<&Found> = self.found.iter().filter(is_own).collect();
        own.iter().find(|file| file.key.is_some())?;
        // Unlike times, versions survive merges and copies.
        let has_versions = own.iter().all(|file| file.version.is_some());
        if has_versions {
            own.shared_sort_by_key(|file| Reverse((file.version, file.modified)));
        } else {
            own.shared_sort_by_key(|file| Reverse(file.modified));
        }
        let runs = own.iter().map(|file| Arc::clone(&file.run)).collect();
        Some(Rows::of(Arc::new(Stored { runs, ..Stored::empty(&self.files) })))
    }
}

impl Found {
    fn read(files: &Arc<TableFiles>, entry: &std::fs::DirEntry) -> Option<Self> {
        let metadata = entry.metadata().ok()?;
        let run = Arc::new(Run {
            files: files.open_named(&[(id_of(entry.file_name().to_str()?)?, metadata.len())]).ok()?,
            sequence: 0,
            size: RunSize { len: metadata.len(), garbage: 0 },
            has_clears: true,
            superseded: KeyRanges::default(),
        });
        let stored = Stored { runs: vec![Arc::clone(&run)], ..Stored::empty(files) };
        stored.check_files(|_| true).ok()?;
        let mut cells = Readable::of(&stored).ok()?.cells(&[cell::ENTITY]).map_while(Result::ok).peekable();
        cells.peek()?;
        let mut found = Self {
            run,
            key: None,
            has_sent_messages: false,
            version: None,
            modified: metadata.modified().ok(),
        };
        cells.for_each(|cell| found.note(&cell));
        Some(found)
    }

    fn note(&mut self, Cell { key, value }: &Cell) {
        match &**key {
            [cell::VALUE, key @ ..] => {
                self.key.get_or_insert_with(|| key.to_vec());
                let version =
                    value.as_ref().and_then(|value| value.first_chunk()).copied().map(u64::from_le_bytes);
                self.version = self.version.max(version);
            }
            [cell::ENTITY, id @ ..] if self.key.is_none() => {
                self.key = std::str::from_utf8(id).ok().and_then(split_id).map(|(_, key)| key.into());
            }
            other => self.has_sent_messages |= cell::collection_of(other).is_some_and(is_message_location),
        }
    }
}
