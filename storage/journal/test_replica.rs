//! A replica for the journal's tests.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tumen_core::MonotonicTime;
use tumen_core::ids::{Epoch, Generation, NodeName, PartitionId, StoreId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::wire::Request;
use tumen_core::partitions::replication::{
    AckPolicy, Body, Config, ReplicaId, ReplicaLog, ReplicatedEntry, WriteNumber,
};

use super::Journaled;
use super::records::{self, RecordBuffer};

pub(crate) fn name() -> NodeName {
    NodeName::new("n1").unwrap()
}

pub(crate) struct TestReplica {
    partition: PartitionId,
    log: Mutex<ReplicaLog<Bytes>>,
}

impl TestReplica {
    pub(crate) fn with_one_entry(partition: PartitionId) -> Arc<Self> {
        let store_id = StoreId(1);
        let epoch = Epoch(1);
        let mut log =
            ReplicaLog::new(partition, ReplicaId { node: name(), life: store_id }, AckPolicy::BeforeDisk);
        let append = Request::Append {
            fence: Fence { generation: Generation::ZERO, epoch, partition },
            store_id,
            in_sync_store_id: Some(store_id),
            prev: LogPosition::ZERO,
            entries: [ReplicatedEntry { epoch, body: Body::Data(Bytes::from(vec![7; 9])) }]
                .into_iter()
                .collect(),
            commit_index: 0,
        };
        log.handle_request(MonotonicTime::ZERO, &Config::default(), append);
        Arc::new(Self { partition, log: Mutex::new(log) })
    }
}

impl Journaled for TestReplica {
    fn write_to_journal(&self, journal: &mut RecordBuffer) {
        self.write_for_sync(journal);
    }

    fn write_for_sync(&self, journal: &mut RecordBuffer) -> Option<WriteNumber> {
        let write = self.log.lock().take_write()?;
        journal.add(|bytes| records::encode_write(bytes, self.partition, &write, None));
        Some(write.number)
    }
}
