//! Reads a store's file without changing it.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use redb::{ReadableDatabase, ReadableTable, TableError};
use tumen_base::codec;
use tumen_core::ids::{Boot, NodeName, StoreId};

use super::preview::Preview;
use super::{
    Backing, Batch, FORMAT, JOURNAL_KEY, JournalRecord, Keyspace, NODE_KEY, NodeRecord, Pages, PreviousExit,
    RAISED_FORMAT, REPLICAS_FILE_NAME, REPLICAS_FORMAT, Store, disk, record, rollback,
};

const SPACES: [Keyspace; 6] = [
    Keyspace::Node,
    Keyspace::Raft,
    Keyspace::RaftLog,
    Keyspace::Replicas,
    Keyspace::ReplicaLogs,
    Keyspace::ReplicaStates,
];

/// The values of each key. A damaged file can have several, and nothing shows which one is the newest.
type Records = BTreeMap<(Keyspace, Vec<u8>), Vec<Bytes>>;

/// The intact records of a file, in memory.
pub struct StoreCopy {
    /// Has the keys with one value.
    pub store: Store,
    ambiguous: Records,
    /// Why the file is unusable as a whole. Records may be absent or outdated then.
    pub damage: Option<String>,
    /// Its lock keeps a node from starting. `None`: there is no such file.
    file: Option<File>,
}

impl StoreCopy {
    /// # Errors
    /// A node uses the file, a newer version wrote it, or it may not be read.
    pub fn read(path: &Path) -> io::Result<Self> {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Self::of(Records::new(), Some("the file is missing".into()), None);
            }
            file => file?,
        };
        if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            return Err(io::Error::other(
                "a node runs on this directory; stop it first, or use `tumen backup`",
            ));
        }
        let whole = std::panic::catch_unwind(|| read_whole(&file, path));
        match whole.unwrap_or_else(|_| Err("the database cannot open it".into())) {
            Ok(records) => Self::of(records, None, Some(file)),
            Err(err) => Self::of(read_pages(path).unwrap_or_default(), Some(err.to_string()), Some(file)),
        }
    }

    fn of(mut records: Records, damage: Option<String>, file: Option<File>) -> io::Result<Self> {
        let values = |key: &[u8]| records.get(&(Keyspace::Node, key.to_vec())).into_iter().flatten();
        let nodes = values(NODE_KEY).filter_map(|bytes| codec::decode::<NodeRecord>(bytes, 4096).ok());
        let node = nodes.max_by_key(|node| (node.boot, node.clean)).unwrap_or_else(|| NodeRecord {
            format: FORMAT,
            node: NodeName::new("unknown").expect("the name is valid"),
            store_id: StoreId(0),
            boot: Boot(0),
            clean: false,
        });
        if node.format > RAISED_FORMAT {
            return Err(io::Error::other("a newer version of tumen wrote this directory; use that one"));
        }
        let journals =
            values(JOURNAL_KEY).filter_map(|bytes| codec::decode::<JournalRecord>(bytes, 256).ok());
        let position =
            journals.filter(|it| it.opened == node.boot).map(|it| it.position).max_by_key(|it| it.records);
        let previous = if node.clean { PreviousExit::Clean } else { PreviousExit::Crashed };
        let store = Store::new(Backing::Memory(Arc::default()), node, previous, position);
        for ((space, key), mut values) in records.extract_if(.., |_, values| values.len() == 1) {
            store.write_soon(Batch::new().put(space, &key, values.remove(0)));
        }
        Ok(Self { store, ambiguous: records, damage, file })
    }

    /// Returns whether the directory has the store's file.
    pub const fn exists(&self) -> bool {
        self.file.is_some()
    }

    /// Returns what `read` finds in the store as it is, and with each value of the chosen keys that have several.
    pub fn readings<T>(
        &self,
        space: Keyspace,
        is_chosen: impl Fn(&[u8]) -> bool,
        read: impl Fn(&Store) -> Option<T>,
    ) -> Vec<T> {
        let mut readings = Vec::from_iter(read(&self.store));
        for ((_, key), values) in
            self.ambiguous.iter().filter(|((of, key), _)| *of == space && is_chosen(key))
        {
            for value in values {
                self.store.write_soon(Batch::new().put(space, key, value.clone()));
                readings.extend(read(&self.store));
            }
        }
        readings
    }
}

/// Returns whether a data directory has replicas of a cluster whose version was never raised to 0.2.0. An unreadable file
/// doesn't count, because opening it reports the cause.
pub fn is_unraised(data_dir: &Path) -> bool {
    let Ok(file) = File::open(data_dir.join(REPLICAS_FILE_NAME)) else { return false };
    let format = std::panic::catch_unwind(|| read_format(&file));
    matches!(format, Ok(Some(format)) if format < REPLICAS_FORMAT)
}

fn read_format(file: &File) -> Option<u32> {
    let database = Preview::open_unchecked(file).ok()?;
    let table = database.begin_read().ok()?.open_table(disk::table(Keyspace::Node)).ok()?;
    let sealed = table.get(NODE_KEY).ok()??;
    let bytes = record::unseal(Keyspace::Node, NODE_KEY, sealed.value())?;
    codec::decode::<NodeRecord>(bytes, 4096).ok().map(|node| node.format)
}

fn read_whole(file: &File, path: &Path) -> Result<Records, Box<dyn Error>> {
    if file.metadata()?.len() == 0 {
        return Err("the file is empty".into());
    }
    // Going back to the commit before would hide damage, and the intact records of the last one.
    if rollback::is_rolled_back(file, path)? {
        return Err(rollback::REASON.into());
    }

    let database = Preview::open(file)?;
    let transaction = database.begin_read()?;
    let mut records = Records::new();
    for space in SPACES {
        let table = match transaction.open_table(disk::table(space)) {
            Err(TableError::TableDoesNotExist(_)) => continue,
            table => table?,
        };
        for entry in table.iter()? {
            let (key, sealed) = entry?;
            let value =
                record::unseal(space, key.value(), sealed.value()).ok_or("a record has a wrong checksum")?;
            records.insert((space, key.value().to_vec()), vec![Bytes::copy_from_slice(value)]);
        }
    }
    Ok(records)
}

fn read_pages(path: &Path) -> io::Result<Records> {
    let pages = Pages::scan(path, &SPACES)?;
    let mut records = Records::new();
    for space in SPACES {
        for key in pages.keys(space) {
            records.insert((space, key.clone()), pages.values(space, key)?);
        }
    }
    Ok(records)
}
