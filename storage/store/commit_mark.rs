//! The commit mark: a small file next to each redb file, with the number of that file's last commit. It reveals when
//! redb silently falls back to an earlier commit.
//!
//! ```text
//!  copies.redb: commit with its number ─ fsync ─▶ copies.commit: the same number ─▶ the writes are acknowledged
//! ```
//!
//! So a mark is never ahead of an intact file. It gets no fsync, and may be outdated after a restart of the machine.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tumen_base::{codec, platform, private_files};
use tumen_core::ids::{Boot, StoreId};

use super::{Batch, Keyspace, NodeRecord, record};

/// Key of the commit's number in the store.
pub(super) const KEY: &[u8] = b"commit";

/// Contents of the file.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CommitMark {
    /// With `boot`, it keeps the mark from applying to a file that was replaced, or that an older release has opened since.
    pub(super) store_id: StoreId,
    pub(super) boot: Boot,
    /// Number of this boot's commits that had an fsync.
    pub(super) number: u64,
    pub(super) machine_boot: Option<String>,
}

impl CommitMark {
    /// Returns the path of the mark for a store's file.
    pub(super) fn path(store: &Path) -> PathBuf {
        store.with_extension("commit")
    }

    /// Reads the mark of a store's file. `None`: it is missing, unreadable or damaged.
    pub(super) fn read(store: &Path) -> Option<Self> {
        let sealed = fs::read(Self::path(store)).ok()?;
        let bytes = record::unseal(Keyspace::Node, KEY, &sealed)?;
        codec::decode(bytes, bytes.len()).ok()
    }

    /// Overwrites the mark in its file.
    pub(super) fn write(&self, file: &File) -> io::Result<()> {
        file.write_all_at(&record::seal(Keyspace::Node, KEY, &codec::encode(self)), 0)
    }

    /// Returns whether the machine has run since the mark was written, so that no later mark is lost.
    pub(super) fn is_current(&self) -> bool {
        self.machine_boot.is_some() && self.machine_boot == platform::machine_boot()
    }
}

/// Numbers the commits of one boot, and marks them. Its errors never stop the store, because a mark holds no data.
#[derive(Debug)]
pub(super) struct MarkWriter {
    path: PathBuf,
    mark: CommitMark,
    /// `None` before the first commit, and after an error.
    file: Option<File>,
    has_warned: bool,
}

impl MarkWriter {
    /// The mark of the previous boot stays until the first commit.
    pub(super) fn new(store: &Path, node: &NodeRecord) -> Self {
        let machine_boot = platform::machine_boot();
        let mark = CommitMark { store_id: node.store_id, boot: node.boot, number: 0, machine_boot };
        Self { path: CommitMark::path(store), mark, file: None, has_warned: false }
    }

    /// Returns the batch that gives the next commit its number.
    pub(super) fn next_number(&self) -> Batch {
        Batch::new().put(Keyspace::Node, KEY, codec::encode(&(self.mark.number + 1)))
    }

    /// The disk has the commit with [`Self::next_number`].
    pub(super) fn handle_committed(&mut self) {
        self.mark.number += 1;
        let Err(error) = self.write() else { return };

        // An outdated mark would claim that this commit was never acknowledged.
        let _ = fs::remove_file(&self.path);
        if !self.has_warned {
            self.has_warned = true;
            tracing::warn!(
                file = %self.path.display(), %error,
                "cannot write the commit mark, retrying with each commit"
            );
        }
    }

    fn write(&mut self) -> io::Result<()> {
        let file = match self.file.take() {
            Some(file) => file,
            None => private_files::create(&self.path)?,
        };
        self.mark.write(&file)?;
        self.file = Some(file);
        Ok(())
    }
}
