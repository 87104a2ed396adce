//! The note that a directory under `set-aside/` was restored. Without it a second restore would bring back rows that clients
//! have deleted since the first.

use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::recovery::accepted_losses::AcceptedLosses;
use tumen_core::ids::{Epoch, PartitionId};

use crate::table::OlderRows;
use crate::{codec, private_files};

/// The marks of a restore without the rows that may be outdated, and with them.
const FILES: [&str; 2] = ["restored", "restored-older-rows"];

/// One restore of a directory.
#[derive(Debug, Serialize, Deserialize)]
pub struct RestoreMark {
    has_older_rows: bool,
    /// Those of the users' partitions at that time.
    epochs: Vec<Epoch>,
}

impl RestoreMark {
    /// The mark of a restore that runs now.
    pub fn new(snapshot: &Snapshot, has_older_rows: bool) -> Self {
        Self { has_older_rows, epochs: snapshot.users().assignments.iter().map(|it| it.epoch).collect() }
    }

    /// Adds it to a directory, and waits until the disk has it.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        // A torn mark would make every later restore fail.
        let mark = codec::encode_state(self).map_err(io::Error::other)?;
        private_files::write(&dir.join(FILES[usize::from(self.has_older_rows)]), &mark)
    }

    /// Removes the marks of a directory.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn remove_all(dir: &Path) -> io::Result<()> {
        FILES.iter().map(|name| dir.join(name)).filter(|file| file.exists()).try_for_each(fs::remove_file)
    }

    /// The marks of a directory, that with the older rows last.
    pub(super) fn read_all(dir: &Path) -> io::Result<Vec<Self>> {
        let files = FILES.iter().map(|name| dir.join(name)).filter(|file| file.exists());
        files.map(|file| codec::read_state(&fs::read(file)?).map_err(io::Error::other)).collect()
    }

    /// The rows that it wrote. `None`: the partition has lost entries since, and perhaps these too.
    pub(super) fn written(&self, partition: PartitionId, losses: &AcceptedLosses) -> Option<OlderRows> {
        let epoch = *self.epochs.get(partition.index as usize)?;
        let rows = if self.has_older_rows { OlderRows::Include } else { OlderRows::Omit };
        losses.branch_of(partition, epoch, u64::MAX).is_none().then_some(rows)
    }
}
