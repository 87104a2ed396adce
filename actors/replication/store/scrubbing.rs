//! Checks the segments and the stored states for corruption while the node runs. Their contents are still in memory, so
//! damaged ones are simply written again.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tumen_core::ids::PartitionId;

use super::journal::{replay, segments};
use super::{Disk, records};
use crate::replication::replica::LocalReplica;
use crate::store::{Keyspace, Pages, Store};
use crate::{maintenance_timer, task};

/// Pause after each segment.
const PAUSE: Duration = Duration::from_secs(1);

impl Disk {
    /// Reads the segments and the states of these replicas once. After an error it is unknown whether they are intact.
    pub(in super::super) async fn scrub(&self, replicas: &[Arc<LocalReplica>]) -> io::Result<()> {
        // The lock must be released at the end of this statement. Otherwise no segment could be started or freed during
        // the whole scrub.
        let salt = self.trimming.lock().await.manifest.salt;

        let mut damaged = self.damaged_states().await?;
        if !damaged.is_empty() {
            // A record may move to another page while the file is read.
            damaged = &damaged & &self.damaged_states().await?;
        }
        for replica in replicas.iter().filter(|replica| damaged.contains(&replica.partition)) {
            tracing::warn!(partition = %replica.partition, "state snapshot on disk is damaged, writing it again");
            if replica.request_state_write() {
                self.queue_state_write(replica);
            }
        }

        for (number, len) in self.journal.segment_lens() {
            let dir = self.journal.dir.clone();
            let is_intact =
                task::spawn_blocking(move || replay::is_intact(&dir, salt, number, len)).await??;
            if !is_intact
                && let mut trimming = self.trimming.lock().await
                // The segment may have been freed in the meantime.
                && number >= trimming.manifest.first
            {
                tracing::warn!(
                    file = segments::file_name(number),
                    "segment is damaged or torn, writing its logs again"
                );
                trimming.intact_from = trimming.intact_from.max(number + 1);
            }
            maintenance_timer::sleep(PAUSE).await;
        }
        Ok(())
    }

    async fn damaged_states(&self) -> io::Result<BTreeSet<PartitionId>> {
        let store = self.store.clone();
        task::spawn_blocking(move || damaged_states(&store)).await?
    }
}

/// Returns the partitions for which a part of the state is missing from the file. This reads the file directly, because
/// the store would use its cache.
fn damaged_states(store: &Store) -> io::Result<BTreeSet<PartitionId>> {
    let Some(path) = store.path() else { return Ok(BTreeSet::new()) };
    // States are written and deleted during the scan, so only a key that exists before and after it can be missing.
    let before = state_keys(store)?;
    let pages = Pages::scan(path, &[Keyspace::ReplicaStates])?;
    let mut missing = &before & &state_keys(store)?;
    for key in pages.keys(Keyspace::ReplicaStates) {
        missing.remove(key);
    }
    Ok(missing.iter().filter_map(|key| records::partition_of(key)).collect())
}

fn state_keys(store: &Store) -> io::Result<BTreeSet<Vec<u8>>> {
    let mut keys = BTreeSet::<Vec<u8>>::new();
    loop {
        let from = keys.last().map_or_else(Vec::new, |last| [&last[..], &[0]].concat());
        let found = store
            .scan_damaged(Keyspace::ReplicaStates, from..vec![u8::MAX], 1 << 20)
            .map_err(io::Error::other)?;
        let known = keys.len();
        keys.extend(found.into_iter().map(|(key, _)| key));
        if keys.len() == known {
            return Ok(keys);
        }
    }
}
