//! Rebuilds a damaged `copies.redb` from its intact records, some of which may be outdated.
//!
//! | Record | Why an outdated one does no harm |
//! |---|---|
//! | part of a state | It never changes, and the journal names the states that count |
//! | manifest | The segments themselves show what followed it |
//! | snapshot | The cluster sends the newest one |
//!
//! That is not true of the logs of data format 2, so they are left out.

use std::fs;
use std::io;
use std::path::Path;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, NodeName};
use tumen_core::sorting::SharedSort;

use super::journal::segments::{MANIFEST_KEY, Manifest};
use super::records::{self, CLUSTER_KEY, CLUSTER_SINCE_KEY, DISTRUSTED_KEY, SNAPSHOT_KEY};
use super::snapshot;
use crate::clock::Clock;
use crate::codec;
use crate::durable;
use crate::store::{Batch, Keyspace, NewReplicasFile, Pages, REPLICAS_FILE_NAME};

/// Name of the new file until it is complete.
const DRAFT_NAME: &str = "copies.redb.rebuilt";

/// Replaces the file in this data directory, or removes it if it has no manifest. The file must already be quarantined.
pub(super) fn replace(dir: &Path, node: &NodeName, clock: Clock) -> io::Result<()> {
    let file = dir.join(REPLICAS_FILE_NAME);
    let draft = dir.join(DRAFT_NAME);
    if rebuild(&file, &draft, node, clock)? {
        fs::rename(draft, file)?;
    } else {
        fs::remove_file(file)?;
    }
    durable::sync(dir)
}

/// Writes the usable records of the file `damaged` into the new file `to`. `false`: there are none, and nothing was written.
pub(super) fn rebuild(damaged: &Path, to: &Path, node: &NodeName, clock: Clock) -> io::Result<bool> {
    let pages = Pages::scan(damaged, &[Keyspace::ReplicaStates, Keyspace::Node])?;
    NewReplicasFile::check_owner(&pages, damaged, node)?;

    let manifests = decoded::<Manifest>(&pages, MANIFEST_KEY)?;
    let Some(manifest) = manifests.into_iter().max_by_key(|it| (it.last, it.records, it.first)) else {
        return Ok(false);
    };
    // An outdated manifest must not vouch for records that no fsync has covered.
    let manifest = Manifest { is_migrating: false, machine_boot: String::new(), ..manifest };
    let mut batch = manifest.put(Batch::new());

    let mut snapshots = decoded::<Snapshot>(&pages, SNAPSHOT_KEY)?;
    snapshots.shared_sort_by_key(|snapshot| (snapshot.generation, snapshot.order()));
    let mut clusters = decoded::<ClusterId>(&pages, CLUSTER_KEY)?;
    clusters.extend(snapshots.iter().map(|snapshot| snapshot.cluster));
    clusters.dedup();
    // With several, the node has changed its cluster, and its next snapshot names the present one.
    if let [cluster] = clusters[..] {
        batch = records::put_cluster(cluster, batch);
        if let Some(snapshot) = snapshots.last() {
            batch = snapshot::put(snapshot, batch);
        }
    }

    if let Some(since) = decoded::<u64>(&pages, CLUSTER_SINCE_KEY)?.into_iter().max() {
        batch = records::put_cluster_since(since, batch);
    }
    if !pages.values(Keyspace::Node, DISTRUSTED_KEY)?.is_empty() {
        batch = records::put_distrusted(batch);
    }

    let mut file = NewReplicasFile::create(to, batch)?;
    for key in pages.keys(Keyspace::ReplicaStates) {
        // A later run may use the number of a deleted state again. It is then unknown which one the journal means.
        if let Ok([value]) = <[Bytes; 1]>::try_from(pages.values(Keyspace::ReplicaStates, key)?) {
            file.add(|batch| batch.put(Keyspace::ReplicaStates, key, value))?;
        }
    }
    file.finish(node, &clock).map(|()| true)
}

fn decoded<T: DeserializeOwned>(pages: &Pages, key: &[u8]) -> io::Result<Vec<T>> {
    Ok(pages
        .values(Keyspace::Node, key)?
        .iter()
        .filter_map(|bytes| codec::decode(bytes, usize::MAX).ok())
        .collect())
}
