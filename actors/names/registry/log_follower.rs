//! Follows the logs of directories without a replica on this node, so that its table has all names.
//!
//! ```text
//!  here: have up to p ─ Follow{p} ─▶ primary ─ once there is more ─▶ the steps after p ─▶ NameTable
//!          ▲                                      └─ or part after part ─▶ PartialDirectory ─ complete ─▲
//!          └────────────────────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! There is one open request for each directory at a time. So steps arrive in order, a request after a gap states what
//! is missing, and no node receives more than it can process.

use std::time::Duration;

use tokio::task::AbortHandle;
use tumen_core::SortedMap;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, GroupId, NodeBoot, PartitionId};

use super::partial_directory::{AssemblyResult, EncodedStep, PartialDirectory};
use super::peer_requests::{PeerReply, PeerRequest, PeerRequests};
use super::table::{NameTable, Step};
use crate::maintenance_timer;
use crate::partitions::Router;
use crate::task;

/// Delay after a failed request.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Follows the log of one directory. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LogFollower {
    pub(crate) me: NodeBoot,
    pub(crate) table: NameTable,
    pub(crate) router: Router,
    pub(crate) peers: PeerRequests,
}

/// The directories that this node follows.
pub(crate) struct LogFollowers {
    follower: LogFollower,
    following: SortedMap<PartitionId, AbortHandle>,
}

impl LogFollowers {
    pub(crate) const fn new(follower: LogFollower) -> Self {
        Self { follower, following: SortedMap::new() }
    }

    /// Follows the directories without a replica on this node, by this snapshot, and stops following the others.
    pub(crate) fn handle_snapshot(&mut self, snapshot: &Snapshot) {
        let me = snapshot.member_index(self.follower.me.node.as_str()).map(|at| at as u32);
        let wanted = |partition: PartitionId, replicas: &[u32]| {
            partition.group == GroupId::Names && me.is_some_and(|me| !replicas.contains(&me))
        };
        let directories = snapshot.partitions().filter(|(partition, it)| wanted(*partition, &it.copies));
        let directories: Vec<PartitionId> = directories.map(|(partition, _)| partition).collect();
        self.following.retain(|directory, task| {
            let stays = directories.contains(directory);
            if !stays {
                task.abort();
            }
            stays
        });
        for directory in directories {
            let follow =
                || task::spawn(self.follower.clone().follow(snapshot.cluster, directory)).abort_handle();
            self.following.entry(directory).or_insert_with(follow);
        }
    }

    /// Stops following all directories.
    pub(crate) fn clear(&mut self) {
        std::mem::take(&mut self.following).values().for_each(AbortHandle::abort);
    }
}

impl Drop for LogFollowers {
    fn drop(&mut self) {
        self.clear();
    }
}

impl LogFollower {
    async fn follow(self, cluster: ClusterId, directory: PartitionId) {
        // The parts that have arrived so far. If the primary changes or stops answering, the next one continues from them.
        let mut partial: Option<PartialDirectory> = None;
        loop {
            let primary = {
                let table = self.router.routing_table();
                table.primary_of(directory).ok().map(|located| located.primary.clone())
            };
            let reply = match primary.filter(|primary| *primary != self.me) {
                Some(primary) => {
                    let known = self.table.position(directory);
                    // This node may have had a replica meanwhile. Then its table is newer than the parts.
                    partial = partial.filter(|partial| partial.progress().have > known);
                    let have = partial.as_ref().map_or(known, |partial| partial.progress().have);
                    let mark = partial.as_ref().map(|partial| partial.progress().mark.clone());
                    self.peers.send(&primary.node, &PeerRequest::Follow { directory, have, mark }).await
                }
                None => None,
            };

            // The table is cleared before this task is stopped. A late reply must not refill it with the previous
            // cluster's names.
            let snapshots = &self.peers.snapshots;
            let is_current = snapshots.cluster() == Some(cluster) && !snapshots.has_left(cluster);
            if is_current && let Some(reply) = reply {
                partial = self.handle_reply(directory, partial, reply);
            } else {
                maintenance_timer::sleep(RETRY_AFTER).await;
            }
        }
    }

    /// Handles a response. Steps and complete directories go to the table; an incomplete directory is returned.
    fn handle_reply(
        &self,
        directory: PartitionId,
        partial: Option<PartialDirectory>,
        reply: PeerReply,
    ) -> Option<PartialDirectory> {
        match reply {
            PeerReply::Part(part) => match PartialDirectory::add_part(partial, *part)? {
                AssemblyResult::Incomplete(partial) => return Some(partial),
                AssemblyResult::Complete(contents, position) => {
                    self.table.replace_directory(directory, position, &contents);
                }
            },
            PeerReply::Steps(steps) => {
                for EncodedStep { position, last, claims, meta, events } in steps {
                    let previous = self.table.position(directory);
                    let step = Step { position, changes: Vec::new(), claims, meta, events };
                    self.table.apply_step(directory, previous, last, step);
                }
            }
            PeerReply::NotYet
            | PeerReply::Reached
            | PeerReply::ActorEnded(_)
            | PeerReply::Present { .. }
            | PeerReply::BusyChildren(_)
            | PeerReply::Handed(_)
            | PeerReply::LostHandovers(_)
            | PeerReply::Copied(..)
            | PeerReply::StopStage(_) => {}
        }
        None
    }
}
