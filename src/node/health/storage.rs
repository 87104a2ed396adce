//! The stored bytes and the free capacity of this node, for operators.

use tumen_actors::node::Runtime;
use tumen_core::cluster::replication::capacity::{Budget, Level};
use tumen_core::sorting::CollectOrdered;

use crate::reports::storage::{NodeStorage, ResourceRoom};

/// Number of partitions whose size is shown. A cluster can have 65,536.
const PARTITIONS_SHOWN: usize = 16;

impl NodeStorage {
    /// The last measurement. It takes no lock of a replica.
    pub(crate) fn of(runtime: &Runtime) -> Self {
        let usage = runtime.replication().usage();
        let snapshot = runtime.snapshots().newest();
        let named = |(partition, len)| Some((snapshot.as_ref()?.name_of(partition), len));
        let room = |budget: &Budget| {
            let Budget { resource, level, limit, free, room, .. } = *budget;
            let full = level == Level::Full;
            let room_bytes = if full { 0 } else { room };
            (
                resource.name().to_owned(),
                ResourceRoom { limit_bytes: limit, free_bytes: free, room_bytes, full },
            )
        };

        Self {
            stored_bytes: usage.stored.total(),
            log_bytes: usage.stored.logs,
            file_bytes: usage.stored.files.len,
            cache_bytes: usage.stored.files.cached_len,
            cache_hits: usage.stored.files.hits,
            cache_misses: usage.stored.files.misses,
            memory_bytes: usage.stored.in_memory,
            memory_budget_bytes: runtime.replication().memory_budget().0,
            kinds: usage.stored.kinds.iter().map(|(kind, len)| (kind.to_string(), *len)).collect_map(),
            largest_partitions: usage
                .stored
                .largest(PARTITIONS_SHOWN)
                .into_iter()
                .filter_map(named)
                .collect_map(),
            resources: usage.budgets.iter().map(room).collect_map(),
        }
    }
}
