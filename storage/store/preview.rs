//! Opens a redb file without changing it. redb writes whenever it opens a file, so those writes stay in memory.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use parking_lot::Mutex;
use redb::{Database, StorageBackend};

/// Size of the page cache, in bytes.
const CACHE_SIZE: usize = 1 << 20;
/// Offset of the header's flags, which redb's design document calls the "god byte".
pub(super) const FLAGS_AT: usize = 9;
/// The flag of a commit in two phases. redb never goes back behind such a commit.
const TWO_PHASE_FLAG: u8 = 4;

/// A file, and the changes that redb has made to it.
#[derive(Debug)]
pub(super) struct Preview {
    file: File,
    changes: Mutex<Changes>,
}

#[derive(Debug)]
struct Changes {
    len: u64,
    /// Length of the prefix of the file that was never truncated.
    kept_len: u64,
    /// Each with its offset, the oldest first.
    writes: Vec<(u64, Vec<u8>)>,
}

impl Preview {
    /// Opens the file as a start does: redb goes back one commit if the last one is invalid.
    pub(super) fn open(file: &File) -> Result<Database, redb::Error> {
        Self::new(file)?.into_database()
    }

    /// Opens the file without reading all of it.
    pub(super) fn open_unchecked(file: &File) -> Result<Database, redb::Error> {
        Ok(Database::builder().set_cache_size(CACHE_SIZE).create_with_backend(Self::new(file)?)?)
    }

    /// Opens the last commit, and fails if that is invalid.
    pub(super) fn open_last_commit(file: &File) -> Result<Database, redb::Error> {
        let preview = Self::new(file)?;
        let mut flags = [0];
        preview.read(FLAGS_AT as u64, &mut flags)?;
        preview.write(FLAGS_AT as u64, &[flags[0] | TWO_PHASE_FLAG])?;
        preview.into_database()
    }

    fn new(file: &File) -> io::Result<Self> {
        let len = file.metadata()?.len();
        let changes = Changes { len, kept_len: len, writes: Vec::new() };
        Ok(Self { file: file.try_clone()?, changes: Mutex::new(changes) })
    }

    fn into_database(self) -> Result<Database, redb::Error> {
        let mut builder = Database::builder();
        builder.set_cache_size(CACHE_SIZE).set_check_integrity_on_open(true);
        Ok(builder.create_with_backend(self)?)
    }
}

impl StorageBackend for Preview {
    fn len(&self) -> io::Result<u64> {
        Ok(self.changes.lock().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let changes = self.changes.lock();
        let end = offset.saturating_add(out.len() as u64);
        if end > changes.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let (kept, added) = out.split_at_mut((changes.kept_len.clamp(offset, end) - offset) as usize);
        self.file.read_exact_at(kept, offset)?;
        added.fill(0);

        for (at, bytes) in &changes.writes {
            let from = offset.max(*at);
            let to = end.min(at + bytes.len() as u64);
            if from < to {
                let overlap = &bytes[(from - at) as usize..(to - at) as usize];
                out[(from - offset) as usize..(to - offset) as usize].copy_from_slice(overlap);
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut changes = self.changes.lock();
        changes.len = len;
        changes.kept_len = changes.kept_len.min(len);
        for (at, bytes) in &mut changes.writes {
            bytes.truncate(len.saturating_sub(*at) as usize);
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.changes.lock().writes.push((offset, data.to_vec()));
        Ok(())
    }
}
