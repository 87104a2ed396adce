//! Metrics of stored bytes, and of the free capacity on the disk and in memory.

use super::page::{Kind, Page};
use crate::http::shapes::{NodeStorage, ResourceRoom};

pub(super) fn put(page: &mut Page, storage: &NodeStorage) {
    page.gauge("tumen_stored_bytes", "Size of the states of this node's replicas.", storage.stored_bytes);
    page.gauge("tumen_log_bytes", "Size of the logs of this node's replicas.", storage.log_bytes);
    page.gauge("tumen_file_bytes", "Size of the files of this node's tables.", storage.file_bytes);
    page.gauge("tumen_cache_bytes", "Size of the cached rows.", storage.cache_bytes);
    page.counter("tumen_cache_hits_total", "Lookups that memory answered.", storage.cache_hits);
    page.counter("tumen_cache_misses_total", "Lookups that went to the files.", storage.cache_misses);
    page.gauge("tumen_memory_budget_bytes", "The node's memory budget.", storage.memory_budget_bytes);
    page.family("tumen_kind_bytes", Kind::Gauge, "Size of each kind in this node's replicas.");
    storage.kinds.iter().for_each(|(kind, len)| page.sample(&[("kind", kind)], len));
    page.family("tumen_partition_bytes", Kind::Gauge, "Size of this node's 16 largest replicas.");
    storage.largest_partitions.iter().for_each(|(name, len)| page.sample(&[("partition", name)], len));
    let mut put = |name, help, read: fn(&ResourceRoom) -> u64| {
        page.family(name, Kind::Gauge, help);
        storage
            .resources
            .iter()
            .for_each(|(resource, room)| page.sample(&[("resource", resource)], read(room)));
    };
    put("tumen_limit_bytes", "Disk and memory that the node may use.", |room| room.limit_bytes);
    put("tumen_free_bytes", "The part of the limit that the node doesn't have.", |room| room.free_bytes);
    put("tumen_room_bytes", "Growth of the data until writes are refused.", |room| room.room_bytes);
    put("tumen_node_full", "1 while the node stores no further data.", |room| room.full.into());
}
