//! Writes a whole file of replicas in the newest format, which no node has open.

use std::io;
use std::path::{Path, PathBuf};

use redb::{Database, Durability};
use tumen_base::clock::{self, Clock};
use tumen_base::{codec, private_files};
use tumen_core::ids::NodeName;

use super::disk::{self, CommitMode};
use super::{Batch, Keyspace, NODE_KEY, NodeRecord, Pages, REPLICAS_FORMAT, read_node};

/// Number of bytes from which a batch is written.
const BATCH_LEN: usize = 8 << 20;

/// A file that is being written. All its methods block while the disk works.
pub struct NewReplicasFile {
    path: PathBuf,
    database: Database,
    batch: Batch,
}

impl NewReplicasFile {
    /// Fails if the records are those of another node or of a later version, because a new file would hide that.
    pub fn check_owner(pages: &Pages, path: &Path, node: &NodeName) -> io::Result<()> {
        let records = pages.values(Keyspace::Node, NODE_KEY)?;
        records.iter().try_for_each(|bytes| read_node(path, bytes, node).map(drop)).map_err(io::Error::other)
    }

    /// Begins a file with these records.
    pub fn create(path: &Path, batch: Batch) -> io::Result<Self> {
        private_files::create(path)?;
        let database = disk::open_database(path).map_err(io::Error::other)?;
        Ok(Self { path: path.to_owned(), database, batch })
    }

    /// Adds the records that `put` adds to a batch.
    pub fn add(&mut self, put: impl FnOnce(Batch) -> Batch) -> io::Result<()> {
        self.batch = put(std::mem::take(&mut self.batch));
        if self.batch.size() < BATCH_LEN { Ok(()) } else { self.write() }
    }

    /// Waits until the disk has the contents. The file has a new store id, and opens as after a crash.
    pub fn finish(mut self, node: &NodeName, clock: &Clock) -> io::Result<()> {
        let record = NodeRecord {
            format: REPLICAS_FORMAT,
            node: node.clone(),
            store_id: clock::new_store_id(clock),
            boot: clock::new_boot(clock),
            clean: false,
        };
        self.add(|batch| batch.put(Keyspace::Node, NODE_KEY, codec::encode(&record)))?;
        self.write()
    }

    fn write(&mut self) -> io::Result<()> {
        let batch = std::mem::take(&mut self.batch);
        disk::commit(&self.database, [&batch], Durability::Immediate, CommitMode::OnePhase)
            .map_err(|fault| io::Error::other(fault.at(&self.path)))
    }
}
